//! The decisions of `bequest-setup`, with mocks for the network. `scripts/checks/systemd` runs it on hosts.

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
        ("data/old-version-2/snapshot.100000001", "x", "empty"),
        ("data/version-2/currentEpoch", "1", "data"),
        ("data/version-2/currentEpoch", "", "data"),
        ("data/version-2/snapshot.100000001", "x", "data"),
        ("log/version-2/log.100000001", "x", "data"),
        ("node/rocksdb/CURRENT", "x", "data"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(file);
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, content)).expect("a file");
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
