//! Two nodes whose rebirth is timed.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use bequest::Limits;
use bequest_harness::client::Succession;
use bequest_harness::Cluster;

use super::PATIENCE;
use crate::cost::Cost;
use crate::served::{launch, status, SETTLE_TIMEOUT};
use crate::services::Nodes;
use crate::values::Values;
use crate::writers::Writers;

pub(super) struct Subject {
    pub(super) cluster: Cluster,
    service: Arc<Nodes>,
    numbers: Arc<AtomicU64>,
}

impl Subject {
    /// Two stopped nodes. `place` is ZooKeeper's address with the cluster's path.
    pub(super) fn new(program: &Path, place: &str, dir: &Path, values: &Values) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let cluster = Cluster::new(program, &format!("zk://{place}"), dir)?;
        Ok(Self { service: Arc::new(Nodes::new(&cluster, values.clone())), cluster, numbers: Arc::default() })
    }

    /// Creates the group, starts both nodes and returns the leader's position.
    pub(super) async fn launch(&mut self, limits: Limits) -> Result<usize> {
        launch(&mut self.cluster, limits).await
    }

    pub(super) fn writers(&self, count: usize) -> Writers {
        Writers::start(&self.service, &self.numbers, count)
    }

    /// Kills both nodes, deletes their disks and starts them. Returns the milliseconds until the first write.
    pub(super) async fn rebirth(&mut self) -> Result<(f64, Cost, Succession)> {
        self.cluster.kill().await?;
        for node in &self.cluster.nodes {
            node.wipe()?;
        }
        let (before, from) = (Cost::so_far(), Instant::now());
        self.cluster.start()?;
        // Several would keep a fifth of the processors busy with being refused.
        let writers = self.writers(1);
        let ack = writers.wait_for(PATIENCE, |_| true).await.map_err(anyhow::Error::msg)?;
        let cost = Cost::so_far().since(before);
        writers.stop().await;
        let leader = self.cluster.wait_until_settled(SETTLE_TIMEOUT).await?;
        let succession = status(&self.cluster.nodes[leader]).await.map(|status| status.succession).unwrap_or_default();
        Ok(((ack.ended - from).as_secs_f64() * 1e3, cost, succession))
    }
}
