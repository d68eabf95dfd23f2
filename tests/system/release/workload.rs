//! The contents of a release fixture, and the test that writes one.
//!
//! To write a release's fixture, run this at its commit with the oldest supported ZooKeeper:
//!
//! ```text
//! BEQUEST_FIXTURE=/path/to/COMMIT.tar.gz cargo test --release --test system -- --ignored write_fixture
//! ```

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bequest::session::SessionRequest;
use bequest::storage::KvCommand;
use bequest::{Client, Limits, ReplicaRole};
use bequest_harness::ZooKeeperServer;
use bytes::Bytes;
use prost::Message;

use crate::support::embedded::{group_of, Cluster, Replica};
use crate::support::leader::propose_when_ready;
use crate::support::wait::{eventually, eventually_within, TIMEOUT};
use crate::support::TestResult;

/// Two client sessions, named after the place that stores them. Each has one request, which creates the key of that name.
pub(crate) const SESSIONS: [&str; 2] = ["session-in-snapshot", "session-in-wal"];
/// The directories of the fixture that hold [`ZooKeeperServer::data_dirs`].
pub(crate) const ZOOKEEPER_DIRS: [&str; 2] = ["zookeeper-data", "zookeeper-log"];
/// Nodes dial the addresses that ZooKeeper has recorded, so writer and reader listen on the same ones.
const HOST: &str = "127.77.41.1";
const PORT: u16 = 7100;

/// Puts, overwrites and deletes (`None`) of more than twice the WAL limit, so that the WAL is trimmed.
pub(crate) fn changes() -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
    (0..=255_u8).map(|number| {
        let value = [number, !number].repeat(usize::from(number % 8) * 100);
        (vec![b'k', number % 200].into(), (number % 11 != 10).then(|| value.into()))
    })
}

/// A session's only request. Applied twice, it would return a conflict.
pub(crate) async fn send_in_session(client: &Client, session: u64, name: &'static str) -> TestResult<Bytes> {
    let command = KvCommand::compare_and_set(name, None, Some(name.into())).encode_to_vec();
    Ok(client.propose_in_session(SessionRequest { session, sequence: 1, lowest_open: 1 }, command).await?.answer)
}

pub(crate) fn cluster_on(server: &ZooKeeperServer) -> Cluster {
    Cluster::at(format!("zk://{}/fixture", server.address()))
}

/// Runs `test` with nodes 1 and 2 on the fixture's addresses, then shuts them down.
pub(crate) async fn with_nodes(cluster: &Cluster, test: impl AsyncFnOnce([&Client; 2]) -> TestResult) -> TestResult {
    // The first listener keeps other tests and processes away from the fixed ports.
    let bind = |offset: u16| TcpListener::bind((HOST, PORT + offset));
    let lock = async || bind(0).and_then(|lock| bind(1).and(bind(2)).map(|_| lock));
    let _lock = eventually_within(2 * TIMEOUT, "the fixture's ports", lock).await;
    let start = |id: u16| {
        let node = cluster.builder(id.into()).listen(format!("{HOST}:{}", PORT + id));
        Box::pin(Replica::key_value(node.election_timeout(Duration::from_secs(3))))
    };
    let (one, two) = tokio::try_join!(start(1), start(2))?;
    test([&one.client, &two.client]).await?;
    one.node.shutdown().await?;
    Ok(two.node.shutdown().await?)
}

/// Returns the leader, once both nodes have applied its whole log.
pub(crate) async fn settled_leader(clients: [&Client; 2]) -> &Client {
    let at = eventually("a leader and a follower that has caught up", async || {
        let all = clients.map(Client::status);
        let settled = |at: &usize| all.iter().all(|it| it.is_fully_linked() && it.applied_index == all[*at].last_index);
        all.iter().position(|it| it.role == ReplicaRole::Leader).filter(settled).ok_or_else(|| format!("{all:#?}"))
    });
    clients[at.await]
}

pub(crate) fn run(command: &mut Command) -> TestResult {
    assert!(command.status()?.success(), "{command:?}");
    Ok(())
}

/// Opens a session and sends its request. Stores its id and the response in the file `name`.
async fn record_session(client: &Client, dir: &Path, name: &'static str) -> TestResult<u64> {
    let id = client.open_session().await?.id();
    let response = send_in_session(client, id, name).await?;
    std::fs::write(dir.join(name), [&id.to_le_bytes()[..], &response].concat())?;
    Ok(id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes a fixture; run once per release"]
async fn write_fixture() -> TestResult {
    let archive = std::env::var("BEQUEST_FIXTURE").or(Err("set BEQUEST_FIXTURE to the archive's absolute path"))?;
    let mut server = ZooKeeperServer::builder().jvm_opts(["-Dzookeeper.preAllocSize=64"]).start().await?;
    println!("ZooKeeper {}", server.info().await?.version);
    let limits = Limits { wal_bytes: 64 << 10, wal_segments: 1000, state_bytes: 1 << 20 };
    let cluster = cluster_on(&server).with_group(group_of(&[1, 2]).limits(limits)).await?;
    let dir = cluster.scratch.path();
    with_nodes(&cluster, async |clients| {
        let leader = settled_leader(clients).await;
        let early = record_session(leader, dir, SESSIONS[0]).await?;
        for (key, value) in changes() {
            let command = value.map_or(KvCommand::delete(key.clone()), |value| KvCommand::put(key, value));
            propose_when_ready(leader, command).await?;
        }
        settled_leader(clients).await.election().resign().await?;
        let late = record_session(settled_leader(clients).await, dir, SESSIONS[1]).await?;
        let snapshot = settled_leader(clients).await.status().snapshot_index;
        assert!(early < snapshot && snapshot < late, "early={early} snapshot={snapshot} late={late}");
        Ok(())
    })
    .await?;

    server.stop().await?;
    for (from, name) in server.data_dirs().into_iter().zip(ZOOKEEPER_DIRS) {
        run(Command::new("cp").arg("-R").arg(from).arg(dir.join(name)))?;
    }
    run(Command::new("tar").args(["-czf", &archive, "--exclude=LOG*", "."]).current_dir(dir))
}
