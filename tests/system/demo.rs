//! The demo on real processes: every way to die once, on every ZooKeeper there is here.

use std::path::Path;
use std::time::Duration;

use bequest_harness::{Installation, Process, ProcessBuilder, TestStore};
use serde_json::Value;

use crate::support::zookeeper::ZooKeeper;

const PATIENCE: Duration = Duration::from_secs(400);
const PASSWORD: &str = "hunter2";

/// Runs `rebirth` on a single ZooKeeper server, which starts faster than the default three; returns its results.
async fn rebirth(dir: &Path, arguments: &[&str]) -> Value {
    run(program().args(["--ensemble", "1"]), dir, arguments).await
}

fn program() -> ProcessBuilder {
    Process::builder(env!("CARGO_BIN_EXE_rebirth"))
}

async fn run(program: ProcessBuilder, dir: &Path, arguments: &[&str]) -> Value {
    let json = dir.join("results.json");
    let default = Installation::every().expect("Java and ZooKeeper are installed").remove(0);
    let process = program
        .args(["--cycles", "1", "--clients", "4"])
        .env("ZOOKEEPER_HOME", home_of(&default).unwrap_or_default())
        // Beside other tests, ZooKeeper may stall for longer than the shipped half second.
        .env("ZOOKEEPER_SYNC_LIMIT", "50")
        // A setting for another cluster, which `bequest serve` would reject.
        .env("BEQUEST_HTTP_ADVERTISE", "not an address")
        .args(arguments)
        // The demo must not depend on the checkout.
        .dir(dir)
        .arg("--json")
        .arg(&json)
        .arg("--report")
        .arg(dir.join("report.html"))
        .arg("--dir")
        .arg(dir.join("data"));
    let ran = process.run(PATIENCE).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{status}:\n{output}");
    let last = output.lines().last().unwrap_or_default();
    assert!(last.starts_with("rebirth: cycles=1 acked=") && last.contains(" lost=0 stale=0 "), "{last}");
    let report = std::fs::read_to_string(dir.join("report.html")).expect("the report is written");
    assert!(report.contains(last), "the report ends as the output does: {last}");
    let results = std::fs::read_to_string(&json).expect("the results are written");
    let log = std::fs::read_to_string(dir.join("data/node-1.log")).expect("the log is kept");
    for text in [&output, &report, &results, &log] {
        assert!(!text.contains(PASSWORD), "{text}");
    }
    let results: Value = serde_json::from_str(&results).expect("the results are JSON");
    let rebirth = |field: &str| results["rebirths"][0][field].as_u64().unwrap_or(0);
    assert!(rebirth("snapshot") > 0 && rebirth("wal_first") > 1 && rebirth("tail_entries") > 0, "{output}");
    assert_eq!(output.matches("no node lives, and ZooKeeper holds:").count(), 1, "{output}");
    let steps = results["steps"].as_array().expect("a list of steps");
    let step_f = steps.iter().find(|step| step["step"] == "f").expect("step f has run");
    let home = if results["snapshot_store"].is_string() { "store" } else { "snapshot" };
    assert!(step_f["outages"][0]["recovered"][home].as_u64() > Some(0), "{output}");
    let source = match results["snapshot_store"].as_str() {
        Some(url) => {
            assert!(results["rebirths"][0]["objects"]["count"].as_u64() > Some(0), "{output}");
            assert!(report.contains(&format!("from the object store {url}")), "{report}");
            "the object store up to"
        }
        None => "a snapshot at",
    };
    assert!(output.contains(&format!("rebirth from {source} index {} plus", rebirth("snapshot"))), "{output}");
    results
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_however_the_nodes_die() {
    for installation in Installation::every().expect("Java and ZooKeeper are installed") {
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let home = home_of(&installation);
        let arguments: Vec<&str> = home.iter().flat_map(|home| ["--zookeeper", home]).collect();
        let results = rebirth(dir.path(), &arguments).await;
        assert_eq!(results["succeeded"], true, "{installation:?}: {results}");
        let steps = results["steps"].as_array().map_or(0, Vec::len);
        assert_eq!(steps, 9, "every step but j ran: {results}");
        let [g, h] = [6, 7].map(|step| &results["steps"][step]["outages"][0]["succession"]);
        assert!(g.is_object() && h != g, "step h reports no failover but its own: {results}");
        assert!(results["totals"]["acked"].as_u64() > Some(100), "{results}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_on_an_ensemble_that_loses_its_leader_or_a_site() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let results = run(program(), dir.path(), &["--steps", "c,f,h,j"]).await;
    assert_eq!(results["steps"][3]["outages"].as_array().map(Vec::len), Some(2), "{results}");
    assert_eq!(results["succeeded"], true, "{results}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: another run of the demo"]
async fn the_demo_uses_the_launcher_or_says_what_it_loses_without_a_jdk() {
    let no_compiler = "--limit-modules java.se,jdk.unsupported,jdk.management";
    for (java_options, expected) in [("", "and deploy/FastFailover.java"), (no_compiler, "needs a JDK")] {
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let demo = program().env("JDK_JAVA_OPTIONS", java_options).env("ZOOKEEPER_SYNC_LIMIT", "50").dir(dir.path());
        let ran =
            demo.args(["--cycles", "1", "--steps", "a", "--dir"]).arg(dir.path().join("data")).run(PATIENCE).await;
        let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
        assert!(status.success() && output.contains(expected), "{status}:\n{output}");
        assert_eq!(dir.path().join("data/zookeeper/1/FastFailover").exists(), java_options.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: another run of the demo"]
async fn nothing_is_lost_while_snapshots_are_made_and_the_log_is_trimmed() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let small = ["--wal-segments", "300", "--wal-bytes", "1048576", "--state-bytes", "2097152"];
    let results = rebirth(dir.path(), &[&small[..], &["--steps", "e,c,f,a"]].concat()).await;
    assert_eq!(results["succeeded"], true, "{results}");
    assert!(results["snapshot"].as_u64() > Some(0), "snapshots were made: {results}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: another run of the demo"]
async fn slow_clients_see_a_rebirth_on_an_existing_zookeeper_with_credentials() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let zookeeper = ZooKeeper::shared().await;
    let url = format!("zk://demo:{PASSWORD}@{}{}", zookeeper.address(), zookeeper.chroot());
    let results = run(program(), dir.path(), &["--zk", &url, "--steps", "h,j,f", "--pause", "200ms"]).await;
    assert_eq!(results["steps"].as_array().map(Vec::len), Some(1), "steps h and j are skipped: {results}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: another run of the demo"]
async fn nodes_are_reborn_from_a_scratch_directory() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let results = rebirth(dir.path(), &["--snapshot-store", "file", "--steps", "f", "--wal-bytes", "1048576"]).await;
    assert!(results["snapshot_store"].as_str().is_some_and(|url| url.starts_with("file:///")), "{results}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: another run of the demo"]
async fn a_run_on_an_existing_store_deletes_only_its_own_objects() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let store = TestStore::start().await.expect("the store starts");
    store.write("rebirth-notes/1", "kept".into()).await.expect("written");
    let program = store.configure(program().args(["--ensemble", "1"]));
    let arguments = ["--snapshot-store", &store.url(), "--steps", "e,f", "--wal-bytes", "1048576"];
    let results = run(program, dir.path(), &arguments).await;
    assert!(results["snapshot_store"].as_str().is_some_and(|url| url.starts_with(&store.url())), "{results}");
    let left: Vec<String> = store.objects().await.expect("a listing").into_iter().map(|object| object.name).collect();
    assert_eq!(left, ["rebirth-notes/1"]);
}

#[tokio::test]
async fn url_passed_to_the_wrong_flag_is_reported_without_its_password() {
    let url = format!("zk://demo:{PASSWORD}@host.invalid:2181/path");
    for flag in ["--zookeeper", "--cycles", "--keep"] {
        let ran = Process::builder(env!("CARGO_BIN_EXE_rebirth")).args([flag, &url]).run(PATIENCE).await;
        let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(status.code(), Some(2), "{output}");
        assert!(output.contains("demo:***@") && !output.contains(PASSWORD), "{output}");
    }
}

#[tokio::test]
async fn under_cargo_run_the_node_program_is_built_first() {
    // With `sh` as a mock of cargo, `cargo build` runs this file.
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("build"), r#"echo "package=[$CARGO_PKG_NAME] $*"; exit 1"#).expect("a file");
    let rebirth = program().dir(dir.path()).env("CARGO", "sh").env("CARGO_PKG_NAME", "bequest");
    let rebirth = rebirth.env("CARGO_MANIFEST_DIR", env!("CARGO_MANIFEST_DIR"));
    let (status, output) = rebirth.clone().run(PATIENCE).await.expect("it exits");
    assert_eq!(status.code(), Some(2), "{output}");
    assert!(output.contains("package=[] --bin bequest --profile ") && output.contains("cannot build"), "{output}");
    let (_, output) = rebirth.args(["--program", "absent"]).run(PATIENCE).await.expect("it exits");
    assert!(output.contains("no bequest executable at absent") && !output.contains("package="), "{output}");
}

/// What `--zookeeper` must name for this installation; `None` for Debian's.
fn home_of(installation: &Installation) -> Option<String> {
    let debian = Installation::debian().ok();
    let home = std::env::var_os("ZOOKEEPER_HOME").filter(|_| Some(installation) != debian.as_ref())?;
    Some(std::fs::canonicalize(home).expect("it exists").display().to_string())
}
