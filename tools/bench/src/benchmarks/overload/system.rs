//! The systems under load, and how a client reaches them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bequest::limits::default_limits;
use bequest::{Group, Node, ReplicaRole};
use bequest_harness::Process;

use super::caller::Transport;
use crate::load::grpc::{self, Connection};
use crate::node;

const GROUPS: [&str; 2] = ["busy", "quiet"];
const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

pub(super) enum System<'a> {
    /// Servers of etcd's API.
    Servers(Vec<SocketAddr>, Vec<&'a Process>),
    /// The busy and the quiet group, on the node that leads both.
    Embedded(&'a [Group; 2]),
}

impl System<'_> {
    /// The busy and the quiet client's connections to the leader.
    pub(super) async fn connect(&self) -> Result<[Transport; 2]> {
        match self {
            Self::Servers(addresses, processes) => {
                processes.iter().try_for_each(|process| process.check_running())?;
                connect(addresses[grpc::leader(addresses).await?]).await
            }
            Self::Embedded(groups) => Ok(groups.each_ref().map(|group| Transport::Embedded(group.client()))),
        }
    }

    /// Keeps discarding the history. Never returns.
    pub(super) async fn compact(&self) {
        let Self::Servers(addresses, _) = self else { return std::future::pending().await };
        for address in addresses.iter().cycle() {
            tokio::time::sleep(COMPACTION_INTERVAL).await;
            // The next compaction makes up for one that fails.
            drop(grpc::compact(*address, false).await);
        }
    }
}

pub(super) async fn connect(server: SocketAddr) -> Result<[Transport; 2]> {
    Ok([Connection::open(server).await?, Connection::open(server).await?].map(Transport::Grpc))
}

/// Opens two nodes with the default settings in this process. The first leads both groups.
pub(super) async fn embed(url: &str, dir: &Path) -> Result<Vec<(Node, [Group; 2])>> {
    node::init_groups(url, GROUPS.map(str::to_owned).to_vec(), default_limits()).await?;
    let mut nodes = Vec::new();
    for (id, role) in [(1, ReplicaRole::Leader), (2, ReplicaRole::Follower)] {
        let node = node::builder(id, url, dir.join(format!("node-{id}")))?.open().await?;
        let groups = [node.join_key_value(GROUPS[0]).await?, node.join_key_value(GROUPS[1]).await?];
        node::wait_for(&groups, |status| status.role == role).await?;
        nodes.push((node, groups));
    }
    Ok(nodes)
}
