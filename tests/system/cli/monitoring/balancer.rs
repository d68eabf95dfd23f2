//! `/health?balancer` on embedded nodes: a node that serves a group fails it only while its peer passes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bequest::admin::GroupBuilder;
use bequest::config::HttpPort;
use bequest::{MachineError, Node, Restore, Snapshot, StateMachine, Typed};
use bytes::Bytes;
use tokio::sync::Mutex;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, GROUP, await_status, leads, within};
use crate::support::http::get_until;
use crate::support::sum::Sum;

const OTHER: &str = "other";

async fn open(cluster: &Cluster, id: u64) -> TestResult<(Node, SocketAddr)> {
    let builder = cluster.builder(id).election_timeout(ELECTION_TIMEOUT).http(HttpPort::new("127.0.0.1:0"));
    let node = Box::pin(builder.open()).await?;
    let port = node.http_address().expect("a port");
    Ok((node, port))
}

async fn check_says(port: SocketAddr, body: &str) {
    let status = if body == "ok" { 200 } else { 503 };
    get_until(port, "/health?balancer", |response| response.status == status && response.text().trim() == body).await;
}

/// Its snapshots wait for the lock.
struct SlowToCopy(Typed<Sum>, Arc<Mutex<()>>);

struct SlowCopy(Box<dyn Snapshot>, Arc<Mutex<()>>);

impl StateMachine for SlowToCopy {
    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        self.0.apply(index, command)
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        self.0.query(query)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(SlowCopy(self.0.snapshot()?, self.1.clone())))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        self.0.restore()
    }
}

impl Snapshot for SlowCopy {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        drop(self.1.blocking_lock());
        self.0.write_to(chunk)
    }
}

/// The leader dies while the reported follower waits for its snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn the_balancer_keeps_a_reported_node_that_is_the_last_one() -> TestResult {
    let (cluster, lock) = (Cluster::start().await?, Arc::new(Mutex::new(())));
    let ((first, _), (second, port)) = (open(&cluster, 1).await?, open(&cluster, 2).await?);
    let leader = first.join(GROUP, SlowToCopy(Typed::new(Sum::default()), lock.clone())).await?.client();
    leads(&leader).await;
    let survivor = second.join_typed(GROUP, Sum::default()).await?;
    survivor.propose(7).await?;
    check_says(port, "ok").await;
    let _copies_wait = lock.lock().await;
    survivor.client().report_corruption("a wrong checksum");
    check_says(port, "better_elsewhere").await;
    drop(first);
    leads(survivor.client()).await;
    assert_eq!(survivor.propose(8).await?.answer, 15);
    check_says(port, "ok").await;
    get_until(port, "/readyz/data_corruption", |response| response.status == 503).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_stops_everywhere_leaves_the_others_reachable() -> TestResult {
    let cluster = Cluster::start().await?.with_group(GroupBuilder::new(OTHER, &[1, 2])).await?;
    let (nodes, machines) = ([open(&cluster, 1).await?, open(&cluster, 2).await?], [Sum::default(), Sum::default()]);
    let mut clients = Vec::new();
    for ((node, _), machine) in nodes.iter().zip(&machines) {
        let (sound, other) =
            (node.join_typed(GROUP, Sum::default()).await?, node.join_typed(OTHER, machine.clone()).await?);
        leads(clients.first().map_or(&other, |(_, first)| first).client()).await;
        clients.push((sound, other));
    }
    let ports = nodes.each_ref().map(|(_, port)| *port);
    await_status(clients[0].1.client(), "a standby", |status| status.is_fully_linked()).await;
    for (stopping, expected) in [(1, ["ok", "stopped"]), (0, ["ok", "ok"])] {
        machines[stopping].fails.store(true, Ordering::Relaxed);
        drop(clients[0].1.propose(1).await);
        within(clients[stopping].1.client().ended()).await;
        for (port, body) in ports.into_iter().zip(expected) {
            check_says(port, body).await;
        }
    }
    for (sound, _) in &clients {
        sound.propose(1).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lacks_a_group_keeps_its_clients_unless_the_peer_serves_that_group() -> TestResult {
    let cluster = Cluster::start().await?.with_group(GroupBuilder::new(OTHER, &[1, 2]).api("sum")).await?;
    let ((first, first_port), (second, port)) = (open(&cluster, 1).await?, open(&cluster, 2).await?);
    for node in [&first, &second] {
        node.join_typed(GROUP, Sum::default()).await?.propose(1).await?;
    }
    check_says(first_port, "ok").await;
    check_says(port, "ok").await;
    first.join_api::<Typed<Sum>>(OTHER, "sum", |_| Ok(Typed::new(Sum::default()))).await?;
    check_says(port, "starting").await;
    let failed = second.join_api::<Typed<Sum>>(OTHER, "sum", |_| Err(MachineError::new("a bad page"))).await;
    failed.map(drop).expect_err("the state does not open");
    check_says(port, "stopped").await;
    first.leave(OTHER).await?;
    check_says(port, "ok").await;
    check_says(first_port, "ok").await;
    Ok(())
}
