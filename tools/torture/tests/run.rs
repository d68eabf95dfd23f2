//! Runs the `torture` executable against real nodes and ZooKeeper servers.

use std::collections::HashMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest_harness::{Installation, Process, ProcessBuilder};

/// Far longer than the faults last (40 s in the default test), because the host may be busy.
const RUN_TIMEOUT: Duration = Duration::from_secs(500);

/// The `bequest` executable, which is next to the program under test.
fn node_program() -> PathBuf {
    let program = Path::new(env!("CARGO_BIN_EXE_torture")).with_file_name("bequest");
    assert!(program.is_file(), "no {}: build it with `cargo build --release`", program.display());
    program
}

/// Parses the fields of the verdict line.
fn fields(line: &str) -> HashMap<&str, &str> {
    let fields = line.strip_prefix("torture: ").unwrap_or_else(|| panic!("not a verdict: {line}"));
    fields.split(' ').filter_map(|field| field.split_once('=')).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_real_nodes_stay_linearizable_and_lose_nothing_under_a_nemesis() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let edn = dir.path().join("edn");
    let report = dir.path().join("report.html");
    let process = Process::builder(env!("CARGO_BIN_EXE_torture"))
        .args(["--minutes", "0.65", "--patience", "240"])
        // Beside other tests, ZooKeeper may stall for longer than the shipped half second.
        .env("ZOOKEEPER_SYNC_LIMIT", "50")
        .arg("--program")
        .arg(node_program())
        .arg("--edn")
        .arg(&edn)
        .arg("--report")
        .arg(&report);
    let ran = process.run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{status}:\n{output}");
    for fault in output.lines().filter_map(|line| line.strip_prefix("skipped: ")) {
        // Bypasses libtest, which hides the output of passing tests.
        drop(writeln!(
            std::io::stderr(),
            "skipped {}: only the fault {fault}",
            std::thread::current().name().unwrap_or("a test")
        ));
    }

    assert!(output.contains("the cluster is closed"), "{output}");
    for what in ["a follower served writes and reads", "the gateway led to the leader"] {
        let checks = output.lines().find_map(|line| line.strip_prefix(&format!("checks in which {what}: ")));
        assert!(checks.is_some_and(|checks| checks != "0"), "{output}");
    }

    let last = output.lines().last().unwrap_or_default();
    println!("{last}");
    let fields = fields(last);
    let number = |name: &str| fields[name].parse::<u64>().unwrap_or_else(|error| panic!("{name}: {error}: {last}"));
    assert_eq!((number("lost"), number("twice"), number("failures")), (0, 0, 0), "{last}");
    assert_eq!((fields["linearizable"], fields["served"], fields["sums"]), ("true", "true", "kept"), "{last}");
    assert!(number("faults") >= 10 && number("acked") >= 100, "too little happened: {last}");
    let report = std::fs::read_to_string(&report).expect("the report is written");
    assert!(report.contains(last), "the report tells the verdict: {last}");

    // Every request has one line for its invocation and one for its completion.
    let edn = std::fs::read_to_string(&edn).expect("the history is written");
    let count = |kind: &str| edn.lines().filter(|line| line.contains(&format!(":type :{kind},"))).count() as u64;
    assert_eq!(count("invoke"), number("ops"), "{last}");
    assert_eq!(count("ok") + count("fail") + count("info"), number("ops"), "{last}");
    assert_eq!(count("info"), number("unknown"), "{last}");
}

fn torture(dir: &Path, faults: &str) -> ProcessBuilder {
    Process::builder(env!("CARGO_BIN_EXE_torture"))
        .args(["--faults", faults, "--report"])
        .arg(dir.join("report.html"))
        .arg("--dir")
        .arg(dir.join("data"))
}

#[tokio::test]
async fn rolling_upgrade_is_skipped_with_the_cause_when_only_one_release_is_available() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let mut command = torture(dir.path(), "member-upgrade");
    if Installation::debian().is_ok() {
        command = command.env("ZOOKEEPER_HOME", "");
    }
    let ran = command.run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(status.code(), Some(2), "{output}");
    assert!(output.contains("skipped: member-upgrade (only ZooKeeper 3."), "{output}");
}

#[tokio::test]
#[ignore = "three minutes of rolling ZooKeeper upgrades"]
async fn rolling_zookeeper_upgrades_lose_nothing() {
    if Installation::every().expect("ZooKeeper is installed").len() < 2 {
        println!("skipped: set ZOOKEEPER_HOME to a second ZooKeeper release");
        return;
    }
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let ran = torture(dir.path(), "member-upgrade,member-leader-kill,wipe-both").run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{status}:\n{output}");
    for member in 1..=3 {
        assert!(output.contains(&format!("server {member}: upgrade to ZooKeeper")), "{output}");
    }
}

#[tokio::test]
#[ignore = "a minute of membership changes"]
async fn membership_changes_with_fast_failover_lose_nothing() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let command = torture(dir.path(), "node-add,node-remove,node-replace,kill,wipe,pause,peer-reset,keeper-swallow");
    let ran = command.args(["--minutes", "1", "--fast-failover"]).run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success() && !output.contains("not injected"), "{status}:\n{output}");
}

#[tokio::test]
#[ignore = "two minutes of lost sites, silent ZooKeeper servers and membership changes"]
async fn lost_sites_and_replaced_sessions_lose_nothing_during_membership_changes() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let faults =
        "site-loss,member-pause,member-leader-pause,keeper-rotate,keeper-delay,node-add,node-remove,node-replace";
    let ran = torture(dir.path(), faults).args(["--minutes", "2"]).run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success() && !output.contains("not injected"), "{status}:\n{output}");
}

#[tokio::test]
#[ignore = "a minute of slow ZooKeeper disks"]
async fn slow_zookeeper_disks_lose_nothing_during_elections_and_rebirths() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let command = torture(dir.path(), "member-slow-sync,member-leader-kill,member-leader-pause,wipe-both");
    let ran = command.args(["--minutes", "1", "--", "--fast-failover=off"]).run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{status}:\n{output}");
    assert!(output.lines().any(|line| line.contains("a delayed fsync") && !line.ends_with('0')), "{output}");
}

#[tokio::test]
#[ignore = "a minute of faults on a group with etcd's API"]
async fn an_etcd_group_keeps_its_transactions_watches_and_tokens() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let command = torture(dir.path(), "kill,wipe,wipe-both,pause,stop,peer-reset,keeper-swallow");
    let ran = command.args(["--api", "etcd", "--minutes", "1"]).run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{status}:\n{output}");
    let fields = fields(output.lines().last().unwrap_or_default());
    for count in ["revisions", "resumed", "tokens", "expiries"] {
        assert!(fields[count].parse::<u64>().is_ok_and(|count| count > 1), "too few {count}: {output}");
    }
}

#[tokio::test]
#[ignore = "a minute of faults on a group with an object store"]
async fn a_group_with_a_store_loses_nothing_when_the_store_fails_too() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let command = torture(dir.path(), "store-kill,kill,wipe,wipe-both,pause,stop");
    let ran = command.args(["--snapshot-store", "--minutes", "1"]).run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success() && !output.contains("not injected"), "{status}:\n{output}");
    assert_ne!(fields(output.lines().last().unwrap_or_default())["objects"], "0", "{output}");
}

#[tokio::test]
#[ignore = "a minute of surges at a rate cap"]
async fn surges_apply_no_refused_write_and_lose_nothing() {
    for api in ["kv", "etcd"] {
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let command = torture(dir.path(), "surge,kill,peer-reset").args(["--api", api, "--minutes", "30s"]);
        let ran = command.args(["--", "--zk-bytes-per-second=256KiB"]).run(RUN_TIMEOUT).await;
        let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
        assert!(status.success(), "{status}:\n{output}");
        let writes = output.lines().find_map(|line| line.strip_prefix("writes in surges:"));
        assert!(writes.is_some_and(|writes| !writes.contains(" 0 ack") && !writes.contains(" 0 refused")), "{output}");
    }
}

#[tokio::test]
#[ignore = "half a minute of faults on an open cluster"]
async fn an_open_cluster_loses_nothing() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let command = torture(dir.path(), "kill,wipe-both,node-add,keeper-requests");
    let ran = command.args(["--open", "--minutes", "30s"]).run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success() && output.contains("the cluster is open"), "{status}:\n{output}");
}

#[tokio::test]
async fn a_store_fault_without_a_store_is_refused() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let ran = torture(dir.path(), "kill,store-pause").run(RUN_TIMEOUT).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(status.code(), Some(2), "{output}");
    assert!(output.contains("the fault store-pause needs --snapshot-store s3"), "{output}");
}
