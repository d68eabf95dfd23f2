//! The settings that `bequest-setup --secure` writes, and the order of its steps.

use super::run;

/// Host 2, with an open server. Each server reports the metrics in its file `mntr-N`.
const HOST: &str = r#"
    deploy=${SCRIPT%/*} work=. config=own.cfg settings=own.env secret_file=secret launcher=Own.java unit=unit
    mkdir data; echo 2 >data/myid; touch unit own.env secret Own.java mntr-{0,1,2,3}
    { cat "$deploy/zoo.cfg"; printf 'clientPortAddress = zoo2\nmaxClientCnxns=9'; } >own.cfg; chmod 640 own.cfg
    resolve() { echo "$1"; }; find_secret() { :; }; install_credentials() { :; }; sync() { :; }
    property() { [[ $2 != ExecStart ]] || echo "java $launcher own.cfg"; }
    ask() { cat "mntr-$1"; }; bequest() { :; }; systemctl() { echo "$*"; cp mntr-1 mntr-0; }
    servers() { for n; do printf 'zk_quorum_tls %s\nzk_quorum_plaintext %s\n' "$tls" "$plaintext" >"mntr-$n"; done; }
"#;

fn on_host(commands: &str) -> (i32, String) {
    let dir = tempfile::tempdir().expect("a directory");
    run(dir.path(), &format!("{HOST}\n{commands}"), &[])
}

#[test]
fn the_steps_end_with_the_settings_of_a_new_cluster_and_keep_the_operators() {
    let (status, output) = on_host(
        r#"with_tls own.cfg 4 >new.cfg
        for step in 1 3 4; do
            with_tls own.cfg $step >next.cfg; rewrite next.cfg own.cfg; read_tls_step
            echo "$tls_step:$(setting own.cfg clientPort):$(setting own.cfg sslQuorum):$(setting own.cfg portUnification)"
        done
        diff new.cfg own.cfg; stat -c %a own.cfg; grep -E 'Address|Cnxns' own.cfg"#,
    );
    let expected = "1:2181::true\n3:2181:true:true\n4::true:\n640\nsecureClientPortAddress = zoo2\nmaxClientCnxns=9\n";
    assert_eq!((status, output.as_str()), (0, expected));
}

#[test]
fn a_step_waits_for_the_previous_one_on_every_host() {
    let unified = "tls=0 plaintext=1 servers 1 2 3";
    let has_secret = "echo BEQUEST_SECRET_FILE=secret >own.env";
    let plain_node = "bequest() { echo 'node 3 does not serve: the other side does not use TLS'; false; }";
    for (setup, step, refusal) in [
        ("rm secret", 2, "zoo2 has not finished step 1"),
        ("tls=0 plaintext=1 servers 1 2", 2, "zoo3 has not finished step 1"),
        (unified, 3, "zoo2 has not finished step 2"),
        (&format!("{unified}; {has_secret}; {plain_node}"), 3, "node 3 has not finished step 2"),
        (&format!("{unified}; tls=1 plaintext=1 servers 2 3"), 4, "zoo1 has not finished step 3"),
        ("tls=1 plaintext=0 servers 1 2; tls=1 plaintext=1 servers 3", 5, "zoo3 has not finished step 4"),
        ("echo BEQUEST_HTTP_TOKENS=tokens >own.env", 1, "has its own protection"),
        ("printf '\\nsslQuorum=true' >>own.cfg", 1, "has its own TLS settings"),
        ("property() { :; }", 1, "does not start Own.java"),
    ] {
        let (status, output) = on_host(&format!("{setup}; parse_options --secure {step}; secure"));
        assert!(status == 1 && output.contains(refusal) && !output.contains("restart"), "{setup}: {output}");
    }
}

#[test]
fn an_interrupted_step_is_finished_and_an_earlier_one_undoes_nothing() {
    let written = "with_tls own.cfg 4 >next.cfg; cp next.cfg own.cfg; tls=1 plaintext=0 servers 1 2 3";
    for step in [1, 3, 4] {
        let commands =
            format!("{written}; read_cluster; step={step}; secure_server; secure_server; cmp next.cfg own.cfg");
        assert_eq!(on_host(&commands), (0, "restart ZooKeeper\nrestart zookeeper\n".to_owned()), "{step}");
    }
    let closed = "echo BEQUEST_SECRET_FILE=secret >own.env; parse_options --secure 2; secure >/dev/null; cat own.env";
    assert_eq!(on_host(&format!("{written}; {closed}")), (0, "BEQUEST_SECRET_FILE=secret\n".to_owned()));
}
