//! Reads `e0cc4cf.tar.gz`, which that commit wrote with ZooKeeper 3.8.0 (see `workload.rs`). Never rewrite it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use bequest::storage::{kv_answer, KvAnswer, KvCommand, KvMachine, KvOptions, KvQuery, Opened, Options, Store};
use bequest_harness::{Installation, ZooKeeperServer};
use bytes::{Buf, Bytes};
use prost::Message;

use crate::release::workload::{
    changes, cluster_on, run, send_in_session, settled_leader, with_nodes, SESSIONS, ZOOKEEPER_DIRS,
};
use crate::support::embedded::{Cluster, GROUP};
use crate::support::wait::eventually;
use crate::support::TestResult;

/// Returns the nodes' data directories.
fn unpack(dir: &Path) -> TestResult<[PathBuf; 2]> {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/release/e0cc4cf.tar.gz");
    run(Command::new("tar").args(["-xzf", archive]).current_dir(dir))?;
    let nodes = ["node-1", "node-2"].map(|name| dir.join(name));
    // An older RocksDB can read this fixture, but is refused while the file names a newer one.
    for node in nodes.iter().filter(|node| bequest_storage::unstable::newer_rocksdb(&node.join("rocksdb")).is_some()) {
        fs::remove_file(node.join("rocksdb/OPTIONS-000007"))?;
    }
    Ok(nodes)
}

fn scan() -> Vec<u8> {
    KvQuery::scan("", None, 0).encode_to_vec()
}

fn assert_complete(scanned: Bytes, sessions: &[&'static str]) -> TestResult {
    let sessions = sessions.iter().map(|&name| (name.into(), Some(name.into())));
    let mut expected = BTreeMap::new();
    expected.extend(changes().chain(sessions));
    expected.retain(|_, value| value.is_some());
    let Some(kv_answer::Answer::Pairs(page)) = KvAnswer::decode(scanned)?.answer else { panic!("not a scan's answer") };
    assert!(!page.more);
    assert_eq!(page.pairs.into_iter().map(|pair| (pair.key, Some(pair.value))).collect::<BTreeMap<_, _>>(), expected);
    Ok(())
}

/// Starts ZooKeeper and both nodes on the fixture, after applying `damage` to each data directory.
///
/// Each node must serve every key and session, and a new write.
async fn assert_served(installation: Installation, damage: fn(&Path) -> io::Result<()>) -> TestResult<Cluster> {
    let mut server = ZooKeeperServer::builder().installation(installation).prepare()?;
    let cluster = cluster_on(&server);
    let dir = cluster.scratch.path();
    unpack(dir)?.iter().try_for_each(|node| damage(node))?;
    for (to, name) in server.data_dirs().into_iter().zip(ZOOKEEPER_DIRS) {
        run(Command::new("cp").arg("-R").arg(dir.join(name).join(".")).arg(to))?;
    }
    server.restart().await?;
    with_nodes(&cluster, async |[one, two]| {
        for (client, other) in [(one, two), (two, one)] {
            let scanned = eventually("leadership", async || {
                settled_leader([one, two]).await;
                let transfer = other.election().resign().await;
                client.group().read(scan()).await.map_err(|error| format!("{error}; transfer={transfer:?}"))
            });
            assert_complete(scanned.await, &SESSIONS)?;
            for name in SESSIONS {
                let mut recorded = Bytes::from(fs::read(dir.join(name))?);
                let id = recorded.get_u64_le();
                assert_eq!(
                    send_in_session(client, id, name).await?,
                    recorded,
                    "{name}: a retry returns the first response"
                );
            }
            // A new leader counts each WAL bucket as full until it has listed it. With the fixture's limit of four
            // buckets it can briefly be busy, which a `Client` waits out.
            client.propose(KvCommand::put(SESSIONS[0], SESSIONS[0]).encode_to_vec()).await?;
        }
        Ok(())
    })
    .await?;
    Ok(cluster)
}

#[test]
fn released_data_directories_open_whole_without_zookeeper() -> TestResult {
    let dir = tempfile::tempdir()?;
    let nodes = unpack(dir.path())?;
    // Node 1 was a follower, and shut down before the last write reached it.
    for (id, node, sessions) in [(1, &nodes[0], &SESSIONS[..1]), (2, &nodes[1], &SESSIONS[..])] {
        let (store, opened) = Store::open(node, Options::default())?;
        assert_eq!((opened, store.identity()?.map(|identity| identity.node)), (Opened::Existing, Some(id)));
        let group = store.groups()?.into_iter().find(|group| group.name == GROUP).ok_or("no group")?.uuid;
        let log = store.load(group, 0)?.ok_or("no log")?;
        let machine = KvMachine::open(&store, group, KvOptions::default())?;
        assert!(log.base.index > 0, "the log was compacted behind a snapshot");
        assert!(log.known.is_some_and(|known| known.index > changes().count() as u64), "{:?}", log.known);
        assert_eq!(log.base.index + log.entries.len() as u64, machine.applied());
        assert!(machine.recover()?.rows.len() >= sessions.len());
        assert_complete(machine.query(&scan())?, sessions)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_cluster_restarts_from_its_disks() -> TestResult {
    for installation in Installation::every()? {
        let cluster = Box::pin(assert_served(installation, |_| Ok(()))).await?;
        assert!(!(1..=2).any(|id| cluster.dir(id).join("damaged-1").exists()), "a directory was quarantined");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_cluster_is_reborn_from_zookeeper_alone() -> TestResult {
    for installation in Installation::every()? {
        Box::pin(assert_served(installation, |node| fs::remove_dir_all(node))).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_released_state_is_restored_beside_its_compacted_log() -> TestResult {
    let corrupt = |node: &Path| fs::write(node.join("rocksdb/CURRENT"), "corrupt");
    let cluster = Box::pin(assert_served(Installation::every()?.remove(0), corrupt)).await?;
    for quarantine in [1, 2].map(|id| cluster.dir(id).join("damaged-1")) {
        assert!(quarantine.join("CURRENT").exists() && !quarantine.join("raft").exists());
    }
    Ok(())
}
