//! Where `bequest-setup` gets the secret, and when it goes without one.

use super::{NEW, run};

/// The mock of `bequest secret show` takes a file's content for its description.
const HOST: &str = r#"
    deploy=${SCRIPT%/*} work=. config=own.cfg settings=own.env secret_file=installed server_key=key number=2
    bequest() { grep ^fingerprint= "$secret"; }
    for name in aa bb; do echo "fingerprint=$name ensemble=dedicated" >$name; done
    ask() { return 1; }
"#;

#[track_caller]
fn assert_ends(commands: &str, status: i32, text: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let (found, output) = run(dir.path(), &format!("{NEW}; {HOST}\n{commands}"), &[]);
    assert!(found == status && output.contains(text), "{commands}: {found}: {output}");
    assert!(!output.contains("hidden"), "{commands}: {output}");
}

#[test]
fn only_a_dedicated_secret_that_fits_the_host_is_taken() {
    for (setup, status, text) in [
        ("given_secret=aa", 0, "took aa"),
        ("exec 3< <(cat aa); given_secret=/dev/fd/3", 0, "took aa"),
        ("cp bb installed", 0, "took bb"),
        ("cp bb installed; given_secret=aa", 0, "took aa"),
        ("cp bb installed; touch key; given_secret=aa", 1, "fingerprint aa, but installed has bb"),
        ("given_secret=hidden", 1, "cannot read the file in --secret-file"),
        ("echo hidden >junk; given_secret=junk", 1, "is not a secret"),
        ("sed -i s/dedicated/shared/ aa; given_secret=aa", 1, "is for a shared ensemble"),
        (":", 1, "no terminal for the cluster's secret; pass --secret-file, or --insecure"),
    ] {
        assert_ends(&format!("{setup}; find_secret </dev/null; echo took $fingerprint"), status, text);
    }
}

#[test]
fn a_host_is_open_only_by_choice_or_like_its_cluster() {
    let open_cluster = "ask() { echo Mode: leader; }";
    let (open, closed) = ("echo clientPort=2181 >own.cfg", "echo secureClientPort=2181 >own.cfg");
    for (setup, status, text) in [
        (":", 0, "step=4"),
        ("is_insecure=yes", 0, "step=0"),
        (open_cluster, 0, "admits everybody; see"),
        (&format!("{open_cluster}; given_secret=aa"), 1, "has a secret, but the cluster admits everybody"),
        (open, 1, "or pass --insecure"),
        (&format!("{open}; is_insecure=yes"), 0, "step=0"),
        (&format!("{open}; mkdir -p node/rocksdb"), 0, "step=0"),
        (&format!("{open}; is_new="), 0, "step=0"),
        (&format!("{open}; is_new= given_secret=aa"), 1, "the secret has no use"),
        (closed, 0, "step=4"),
        (&format!("{closed}; is_insecure=yes"), 1, "omit that flag"),
    ] {
        assert_ends(&format!("{setup}; choose_access; echo step=$tls_step"), status, text);
    }
}

#[test]
fn a_host_gives_up_only_if_its_secret_differs_from_the_first_hosts() {
    let mock =
        r#"fingerprint=aa; ask() { [[ $2 == 2889 ]] && echo "empty $(fingerprint=${theirs[$1]} identity $1)"; }"#;
    for check in ["may_start", "hosts_agree"] {
        let decide = |theirs| format!("{mock}; theirs=('' {theirs}); {check} && echo agrees || echo waits: $reason");
        assert_ends(&decide("aa aa aa"), 0, "agrees");
        assert_ends(&decide("aa aa bb"), 0, "waits: wrong secret: c has the fingerprint bb, but this host has aa");
        assert_ends(&decide("bb aa aa"), 1, "wrong secret: a has the fingerprint bb");
    }
    assert_ends("ask() { echo wrong secret; }; has_quorum", 1, "wrong secret: ZooKeeper on a");
}

#[test]
fn a_host_that_replaces_its_secret_does_not_count_as_a_new_one() {
    let mock = r#"ask() { [[ $2 == 2889 ]] && echo "empty $(task=--replace-secret identity $1)"; }"#;
    assert_ends(&format!("{mock}; may_start || echo waits"), 0, "waits");
}
