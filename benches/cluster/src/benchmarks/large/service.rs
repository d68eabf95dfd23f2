//! What the steps need of a service, and the records that it holds.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bequest_harness::{Node, Process, ProcessBuilder};

use super::steps::Steps;
use crate::load::Target;
use crate::load::values::Values;

const VALUE_BYTES: usize = 1000;
/// The records whose values a verification compares.
const SAMPLES: u64 = 200;

pub(super) trait Service {
    /// The default size of the state.
    const STATE_BYTES: u64;

    /// Writes the file from which a group can be created.
    async fn create_file(&self, records: &Records, file: &Path, timeout: Duration) -> Result<()>;

    /// Measures what another system needs to start from that file.
    async fn compare(&self, _file: &Path, _steps: &mut Steps<'_>, _timeout: Duration) -> Result<()> {
        Ok(())
    }

    /// The command that creates the group of `node` from that file.
    fn import(&self, node: &Node, file: &Path, store_url: &str) -> ProcessBuilder;

    /// The command that runs `node`.
    fn serve(&self, node: &Node) -> ProcessBuilder;

    /// A client with a route to each node. Its writes leave the records alone.
    fn writer(&self, nodes: &[SocketAddr], values: &Values) -> Arc<impl Target>;

    /// Counts the records on a node that has been given `records`.
    async fn count(&self, node: SocketAddr, records: &Records) -> Result<u64>;

    /// Reads the value of one record.
    async fn read(&self, node: SocketAddr, number: u64) -> Result<Vec<u8>>;
}

/// Numbered values. Each is computed from its number.
#[derive(Clone)]
pub(super) struct Records {
    pub(super) count: u64,
    values: Values,
}

impl Records {
    pub(super) fn new(state_bytes: u64, values: Values) -> Self {
        Self { count: state_bytes / VALUE_BYTES as u64, values }
    }

    pub(super) fn value(&self, number: u64) -> String {
        self.values.text(number, VALUE_BYTES)
    }

    /// Checks the number of records on a node, and a sample of their values.
    pub(super) async fn verify(&self, service: &impl Service, node: SocketAddr) -> Result<()> {
        let found = service.count(node, self).await?;
        ensure!(found == self.count, "records are lost: found={found} written={}", self.count);
        for number in (0..=SAMPLES).map(|sample| (self.count - 1) * sample / SAMPLES) {
            ensure!(service.read(node, number).await? == self.value(number).as_bytes(), "record {number} is wrong");
        }
        Ok(())
    }
}

/// The `bequest` command that creates the group of `node` from a backup, or from a snapshot of etcd.
pub(super) fn restore(node: &Node, file: &Path, epoch: u64, store_url: &str) -> ProcessBuilder {
    let command = Process::builder(&node.program).args(["restore", "--zk", &node.zk, "--snapshot-store", store_url]);
    command.args(["--epoch", &epoch.to_string(), "--input"]).arg(file)
}

/// Runs a command, which must succeed.
pub(super) async fn execute(command: ProcessBuilder, timeout: Duration) -> Result<()> {
    let (status, output) = command.run(timeout).await?;
    ensure!(status.success(), "{status}:\n{output}");
    Ok(())
}
