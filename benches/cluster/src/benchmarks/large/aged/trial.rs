//! The steps of the benchmark for the aged group.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bequest_harness::TestStore;
use bequest_recovery::catalog::Extent;
use bequest_recovery::pack::UploadId;
use serde_json::Value;

use super::super::copy::{create_random, synced_copy};
use super::super::etcd::EtcdApi;
use super::super::group::Group;
use super::super::steps::Steps;
use super::super::trial::COPY;
use super::interval::{Interval, Route, Stored};
use super::keys::Keys;
use super::results::{BEST, Rebirth};
use super::upload::Watch;
use crate::load::Load;
use crate::options::size_in_words;
use crate::wait::poll;

/// The intervals in which a kill may lose the race against the publication.
pub(super) const ATTEMPTS: u32 = 3;
/// A manifest and a few empty entries.
const BEST_LOG_BYTES_MAX: u64 = 256 << 10;
/// Single puts take longer than any other step, so an interval gets this many of the nodes' timeouts.
const TIMEOUTS_PER_INTERVAL: u32 = 4;
/// More frequent requests would slow the puts down.
const STATUS_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Trial<'a> {
    pub(super) group: Group<EtcdApi<'a>>,
    pub(super) store: &'a TestStore,
    pub(super) keys: Arc<Keys>,
    pub(super) in_flight: usize,
    pub(super) steps: Steps<'a>,
    pub(super) rebirths: &'a mut Vec<Rebirth>,
    pub(super) missed: &'a mut Vec<&'static str>,
}

impl Trial<'_> {
    /// Creates the group, and measures the copy and a rebirth without log. Returns the snapshot's size.
    pub(super) async fn best_rebirth(&mut self, state_bytes_min: u64) -> Result<u64> {
        self.fill_and_take_snapshot().await?;
        let Route { snapshot_bytes: state_bytes, log_bytes } = self.stored().await?.route();
        ensure!(log_bytes < BEST_LOG_BYTES_MAX, "the rebuild has left log: bytes={log_bytes} max={BEST_LOG_BYTES_MAX}");
        ensure!(state_bytes >= state_bytes_min, "the snapshot is too small: bytes={state_bytes} min={state_bytes_min}");
        println!("snapshot: {}", size_in_words(state_bytes));
        self.copy(state_bytes).await?;
        self.rebirth(BEST, None, None).await?;
        Ok(state_bytes)
    }

    /// Measures a rebirth after a kill just before a snapshot's publication, or notes that every attempt missed.
    pub(super) async fn worst_rebirth(&mut self, name: &'static str, replay_limit: Option<u64>) -> Result<()> {
        let option = replay_limit.map(|bytes| format!("--replay-limit={bytes}"));
        self.group.nodes.cluster.nodes[0].options = option.into_iter().collect();
        let mut load = self.restart_under_load().await?;
        // After a snapshot under this load, the log has only its puts, and the schedule is in its steady state.
        let loaded = self.status_number("/applied").await?;
        self.wait_for_snapshot_from(loaded).await?;
        for attempt in 1..=ATTEMPTS {
            println!("{name}: interval {attempt} of at most {ATTEMPTS}");
            if let Some(interval) = self.kill_before_publication(load).await? {
                return self.rebirth(name, replay_limit, Some(interval)).await;
            }
            load = self.restart_under_load().await?;
        }
        self.missed.push(name);
        Ok(())
    }

    /// Leaves the nodes stopped and without disks.
    async fn fill_and_take_snapshot(&mut self) -> Result<()> {
        self.group.nodes.cluster.init(&["--api", "etcd", "--snapshot-store", &self.store.url()]).await?;
        self.group.start_alone().await?;
        self.keys.fill(self.address()).await?;
        self.group.add_standby().await?;
        self.group.rebuild_standby().await?;
        self.group.nodes.destroy().await
    }

    async fn copy(&mut self, bytes: u64) -> Result<()> {
        let files = ["source", "copy"].map(|name| self.steps.dir.join(name));
        create_random(&files[0], bytes).await?;
        self.steps.measure(COPY, synced_copy(&files[0], &files[1])).await?;
        Ok(files.iter().try_for_each(fs::remove_file)?)
    }

    /// The node keeps its disk.
    async fn restart_under_load(&mut self) -> Result<Load> {
        self.group.nodes.cluster.kill().await?;
        self.group.start_alone().await?;
        self.keys.overwrite(self.address(), self.in_flight).await
    }

    /// Kills the node when the next snapshot is nearly uploaded. Returns `None` if that was published first.
    async fn kill_before_publication(&mut self, mut load: Load) -> Result<Option<Interval>> {
        load.sample();
        let began = Stored::after_publication(&self.group.nodes, self.store).await?;
        let Extent { upload: published, bytes, end, .. } = *began.catalog.snapshot();
        // An earlier leader may have left a snapshot that will never be published.
        let first_of_term = UploadId { term: self.status_number("/term").await?, ..UploadId::default() };
        let first = first_of_term.max(UploadId { number: published.number + 1, ..published });
        let next = tokio::select! {
            next = Watch::new(self.store, first, bytes).wait() => next?,
            published = self.wait_for_snapshot_from(end.index + 1) => return published.map(|()| None),
        };
        self.group.nodes.cluster.kill().await?;
        let puts_per_second = load.sample().per_second();
        drop(load);
        Ok(Interval::between(&began, &self.stored().await?, next, puts_per_second))
    }

    /// Deletes the disk of the stopped node, times its rebirth, and verifies the keys.
    async fn rebirth(
        &mut self,
        name: &'static str,
        replay_limit: Option<u64>,
        interval: Option<Interval>,
    ) -> Result<()> {
        self.group.nodes.destroy().await?;
        let stored = self.stored().await?;
        self.steps.measure(name, self.group.start_alone()).await?;
        let restored = self.status_number("/recovered/store").await?;
        let expected = stored.catalog.end().index;
        ensure!(restored == expected, "{name}: another manifest was restored: index={restored} expected={expected}");
        let verified_overwrites = self.keys.verify(self.address()).await.context(name)?;
        println!("{name}: verified the keys and {verified_overwrites} overwrites");
        self.rebirths.push(Rebirth { name, replay_limit, route: stored.route(), verified_overwrites, interval });
        Ok(())
    }

    /// Waits until the newest published snapshot covers `index`.
    async fn wait_for_snapshot_from(&self, index: u64) -> Result<()> {
        let is_published = async || {
            tokio::time::sleep(STATUS_PAUSE).await;
            self.group.nodes.cluster.check_running()?;
            let newest = number(&self.group.status(0).await, "/store/contents/snapshot_index");
            Ok((newest >= Some(index)).then_some(()))
        };
        poll("a snapshot", TIMEOUTS_PER_INTERVAL * self.group.nodes.timeout, is_published).await
    }

    async fn status_number(&self, pointer: &str) -> Result<u64> {
        let status = self.group.wait_for(0, "a status", |status| !status.is_null()).await?;
        number(&status, pointer).with_context(|| format!("the status lacks {pointer}: {status}"))
    }

    /// No node may run.
    async fn stored(&self) -> Result<Stored> {
        Stored::after_kill(&self.group.nodes, self.store).await
    }

    fn address(&self) -> SocketAddr {
        self.group.nodes.cluster.nodes[0].http
    }
}

/// A status has some of its numbers as strings.
fn number(status: &Value, pointer: &str) -> Option<u64> {
    let field = status.pointer(pointer)?;
    field.as_u64().or_else(|| field.as_str()?.parse().ok())
}
