//! A short run of the real thing, for each name.

use std::path::Path;
use std::time::Duration;

use bequest_harness::{Etcd, Process, StoreKind};
use serde_json::Value;
use tokio::sync::RwLock;

/// It takes half a minute; what else may take long is a busy machine.
const PATIENCE: Duration = Duration::from_secs(400);

/// `sites` runs alone: the scheduling delays of a saturated machine hide the 10 ms by which placement decides.
static MACHINE: RwLock<()> = RwLock::const_new(());

/// Who can take part here, of all that may.
fn contenders(all: &[&'static str]) -> Vec<&'static str> {
    let installed = Etcd::is_installed();
    if !installed {
        println!("skipped: etcd is not installed (`scripts/install bench` installs it)");
    }
    all.iter().copied().filter(|name| installed || !name.starts_with("etcd")).collect()
}

/// Runs `append` or `read` and gives back what it printed, and its JSON.
async fn load(name: &str, contenders: &[&str], more: &[&str]) -> (String, Value) {
    let only = contenders.join(",");
    let usual = [name, "--warm-up", "0.05", "--in-flight", "1,64", "--only", &only];
    bench(&[&usual, more].concat()).await
}

/// Runs it and gives back what it printed, and its JSON.
async fn bench(arguments: &[&str]) -> (String, Value) {
    let (_alone, _shared);
    if arguments[0] == "sites" {
        _alone = MACHINE.write().await;
    } else {
        _shared = MACHINE.read().await;
    }
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let (json, report) = (dir.path().join("json"), dir.path().join("report.html"));
    let process = Process::builder(env!("CARGO_BIN_EXE_bench"))
        .args(arguments)
        // Beside other tests, ZooKeeper may stall for longer than the shipped half second.
        .env("ZOOKEEPER_SYNC_LIMIT", "50")
        .args(["--quick", "--seed", "7"])
        .arg("--json")
        .arg(&json)
        .arg("--report")
        .arg(&report)
        .arg("--dir")
        .arg(dir.path().join("data"));
    let ran = process.run(PATIENCE).await;
    let (status, output) = ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{status}:\n{output}");
    println!("{output}");
    assert!(!["goal", "met: ", "missed: "].iter().any(|word| output.contains(word)), "goals are printed");
    let report = std::fs::read_to_string(&report).expect("the report is written");
    assert!(report.contains("<svg") || ["etcd", "sites", "large"].contains(&arguments[0]), "the report has plots");
    for outside in ["http:", "https:", "<script"] {
        assert!(!report.contains(outside), "the report reaches outside by {outside}");
    }
    let json = std::fs::read_to_string(&json).expect("the results are written");
    let json: Value = serde_json::from_str(&json).expect("valid JSON");
    let first = json.get(0).unwrap_or(&json);
    assert!(first["records"][0]["samples"].is_array() && first["versions"]["zookeeper"].is_string(), "{first}");
    assert!(first["interference"]["stolen_percent"].is_number(), "{first}");
    assert_eq!(first["interference"]["unreliable"], output.contains("these figures are unreliable"));
    (output, json)
}

/// Requests a contender was answered, in all measurements together.
fn answered(json: &Value, contender: &str) -> u64 {
    let rows = json["measurements"].as_array().expect("measurements");
    let rows = rows.iter().filter(|row| row["contender"] == contender);
    let runs = rows.flat_map(|row| row["runs"].as_array().expect("runs"));
    runs.map(|run| run["answered_ever"].as_u64().expect("a number")).sum()
}

/// Answers that nobody may give. On a busy machine refusals are in order: leaders may change, sessions may end.
fn wrong_answers(json: &Value) -> Vec<String> {
    let rows = json["measurements"].as_array().expect("measurements").iter();
    let runs = rows.flat_map(|row| row["runs"].as_array().expect("runs"));
    let errors = runs.flat_map(|run| run["errors"].as_object().expect("errors").keys().cloned());
    errors
        .filter(|error| ["not found", "not done", "Missing response message"].iter().any(|wrong| error.contains(wrong)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn append_measures_everybody_who_takes_part_and_compares_them() {
    let contenders = contenders(&["bequest", "bequest-synced", "bequest-follower", "zookeeper", "segments", "etcd"]);
    let (output, json) = load("append", &contenders, &["--bytes", "100,65536"]).await;
    for contender in &contenders {
        assert!(answered(&json, contender) > 0, "nothing was acknowledged to {contender}");
        assert!(output.contains(contender), "{contender} is not in the table");
    }
    // Two sizes by two loads for everybody, and the ceiling.
    let rows = json["measurements"].as_array().expect("measurements").len();
    assert_eq!(rows, (contenders.len() - 1) * 4 + 1);
    let ratios = json["ratios"].as_array().expect("ratios");
    assert!(ratios.iter().any(|ratio| ratio["bound"]["at_most"] == 1.25), "{ratios:?}");
    assert!(output.contains("p50 of bequest-follower / bequest"), "{output}");
    assert_eq!(wrong_answers(&json), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn read_measures_alone_and_with_writes_on_an_ensemble_too() {
    let contenders = contenders(&["bequest", "bequest-follower", "zookeeper", "etcd"]);
    let (_, json) = load("read", &contenders, &["--servers", "3"]).await;
    for contender in &contenders {
        assert!(answered(&json, contender) > 0, "nothing was read by {contender}");
    }
    let rows = json["measurements"].as_array().expect("measurements");
    assert_eq!(rows.len(), contenders.len() * 4, "two loads, alone and with writes");
    assert_eq!(wrong_answers(&json), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn one_run_compares_a_closed_cluster_with_an_open_one() {
    let (output, json) = load("append", &["bequest", "bequest-open"], &["--bytes", "100"]).await;
    assert!(output.contains("the cluster is closed") && output.contains("of bequest / bequest-open"), "{output}");
    assert!(answered(&json, "bequest") > 0 && answered(&json, "bequest-open") > 0, "{output}");
    let program = node_program();
    let (output, json) =
        bench(&["failover", "--kinds=all,kill,keeper", "--only=bequest,bequest-open", "--program", &program]).await;
    assert_eq!(json["measurements"].as_array().map(Vec::len), Some(6), "{output}");
    assert!(output.contains("all nodes restart: bequest / bequest-open"), "{output}");
    let (output, _) =
        bench(&["failover", "--open", "--kinds=link,kill", "--only=bequest", "--program", &program]).await;
    assert!(output.contains("the cluster is open"), "{output}");
}

/// The node program: beside the program under test.
fn node_program() -> String {
    let program = Path::new(env!("CARGO_BIN_EXE_bench")).with_file_name("bequest");
    assert!(program.is_file(), "no {}: build it with `cargo build --release`", program.display());
    program.display().to_string()
}

/// The measurements, each named by these fields.
fn measured(json: &Value, names: [&str; 2]) -> Vec<[String; 2]> {
    let rows = json["measurements"].as_array().expect("measurements").iter();
    rows.map(|row| names.map(|name| row[name].as_str().unwrap_or_default().to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn every_kind_of_death_is_survived_by_everybody_and_ours_is_told_in_parts() {
    let contenders = contenders(&["bequest", "etcd", "etcd-fast", "zookeeper"]);
    let (output, json) =
        bench(&["failover", "--fast-failover", "--only", &contenders.join(","), "--program", &node_program()]).await;
    let rows = measured(&json, ["death", "contender"]);
    for death in ["kill", "stop", "hand-over", "transfer", "keeper"] {
        assert!(rows.contains(&[death.to_owned(), "bequest".to_owned()]), "{death}: {rows:?}");
    }
    // Where the system permits no networks, that is said.
    let links = rows.iter().any(|[death, _]| death == "link");
    for fault in ["the leader's host loses its network", "loss of the leaders' host"] {
        assert_ne!(links, output.contains(&format!("skipped: {fault}: it needs network namespaces")), "{output}");
    }
    assert_eq!(links, rows.contains(&["host".to_owned(), "bequest".to_owned()]), "{rows:?}");
    for row in json["measurements"].as_array().expect("measurements") {
        assert_eq!(row["deaths"], 1, "{row}");
        if row["contender"] != "bequest" && (row["death"] == "alone" || row["death"] == "disks") {
            continue;
        }
        assert!(row["median_ms"].as_f64().is_some_and(|millis| millis > 0.0), "{row}");
        let is_balanced = row["contender"] != "zookeeper" && !output.contains("HAProxy is missing");
        assert_eq!(row["haproxy_downtimes_ms"][0].is_number(), is_balanced, "{row}");
        assert_eq!(row["gateway_downtimes_ms"][0].is_number(), row["contender"] == "bequest", "{row}");
        if row["contender"] == "bequest" && (row["death"] == "hand-over" || row["death"] == "transfer") {
            assert_eq!(row["gateway_failed_calls"][0], 0, "{row}");
        }
        let told = row["parts_ms"].as_array().expect("parts").iter().any(|parts| parts.is_array());
        assert!(!told || row["contender"] == "bequest", "{row}");
    }
    // Each of them dies in every way in which our leader does.
    for rival in contenders.iter().filter(|name| name.starts_with("etcd")) {
        for death in
            ["kill", "link", "stop", "hand-over", "transfer"].into_iter().filter(|death| links || *death != "link")
        {
            assert!(rows.contains(&[death.to_owned(), (*rival).to_owned()]), "{death} of {rival}: {rows:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn the_death_of_all_nodes_ends_in_downtime_no_service_or_lost_keys() {
    let only = contenders(&["bequest", "etcd"]).join(",");
    let (output, json) =
        bench(&["failover", "--kinds", "alone,all,disks", "--only", &only, "--program", &node_program()]).await;
    for row in json["measurements"].as_array().expect("measurements") {
        let is_etcd = row["contender"] == "etcd";
        assert_eq!(row["downtimes_ms"][0].is_null(), is_etcd && row["death"] == "alone", "{output}");
        assert_eq!(row["lost_keys"][0] != 0, is_etcd && row["death"] == "disks", "{output}");
    }
    let last_line = output.lines().last().unwrap_or_default();
    assert!(last_line.starts_with("  all nodes lose their disks"), "{output}");
    assert_eq!(last_line.ends_with("lost keys"), only.contains("etcd"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn endurance_checks_the_writes_after_every_kind_of_death() {
    let (output, json) = bench(&["endurance", "--program", &node_program()]).await;
    let deaths = json["measurements"].as_array().expect("measurements");
    let kinds: std::collections::BTreeSet<_> = deaths.iter().filter_map(|death| death["kind"].as_str()).collect();
    assert_eq!(kinds.len(), 7, "{output}");
    assert!(deaths.iter().all(|death| death["znodes"].as_f64() > Some(0.0)), "{json}");
    assert!(json["checked_writes"].as_u64() > Some(0), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn rebirth_is_measured_from_log_and_snapshot_and_beside_writers_that_never_pause() {
    let (output, json) = bench(&["rebirth", "--fast-failover", "--program", &node_program()]).await;
    for told in ["tail of 1 entries", "tail of 1 MiB", "snapshot of 1 MiB", "busy: share of attempts"] {
        assert!(output.contains(told), "{told}: {output}");
    }
    let fetched = |at: usize| json["measurements"][at]["reborn"][0]["bytes"].as_u64().expect("bytes");
    // Keys and values of that size, and little beside. Each byte of a value has six random bits, which limits compression.
    let compressed_min = (1 << 20) * 6 / 8;
    assert!(fetched(0) < 64 << 10, "{json}");
    assert!((compressed_min..3 << 19).contains(&fetched(1)), "{json}");
    assert!(fetched(2) > compressed_min, "{json}");
    let aged = &json["aged"][0];
    assert!(["writes", "empty", "at_rest", "mid_load"].iter().all(|name| aged[name].as_f64() > Some(0.0)), "{aged}");
    assert!(output.contains("in mid-load: rebirth / empty group"), "{output}");
    assert!(json["steady"][0]["written"].as_u64().is_some_and(|written| written > 0), "{json}");
    assert!(json["steady"][0]["needless_failovers"].is_u64() && json["steady"][0]["fast_failover"] == true, "{json}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "two minutes of lost sites; needs network namespaces and /dev/net/tun"]
async fn sites_are_apart_and_each_row_loses_the_leaders_that_it_names() {
    let (output, json) = bench(&["sites", "--only", "bequest,etcd", "--program", &node_program()]).await;
    let rows = json["measurements"].as_array().expect("measurements");
    assert_eq!(rows.len(), 9 + 8, "{json}");
    for row in rows {
        let (name, first) = (row["row"].as_str().expect("a name"), |figure: &str| row["figures"][figure][0].as_f64());
        if name.starts_with("latency") {
            assert!(first("put_ms") > Some(8.0) && first("range_ms") > Some(8.0), "no round trip: {row}");
        }
        let is_balanced = !name.starts_with("latency") && !output.contains("HAProxy is missing");
        assert_eq!(first("haproxy_downtime_ms").is_some(), is_balanced, "{row}");
        let has_gateway = !name.starts_with("latency") && row["contender"] == "bequest";
        assert_eq!(first("gateway_downtime_ms").is_some(), has_gateway, "{row}");
        if name.starts_with("leader-site") {
            assert_eq!(first("failovers"), Some(1.0), "{row}");
        }
        if row["contender"] == "bequest" && ["leader-site-near", "third-site-far"].contains(&name) {
            assert!(first("zookeeper_downtime_ms") > Some(400.0), "ZooKeeper's leader was elsewhere: {row}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn no_system_acknowledges_a_write_while_all_disks_stall() {
    if !rustix::process::geteuid().is_root() {
        return println!("skipped: loop devices need root");
    }
    let (_, json) =
        bench(&["sites", "--rows=all-disks-stall", "--only=bequest,etcd", "--program", &node_program()]).await;
    for system in 0..2 {
        assert!(json["measurements"][system]["figures"]["downtime_ms"][0].as_f64() > Some(300.0), "{json}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a minute of lost sites; needs network namespaces and /dev/net/tun"]
async fn sites_are_filled_first_and_run_with_or_without_the_launcher() {
    let program = node_program();
    let usual =
        ["sites", "--rows=latency-near,leader-site-near", "--only=bequest,etcd", "--fill=8MiB", "--program", &program];
    let (output, _) = bench(&[&usual[..], &["--overwrite", "--no-launcher"]].concat()).await;
    assert!(output.contains("without the launcher") && output.contains("ZooKeeper held"), "{output}");
    let (output, json) = bench(&[&usual[..], &["--snapshot-store"]].concat()).await;
    assert!(output.contains("FastFailover.java") && output.matches("wrote 8 MiB").count() == 2, "{output}");
    assert!(json["measurements"][1]["figures"]["put_ms"][0].as_f64() > Some(8.0), "the delay is not back: {json}");
    assert_eq!(json["measurements"][2]["figures"]["failovers"][0], 1.0, "{json}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn several_groups_serve_again_after_a_death_and_write_nothing_while_idle() {
    let (_, json) = bench(&["all", "--only", "groups"]).await;
    for (at, groups) in [1, 10].into_iter().enumerate() {
        let row = &json[0]["measurements"][at];
        assert_eq!(row["groups"], groups);
        let run = &row["runs"][0];
        assert!(run["loads"][0]["measured"]["answered_ever"].as_u64().is_some_and(|answered| answered > 0), "{run}");
        assert_eq!(run["served"].as_array().map(Vec::len), Some(groups), "{run}");
        assert!(run["idle_writes"].as_f64().is_some_and(|writes| writes < 1.0), "{run}");
    }
    for figure in ["znodes", "data_bytes", "watches"] {
        let idle = |at: usize| json[0]["measurements"][at]["runs"][0]["idle"][figure].as_f64().expect("a number");
        assert!(idle(1) > idle(0), "{figure} does not grow with the groups: {json}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn the_failover_of_groups_is_compared_with_and_without_spreading() {
    let (output, json) = bench(&["groups", "--groups", "9", "--spread"]).await;
    let spreading = &json["measurements"][0]["runs"][0]["spreading"];
    assert!(["with_ms", "without_ms"].iter().all(|name| spreading[name].as_f64() > Some(0.0)), "{spreading}");
    assert!(output.contains("9 groups: idle failover, with / without spreading"), "{output}");
}

async fn store(kind: &str) {
    let (output, json) = bench(&["store", "--store", kind, "--program", &node_program()]).await;
    let row = &json["measurements"][1];
    let number = |value: &Value| value.as_u64().unwrap_or_else(|| panic!("not a number: {row}"));
    let (state, keys) = (number(&row["state_bytes"]), number(&row["keys"]));
    assert_eq!((state, &row["verified_keys"]), (16 << 20, &serde_json::json!([keys, keys])));
    assert!(number(&row["writes"]["uploaded_bytes"]) > state && number(&row["reborn"][0]["bytes"]) > state, "{row}");
    assert!((1..state).contains(&number(&row["usage"]["zookeeper_data_bytes"])), "{row}");
    // One killed leader, two nodes before the rebirth and two after it.
    let peaks = row["node_peaks_mib"].as_array().expect("peaks");
    assert!(peaks.len() == 5 && peaks.iter().all(|peak| number(peak) > 0), "{row}");
    let goals = json["ratios"].as_array().expect("ratios").iter().filter(|ratio| ratio["bound"]["at_most"].is_number());
    let goals = goals.filter(|ratio| ratio["name"].as_str().is_some_and(|name| name.starts_with("16 MiB: ")));
    assert_eq!(goals.count(), 5, "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn a_state_in_a_store_is_reborn_and_verified_beside_a_bare_download() {
    store("file").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "SeaweedFS takes 15 s to start, for each state"]
async fn a_state_in_s3_is_reborn_and_verified_beside_a_bare_download() {
    if StoreKind::for_tests().expect("a kind") == StoreKind::S3 {
        store("s3").await;
    }
}

#[tokio::test]
#[ignore = "nightly: a benchmark run"]
async fn a_large_state_goes_through_every_step_beside_a_plain_copy() {
    let services = contenders(&["sqlite", "etcd"]);
    let (output, json) = bench(&["large", "--only", &services.join(","), "--program", &node_program()]).await;
    for (at, service) in services.iter().enumerate() {
        let measured = &json["measurements"][at];
        assert!(measured["service"] == *service && measured["file_bytes"].as_u64() > Some(32 << 20), "{output}");
        let steps = measured["steps"].as_array().expect("steps");
        let step = |name: &str| steps.iter().find(|step| step["name"] == name).unwrap_or_else(|| panic!("no {name}"));
        for name in ["copy", "import", "rebirth", "rebirth after a kill", "backup", "restore"] {
            assert!(step(name)["seconds"].as_f64() > Some(0.0), "{name}: {output}");
        }
        for name in ["new standby", "rebuild", "failover"] {
            assert!(step(name)["pause_ms"].as_f64() > Some(0.0), "{name}: {output}");
        }
    }
    assert_eq!(json["ratios"].as_array().map(Vec::len), Some(5 * services.len()), "{output}");
}

/// Runs the part `aged`, and checks its rows. Returns what it printed, and its JSON.
///
/// Whether a kill beats the publication of a small snapshot depends on timing, so a worst rebirth may be missing.
async fn aged(more: &[&str], worst: &[&str]) -> (String, Value) {
    let (output, json) = bench(&[&["large", "--only", "aged", "--program", &node_program()], more].concat()).await;
    let list = |name: &str| json["aged"][name].as_array().expect(name);
    let rebirth = |name: &str| list("rebirths").iter().find(|rebirth| rebirth["name"] == name);
    let records = json["records"].as_array().expect("records");
    let has_row = |name: &str| records.iter().any(|record| record["case"] == name && record["measure"] == "copies");
    assert!(has_row("copy") && has_row("best rebirth"), "{output}");
    let best = rebirth("best rebirth").expect("the best rebirth");
    assert!(best["log_bytes"].as_f64() < best["snapshot_bytes"].as_f64().map(|bytes| bytes / 100.0), "{best}");
    assert_eq!(list("rebirths").len() + list("missed").len(), 1 + worst.len(), "{output}");
    for name in worst {
        let is_missed = list("missed").contains(&(*name).into());
        assert_eq!(output.contains(&format!("skipped: {name}: ")), is_missed, "{output}");
        assert_eq!(output.contains(&format!("aged: {name} / best rebirth")), !is_missed, "{output}");
        assert_eq!(has_row(name), !is_missed, "{output}");
        let Some(rebirth) = rebirth(name) else { continue };
        assert!(rebirth["log_bytes"].as_u64() > best["log_bytes"].as_u64(), "{rebirth}");
        assert!(rebirth["verified_overwrites"].as_u64() > Some(0), "{rebirth}");
        let next_bytes = rebirth["interval"]["next_snapshot_bytes"].as_u64();
        assert!(next_bytes > best["snapshot_bytes"].as_u64().map(|bytes| bytes / 3), "{rebirth}");
    }
    (output, json)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aged_group_is_reborn_after_a_snapshot_and_just_before_the_next() {
    let (output, json) = aged(&["--state", "2MiB", "--worst", "limit"], &["worst rebirth with a replay limit"]).await;
    let rebirths = json["aged"]["rebirths"].as_array().expect("rebirths");
    assert!(rebirths[0]["snapshot_bytes"].as_u64() >= Some(2 << 20), "{output}");
    assert!(rebirths[1..].iter().all(|worst| worst["replay_limit"] == 1 << 20), "{output}");
    assert!(json["ratios"].as_array().expect("ratios").iter().all(|goal| goal["bound"]["at_most"] == 1.5), "{json}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly: a benchmark run"]
async fn the_worst_rebirth_is_measured_with_the_defaults_and_with_a_given_limit() {
    let (output, json) =
        aged(&["--replay-limit", "6MiB"], &["worst rebirth", "worst rebirth with a replay limit"]).await;
    for worst in &json["aged"]["rebirths"].as_array().expect("rebirths")[1..] {
        let limit = (worst["name"] != "worst rebirth").then_some(6 << 20);
        assert_eq!(worst["replay_limit"].as_u64(), limit, "{output}");
    }
}

#[tokio::test]
#[ignore = "starts three ZooKeeper servers and three members of etcd"]
async fn the_etcd_api_is_measured_on_both_systems_with_one_client() {
    let (output, json) = bench(&["etcd", "--bequest", &node_program()]).await;
    for (at, system) in ["bequest", "etcd"].into_iter().enumerate() {
        assert!(json["bystanders"][at][0]["beside_slow_ms"].as_f64() > Some(0.0), "{output}");
        assert!(answered(&json, system) > 0 && json["memory_mib"][at].as_u64() > Some(0), "{output}");
        assert_eq!(json["deliveries"][at][0]["deliveries"], 20 * 5, "{output}");
    }
    assert!(answered(&json, "zookeeper") > 0, "{output}");
    assert_eq!((wrong_answers(&json), json["ratios"].as_array().map(Vec::len)), (Vec::new(), Some(9)), "{output}");
}

#[tokio::test]
async fn overload_offers_multiples_of_the_capacity_and_kills_each_served_leader() {
    let systems = contenders(&["bequest", "embedded", "etcd"]);
    let (output, json) = bench(&["overload", "--only", &systems.join(","), "--program", &node_program()]).await;
    let rows = json["measurements"].as_array().expect("measurements");
    for system in systems {
        let mut loads = Vec::new();
        for row in rows.iter().filter(|row| row["contender"] == system) {
            let number = |name: &str| row[name].as_f64().expect(name);
            // A quick load lasts half a second.
            assert!((number("offered") - number("load") * number("capacity") / 2.0).abs() <= 1.0, "{row}");
            loads.push((number("load"), row["downtime_ms"].is_number()));
        }
        let expected = [(0.5, false), (1.0, false), (2.0, false), (3.0, false), (3.0, true)];
        assert_eq!(loads, expected[..if system == "embedded" { 4 } else { 5 }], "{output}");
    }
}

#[tokio::test]
async fn steady_reports_every_second_of_each_system_and_marks_the_snapshots() {
    let systems = contenders(&["etcd", "bequest", "store", "embedded"]);
    let load = ["--state", "4MiB", "--bytes", "65536", "--rate", "20", "--seconds", "8"];
    let (only, program) = (systems.join(","), node_program());
    let (output, json) = bench(&[&["steady", "--only", &only, "--program", &program], &load[..]].concat()).await;
    let rows = json["measurements"].as_array().expect("measurements");
    assert!(rows.iter().map(|row| &row["contender"]).eq(&systems), "{output}");
    for row in rows {
        let length = |name: &str| row[name].as_array().expect(name).len();
        assert!(row["offered"] == 160 && (1..=8).contains(&length("slowest_ms")), "{row}");
        assert!(row["contender"] != "etcd" || length("snapshots") == 0, "{row}");
        assert!(row["memory_mib"].as_u64() > Some(0), "{row}");
    }
    assert!(rows.iter().any(|row| row["snapshots"][0].is_array()), "{output}");
}

#[tokio::test]
async fn bad_arguments_are_refused_with_the_value_and_what_is_expected() {
    for (words, told) in [
        (&["failover", "--deaths", "0"][..], "0"),
        (&["failover", "--kinds", "earthquake"], "earthquake"),
        (&["rebirth", "--tails", "600MiB"], "expected a number of entries up to 1000000"),
        (&["rebirth", "--snapshots", "9GiB"], "expected 1B to 400 MiB"),
        (&["steady", "--state", "9GiB"], "expected 1B to 400 MiB"),
        (&["sites", "--rows", "flood"], "flood"),
        (&["soak", "--cpu-quota", "0"], "expected 0.01 to 1024 cores"),
        (&["groups", "--groups", "100000"], "expected 1 to 4096"),
        (&["store", "--states", "0.5KiB"], "expected 1 KiB to 500 GiB"),
        (&["store", "--value-bytes", "1.2.3"], "expected a number of bytes"),
        (&["store", "--store", "ftp"], "ftp"),
        (&["large", "--replay-limit", "1KiB"], "expected 1 MiB to 100 GiB"),
        (&["all", "--only", "mysql"], "mysql"),
        (&["failover", "--kinds", "keeper", "--servers", "1"], "no fault is selected: check --kinds"),
    ] {
        let run = Process::builder(env!("CARGO_BIN_EXE_bench")).args(words).run(PATIENCE).await;
        let (status, said) = run.unwrap_or_else(|error| panic!("{error}"));
        assert!(!status.success() && said.contains(told), "{words:?}: {said}");
    }
}

#[tokio::test]
async fn names_that_are_not_there_are_refused_and_nodes_are_not_offered() {
    let run = |argument: &'static str| async move {
        let run = Process::builder(env!("CARGO_BIN_EXE_bench")).arg(argument).run(PATIENCE).await;
        let (status, said) = run.unwrap_or_else(|error| panic!("{error}"));
        (status.success(), said)
    };
    let (succeeded, said) = run("--help").await;
    for name in ["append", "read", "failover", "rebirth", "groups", "etcd", "store", "all"] {
        assert!(succeeded && said.lines().any(|line| line.trim().starts_with(name)), "{name}: {said}");
    }
    let hidden =
        |line: &str| ["lead", "follow", "host"].iter().any(|name| line.trim().starts_with(&format!("{name} ")));
    assert!(!said.lines().any(hidden), "{said}");
    let (succeeded, said) = run("nonsense").await;
    assert!(!succeeded && said.contains("nonsense"), "{said}");
}
