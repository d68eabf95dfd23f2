//! `bequest gateway` in front of both nodes. Clients use it as a third address.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use bequest_harness::{Process, Security, free_address};

#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) address: SocketAddr,
    pub(crate) log: PathBuf,
    pub(crate) process: Process,
}

impl Gateway {
    /// No fault hits it, and nothing restarts it: it must find the nodes again by itself.
    pub(crate) fn start(program: &Path, nodes: [SocketAddr; 2], security: &Security, dir: &Path) -> Result<Self> {
        let address = free_address()?;
        let log = dir.join("gateway.log");
        let options = [format!("--listen={address}"), format!("--endpoints={},{}", nodes[0], nodes[1])];
        let process = Process::builder(program).arg("gateway").args(options).env("BEQUEST_LOG", "info");
        let process = process.env("STATE_DIRECTORY", dir);
        let process = security.configure_gateway(process).log(&log).spawn()?;
        Ok(Self { address, process, log })
    }
}
