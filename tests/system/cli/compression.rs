//! Compression: a new group's default, `bequest group compress`, and the commands on a group with both forms.

use bequest_recovery::compression::plain_len;
use bequest_recovery::record;
use bequest_recovery::record::Registration;
use serde_json::Value;

use crate::support::http::get_until;
use crate::support::processes::{Operator, ProcessCluster};
use crate::support::program::{bequest, check, command, json_of};
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

const VALUE_BYTES: usize = 8_000;
/// No snapshot is due before a few hundred kilobytes have been written.
const PLAIN: &[&str] = &["--wal-bytes", "1MiB", "--compression=false"];

async fn group(zk: &str) -> Value {
    json_of(zk, "status").await["groups"][0].clone()
}

/// Returns how many of these znodes are large and plain, and how many are compressed.
async fn forms(operator: &Operator, path: &str) -> [usize; 2] {
    let znodes = operator.dump(path).await;
    let large = znodes.iter().filter(|(_, data)| plain_len(data) >= VALUE_BYTES);
    let compressed = large.clone().filter(|(_, data)| plain_len(data) > data.len()).count();
    [large.count() - compressed, compressed]
}

/// The values are hexadecimal digits, which take half their size.
#[track_caller]
fn assert_halved(sizes: &Value) {
    let [plain, stored] = ["bytes", "stored_bytes"].map(|field| sizes[field].as_f64().expect("a size"));
    assert!((0.4..0.7).contains(&(stored / plain)), "{sizes}");
}

/// Returns a running group with a plain snapshot, and a WAL of both forms.
async fn with_both_forms() -> ProcessCluster {
    let mut cluster = ProcessCluster::start(PLAIN).await;
    let operator = cluster.operator().await;
    while group(&cluster.zk).await["snapshots"][0].is_null() {
        cluster.write(5, VALUE_BYTES).await;
    }
    cluster.write(3, VALUE_BYTES).await;
    let before = group(&cluster.zk).await;
    assert_eq!((&before["compressed"], &before["wal"]["bytes"]), (&false.into(), &before["wal"]["stored_bytes"]));
    check(command(&cluster.zk, "group compress"), 0, "is now compressed").await;
    cluster.write(3, VALUE_BYTES).await;
    assert!(!forms(&operator, "/wal").await.contains(&0));
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_group_shrinks_and_is_reborn_at_every_stage() {
    let mut cluster = with_both_forms().await;
    let operator = cluster.operator().await;
    check(command(&cluster.zk, "group compress"), 0, "nothing changed").await;
    check(command(&cluster.zk, "init --voters 1,2").args(PLAIN), 0, "stays compressed").await;
    cluster.lose_both_disks().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
    while forms(&operator, "/chunks").await[0] + forms(&operator, "/wal").await[0] > 0 {
        cluster.write(10, VALUE_BYTES).await;
    }
    cluster.write(3, VALUE_BYTES).await;
    let status = group(&cluster.zk).await;
    assert_eq!(status["compressed"], true);
    assert_halved(&status["wal"]);
    assert_halved(&status["snapshots"][0]);
    check(command(&cluster.zk, "doctor --json"), 0, "is on; the WAL and the newest snapshot have bytes=").await;
    let metrics = cluster.ask(cluster.leader().await, "GET", "/metrics", b"").await.body;
    let written = |form| {
        let name = format!("bequest_zookeeper_written_bytes_total{{form=\"{form}\"}} ");
        String::from_utf8_lossy(&metrics).lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok())
    };
    assert_halved(&serde_json::json!({ "bytes": written("plain"), "stored_bytes": written("stored") }));
    cluster.lose_both_disks().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_both_forms_is_backed_up_rescued_restored_and_moved() {
    let mut cluster = with_both_forms().await;
    let (zk, dir) = (cluster.zk.clone(), cluster.dir().to_owned());
    let run = |zk: &str, line: &str| command(zk, line).dir(&dir);
    check(run(&zk, "backup --output whole"), 0, "").await;
    check(bequest().args(["entries", "--input", "whole"]).dir(&dir), 0, "index=").await;
    check(run(&zk, &format!("group store --wait file://{}/store", dir.display())), 0, "").await;
    cluster.lose_both_disks().await;
    cluster.start_nodes().await;
    cluster.nothing_is_lost().await;
    assert_eq!(group(&zk).await["compressed"], true);
    for node in &cluster.nodes {
        node.process().terminate().expect("a signal");
        node.process().wait().await;
    }
    cluster.kill_nodes().await;
    let rescue = bequest().args(["backup", "--output", "rescued", "--data-dir"]).arg(&cluster.nodes[0].data_dir);
    check(rescue.dir(&dir), 0, "rescued: ").await;

    let other = ZooKeeper::shared().await;
    let restore =
        |epoch, option| run(&other.url(), &format!("restore --rehearsal --input whole --epoch {epoch}{option}"));
    check(restore(1, ""), 0, "compressed=true").await;
    check(restore(1, " --compression=false"), 1, "restore with a higher epoch").await;
    let uuid = group(&other.url()).await["uuid"].as_str().expect("a UUID").to_owned();
    check(run(&other.url(), &format!("group delete kv --confirm {uuid}")), 0, "deleted").await;
    check(restore(2, " --compression=false"), 0, "compressed=false").await;

    for (input, option) in [("whole", ""), ("whole", " --compression=false"), ("rescued", "")] {
        let (mut copy, is_compressed) = (ProcessCluster::new(ZooKeeper::shared().await), option.is_empty());
        let restore = run(&copy.zk, &format!("restore --rehearsal --input {input} --epoch 1 --voters 1,2{option}"));
        check(restore, 0, &format!("compressed={is_compressed}")).await;
        let [plain, compressed] = forms(&copy.operator().await, "/chunks").await;
        assert_eq!((plain > 0, compressed > 0), (!is_compressed, is_compressed), "{input}{option}");
        std::mem::swap(&mut copy.written, &mut cluster.written);
        copy.start_nodes().await;
        copy.nothing_is_lost().await;
        std::mem::swap(&mut copy.written, &mut cluster.written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_outdated_release_is_refused_until_it_is_upgraded() {
    const REFUSAL: &str = "node 2 was last started with a release before 0.1.8";
    let mut cluster = ProcessCluster::prepare(&["--compression=false"]).await;
    cluster.start_nodes().await;
    let (zk, operator) = (cluster.zk.clone(), cluster.operator().await);
    cluster.nodes[1].shut_down().await.expect("a graceful shutdown");
    let path = format!("//nodes/{:020}", 2);
    let own: Registration = record::open(&operator.get(&path).await.into(), None).expect("a registration");
    let outdated = Registration { incarnation: own.incarnation + 1, release: Default::default(), ..own };
    operator.set(&path, &record::seal(&outdated)).await;
    get_until(cluster.nodes[0].http, "/status", |status| status.text().contains(REFUSAL)).await;
    // This one lasts, like that of a node that runs.
    let live = format!("{path}/live");
    eventually("the session's end", async || require(operator.exists(&live).await, |exists| !exists)).await;
    operator.create(&live, b"").await;
    for (line, code) in [("group compress", 1), ("doctor", 1), ("status", 0), ("transfer --to 2", 1)] {
        check(command(&zk, line), code, REFUSAL).await;
    }
    operator.delete(&live).await;
    cluster.write(3, 10).await;

    cluster.nodes[1].start();
    cluster.settled().await;
    check(command(&zk, "group compress --all-groups"), 0, "compression is on in 1 of 1 groups").await;
    eventually("a leader", async || require(group(&zk).await, |group| !group["leader"].is_null())).await;
}
