//! The contents of a release fixture, and the test that writes one.
//!
//! This file uses only the API of e0cc4cf. To write a fixture, copy it to `tests/workload.rs` in a checkout of the
//! release, and run this there with the oldest supported ZooKeeper:
//!
//! ```text
//! BEQUEST_FIXTURE=/path/to/COMMIT.tar.gz cargo test --release --test workload -- --ignored write_fixture
//! ```

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bequest::storage::KvCommand;
use bequest::{Group, Limits, Mode, Node, ProposeError, Role, SessionRequest};
use bequest_harness::ZooKeeperServer;
use bytes::Bytes;
use prost::Message;

pub(crate) type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub(crate) const GROUP: &str = "orders";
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
pub(crate) async fn send_in_session(group: &Group, session: u64, name: &'static str) -> TestResult<Bytes> {
    let command = KvCommand::compare_and_set(name, None, Some(name.into())).encode_to_vec();
    Ok(group.propose_in_session(SessionRequest { session, sequence: 1, lowest_open: 1 }, command).await?)
}

pub(crate) async fn eventually<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        match poll().await {
            Ok(value) => return value,
            Err(found) => assert!(started.elapsed() < Duration::from_secs(90), "timed out: {what}: {found}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Nodes 1 and 2 in this process.
pub(crate) struct Pair {
    nodes: [Node; 2],
    pub(crate) groups: [Group; 2],
    /// Excludes other test runs from the fixed ports.
    _lock: TcpListener,
}

impl Pair {
    pub(crate) async fn start(server: &ZooKeeperServer, dir: &Path) -> TestResult<Self> {
        let bind = |offset: u16| TcpListener::bind((HOST, PORT + offset)).map_err(|error| error.to_string());
        let (lock, ..) = eventually("free ports", async || Ok((bind(0)?, bind(1)?, bind(2)?))).await;
        let open = |id: u16| {
            let node = Node::builder(id.into()).keeper(address(server)).listen(format!("{HOST}:{}", PORT + id));
            let node = node.configure(|config| config.election_timeout = Duration::from_secs(3));
            Box::pin(node.data_dir(dir.join(format!("node-{id}"))).open())
        };
        let (one, two) = tokio::try_join!(open(1), open(2))?;
        let groups = [one.join_key_value(GROUP).await?, two.join_key_value(GROUP).await?];
        Ok(Self { nodes: [one, two], groups, _lock: lock })
    }

    /// The leader, once both nodes have applied its whole log.
    pub(crate) async fn leader(&self) -> &Group {
        let at = eventually("a leader and a follower that has caught up", async || {
            let all = self.groups.each_ref().map(Group::status);
            let settled = |at: &usize| all.iter().all(|one| one.mode == Mode::Full && one.applied == all[*at].last);
            all.iter().position(|one| one.role == Role::Leader).filter(settled).ok_or_else(|| format!("{all:#?}"))
        });
        &self.groups[at.await]
    }

    pub(crate) async fn shutdown(self) -> TestResult {
        drop(self.groups);
        for node in self.nodes {
            node.shutdown().await?;
        }
        Ok(())
    }
}

fn address(server: &ZooKeeperServer) -> String {
    format!("zk://{}/fixture", server.address())
}

pub(crate) fn run(command: &mut Command) -> TestResult {
    assert!(command.status()?.success(), "{command:?}");
    Ok(())
}

/// Opens a session and sends its request. Stores its id and the response in the file `name`.
async fn record_session(group: &Group, dir: &Path, name: &'static str) -> TestResult<u64> {
    let id = group.open_session().await?.id();
    let response = send_in_session(group, id, name).await?;
    std::fs::write(dir.join(name), [&id.to_le_bytes()[..], &response].concat())?;
    Ok(id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes a fixture; run once per release"]
async fn write_fixture() -> TestResult {
    let archive = std::env::var("BEQUEST_FIXTURE").or(Err("set BEQUEST_FIXTURE to the archive's absolute path"))?;
    let dir = tempfile::tempdir()?;
    let mut server = ZooKeeperServer::builder().jvm_opts(["-Dzookeeper.preAllocSize=64"]).start().await?;
    println!("ZooKeeper {}", server.info().await?.version);
    let limits = Limits { wal_bytes: 64 << 10, wal_segments: 1000, state_bytes: 1 << 20 };
    bequest::bootstrap(&address(&server), GROUP, &[1, 2], limits).await?;
    let pair = Pair::start(&server, dir.path()).await?;

    let leader = pair.leader().await;
    let early = record_session(leader, dir.path(), SESSIONS[0]).await?;
    for (key, value) in changes() {
        let command = value.map_or(KvCommand::delete(key.clone()), |value| KvCommand::put(key, value));
        let proposed = eventually("room in the WAL", async || match leader.propose(command.encode_to_vec()).await {
            Err(busy @ ProposeError::Busy { .. }) => Err(busy.to_string()),
            result => Ok(result),
        });
        proposed.await?;
    }
    pair.leader().await.hand_over().await?;
    let late = record_session(pair.leader().await, dir.path(), SESSIONS[1]).await?;
    let snapshot = pair.leader().await.status().snapshot;
    assert!(early < snapshot && snapshot < late, "early={early} snapshot={snapshot} late={late}");
    pair.shutdown().await?;

    server.stop().await?;
    for (from, name) in server.data_dirs().into_iter().zip(ZOOKEEPER_DIRS) {
        run(Command::new("cp").arg("-R").arg(from).arg(dir.path().join(name)))?;
    }
    run(Command::new("tar").args(["-czf", &archive, "--exclude=LOG*", "."]).current_dir(&dir))
}
