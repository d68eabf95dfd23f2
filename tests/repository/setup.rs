//! The decisions of `bequest-setup`, with mocks for the network. `scripts/checks/systemd` runs it on hosts.

mod secret;
mod secure;
mod upgrade;

use std::fs;
use std::path::Path;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/bequest-setup");
const NEW: &str = "parse_options --new --api kv --hosts a,b,c";

/// Runs commands after the script's definitions, with `dir` for its disks. Returns the exit status and the output.
fn run(dir: &Path, commands: &str, arguments: &[&str]) -> (i32, String) {
    let script = format!("source \"$SCRIPT\"; disks=. node_disk=node permit=permit; exec 2>&1; {commands}");
    let mut bash = Command::new("bash");
    bash.args(["-c", &script, "test"]).args(arguments).env("SCRIPT", SCRIPT).current_dir(dir);
    let output = bash.output().expect("bash runs");
    (output.status.code().expect("an exit status"), String::from_utf8(output.stdout).expect("text"))
}

fn write(dir: &Path, file: &str, content: &str) {
    let path = dir.join(file);
    fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, content)).expect("a file");
}

#[test]
fn bad_options_are_usage_errors_that_name_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    let parse = |arguments: &[&str]| run(dir.path(), r#"parse_options "$@"; echo "${hosts[*]} $api""#, arguments);
    for (line, message) in [
        ("--new", "--hosts needs three names"),
        ("--hosts a,b", "--hosts needs three names"),
        ("--hosts a,b,c,", "--hosts needs three names"),
        ("--hosts --new", "--hosts needs a value"),
        ("--hosts a,b,c --api", "--api needs a value"),
        ("--hosts a,b,c --new", "--new needs --api"),
        ("--hosts a,b,c --new=false", "unknown argument '--new=false'"),
        ("--hosts a,b,c --api etdc", "unknown API 'etdc'"),
        ("--hosts a,b,c --wait 08", "bad --wait '08'"),
        ("--hosts a,b,c --no-group --api kv", "--no-group excludes"),
        ("--upgrade-zookeeper", "--upgrade-zookeeper needs a value"),
        ("--upgrade-zookeeper=", "--upgrade-zookeeper needs a value"),
        ("--upgrade-zookeeper a --zookeeper b", "--upgrade-zookeeper excludes --zookeeper"),
        ("--new --upgrade-zookeeper a", "--upgrade-zookeeper excludes --new"),
        ("--upgrade-zookeeper a --secret-file b", "--upgrade-zookeeper excludes --secret-file"),
        ("--hosts a,b,c --insecure --secret-file b", "--insecure excludes --secret-file"),
        ("--hosts a,b,c --secret-file", "--secret-file needs a value"),
        ("--secure", "--secure needs a step from 1 to 5"),
        ("--secure=6", "--secure needs a step from 1 to 5"),
        ("--secure 1 --hosts a,b,c", "--secure excludes --hosts"),
        ("--secure 1 --replace-secret", "--replace-secret excludes --secure"),
        ("--replace-secret --insecure", "--replace-secret excludes --insecure"),
    ] {
        let (status, output) = parse(&line.split(' ').collect::<Vec<_>>());
        assert!(status == 2 && output.contains(message), "{line}: {output}");
    }
    for host in ["a:2181", "10.1", "010.0.0.1", "0x1", "1.2.3.256", "::1", "-a", "a b", "a/b", "a\nb", "$(a)", "é"] {
        let (status, output) = parse(&["--hosts", &format!("a,b,{host}")]);
        assert!(status == 2 && output.contains("bad host"), "{host}: {output}");
    }
    let accepted = parse(&["--hosts=Zoo-1,2.example,192.0.2.3", "--new", "--api=ETCD"]);
    assert_eq!(accepted, (0, " zoo-1 2.example 192.0.2.3 etcd\n".to_owned()));
}

#[test]
fn a_host_is_empty_until_its_server_has_been_in_a_quorum_or_its_node_has_run() {
    for (file, content, answer) in [
        ("data/myid", "1", "empty"),
        ("data/version-2/snapshot.0", "x", "empty"),
        ("data/version-2/currentEpoch", "0", "empty"),
        ("data/version-2/currentEpoch", "-1", "empty"),
        ("data/old-version-2/snapshot.100000001", "x", "empty"),
        ("data/version-2/currentEpoch", "1", "data"),
        ("data/version-2/currentEpoch", "", "data"),
        ("data/version-2/snapshot.100000001", "x", "data"),
        ("log/version-2/log.100000001", "x", "data"),
        ("node/rocksdb/CURRENT", "x", "data"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), file, content);
        assert_eq!(run(dir.path(), "answer me", &[]), (0, format!("{answer} me\n")), "{file}={content}");
    }
}

#[test]
fn a_link_to_a_missing_disk_is_not_an_empty_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let (status, output) = run(dir.path(), "check_disks; ln -s unmounted/log log; check_disks", &[]);
    assert!(status == 1 && output.contains("./log is a link to unmounted/log"), "{output}");
}

#[test]
fn an_empty_server_votes_only_if_every_host_says_that_it_is_empty() {
    let commands = format!(
        r#"{NEW}
        ask() {{
            case ${{states[$1]}}:$2 in
            empty:2889 | data:2889) echo "${{states[$1]}} $(identity "$1")" ;;
            misnumbered:2889) echo "empty $(identity 0)" ;;
            etcd:2889) echo "empty $(api=etcd identity "$1")" ;;
            outvoted:2181) echo "This ZooKeeper instance is not currently serving requests" ;;
            renumbered:2181) echo "Mode: leader serverId=4" ;;
            standalone:2181 | follower:2181) echo "Mode: ${{states[$1]}}" ;;
            *) return 1 ;;
            esac
        }}
        states=('' "$@")
        if ! may_start; then echo waits; elif [[ $may_vote ]]; then echo votes; else echo joins; fi"#
    );
    let dir = tempfile::tempdir().expect("a directory");
    for (state, decision) in [
        ("empty", "votes\n"),
        ("follower", "joins\n"),
        ("silent", "waits\n"),
        ("data", "waits\n"),
        ("outvoted", "waits\n"),
        ("standalone", "waits\n"),
        ("misnumbered", "waits\n"),
        ("etcd", "waits\n"),
    ] {
        for host in 0..3 {
            let mut states = ["empty"; 3];
            states[host] = state;
            assert_eq!(run(dir.path(), &commands, &states), (0, decision.to_owned()), "{states:?}");
        }
    }
    let without_new = commands.replace("--new ", "");
    assert_eq!(run(dir.path(), &without_new, &["empty"; 3]), (0, "waits\n".to_owned()));
    assert_eq!(run(dir.path(), &without_new, &["silent", "follower", "follower"]), (0, "joins\n".to_owned()));
    let (status, output) = run(dir.path(), &commands, &["empty", "follower", "renumbered"]);
    assert!(status == 1 && output.contains("c is server 4, but number 3 in --hosts"), "{output}");
}

#[test]
fn a_group_is_created_only_by_a_host_that_saw_a_new_cluster() {
    let mocks = r#"status=$1
        property() { echo "java -Xmx4g -Xmx8g -cp"; }
        bequest() { if [[ $1 == status ]]; then echo "$status"; else echo "$*"; fi; }
        find_group || true"#;
    for (setup, status, output) in [
        ("touch permit", "no such cluster", "init --voters 2,3 --api kv --zk-heap 8G\n"),
        ("touch permit; is_insecure=yes", "no such cluster", "init --voters 2,3 --api kv --zk-heap 8G --insecure\n"),
        (":", "no such cluster", ""),
        ("touch permit; mkdir -p node/rocksdb", "no such cluster", ""),
        ("touch permit; number=1", "no such cluster", ""),
        ("touch permit; is_new=", "no such cluster", ""),
        ("touch permit", "no such group", ""),
        ("touch permit", "no answer from zookeeper", ""),
        ("touch permit", "group name=kv", ""),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let found = run(dir.path(), &format!("{NEW}; {setup}; {mocks}"), &[status]);
        assert_eq!(found, (0, output.to_owned()), "{setup}, {status}");
    }
}

#[test]
fn a_server_that_never_joined_loses_its_epochs_before_it_may_vote() {
    let commands = "systemctl() { :; }; mkdir log; allow_vote; ls data/version-2 log";
    for (epoch, kept) in [("-1", ""), ("0", "acceptedEpoch\ncurrentEpoch\n")] {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), "data/version-2/currentEpoch", epoch);
        write(dir.path(), "data/version-2/acceptedEpoch", epoch);
        assert_eq!(run(dir.path(), commands, &[]), (0, format!("data/version-2:\n{kept}\nlog:\ninitialize\n")));
    }
}

#[test]
fn an_archive_that_differs_from_its_checksum_is_neither_unpacked_nor_run() {
    let commands = r#"mkdir -p work z/lib; touch z/lib/zookeeper-3.9.5.jar; tar -czf z.tgz z; eval "$1"
        check_java() { echo runs; }
        work=work home=absent source=z.tgz number=1 hosts=('' a) addresses=('' b)
        check_zookeeper"#;
    for (publish, status, message) in [
        ("sha512sum z.tgz >z.tgz.sha512", 0, "verified"),
        ("sha512sum <z.tgz | tr a-f A-F | fold -w 40 | sed 's/$/\\r/' >z.tgz.sha512", 0, "verified"),
        (":", 1, "cannot verify 'z.tgz'"),
        ("sha512sum z.tgz >z.tgz.sha512; echo >>z.tgz", 1, "download both again"),
        ("sha256sum z.tgz >z.tgz.sha512", 1, "download both again"),
        ("touch z.tgz.sha512", 1, "download both again"),
        ("ln -s absent z.tgz.sha512", 1, "cannot read"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let (found, output) = run(dir.path(), commands, &[publish]);
        assert!(found == status && output.contains(message), "{publish}: {output}");
        assert_eq!(output.contains("runs"), status == 0, "{publish}: {output}");
        assert_eq!(dir.path().join("work/release").exists(), status == 0, "{publish}");
    }
}

#[test]
fn every_needed_port_must_be_free_on_every_address_or_held_by_its_own_unit() {
    let commands = format!(
        r#"{NEW} --gateway
        deploy=${{SCRIPT%/*}} work=. proc=proc config=own.cfg settings=own.env gateway_settings=own-gateway.env
        number=2 addresses=('' '' 192.0.2.2)
        property() {{ [[ $2 != MainPID ]] || echo 7; }}
        mkdir -p proc/{{net,7/fd,8/fd}}; echo etcd >proc/8/comm; touch proc/net/tcp
        printf '0: 0200007F:%04X 0:0 0A 0 0 0 0 0 55\n' "$1" >proc/net/tcp6
        ln -s 'socket:[55]' proc/8/fd/3
        eval "$2"; render_files; choose_units; check_ports "${{units[@]}}""#
    );
    let free = ["2182", "2380"].map(|port| (port, ":", false));
    let taken = ["2181", "2888", "2889", "3888", "7101", "8101", "2379"].map(|port| (port, ":", true));
    let special = [
        ("2379", "mv proc/8/fd/3 proc/7/fd", false),
        ("2379", "sed -i s/0A/06/ proc/net/tcp6", false),
        ("2379", "has_gateway=", false),
        ("2379", "echo BEQUEST_GATEWAY_LISTEN=127.0.0.1:2479 >own-gateway.env", false),
        ("2479", "echo 'BEQUEST_GATEWAY_LISTEN=\"[::1]:2479\"' >own-gateway.env", true),
        ("8101", "number=1 addresses[1]=192.0.2.1", false),
        ("8102", "echo BEQUEST_HTTP=:8102 >own.env", true),
        ("3999", "echo server.2=b:2999:3999:participant >own.cfg", true),
        ("2889", "touch own.cfg", true),
    ];
    for (port, setup, is_refused) in free.into_iter().chain(taken).chain(special) {
        let dir = tempfile::tempdir().expect("a directory");
        let (status, output) = run(dir.path(), &commands, &[port, setup]);
        assert_eq!(status, i32::from(is_refused), "{port}, {setup}: {output}");
        assert_eq!(output.contains(&format!("process 8 (etcd) listens on port {port}")), is_refused, "{output}");
    }
}

#[test]
fn the_command_succeeds_only_without_a_finding_that_puts_a_failover_in_doubt() {
    let commands = r#"said=$1; eval "$2"; wait_seconds=0 units=(zookeeper)
        cluster_is_whole() { :; }; check_ports() { :; }; property() { echo "${state:-active}"; }
        bequest() { echo "$said"; }
        check_result"#;
    for (finding, setup, status) in [
        ("ok        ensemble: three", ":", 0),
        ("warning   acl: open", ":", 0),
        ("unchecked routes: no launcher", ":", 0),
        ("warning   ensemble: different members", ":", 1),
        ("unchecked ensemble: unreadable", ":", 1),
        ("warning   routes server=a: unreachable", ":", 1),
        ("warning   members group=kv: down", ":", 1),
        ("warning   links group=kv: none", ":", 1),
        ("warning   standby group=kv: restoring", ":", 1),
        ("warning   gateway group=kv: one node", ":", 1),
        ("error     rebirth group=kv: corrupt", ":", 1),
        ("error     access: exposed", ":", 1),
        ("error     access: no record", "is_unrecorded() { :; }", 0),
        ("error     rebirth group=kv: corrupt", "is_unrecorded() { :; }", 1),
        ("ok        ensemble: three", "state=activating", 1),
        ("ok        ensemble: three", "said=crashed", 1),
        ("error     cluster: no such cluster", "has_group=", 0),
        ("error     server server=a: down", "has_group=", 1),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let said = format!("{finding}\n\nsummary: error={} warning=1", u8::from(finding.starts_with("error")));
        let (found, output) = run(dir.path(), commands, &[&said, setup]);
        assert_eq!(found, status, "{finding}, {setup}: {output}");
    }
}

#[test]
fn the_doctor_gets_the_settings_of_the_running_gateway() {
    let commands = r#"proc=.; property() { echo 7; }; mkdir 7; printf '%s\0' "$@" >7/environ; gateway_options"#;
    for (variable, options) in [
        ("HOME=/", "--gateway=127.0.0.1:2379\n"),
        ("BEQUEST_GATEWAY_LISTEN=0.0.0.0:1", "--gateway=127.0.0.1:1\n"),
        ("BEQUEST_GATEWAY_LISTEN=:1", "--gateway=127.0.0.1:1\n"),
        ("BEQUEST_GATEWAY_LISTEN=[::]:1", "--gateway=[::1]:1\n"),
        ("BEQUEST_GATEWAY_LISTEN=localhost:1", "--gateway=localhost:1\n"),
        ("BEQUEST_ENDPOINTS=a:1, b:1", "--gateway-endpoints=a:1, b:1\n--gateway=127.0.0.1:2379\n"),
        ("BEQUEST_TOKEN_FILE=/a b", "--token-file=/a b\n--gateway=127.0.0.1:2379\n"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(run(dir.path(), commands, &[variable]), (0, options.to_owned()));
    }
}
