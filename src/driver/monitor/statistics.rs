//! What is recorded about one group for metrics and the status page.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::metrics::histogram::Histogram;

use super::failovers::FailoverLog;
use super::latency::latency_histogram;
use crate::busy::BusyCause;
use crate::error::{ProposeError, ReadError};
use crate::replica::MemberLink;
use crate::replica::notice::{Notice, SnapshotCause, StepDownCause};

/// One group's statistics. Changing them does not wake the watches of its status.
#[derive(Debug)]
pub(crate) struct GroupStatistics {
    pub(crate) commit_latency: Histogram,
    pub(crate) write_refusals: Counts,
    /// Proposals that were refused as busy before they reached the core, which counts the others.
    pub(crate) unadmitted: AtomicU64,
    pub(crate) read_refusals: Counts,
    pub(crate) busy: Counts,
    pub(crate) failovers: FailoverLog,
    pub(crate) step_downs: Counts,
    pub(crate) snapshots: Counts,
    pub(crate) snapshot_bytes: u64,
    pub(crate) snapshot_time: Duration,
    pub(crate) members: Vec<MemberLink>,
    /// When this node first saw the newest snapshot, or joined the group.
    pub(crate) snapshot_seen: Instant,
}

impl Default for GroupStatistics {
    fn default() -> Self {
        Self {
            commit_latency: latency_histogram(),
            write_refusals: Counts::new(&["not_leader", "busy", "too_large", "unknown", "stopped", "invalid"]),
            unadmitted: AtomicU64::new(0),
            read_refusals: Counts::new(&["not_leader", "busy", "stopped", "invalid"]),
            busy: Counts::new(BusyCause::LABELS),
            failovers: FailoverLog::default(),
            step_downs: Counts::new(StepDownCause::LABELS),
            snapshots: Counts::new(SnapshotCause::LABELS),
            snapshot_bytes: 0,
            snapshot_time: Duration::ZERO,
            members: Vec::new(),
            snapshot_seen: Instant::now(),
        }
    }
}

impl GroupStatistics {
    pub(super) fn count(&mut self, notice: Notice) {
        match notice {
            Notice::StepDown { cause, .. } => self.step_downs.count(cause.label()),
            Notice::StoreFull(_) => {}
            Notice::Snapshot { cause, bytes, took, .. } => {
                self.snapshots.count(cause.label());
                self.snapshot_bytes += bytes;
                self.snapshot_time += took;
            }
        }
    }

    pub(super) fn busy_count(&self, cause: BusyCause) -> u64 {
        let (_, count) = &self.busy.0[cause as usize];
        count.load(Ordering::Relaxed)
    }

    pub(crate) fn count_busy(&self, cause: Option<BusyCause>) {
        if let Some(cause) = cause {
            self.busy.count(cause.as_str());
        }
    }

    pub(crate) fn write_failed(&self, error: &ProposeError) {
        self.count_busy(error.busy_cause());
        self.write_refusals.count(match error {
            ProposeError::NotLeader { .. } => "not_leader",
            ProposeError::Busy { .. } => "busy",
            ProposeError::ProposalTooLarge { .. } => "too_large",
            ProposeError::Unknown => "unknown",
            ProposeError::Stopped(_) | ProposeError::ShuttingDown => "stopped",
            _ => "invalid",
        });
    }

    pub(crate) fn read_failed(&self, error: &ReadError) {
        self.count_busy(error.busy_cause());
        self.read_refusals.count(match error {
            ReadError::NotLeader { .. } => "not_leader",
            ReadError::Busy { .. } => "busy",
            ReadError::Unreadable { .. } | ReadError::Stopped(_) | ReadError::ShuttingDown => "stopped",
            _ => "invalid",
        });
    }
}

/// Counts by reason. Every reason is exported from the start, or Prometheus would miss its first increase.
#[derive(Debug)]
pub(crate) struct Counts(Vec<(&'static str, AtomicU64)>);

impl Counts {
    fn new(reasons: &[&'static str]) -> Self {
        Self(reasons.iter().map(|reason| (*reason, AtomicU64::new(0))).collect())
    }

    fn count(&self, reason: &str) {
        if let Some((_, count)) = self.0.iter().find(|(known, _)| *known == reason) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(reason, count)| (*reason, count.load(Ordering::Relaxed)))
    }
}
