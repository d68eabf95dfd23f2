//! Publishes one group's status to its handles, and logs the changes.
//!
//! Logging never happens under the channel's lock, so a blocked subscriber cannot block readers of the status.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bequest_recovery::record::{Limits, Uuid};
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::watch;

use super::health::Observations;
use super::notice_log::NoticeLog;
use super::overload::Overload;
use super::restore_log::RestoreLog;
use super::standing::{Standing, StandingWatch};
use crate::driver::sync::lock;
use crate::error::{GroupError, NodeError};
use crate::replica::notice::Notice;
use crate::replica::status::{Mode, ReasonCode, ReplicaRole, Status, StatusUpdate, StoreStatus, is_nearly_full};
use crate::replica::{MemberLink, Now};

/// The sending side of a group's status. Dropping it ends all watches.
pub(crate) struct Publisher {
    name: String,
    size_warned: AtomicBool,
    restore_log: Mutex<RestoreLog>,
    overload: Mutex<Overload>,
    /// Shared with the observations, so that a write need not lock them.
    commit_latency: Histogram,
    sender: watch::Sender<Observations>,
    standing_changes: watch::Sender<()>,
}

impl Publisher {
    pub(crate) fn new(name: &str, uuid: Uuid, limits: Limits) -> Self {
        let observations = Observations::new(Status::starting(uuid, limits));
        Self {
            name: name.to_owned(),
            size_warned: AtomicBool::new(false),
            restore_log: Mutex::default(),
            overload: Mutex::default(),
            commit_latency: observations.statistics.commit_latency.clone(),
            sender: watch::Sender::new(observations),
            standing_changes: watch::Sender::new(()),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Observations> {
        self.sender.subscribe()
    }

    pub(crate) fn watch_standing(&self) -> StandingWatch {
        StandingWatch { status: self.subscribe(), changes: self.standing_changes.subscribe() }
    }

    /// Changes the observations, and wakes their watches if `change` returns `true`. Every change that can affect the
    /// [`Standing`] must be made here.
    fn modify(&self, change: impl FnOnce(&mut Observations) -> bool) {
        let mut has_new_standing = false;
        self.sender.send_if_modified(|current| {
            let before = Standing::of(current);
            let wakes = change(current);
            has_new_standing = Standing::of(current) != before;
            wakes
        });
        if has_new_standing {
            self.standing_changes.send_replace(());
        }
    }

    /// Publishes a status from the core. Unless it is news, only a new version or divergence wakes watches.
    pub(crate) fn update(&self, update: StatusUpdate) {
        let StatusUpdate { mut status, is_news, members, failover_cause, version_min, bottleneck, marks, service } =
            update;
        self.log_progress(&status);
        if is_news {
            self.log_news(&self.last(), &status);
        }
        self.modify(|current| {
            let previous = &current.reported;
            let wakes = is_news || (previous.version, previous.divergence) != (status.version, status.divergence);
            current.statistics.failovers.observe(&status, failover_cause);
            if status.snapshot_index != previous.snapshot_index {
                current.statistics.snapshot_seen = Instant::now();
            }
            if let Some(members) = members {
                current.statistics.members = members;
            }
            current.version_min = version_min;
            current.bottleneck = bottleneck;
            current.marks = marks;
            current.service = service;
            status.state_bytes = current.reported.state_bytes;
            status.overload = current.reported.overload;
            current.reported = status;
            wakes
        });
    }

    fn log_progress(&self, status: &Status) {
        let group = self.name.as_str();
        if let Some(store) = &status.store {
            let line = lock(&self.restore_log).observe(Instant::now(), store);
            if let Some(line) = line {
                line.log(group, &store.url);
            }
        }
        let known = self.sender.borrow().reported.version;
        if status.version > known {
            tracing::info!(group, version = status.version, "state machine reached a new version");
        }
    }

    fn log_news(&self, previous: &Status, status: &Status) {
        let group = self.name.as_str();
        if previous.role != status.role {
            log_role(group, status);
        }
        let code = status.reason_code;
        match (degradation(previous), degradation(status)) {
            (before, Some(cause)) if before != Some(cause) => match code.serves(status.role == ReplicaRole::Leader) {
                true => tracing::warn!(group, %code, cause, "group degraded, still serving"),
                false => tracing::warn!(group, %code, cause, "group cannot serve on this node"),
            },
            (Some(_), None) if code.can_serve() => tracing::info!(group, "group recovered"),
            _ => {}
        }
    }

    /// The status as it was last published.
    pub(crate) fn last(&self) -> Status {
        self.sender.borrow().reported.clone()
    }

    pub(crate) fn members(&self) -> Vec<MemberLink> {
        self.sender.borrow().statistics.members.clone()
    }

    pub(crate) fn record_notice(&self, log: &mut NoticeLog, now: Now, notice: Notice) {
        log.log(now, &self.name, notice);
        self.sender.send_if_modified(|current| {
            current.statistics.count(notice);
            false
        });
    }

    pub(crate) fn record_commit(&self, latency: Duration) {
        self.commit_latency.observe(latency.as_secs_f64());
    }

    /// Publishes that the state machine has applied the first entry of a term that this node led.
    pub(crate) fn caught_up(&self, term: u64, first_index: u64) {
        self.modify(|current| {
            current.caught_up = Some((term, first_index));
            true
        });
    }

    /// Publishes that the group has stopped on this node.
    pub(crate) fn group_stopped(&self, error: &GroupError) {
        match error {
            GroupError::Left => tracing::info!(group = self.name, "left the group"),
            GroupError::Deleted { uuid, .. } => tracing::info!(group = self.name, %uuid, "group was deleted"),
            _ => tracing::error!(group = self.name, %error, "group stopped"),
        }
        self.stop(|status| {
            status.reason = error.to_string();
            status.stopped = Some(error.clone());
        });
    }

    /// Publishes that the node has stopped, because of `failure` or in a shutdown.
    pub(crate) fn node_stopped(&self, failure: Option<&NodeError>) {
        self.stop(|status| {
            status.leader = None;
            status.reason = failure.map_or_else(|| "the node is shut down".to_owned(), ToString::to_string);
            status.stopped = status.stopped.take().or_else(|| failure.cloned().map(GroupError::Node));
        });
    }

    fn stop(&self, describe: impl FnOnce(&mut Status)) {
        self.modify(|Observations { reported, .. }| {
            reported.reason_code = ReasonCode::Stopped;
            reported.role = ReplicaRole::Stopped;
            reported.mode = Mode::Fenced;
            reported.overload = None;
            reported.store = reported.store.take().map(|store| StoreStatus { url: store.url, ..Default::default() });
            describe(reported);
            true
        });
    }

    /// Publishes the size of the state. Does not wake watches.
    pub(crate) fn set_state_bytes(&self, bytes: Option<u64>) {
        let Some(bytes) = bytes else { return };
        self.sender.send_if_modified(|current| {
            current.reported.state_bytes = Some(bytes);
            false
        });
        let limit = self.sender.borrow().reported.state_bytes_limit;
        // The margin keeps a state that hovers at the threshold from flooding the log.
        if !is_nearly_full(bytes.saturating_add(limit / 20), limit) {
            self.size_warned.store(false, Ordering::Relaxed);
        } else if is_nearly_full(bytes, limit) && !self.size_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(group = self.name, bytes, limit, "state is nearly full; delete data to free space");
        }
    }

    pub(super) fn sample_overload(&self, now: Instant) {
        let cause =
            lock(&self.overload).sample(now, &self.name, |cause| self.sender.borrow().statistics.busy_count(cause));
        self.sender.send_if_modified(|Observations { reported, .. }| {
            if reported.role == ReplicaRole::Stopped || reported.overload == cause {
                return false;
            }
            reported.overload = cause;
            true
        });
    }

    pub(super) fn set_core_stalled(&self, stalled: bool) {
        self.modify(|current| {
            if stalled {
                current.stalls += 1;
            }
            let is_changed = current.core_stalled != stalled;
            current.core_stalled = stalled;
            is_changed
        });
    }
}

fn log_role(group: &str, status: &Status) {
    let term = status.term;
    match status.role {
        ReplicaRole::Starting => tracing::info!(term, group, "recovering from zookeeper"),
        ReplicaRole::Follower => {
            let leader = status.leader.as_ref().map(|leader| leader.node.0);
            tracing::info!(term, group, leader, "became follower");
        }
        ReplicaRole::Candidate => tracing::info!(term, group, reason = status.reason, "became candidate"),
        ReplicaRole::Leader => tracing::info!(term, group, "became leader"),
        ReplicaRole::Resigning => tracing::info!(term, group, reason = status.reason, "stepping down"),
        // `group_stopped` logs this with the cause.
        ReplicaRole::Stopped => {}
    }
}

/// Returns the cause of a condition that needs an operator's attention.
fn degradation(status: &Status) -> Option<&str> {
    match status.reason_code {
        ReasonCode::AppendsFailing
        | ReasonCode::DiskStalled
        | ReasonCode::StateMachineStalled
        | ReasonCode::SnapshotFailing
        | ReasonCode::SnapshotCorrupt
        | ReasonCode::AwaitingRepair
        | ReasonCode::PeerStopped
        | ReasonCode::Diverged
        | ReasonCode::Lagging
        | ReasonCode::LeaderUnreachable
        | ReasonCode::RateCapped
        | ReasonCode::StoreShared
        | ReasonCode::StoreUnavailable => Some(&status.reason),
        _ => None,
    }
}
