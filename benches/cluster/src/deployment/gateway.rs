//! `bequest gateway` in front of the nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use bequest_harness::{Cluster, Process, Security, free_address};

use crate::wait::SETTLE_TIMEOUT;

/// What is needed to start a gateway for one cluster.
pub(crate) struct Launcher {
    program: PathBuf,
    endpoints: String,
    security: Security,
    log: PathBuf,
}

impl Launcher {
    pub(super) fn new(cluster: &Cluster, security: &Security, dir: &Path) -> Self {
        Self {
            program: cluster.nodes[0].program.clone(),
            endpoints: cluster.endpoints(),
            security: security.clone(),
            log: dir.join("gateway.log"),
        }
    }

    /// Whether the program has the subcommand. `--program` may name a release that predates it.
    pub(crate) async fn is_available(&self) -> Result<bool> {
        let (status, _) = Process::builder(&self.program).args(["gateway", "--help"]).run(SETTLE_TIMEOUT).await?;
        Ok(status.success())
    }

    /// Returns once the gateway has found the leader.
    pub(crate) async fn start(&self) -> Result<Gateway> {
        // The previous gateway's log would end the wait at once.
        std::fs::write(&self.log, "")?;
        let address = free_address()?;
        let command = Process::builder(&self.program).arg("gateway").arg(format!("--listen={address}"));
        let command = self.security.configure_gateway(command).args(["--endpoints", &self.endpoints]);
        let command = command.env("STATE_DIRECTORY", self.log.with_extension("state"));
        let process = command.env("BEQUEST_LOG", "info").log(&self.log).spawn()?;
        process.wait_for_log("it leads", SETTLE_TIMEOUT).await?;
        Ok(Gateway { address, log: self.log.clone(), process })
    }
}

pub(crate) struct Gateway {
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
    log: PathBuf,
}

impl Gateway {
    /// How often it has closed a node's connections.
    pub(crate) fn closings(&self) -> Result<usize> {
        Ok(std::fs::read_to_string(&self.log)?.matches("closing connections").count())
    }
}
