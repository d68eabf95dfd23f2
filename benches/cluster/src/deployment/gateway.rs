//! `bequest gateway` in front of the nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use bequest_harness::{free_address, Authority, Cluster, Process};

use crate::wait::SETTLE_TIMEOUT;

pub(crate) struct Gateway {
    pub(crate) address: SocketAddr,
    log: PathBuf,
    _process: Process,
}

impl Gateway {
    /// Returns once it has found the leader.
    pub(super) async fn start(cluster: &Cluster, authority: Option<&Authority>, dir: &Path) -> Result<Self> {
        let (address, log) = (free_address()?, dir.join("gateway.log"));
        let options = [format!("--listen={address}"), format!("--endpoints={}", cluster.endpoints())];
        let mut command = Process::builder(&cluster.nodes[0].program).arg("gateway").args(options);
        if let Some(authority) = authority {
            let issued = authority.issue("gateway", &["bequest-read-only"]);
            command = command.arg("--cacert").arg(authority.ca());
            command = command.arg("--cert").arg(issued.certificate).arg("--key").arg(issued.key);
        }
        let process = command.env("BEQUEST_LOG", "info").log(&log).spawn()?;
        process.wait_for_log("it leads", SETTLE_TIMEOUT).await?;
        Ok(Self { address, log, _process: process })
    }

    /// How often it has closed a node's connections.
    pub(crate) fn closings(&self) -> Result<usize> {
        Ok(std::fs::read_to_string(&self.log)?.matches("closing connections").count())
    }
}
