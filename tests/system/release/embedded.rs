//! Reads `e0cc4cf.tar.gz`, which embedded nodes of that commit wrote with ZooKeeper 3.8.0. Never rewrite it.
//!
//! Its one group has [`changes`] and [`SESSIONS`]. Each session's file has its ID, and the response to its request.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bequest::session::SessionRequest;
use bequest::storage::{KvAnswer, KvCommand, KvMachine, KvOptions, KvQuery, Opened, Options, Store, kv_answer};
use bequest::{Client, ReplicaRole};
use bequest_harness::{Installation, ZooKeeperServer};
use bytes::{Buf, Bytes};
use prost::Message;

use super::archive::{self, Addresses};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, Replica};
use crate::support::wait::eventually;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/release/e0cc4cf.tar.gz");
const HOST: Ipv4Addr = Ipv4Addr::new(127, 77, 41, 1);
/// Two client sessions, named after the place that stores them. Each has one request, which creates the key of that name.
const SESSIONS: [&str; 2] = ["session-in-snapshot", "session-in-wal"];

/// Puts, overwrites and deletes (`None`) of more than twice the WAL limit, so that the WAL is trimmed.
fn changes() -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
    (0..=255_u8).map(|number| {
        let value = [number, !number].repeat(usize::from(number % 8) * 100);
        (vec![b'k', number % 200].into(), (number % 11 != 10).then(|| value.into()))
    })
}

/// A session's only request. Applied twice, it would return a conflict.
async fn send_in_session(client: &Client, session: u64, name: &'static str) -> TestResult<Bytes> {
    let command = KvCommand::compare_and_set(name, None, Some(name.into())).encode_to_vec();
    Ok(client.propose_in_session(SessionRequest { session, sequence: 1, lowest_open: 1 }, command).await?.answer)
}

/// Runs `test` with nodes 1 and 2 on the fixture's addresses, then shuts them down.
async fn with_nodes(cluster: &Cluster, test: impl AsyncFnOnce([&Client; 2]) -> TestResult) -> TestResult {
    let addresses = Addresses::reserve(HOST).await;
    let start = |id: u16| {
        let node = cluster.builder(id.into()).listen(addresses.peer(id).to_string());
        Box::pin(Replica::key_value(node.election_timeout(Duration::from_secs(3))))
    };
    let (one, two) = tokio::try_join!(start(1), start(2))?;
    test([&one.client, &two.client]).await?;
    one.node.shutdown().await?;
    Ok(two.node.shutdown().await?)
}

/// Returns the leader, once both nodes have applied its whole log.
async fn settled_leader(clients: [&Client; 2]) -> &Client {
    let at = eventually("a leader and a follower that has caught up", async || {
        let all = clients.map(Client::status);
        let settled = |at: &usize| all.iter().all(|it| it.is_fully_linked() && it.applied_index == all[*at].last_index);
        all.iter().position(|it| it.role == ReplicaRole::Leader).filter(settled).ok_or_else(|| format!("{all:#?}"))
    });
    clients[at.await]
}

/// Returns the nodes' data directories.
fn unpack(dir: &Path) -> TestResult<[PathBuf; 2]> {
    archive::unpack(Path::new(ARCHIVE), dir)?;
    Ok(["node-1", "node-2"].map(|name| dir.join(name)))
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
    let cluster = Cluster::at(archive::url(&server));
    let dir = cluster.scratch.path();
    unpack(dir)?.iter().try_for_each(|node| damage(node))?;
    archive::start_zookeeper(&mut server, dir).await?;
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
