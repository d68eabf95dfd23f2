//! Reads that do not hold up writes: the barrier, and queries whose callers have left.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bequest::testkit::{Cluster, ClusterError};
use bequest::{MachineError, ReadError, Restore, RowChange, Snapshot, StateMachine};
use bytes::Bytes;
use tokio::time::timeout;

use crate::TestResult;
use crate::set::{Defect, Set};

const SHORT: Duration = Duration::from_millis(100);

/// What other threads see of one node's state machine.
#[derive(Default)]
struct Engine {
    committed: AtomicU64,
    queries: AtomicU64,
    /// Commits and queries wait while a test holds this.
    stall: RwLock<()>,
}

struct Observed(Set, Arc<Engine>);

impl StateMachine for Observed {
    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        self.0.apply(index, command)
    }

    fn commit(&mut self, applied: u64, _: &[RowChange]) -> Result<(), MachineError> {
        drop(self.1.stall.read());
        self.1.committed.store(applied, SeqCst);
        Ok(())
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        self.1.queries.fetch_add(1, SeqCst);
        drop(self.1.stall.read());
        self.0.query(query)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        self.0.snapshot()
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        self.0.restore()
    }
}

/// The engines are indexed by node id.
async fn start() -> Result<(Cluster<Observed>, [Arc<Engine>; 3]), ClusterError> {
    let engines = <[Arc<Engine>; 3]>::default();
    let shared = engines.clone();
    let builder =
        Cluster::builder(move |node, dir| Observed(Set::open(dir, Defect::None), shared[node as usize].clone()));
    Ok((builder.start().await?, engines))
}

#[tokio::test]
async fn after_a_barrier_each_node_has_committed_every_acknowledged_write() -> TestResult {
    let (cluster, engines) = start().await?;
    for (writer, reader) in [(1, 1), (1, 2), (2, 1), (2, 2)].repeat(10) {
        let written = cluster.client(writer)?.propose("a").await?.index;
        let passed = cluster.client(reader)?.barrier().await?;
        let committed = engines[reader as usize].committed.load(SeqCst);
        assert!(written <= passed && passed <= committed, "written={written} passed={passed} committed={committed}");
    }
    assert!(engines.iter().all(|engine| engine.queries.load(SeqCst) == 0), "a barrier reached the state machine");
    Ok(())
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock stalls another thread")]
async fn a_barrier_waits_for_the_local_commit() -> TestResult {
    let (cluster, engines) = start().await?;
    let leader = cluster.leader().await?;
    let (follower, engine) = (cluster.client(3 - leader)?, &engines[3 - leader as usize]);
    let stall = engine.stall.write().expect("not poisoned");
    let written = cluster.client(leader)?.propose("a").await?.index;
    let early = follower.clone().with_timeout(SHORT).barrier().await;
    assert!(matches!(early, Err(ReadError::Busy { .. } | ReadError::NotLeader { .. })), "{early:?}");
    drop(stall);
    assert!(follower.barrier().await? >= written);
    Ok(())
}

#[tokio::test]
async fn a_replaced_leader_passes_no_barrier_until_it_has_caught_up() -> TestResult {
    let (cluster, _) = start().await?;
    let old = cluster.leader().await?;
    cluster.partition(1, 2);
    cluster.partition_from_zookeeper(old);
    let written = cluster.client(3 - old)?.propose("a").await?.index;
    let isolated = cluster.client(old)?.with_timeout(SHORT).barrier().await;
    assert!(matches!(isolated, Err(ReadError::Busy { .. } | ReadError::NotLeader { .. })), "{isolated:?}");
    cluster.heal();
    assert!(cluster.client(old)?.barrier().await? >= written);
    Ok(())
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock stalls another thread")]
async fn no_kind_of_query_runs_after_its_caller_has_left() -> TestResult {
    let (cluster, engines) = start().await?;
    let leader = cluster.leader().await?;
    let (client, engine) = (cluster.client(leader)?, &engines[leader as usize]);
    client.propose("a").await?;
    let stall = engine.stall.write().expect("not poisoned");
    let first = client.clone();
    let running = tokio::spawn(async move { first.read_stale("").await });
    // Lets it send its query, the only one whose caller stays.
    tokio::task::yield_now().await;

    let impatient = client.clone().with_timeout(SHORT);
    assert!(impatient.read("").await.is_err() && impatient.read_at(0, "").await.is_err());
    assert!(timeout(SHORT, client.read("")).await.is_err());
    assert!(timeout(SHORT, client.read_stale("")).await.is_err());
    assert!(!matches!(timeout(SHORT, client.group().read("")).await, Ok(Ok(_))));
    drop(stall);
    running.await??;
    client.barrier().await?;
    assert_eq!(engine.queries.load(SeqCst), 1);
    Ok(())
}
