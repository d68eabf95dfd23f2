//! The systems under load, and how a client reaches them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{ensure, Result};
use bequest::etcd::proto::{CompactionRequest, StatusRequest};
use bequest::limits::default_limits;
use bequest::{Group, Node, ReplicaRole};
use bequest_harness::{free_address, Process};

use super::caller::{Transport, TIMEOUT};
use crate::grpc::Connection;
use crate::node::{create, wait_for};
use crate::served::SETTLE_TIMEOUT;

const GROUPS: [&str; 2] = ["busy", "quiet"];
const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

pub(super) enum System<'a> {
    /// Servers of etcd's API.
    Servers(Vec<(SocketAddr, &'a Process)>),
    /// The busy and the quiet group, on the node that leads both.
    Embedded(&'a [Group; 2]),
}

impl System<'_> {
    /// The busy and the quiet client's connections to the leader.
    pub(super) async fn connect(&self) -> Result<[Transport; 2]> {
        match self {
            Self::Servers(servers) => connect(servers[leader(servers).await?].0).await,
            Self::Embedded(groups) => Ok(groups.each_ref().map(|group| Transport::Embedded(group.client()))),
        }
    }

    /// Keeps discarding the history. Never returns.
    pub(super) async fn compact(&self) {
        let Self::Servers(servers) = self else { return std::future::pending().await };
        for (address, _) in servers.iter().cycle() {
            tokio::time::sleep(COMPACTION_INTERVAL).await;
            // The next compaction makes up for one that fails.
            drop(compact(*address).await);
        }
    }
}

async fn compact(server: SocketAddr) -> Result<()> {
    let connection = Connection::open(server).await?;
    let revision = connection.ask_within(StatusRequest {}, SETTLE_TIMEOUT).await?.header.unwrap_or_default().revision;
    connection.ask_within(CompactionRequest { revision, physical: false }, SETTLE_TIMEOUT).await?;
    Ok(())
}

pub(super) async fn connect(server: SocketAddr) -> Result<[Transport; 2]> {
    Ok([Connection::open(server).await?, Connection::open(server).await?].map(Transport::Grpc))
}

/// Waits for a leader and returns its position.
pub(super) async fn leader(servers: &[(SocketAddr, &Process)]) -> Result<usize> {
    let start = Instant::now();
    loop {
        for (position, (address, process)) in servers.iter().enumerate() {
            process.check_running()?;
            let status = Connection::open(*address).await?.ask_within(StatusRequest {}, TIMEOUT).await;
            if status.is_ok_and(|status| status.header.is_some_and(|header| header.member_id == status.leader)) {
                return Ok(position);
            }
        }
        ensure!(start.elapsed() < SETTLE_TIMEOUT, "no leader after {SETTLE_TIMEOUT:?}");
        tokio::time::sleep(POLL).await;
    }
}

/// Opens two nodes with the default settings in this process. The first leads both groups.
pub(super) async fn embed(zk: &str, dir: &Path) -> Result<Vec<(Node, [Group; 2])>> {
    for name in GROUPS {
        create(zk, name, default_limits()).await?;
    }
    let mut nodes = Vec::new();
    for (id, role) in [(1, ReplicaRole::Leader), (2, ReplicaRole::Follower)] {
        let builder = Node::builder(id).zookeeper(zk).listen(free_address()?.to_string());
        let node = builder.data_dir(dir.join(format!("node-{id}"))).open().await?;
        let groups = [node.join_key_value(GROUPS[0]).await?, node.join_key_value(GROUPS[1]).await?];
        for group in &groups {
            wait_for(group, |status| status.role == role).await?;
        }
        nodes.push((node, groups));
    }
    Ok(nodes)
}
