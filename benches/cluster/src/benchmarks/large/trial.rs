//! The steps of the benchmark for one service.

use std::fs;
use std::future::Future;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bequest_harness::Process;
use serde_json::Value;

use super::copy::synced_copy;
use super::group::Group;
use super::service::{Records, Service, execute, restore};
use super::steps::Steps;
use crate::load::writers::{WRITERS, Window, Writers};

pub(super) const COPY: &str = "copy";
pub(super) const IMPORT: &str = "import";
pub(super) const REBIRTH: &str = "rebirth";
pub(super) const STANDBY: &str = "new standby";
pub(super) const REBUILD: &str = "rebuild";

/// The load before a failover. Shorter terms would trigger the election back-off.
const BEFORE_FAILOVER: Duration = Duration::from_secs(2);
const AFTER_FAILOVER: Duration = Duration::from_millis(300);

pub(super) struct Trial<S> {
    pub(super) group: Group<S>,
    pub(super) store_url: String,
    pub(super) records: Records,
}

impl<S: Service> Trial<S> {
    /// Deletes `file` once it has been imported.
    pub(super) async fn run(mut self, file: &Path, mut steps: Steps<'_>) -> Result<()> {
        let timeout = self.group.nodes.timeout;
        let copy = steps.dir.join("copy");
        steps.measure(COPY, synced_copy(file, &copy)).await?;
        fs::remove_file(copy)?;
        self.group.service.compare(file, &mut steps, timeout).await?;
        let import = self.group.service.import(&self.group.nodes.cluster.nodes[0], file, &self.store_url);
        steps.measure(IMPORT, execute(import.env("TMPDIR", steps.dir), timeout)).await?;
        fs::remove_file(file)?;

        steps.measure(REBIRTH, self.group.start_alone()).await?;
        self.verify().await?;
        self.add_and_rebuild_standby(&mut steps).await?;
        self.fail_over(&mut steps).await?;
        self.group.nodes.destroy().await?;
        self.kill_during_download().await?;
        steps.measure("rebirth after a kill", self.group.start_alone()).await?;
        self.verify().await?;
        self.back_up_and_restore(&mut steps).await?;
        steps.measure("rebirth after the restore", self.group.start_alone()).await?;
        self.verify().await
    }

    async fn add_and_rebuild_standby(&mut self, steps: &mut Steps<'_>) -> Result<()> {
        let writers = self.group.writers(1, 1);
        measure_with_pause(steps, STANDBY, &writers, self.group.add_standby()).await?;
        measure_with_pause(steps, REBUILD, &writers, self.group.rebuild_standby()).await
    }

    async fn fail_over(&mut self, steps: &mut Steps<'_>) -> Result<()> {
        let writers = self.group.writers(2, WRITERS);
        writers.run_for(BEFORE_FAILOVER).await?;
        let leader = usize::from(self.group.status(1).await["role"] == "leader");
        let kill = async {
            let mut window = Window::open(async { Ok(self.group.nodes.cluster.nodes[leader].kill().await?) }).await?;
            window.extend(&writers, AFTER_FAILOVER).await
        };
        measure_with_pause(steps, "failover", &writers, kill).await
    }

    /// A small state may be complete before the node is killed.
    async fn kill_during_download(&mut self) -> Result<()> {
        self.group.start(0)?;
        let is_halfway = |status: &Value| status["store"]["restore"]["percent"].as_u64() >= Some(50);
        let status = self
            .group
            .wait_for(0, "half a download", |status| is_halfway(status) || status["role"] == "leader")
            .await?;
        self.group.nodes.cluster.nodes[0].kill().await?;
        println!("killed at: {}", status["reason"]);
        Ok(())
    }

    /// Leaves the nodes stopped and without disks, as members of the restored group.
    async fn back_up_and_restore(&mut self, steps: &mut Steps<'_>) -> Result<()> {
        let file = steps.dir.join("backup");
        let node = &self.group.nodes.cluster.nodes[0];
        let backup = Process::builder(&node.program).args(["backup", "--zk", &node.zk, "--output"]).arg(&file);
        steps.measure("backup", execute(backup, self.group.nodes.timeout)).await?;
        self.group.nodes.destroy().await?;
        self.group.nodes.cluster.nodes.iter_mut().for_each(|node| node.zk.push_str("-restored"));
        let restore = restore(&self.group.nodes.cluster.nodes[0], &file, 2, &self.store_url);
        steps.measure("restore", execute(restore, self.group.nodes.timeout)).await?;
        Ok(fs::remove_file(file)?)
    }

    async fn verify(&self) -> Result<()> {
        self.records.verify(&self.group.service, self.group.nodes.cluster.nodes[0].http).await
    }
}

/// Measures `work`, and the longest pause of the `writers` meanwhile.
async fn measure_with_pause(
    steps: &mut Steps<'_>,
    name: &'static str,
    writers: &Writers,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let mut from = Instant::now();
    let timed = async {
        // The sync before a step is not part of it.
        from = Instant::now();
        work.await
    };
    let step = steps.measure(name, timed).await?;
    let pause_ms = writers.downtime(Window { from, struck: from, until: Instant::now() }).await?;
    println!("{name}: writes paused for at most {pause_ms:.0} ms");
    step.pause_ms = Some(pause_ms);
    Ok(())
}
