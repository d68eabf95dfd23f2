//! The phases of the benchmark for one state: writes, failovers, rebirths and verification.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest_harness::TestStore;

use super::contents::{self, Written};
use super::dataset::Dataset;
use super::download::Source;
use super::results::{Reborn, Writes};
use crate::counters::Counters;
use crate::deployment::nodes::Nodes;
use crate::load::reader;
use crate::load::writers::{WRITERS, Window};
use crate::machine::{busy_seconds, peak_resident_mib};
use crate::wait::poll;

const UPLOADED: &str = "bequest_store_sent_bytes_total";
/// The load before a failover. Shorter terms would trigger the election back-off.
const BEFORE_FAILOVER: Duration = Duration::from_secs(2);
const AFTER_FAILOVER: Duration = Duration::from_millis(300);
/// The nodes are idle if together they use less than this share of a core for one interval, and upload nothing.
const IDLE_SHARE: f64 = 0.15;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A running group with a store.
pub(super) struct Trial {
    pub(super) nodes: Nodes,
    pub(super) store: TestStore,
    pub(super) dataset: Dataset,
    /// The peak resident MiB of each node process that was killed.
    pub(super) peaks_mib: Vec<u64>,
}

impl Trial {
    /// Fills the state, overwrites a share of it, and waits for the uploads and compactions that this causes.
    pub(super) async fn write(&self) -> Result<Writes> {
        let (nodes, keys) = (&self.nodes, self.dataset.keys);
        let term = nodes.leader_status().await?.term;
        let fill = self.write_range("filled", 0..keys).await?;
        let overwrite = self.write_range("overwritten", keys..self.dataset.writes()).await?;
        let began = Instant::now();
        self.wait_until_idle().await?;
        Ok(Writes {
            fill,
            overwrite,
            settle_seconds: began.elapsed().as_secs_f64(),
            uploaded_bytes: self.uploaded_bytes().await?,
            busy: nodes.status(0).await?.busy + nodes.status(1).await?.busy,
            failovers: nodes.leader_status().await?.term - term,
        })
    }

    async fn write_range(&self, what: &str, numbers: Range<u64>) -> Result<Written> {
        let written = self.or_exited(contents::write(&self.dataset, self.nodes.cluster.addresses(), numbers).await)?;
        let Written { bytes, seconds, longest_seconds } = written;
        println!("{what}: {} MiB in {seconds:.1} s; slowest write {longest_seconds:.2} s", bytes >> 20);
        Ok(written)
    }

    /// Kills the leader under a light load, and restarts it. Returns the downtime in milliseconds.
    pub(super) async fn fail_over(&mut self) -> Result<f64> {
        self.wait_until_idle().await?;
        let writers = self.nodes.writers(WRITERS);
        self.or_exited(writers.run_for(BEFORE_FAILOVER).await)?;
        let leader = self.nodes.leader().await?;
        self.note_peaks(leader..leader + 1)?;
        let mut window = Window::open(async { Ok(self.nodes.cluster.nodes[leader].kill().await?) }).await?;
        self.or_exited(window.extend(&writers, AFTER_FAILOVER).await)?;
        let downtime = self.or_exited(writers.downtime(window).await)?;
        drop(writers);
        self.nodes.cluster.nodes[leader].start()?;
        self.wait_until_caught_up().await?;
        Ok(downtime)
    }

    /// Kills both nodes and deletes their disks. Then times a bare download and the rebirth, which starts both nodes
    /// `together` or only the former leader.
    pub(super) async fn rebirth(&mut self, together: bool, dir: &Path) -> Result<Reborn> {
        let leader = self.nodes.leader().await?;
        self.note_peaks(0..2)?;
        self.nodes.destroy().await?;
        // This comes first, so that the two downloads that are compared both find the page cache warm.
        let copy = dir.join("download");
        std::fs::create_dir(&copy)?;
        let copied = self.download(Some(&copy)).await;
        std::fs::remove_dir_all(&copy)?;
        let ((_, copy_seconds), (bytes, download_seconds)) = (copied?, self.download(None).await?);

        let from = Instant::now();
        self.nodes.cluster.nodes[leader].start()?;
        if together {
            self.nodes.cluster.nodes[1 - leader].start()?;
        }
        // A writer that is refused a thousand times a second would slow a long restore down.
        self.nodes.wait_until_led().await?;
        let served = self.or_exited(self.nodes.first_write().await)?;
        if !together {
            self.nodes.cluster.nodes[1 - leader].start()?;
        }
        self.wait_until_caught_up().await?;
        let (seconds, follower_seconds) = ((served - from).as_secs_f64(), served.elapsed().as_secs_f64());
        println!("reborn in {seconds:.2} s; bare download {download_seconds:.2} s; follower {follower_seconds:.2} s");
        Ok(Reborn { bytes, seconds, follower_seconds, download_seconds, copy_seconds })
    }

    /// Verifies every key and value on both nodes. Returns the number of keys on the leader and on the follower.
    pub(super) async fn verify(&self) -> Result<[u64; 2]> {
        let leader = self.nodes.leader().await?;
        let verify = async |at: usize, role| {
            let verified = contents::verify(&self.dataset, self.nodes.cluster.nodes[at].http).await;
            self.or_exited(verified).with_context(|| format!("verification failed on the {role}"))
        };
        Ok(tokio::try_join!(verify(leader, "leader"), verify(1 - leader, "follower"))?.into())
    }

    /// Notes the peak memory of these nodes, before they are killed.
    pub(super) fn note_peaks(&mut self, nodes: Range<usize>) -> Result<()> {
        self.peaks_mib
            .extend(self.nodes.cluster.nodes[nodes].iter().filter_map(|node| node.pid()).map(peak_resident_mib));
        self.or_exited(Ok(()))
    }

    /// Fetches what a rebirth reads from ZooKeeper and the store. Returns its bytes and the seconds that it took.
    async fn download(&self, keep_in: Option<&Path>) -> Result<(u64, f64)> {
        let (source, began) = (Source::new(&self.store)?, Instant::now());
        let fetched = reader::fetch(&self.nodes.place, 1).await?;
        ensure!(!fetched.objects.is_empty(), "the group has no snapshot in the store");
        let bytes = fetched.bytes + source.download(&fetched.objects, keep_in).await?;
        Ok((bytes, began.elapsed().as_secs_f64()))
    }

    async fn uploaded_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for node in &self.nodes.cluster.nodes {
            bytes += Counters::of_node(node).await?.get(UPLOADED)? as u64;
        }
        Ok(bytes)
    }

    async fn wait_until_idle(&self) -> Result<()> {
        self.wait_until_caught_up().await?;
        let busy = || self.nodes.cluster.nodes.iter().filter_map(|node| node.pid()).map(busy_seconds).sum::<f64>();
        let is_idle = async || {
            let (uploaded, busy_before) = (self.uploaded_bytes().await?, busy());
            tokio::time::sleep(IDLE_INTERVAL).await;
            let share = (busy() - busy_before) / IDLE_INTERVAL.as_secs_f64();
            Ok((share < IDLE_SHARE && self.uploaded_bytes().await? == uploaded).then_some(()))
        };
        poll("idle nodes", self.nodes.timeout, is_idle).await
    }

    /// Waits until the follower has applied what the leader has.
    async fn wait_until_caught_up(&self) -> Result<()> {
        let applied = async |node| self.nodes.status(node).await.map_or(0, |status| status.applied);
        let is_caught_up = async || {
            let (first, second) = (applied(0).await, applied(1).await);
            self.or_exited(Ok((first == second && first > 0).then_some(())))
        };
        poll("the follower to catch up", self.nodes.timeout, is_caught_up).await?;
        self.nodes.leader().await.map(drop)
    }

    /// A node's exit explains a failure better than the request that noticed it.
    fn or_exited<T>(&self, result: Result<T>) -> Result<T> {
        self.nodes.cluster.check_running()?;
        result
    }
}
