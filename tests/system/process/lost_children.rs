//! A ZooKeeper server replays the deletion and creation of a group over a snapshot that already has the new group.

use std::fs;
use std::path::{Path, PathBuf};

use bequest::Admin;
use bequest_harness::{Ensemble, ZooKeeperServer};
use zookeeper_client::Client;

use crate::support::processes::{Member, Written, settled};
use crate::support::program::{check, command, init, run};
use crate::support::wait::{eventually, require};
use crate::support::{TestResult, skipped};

/// A group that has reused a name and taken writes, and whose nodes have lost their disks and use only server 0.
struct Reborn {
    ensemble: Ensemble,
    zk: String,
    nodes: [Member; 2],
    written: Written,
}

impl Reborn {
    async fn prepare(dir: &Path, is_deleted_by_older_release: bool) -> TestResult<Self> {
        let server = ZooKeeperServer::builder().tick_ms(2000).setting("snapCount", 100);
        let mut ensemble = Ensemble::builder(3).server(server).start().await?;
        let (zk, first) = (format!("zk://{}/test", ensemble.addresses()), ensemble.servers()[0].address());
        check(init(&zk, "1,2"), 0, "").await;
        let admin = Admin::connect(&zk).await?;
        admin.delete_group("kv", admin.group("kv").await?.uuid).await?;
        let client = Client::connect(&first.to_string()).await?;
        if is_deleted_by_older_release {
            client.sync("/").await?;
            for parent in ["wal", "chunks", "snapshots", "pins"] {
                client.delete(&format!("/test/groups/kv/{parent}"), None).await?;
            }
        }
        check(init(&zk, "1,2"), 0, "").await;
        let mut nodes = [1, 2].map(|id| Member::new(id, &format!("zk://{first}/test"), dir));
        nodes.iter_mut().for_each(Member::start);
        settled(&nodes).await;
        let mut written = Written::default();
        written.write(&nodes, 5, 10).await;
        for node in &mut nodes {
            node.kill().await;
            node.wipe();
        }
        replay_everything(&mut ensemble.servers_mut()[0], &client).await?;
        ensemble.wait_until_settled().await?;
        Ok(Self { ensemble, zk, nodes, written })
    }

    async fn assert_serves_every_write(&mut self) {
        let (_, findings) = run(command(&self.zk, "doctor")).await;
        assert_eq!(findings.matches("verified the WAL up to").count(), 3, "{findings}");
        self.nodes.iter_mut().for_each(Member::start);
        let (leader, _) = settled(&self.nodes).await;
        self.written.write(&self.nodes, 1, 10).await;
        self.written.is_served_by(&self.nodes[leader]).await;
    }
}

/// The server's snapshots with their zxids, oldest first.
fn snapshots(server: &ZooKeeperServer) -> Vec<(i64, PathBuf)> {
    let files = fs::read_dir(server.data_dirs()[0].join("version-2")).expect("a directory").flatten();
    let mut found = Vec::from_iter(files.filter_map(|file| {
        Some((i64::from_str_radix(file.file_name().to_str()?.strip_prefix("snapshot.")?, 16).ok()?, file.path()))
    }));
    found.sort();
    found
}

/// Restarts the server from the slowest possible snapshot, which began before the first transaction and ended now.
async fn replay_everything(server: &mut ZooKeeperServer, client: &Client) -> TestResult {
    let touch = async || client.set_data("/", &[], None).await;
    let now = touch().await?.mzxid;
    while snapshots(server).last().is_none_or(|(zxid, _)| *zxid < now) {
        touch().await?;
    }
    let (_, newest) = snapshots(server).pop().ok_or("no snapshot")?;
    let is_complete = || fs::read(&newest).is_ok_and(|bytes| bytes.ends_with(b"\0\0\0\x01/"));
    eventually("the end of the snapshot", async || require(is_complete(), |is_complete| *is_complete)).await;
    server.kill().await?;
    let content = fs::read(&newest)?;
    snapshots(server).into_iter().try_for_each(|(_, path)| fs::remove_file(path))?;
    fs::write(newest.with_file_name("snapshot.0"), content)?;
    Ok(server.restart().await?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts an ensemble"]
async fn a_group_that_reuses_a_name_survives_the_replay() -> TestResult {
    let dir = tempfile::tempdir()?;
    Reborn::prepare(dir.path(), false).await?.assert_serves_every_write().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts an ensemble"]
async fn a_server_that_has_lost_the_wals_is_refused_until_it_has_copied_the_leaders_data() -> TestResult {
    let dir = tempfile::tempdir()?;
    let mut group = Reborn::prepare(dir.path(), true).await?;
    let version = group.ensemble.servers()[0].installation().version().await?;
    let numbers = Vec::from_iter(version.split('.').map_while(|number| number.parse::<u32>().ok()));
    if numbers[..] < [3, 8, 5][..] || matches!(numbers[..], [3, 9, 0..4]) {
        skipped(&format!("ZooKeeper {version} keeps the children of a re-created znode"));
        return Ok(());
    }
    for node in &mut group.nodes {
        node.start();
        // The last leader fails to join. Another node joins as a follower, and stops its replica when it takes over.
        let cause = node.stopped_or_exited().await;
        assert!(cause.contains("damaged in zookeeper") && cause.contains("the WAL of term"), "{cause}");
        node.kill().await;
    }
    let findings = check(command(&group.zk, "doctor"), 1, "another server has the data").await;
    assert_eq!(findings.matches("a rebirth would fail").count(), 1, "{findings}");

    group.ensemble.servers_mut()[0].wipe().await?;
    group.ensemble.wait_for_leader().await?;
    group.ensemble.servers_mut()[0].restart().await?;
    group.ensemble.wait_until_settled().await?;
    group.assert_serves_every_write().await;
    Ok(())
}
