//! The phases of the benchmark for one state: writes, failovers, rebirths and verification.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{ensure, Context, Result};
use bequest_harness::{longest_gap, Cluster, TestStore};

use super::contents::{self, Written};
use super::dataset::Dataset;
use super::download::Source;
use super::results::{Reborn, Writes};
use crate::counters::Counters;
use crate::machine::{busy_seconds, peak_resident_mib};
use crate::rebirth::reader;
use crate::served::status;
use crate::services::Nodes;
use crate::writers::{Ack, Writers};

const UPLOADED: &str = "bequest_store_sent_bytes_total";
/// As in `bench failover`.
const FAILOVER_WRITERS: usize = 8;
/// The load before a failover. Shorter terms would trigger the election back-off.
const BEFORE_FAILOVER: Duration = Duration::from_secs(2);
/// A second outage within this time counts too.
const AFTER_FAILOVER: Duration = Duration::from_millis(300);
/// The nodes are idle if together they use less than this share of a core for one interval, and upload nothing.
const IDLE_SHARE: f64 = 0.15;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(10);

/// A running group with a store.
pub(super) struct Trial {
    pub(super) cluster: Cluster,
    pub(super) store: TestStore,
    /// ZooKeeper's address with the cluster's path.
    pub(super) place: String,
    pub(super) dataset: Dataset,
    pub(super) service: Arc<Nodes>,
    pub(super) numbers: Arc<AtomicU64>,
    /// The limit on any wait that grows with the state.
    pub(super) timeout: Duration,
    /// The peak resident MiB of each node process that was killed.
    pub(super) peaks_mib: Vec<u64>,
}

impl Trial {
    /// Fills the state, overwrites a share of it, and waits for the uploads and compactions that this causes.
    pub(super) async fn write(&self) -> Result<Writes> {
        let (keys, nodes) = (self.dataset.keys, self.cluster.addresses());
        let term = self.term().await?;
        let fill = self.or_exited(contents::write(&self.dataset, nodes, 0..keys).await)?;
        report("filled", fill);
        let overwrite = self.or_exited(contents::write(&self.dataset, nodes, keys..self.dataset.writes()).await)?;
        report("overwritten", overwrite);
        let began = Instant::now();
        self.wait_until_idle().await?;
        let mut busy = 0;
        for node in &self.cluster.nodes {
            busy += status(node).await.context("a node does not report its status")?.busy;
        }
        let (settle_seconds, uploaded_bytes) = (began.elapsed().as_secs_f64(), self.uploaded_bytes().await?);
        Ok(Writes { fill, overwrite, settle_seconds, uploaded_bytes, busy, failovers: self.term().await? - term })
    }

    /// Kills the leader under a light load, and restarts it. Returns the downtime in milliseconds.
    pub(super) async fn fail_over(&mut self) -> Result<f64> {
        self.wait_until_idle().await?;
        let (writers, began) = (Writers::start(&self.service, &self.numbers, FAILOVER_WRITERS), Instant::now());
        self.wait_for(&writers, |ack| ack.ended >= began + BEFORE_FAILOVER).await?;
        let leader = self.cluster.wait_until_settled(self.timeout).await?;
        self.note_peak(leader)?;
        let from = Instant::now();
        self.cluster.nodes[leader].kill().await?;
        let killed = Instant::now();
        let until = self.wait_for(&writers, |ack| ack.began >= killed).await?.ended + AFTER_FAILOVER;
        self.wait_for(&writers, |ack| ack.ended >= until).await?;
        let downtime = longest_gap(&writers.ends(), from, until).0;
        writers.stop().await;
        self.cluster.nodes[leader].start()?;
        self.wait_until_caught_up().await?;
        Ok(downtime.as_secs_f64() * 1e3)
    }

    /// Kills both nodes and deletes their disks. Then times a bare download and the rebirth, which starts both nodes
    /// `together` or only the former leader.
    pub(super) async fn rebirth(&mut self, together: bool, dir: &Path) -> Result<Reborn> {
        let leader = self.cluster.wait_until_settled(self.timeout).await?;
        self.kill().await?;
        self.cluster.nodes.iter().try_for_each(bequest_harness::Node::wipe)?;
        // This comes first, so that the two downloads that are compared both find the page cache warm.
        let copy = dir.join("download");
        std::fs::create_dir(&copy)?;
        let copied = self.download(Some(&copy)).await;
        std::fs::remove_dir_all(&copy)?;
        let ((_, copy_seconds), (bytes, download_seconds)) = (copied?, self.download(None).await?);

        let from = Instant::now();
        self.cluster.nodes[leader].start()?;
        if together {
            self.cluster.nodes[1 - leader].start()?;
        }
        self.wait_for_leader().await?;
        let writers = Writers::start(&self.service, &self.numbers, 1);
        let served = self.wait_for(&writers, |_| true).await?.ended;
        writers.stop().await;
        if !together {
            self.cluster.nodes[1 - leader].start()?;
        }
        self.wait_until_caught_up().await?;
        let (seconds, follower_seconds) = ((served - from).as_secs_f64(), served.elapsed().as_secs_f64());
        println!("reborn in {seconds:.2} s; bare download {download_seconds:.2} s; follower {follower_seconds:.2} s");
        Ok(Reborn { bytes, seconds, follower_seconds, download_seconds, copy_seconds })
    }

    /// Verifies every key and value on both nodes. Returns the number of keys on the leader and on the follower.
    pub(super) async fn verify(&self) -> Result<[u64; 2]> {
        let leader = self.cluster.wait_until_settled(self.timeout).await?;
        let verify = async |at: usize, role| {
            let verified = contents::verify(&self.dataset, self.cluster.nodes[at].http).await;
            self.or_exited(verified).with_context(|| format!("verification failed on the {role}"))
        };
        let (on_leader, on_follower) = tokio::try_join!(verify(leader, "leader"), verify(1 - leader, "follower"))?;
        Ok([on_leader, on_follower])
    }

    /// Kills both nodes, after noting their peak memory.
    pub(super) async fn kill(&mut self) -> Result<()> {
        (0..2).try_for_each(|at| self.note_peak(at))?;
        Ok(self.cluster.kill().await?)
    }

    /// Fetches what a rebirth reads from ZooKeeper and the store. Returns its bytes and the seconds that it took.
    async fn download(&self, keep_in: Option<&Path>) -> Result<(u64, f64)> {
        let (source, began) = (Source::new(&self.store)?, Instant::now());
        let fetched = reader::fetch(&self.place, 1).await?;
        ensure!(!fetched.objects.is_empty(), "the group has no snapshot in the store");
        let bytes = fetched.bytes + source.download(&fetched.objects, keep_in).await?;
        Ok((bytes, began.elapsed().as_secs_f64()))
    }

    fn note_peak(&mut self, at: usize) -> Result<()> {
        let process = self.cluster.nodes[at].process()?;
        self.peaks_mib.push(peak_resident_mib(process.pid()));
        Ok(process.check_running()?)
    }

    async fn term(&self) -> Result<u64> {
        let leader = self.cluster.wait_until_settled(self.timeout).await?;
        Ok(status(&self.cluster.nodes[leader]).await.context("the leader does not report its status")?.term)
    }

    async fn uploaded_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for node in self.cluster.addresses() {
            bytes += Counters::of_node(node).await?.get(UPLOADED)? as u64;
        }
        Ok(bytes)
    }

    async fn wait_until_idle(&self) -> Result<()> {
        self.wait_until_caught_up().await?;
        let busy = || self.cluster.nodes.iter().filter_map(|node| node.pid()).map(busy_seconds).sum::<f64>();
        let began = Instant::now();
        loop {
            let (uploaded, busy_before) = (self.uploaded_bytes().await?, busy());
            tokio::time::sleep(IDLE_INTERVAL).await;
            let share = (busy() - busy_before) / IDLE_INTERVAL.as_secs_f64();
            if share < IDLE_SHARE && self.uploaded_bytes().await? == uploaded {
                return Ok(());
            }
            ensure!(began.elapsed() < self.timeout, "the nodes are still busy after {:?}", self.timeout);
        }
    }

    /// A writer that is refused a thousand times a second would slow a long restore down.
    async fn wait_for_leader(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            for node in self.cluster.nodes.iter().filter(|node| node.process.is_some()) {
                if status(node).await.is_some_and(|status| status.role == "leader") {
                    return Ok(());
                }
            }
            self.cluster.check_running()?;
            ensure!(began.elapsed() < self.timeout, "no node leads after {:?}", self.timeout);
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until the follower has applied what the leader has.
    async fn wait_until_caught_up(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL).await;
            let [first, second] = &self.cluster.nodes;
            let statuses = (status(first).await, status(second).await);
            if matches!(&statuses, (Some(first), Some(second)) if first.applied == second.applied && first.applied > 0)
            {
                return Ok(self.cluster.wait_until_settled(self.timeout).await.map(drop)?);
            }
            self.cluster.check_running()?;
            ensure!(began.elapsed() < self.timeout, "the follower has not caught up: {statuses:?}");
        }
    }

    /// Waits for an acknowledgement that `counts`. Fails early if a node exits.
    async fn wait_for(&self, writers: &Writers, counts: impl Fn(&Ack) -> bool) -> Result<Ack> {
        let began = Instant::now();
        loop {
            match writers.wait_for(IDLE_INTERVAL, &counts).await {
                Ok(ack) => return Ok(ack),
                Err(error) => ensure!(began.elapsed() < self.timeout, "timed out after {:?}: {error}", self.timeout),
            }
            self.cluster.check_running()?;
        }
    }

    /// A node's exit explains a failure better than the request that noticed it.
    fn or_exited<T>(&self, result: Result<T>) -> Result<T> {
        self.cluster.check_running()?;
        result
    }
}

fn report(what: &str, Written { bytes, seconds, longest_seconds }: Written) {
    println!("{what}: {} MiB in {seconds:.1} s; slowest write {longest_seconds:.2} s", bytes >> 20);
}
