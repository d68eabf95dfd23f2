//! A ZooKeeper server whose disk is slow, or full.

use std::fs;
use std::path::{Path, PathBuf};

use bequest_harness::{Process, ZooKeeperServer};
use tokio::task::JoinSet;

use crate::support::http::ask;
use crate::support::noise::noise;
use crate::support::processes::{ProcessCluster, REDIRECTING};
use crate::support::program::probe_failure;
use crate::support::skipped;
use crate::support::small_disk::SmallDisk;
use crate::support::wait::eventually;
use crate::support::zookeeper::ZooKeeper;

/// Every sync of a server takes a second longer, until this is dropped.
struct SlowDisk {
    _tracer: Process,
    log: PathBuf,
}

impl SlowDisk {
    async fn of(server: &ZooKeeperServer, dir: &Path) -> Self {
        let pid = server.pid().expect("it runs").to_string();
        let log = dir.join("syncs");
        let tracer = Process::builder("strace")
            .args(["-f", "-qq", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=1000000"])
            .args(["-p", &pid, "-o"])
            .arg(&log)
            .spawn()
            .expect("it can be traced");
        Self { _tracer: tracer, log }
    }

    fn was_felt(&self) -> bool {
        fs::read_to_string(&self.log).is_ok_and(|text| text.contains("DELAYED"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_with_a_slow_disk_makes_writers_wait_or_come_again_and_loses_nothing() {
    let probe = ["-f", "-qq", "-o", "/dev/null", "-e", "inject=fsync:delay_enter=1", "true"];
    if let Some(refusal) = probe_failure("strace", &probe).await {
        skipped(&format!("syncs cannot be made slow: {refusal}"));
        return;
    }
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    // The leader's refusals then reach the writers at once.
    cluster.add_options(REDIRECTING);
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    let slow = SlowDisk::of(cluster.zookeeper.server(), cluster.dir()).await;
    eventually("a slow sync", async || {
        // Whatever becomes of it: the next one is another.
        for node in &cluster.nodes {
            let _ = node.ask("PUT", "/kv/felt", b"1").await;
        }
        slow.was_felt().then_some(()).ok_or_else(|| "none yet".to_owned())
    })
    .await;
    // More than a leader holds for a ZooKeeper that does not keep up, all at once.
    let value = noise(0, 400 * 1024);
    let mut writes = JoinSet::new();
    for number in 0..120 {
        for node in &cluster.nodes {
            let (http, value) = (node.http, value.clone());
            writes.spawn(async move {
                let key = format!("/kv/burst/{number}");
                (ask(http, "PUT", &key, &value).await, key)
            });
        }
    }
    let answers = writes.join_all().await;
    let mut busy = 0;
    let mut acknowledged = Vec::new();
    for (answer, key) in answers {
        match answer.map(|answer| (answer.status, answer.json()["error"].as_str().map(str::to_owned))) {
            Some((200, _)) => acknowledged.push(key),
            Some((503, Some(error))) if error == "busy" => busy += 1,
            // Its ballot may be taken by a node that is not answered either.
            Some((307 | 503 | 504, Some(_))) | None => {}
            Some(other) => panic!("{key}: {other:?}"),
        }
    }
    assert!(busy > 0, "acknowledged={}", acknowledged.len());
    drop(slow);
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
    let (leader, _) = cluster.settled().await;
    for key in acknowledged {
        eventually(&key, async || {
            let read = cluster.nodes[leader].ask("GET", &key, b"").await;
            let held = read.as_ref().is_some_and(|read| read.status == 200 && read.body == value);
            held.then_some(()).ok_or_else(|| format!("{:?}", read.map(|read| (read.status, read.body.len()))))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zookeeper_with_a_full_disk_ends_acknowledges_nothing_and_loses_nothing() {
    let dir = tempfile::tempdir().expect("temporary folders can be made");
    let Some(disk) = SmallDisk::at(&dir.path().join("transactions"), 8).await else { return };
    let server = ZooKeeperServer::builder().dir(dir.path()).prefix(disk.prefix());
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::configured(server).await, &[]).await;
    cluster.start_nodes().await;
    cluster.write(5, 100).await;
    disk.fill().await;
    // What fits into the rest of a block may still be taken.
    eventually("the server to end", async || {
        for node in &cluster.nodes {
            let answer = node.ask("PUT", "/kv/large", &noise(0, 100_000)).await;
            assert!(answer.as_ref().is_none_or(|answer| answer.status != 200), "{answer:?}");
        }
        cluster.zookeeper.server().info().await.err().map(drop).ok_or_else(|| cluster.zookeeper.server().log_tail())
    })
    .await;
    for node in &cluster.nodes {
        node.wait_for("mode", "no-keeper").await;
    }
    disk.drain().await;
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
    cluster.write(5, 100).await;
    cluster.nothing_is_lost().await;
}
