//! The steps of the benchmark for one service.

use std::fs::{self, File};
use std::future::Future;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use bequest_harness::{HttpClient, Method, Process};
use serde_json::Value;

use super::service::{execute, restore, Records, Service};
use super::steps::Steps;
use crate::deployment::nodes::Nodes;
use crate::load::writers::{Window, Writers, WRITERS};
use crate::wait::poll;

pub(super) const COPY: &str = "copy";
pub(super) const IMPORT: &str = "import";
pub(super) const REBIRTH: &str = "rebirth";
pub(super) const STANDBY: &str = "new standby";
pub(super) const REBUILD: &str = "rebuild";

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The load before a failover. Shorter terms would trigger the election back-off.
const BEFORE_FAILOVER: Duration = Duration::from_secs(2);
const AFTER_FAILOVER: Duration = Duration::from_millis(300);

pub(super) struct Trial<S> {
    pub(super) service: S,
    pub(super) nodes: Nodes,
    pub(super) store_url: String,
    pub(super) records: Records,
}

impl<S: Service> Trial<S> {
    /// Deletes `file` once it has been imported.
    pub(super) async fn run(mut self, file: &Path, mut steps: Steps<'_>) -> Result<()> {
        let timeout = self.nodes.timeout;
        let copy = steps.dir.join("copy");
        steps.measure(COPY, synced_copy(file, &copy)).await?;
        fs::remove_file(copy)?;
        self.service.compare(file, &mut steps, timeout).await?;
        let import = self.service.import(&self.nodes.cluster.nodes[0], file, &self.store_url);
        steps.measure(IMPORT, execute(import.env("TMPDIR", steps.dir), timeout)).await?;
        fs::remove_file(file)?;

        steps.measure(REBIRTH, self.start_alone()).await?;
        self.verify().await?;
        self.add_and_rebuild_standby(&mut steps).await?;
        self.fail_over(&mut steps).await?;
        self.nodes.destroy().await?;
        self.kill_during_download().await?;
        steps.measure("rebirth after a kill", self.start_alone()).await?;
        self.verify().await?;
        self.back_up_and_restore(&mut steps).await?;
        steps.measure("rebirth after the restore", self.start_alone()).await?;
        self.verify().await
    }

    /// Starts the first node, and waits for an acknowledged write.
    async fn start_alone(&mut self) -> Result<()> {
        self.start(0)?;
        // A writer that is refused a thousand times a second would slow a long restore down.
        self.wait_for(0, "a leader", |status| status["role"] == "leader").await?;
        self.writers(1, 1).wait_for(|_| true).await.map(drop)
    }

    async fn add_and_rebuild_standby(&mut self, steps: &mut Steps<'_>) -> Result<()> {
        let writers = self.writers(1, 1);
        let start = async {
            self.start(1)?;
            self.wait_for_standby().await
        };
        measure_with_pause(steps, STANDBY, &writers, start).await?;

        let standby = &self.nodes.cluster.nodes[1];
        let command =
            Process::builder(&standby.program).args(["rebuild", &standby.id.to_string(), "--zk", &standby.zk]);
        let rebuild = async {
            execute(command, self.nodes.timeout).await?;
            self.wait_for_standby().await
        };
        measure_with_pause(steps, REBUILD, &writers, rebuild).await
    }

    async fn fail_over(&mut self, steps: &mut Steps<'_>) -> Result<()> {
        let writers = self.writers(2, WRITERS);
        writers.run_for(BEFORE_FAILOVER).await?;
        let leader = usize::from(self.status(1).await["role"] == "leader");
        let kill = async {
            let mut window = Window::open(async { Ok(self.nodes.cluster.nodes[leader].kill().await?) }).await?;
            window.extend(&writers, AFTER_FAILOVER).await
        };
        measure_with_pause(steps, "failover", &writers, kill).await
    }

    /// A small state may be complete before the node is killed.
    async fn kill_during_download(&mut self) -> Result<()> {
        self.start(0)?;
        let is_halfway = |status: &Value| status["store"]["restore"]["percent"].as_u64() >= Some(50);
        let status =
            self.wait_for(0, "half a download", |status| is_halfway(status) || status["role"] == "leader").await?;
        self.nodes.cluster.nodes[0].kill().await?;
        println!("killed at: {}", status["reason"]);
        Ok(())
    }

    /// Leaves the nodes stopped and without disks, as members of the restored group.
    async fn back_up_and_restore(&mut self, steps: &mut Steps<'_>) -> Result<()> {
        let file = steps.dir.join("backup");
        let node = &self.nodes.cluster.nodes[0];
        let backup = Process::builder(&node.program).args(["backup", "--zk", &node.zk, "--output"]).arg(&file);
        steps.measure("backup", execute(backup, self.nodes.timeout)).await?;
        self.nodes.destroy().await?;
        self.nodes.cluster.nodes.iter_mut().for_each(|node| node.zk.push_str("-restored"));
        let restore = restore(&self.nodes.cluster.nodes[0], &file, 2, &self.store_url);
        steps.measure("restore", execute(restore, self.nodes.timeout)).await?;
        Ok(fs::remove_file(file)?)
    }

    async fn verify(&self) -> Result<()> {
        self.records.verify(&self.service, self.nodes.cluster.nodes[0].http).await
    }

    fn start(&mut self, at: usize) -> Result<()> {
        let node = &mut self.nodes.cluster.nodes[at];
        node.process = Some(self.service.serve(node).log(node.log_path()).spawn()?);
        Ok(())
    }

    /// Starts writers that use the first `nodes` nodes.
    fn writers(&self, nodes: usize, count: usize) -> Writers {
        let target = self.service.writer(&self.nodes.cluster.addresses(), &self.nodes.values);
        Writers::start(&target, nodes, count, self.nodes.timeout)
    }

    async fn wait_for_standby(&self) -> Result<()> {
        let is_ready = |status: &Value| status["role"] == "follower" && status["reason_code"] == "ok";
        self.wait_for(1, "a ready standby", is_ready).await.map(drop)
    }

    async fn wait_for(&self, at: usize, what: &str, matches: impl Fn(&Value) -> bool) -> Result<Value> {
        let probe = async || {
            self.nodes.cluster.check_running()?;
            Ok(Some(self.status(at).await).filter(&matches))
        };
        poll(what, self.nodes.timeout, probe).await
    }

    /// Returns `null` if the node does not answer.
    async fn status(&self, at: usize) -> Value {
        let node = &self.nodes.cluster.nodes[at];
        let path = format!("/status?group={}", node.group);
        match HttpClient::new(STATUS_TIMEOUT).exchange(Method::GET, node.http, &path, String::new()).await {
            Ok(answer) => serde_json::from_slice(&answer.body).unwrap_or_default(),
            Err(_) => Value::Null,
        }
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

/// Copies through a buffer, because the kernel might share the file's blocks instead.
async fn synced_copy(from: &Path, to: &Path) -> Result<()> {
    let mut from = File::open(from)?;
    let mut to = File::create_new(to)?;
    let copy = move || {
        let mut buffer = vec![0; 8 << 20];
        loop {
            match from.read(&mut buffer)? {
                0 => return to.sync_all(),
                bytes => to.write_all(&buffer[..bytes])?,
            }
        }
    };
    Ok(tokio::task::spawn_blocking(copy).await??)
}
