//! The systems under load, and how a client reaches them.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use bequest::Group;
use bequest_harness::Process;

use crate::load::grpc::{self, Connection};
use crate::load::scheduled::Transport;

const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

pub(super) enum System<'a> {
    /// Servers of etcd's API.
    Servers(Vec<SocketAddr>, Vec<&'a Process>),
    /// The busy and the quiet group, on the node that leads both.
    Embedded(&'a [Group]),
}

impl System<'_> {
    /// The busy and the quiet client's connections to the leader.
    pub(super) async fn connect(&self) -> Result<[Transport; 2]> {
        match self {
            Self::Servers(addresses, processes) => {
                processes.iter().try_for_each(|process| process.check_running())?;
                connect(addresses[grpc::leader(addresses).await?]).await
            }
            Self::Embedded(groups) => Ok([0, 1].map(|at| Transport::Embedded(groups[at].client()))),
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
