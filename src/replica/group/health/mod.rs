//! Health: whether this replica and its peers can serve, and what the node says about that.
//!
//! These files decide the status and its reason code, which peer counts as a standby, and when a leader should give way
//! to a healthier follower. They never decide which node may append or which entries are committed: only the ballot and
//! the WAL do. A wrong judgement of health can cause a needless failover or a wrong status, but loses no write.
//!
//! | File | Responsibility |
//! |---|---|
//! | `readiness.rs` | decides whether this replica and its peers could lead |
//! | `step_down.rs` | decides when a leader resigns or yields |
//! | `service.rs` | decides whether this replica's callers are served, and whether a peer serves them better (I13) |
//! | `service_watch.rs` | remembers that judgement, and for how long a peer has served better |
//! | `status_publisher.rs` | builds the status with its reason code, and publishes it when it changes |
//! | `status_update.rs` | completes the status with the group's facts and its members, for the driver |
//! | `peer_reports.rs` | exchanges reports with the peers: readiness, progress, versions and digests |
//! | `lag.rs` | estimates this replica's takeover time |
//! | `watchdog.rs` | detects a leader's disk or state machine that hangs |
//! | `append_failures.rs` | counts failed appends, and delays retries and campaigns |
//! | `store_probe.rs` | tests whether this node can write to the snapshot store |
//! | `published_probe.rs` | tests whether a follower can read what the leader has published there |
//! | `store_failover.rs` | finds a follower that can write to the store while the leader cannot |
//! | `yields.rs` | slows down repeated transfers to a follower that only seems healthier |
//! | `placement.rs` | keeps transfers for placement from repeating, or from undoing other transfers |

mod append_failures;
mod lag;
mod peer_reports;
mod placement;
mod published_probe;
mod readiness;
mod service;
mod service_watch;
mod status_publisher;
mod status_update;
mod step_down;
mod store_failover;
mod store_probe;
mod watchdog;
mod yields;

use bequest_recovery::keeper::Reason;
use bequest_recovery::pack::ObjectName;
use bequest_recovery::store;

use super::integrity::{Integrity, Mismatch};
use super::protocol::detector::Cause;
use super::protocol::state::Protocol;
use super::protocol::stored::ballot::VersionedBallot;
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::message::{EntryDigests, ReplicaReport, StoreCheck, TransferRequest};
use crate::replica::status::Status;
use crate::replica::{Digests, NodeId, Now};
use append_failures::AppendFailures;
use lag::Lag;
pub(super) use peer_reports::CAUSE_CHARS_MAX;
use peer_reports::PeerReports;
use placement::PlacementHistory;
// A part of a follower.
pub(super) use published_probe::PublishedProbe;
use service_watch::ServiceWatch;
use status_publisher::StatusPublisher;
use step_down::Leadership;
use store_probe::StoreProbe;
pub(super) use watchdog::Fitness;
use watchdog::Watchdog;
use yields::Yields;

/// What a replica knows about how well it and its peers work.
///
/// This file takes what the protocol observes, and has the answers that are plain facts. The others are in the files of
/// their topics.
#[derive(Debug)]
pub(crate) struct Health {
    /// The replica joined without being a candidate, and has not been one since.
    was_never_candidate: bool,
    /// Detects a disk or state machine that hangs.
    watchdog: Watchdog,
    /// Estimates this replica's takeover time.
    lag: Lag,
    /// The consecutive failures to write the WAL.
    append_failures: AppendFailures,
    /// Tests whether this node can write to the snapshot store.
    store_probe: StoreProbe,
    /// The evidence against the current leadership of this replica.
    leadership: Leadership,
    /// Slows down repeated leadership transfers that do not help.
    yields: Yields,
    /// Keeps placement from repeating or undoing a leadership transfer.
    placement: PlacementHistory,
    /// What this replica and its peers have reported to each other.
    reports: PeerReports,
    /// Compares how this replica and its peers serve their callers.
    service: ServiceWatch,
    /// Publishes the replica's status.
    status: StatusPublisher,
}

impl Health {
    pub(super) fn new(status: Status, is_candidate: bool) -> Self {
        Self {
            was_never_candidate: !is_candidate,
            watchdog: Watchdog::default(),
            lag: Lag::default(),
            append_failures: AppendFailures::default(),
            store_probe: StoreProbe::default(),
            leadership: Leadership::default(),
            yields: Yields::default(),
            placement: PlacementHistory::default(),
            reports: PeerReports::default(),
            service: ServiceWatch::default(),
            status: StatusPublisher::new(status),
        }
    }

    pub(crate) fn set_candidate(&mut self, protocol: &Protocol, is_candidate: bool) {
        if is_candidate || !protocol.info().is_identified() {
            self.was_never_candidate = !is_candidate;
        }
    }

    /// When the lag must be measured again.
    pub(crate) fn check_at(&self) -> Option<Now> {
        self.lag.check_at()
    }

    /// When changed counters are to be published.
    pub(crate) fn status_due_at(&self) -> Option<Now> {
        self.status.due_at()
    }

    // Appends.

    /// Whether appends keep failing, so that no proposal may enter the log.
    pub(crate) fn appends_are_failing(&self) -> bool {
        self.append_failures.cause().is_some()
    }

    /// When an append or a seal last failed, unless the WAL has made progress since.
    pub(crate) fn append_failed_at(&self) -> Option<Now> {
        self.append_failures.failed_at()
    }

    /// Records an append of `bytes` with an unknown outcome, and returns when to retry.
    pub(crate) fn append_unanswered(&mut self, cx: &Context<'_>, cause: &str, bytes: usize) -> Now {
        self.append_failures.unanswered(cx.now, cause, bytes, cx.facts.session_timeout)
    }

    pub(crate) fn append_retried(&mut self) {
        self.append_failures.retrying();
    }

    /// ZooKeeper has refused the append or seal that `what` describes, for a reason other than the fence.
    pub(crate) fn append_refused(&mut self, now: Now, what: &str, reason: Reason) {
        self.append_failures.refused(now, what, reason);
    }

    /// An append was acknowledged, or another leader is serving.
    pub(crate) fn wal_progressed(&mut self) {
        self.append_failures.clear();
    }

    // The disk and the state machine.

    /// Whether a write has been pending from one tick of the leader to the next.
    pub(crate) fn is_disk_late(&self) -> bool {
        self.watchdog.is_disk_late()
    }

    pub(crate) fn fitness(&self, protocol: &Protocol) -> Fitness {
        self.watchdog.fitness(protocol.apply())
    }

    /// The disk has completed all writes up to `number`. Returns whether this ends a stall.
    pub(crate) fn write_completed(&mut self, number: u64) -> bool {
        self.watchdog.write_completed(number)
    }

    /// The state machine has applied all entries up to `index`. Returns whether this ends a stall.
    pub(crate) fn apply_completed(&mut self, index: u64) -> bool {
        self.watchdog.apply_completed(index)
    }

    pub(crate) fn set_machine_silent(&mut self, is_silent: bool) {
        self.lag.set_silent(is_silent);
    }

    pub(crate) fn machine_worked(&mut self) {
        self.reports.progressed();
    }

    pub(crate) fn own_digests(&mut self, protocol: &Protocol, cx: &Context<'_>, digests: &Digests) {
        self.reports_mut(protocol).applied(cx, digests);
    }

    pub(crate) fn snapshot_taken(&mut self, protocol: &Protocol, index: u64) {
        self.reports_mut(protocol).snapshot_taken(index);
    }

    /// The newest snapshot that this process has taken of the current state.
    pub(crate) fn last_snapshot_taken(&self) -> Option<u64> {
        self.reports.last_taken()
    }

    // The snapshot store.

    /// What this node's tests of the store have shown.
    pub(crate) fn store_probe(&self) -> &StoreProbe {
        &self.store_probe
    }

    /// Makes the next test of the store due as soon as possible.
    pub(crate) fn expedite_store_probe(&mut self) {
        self.store_probe.expedite();
    }

    /// Tests a write to the store, if the group has one and a test is due.
    pub(crate) fn probe_store(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let Some(url) = protocol.ballot().get().and_then(|ballot| ballot.snapshot_store()) else { return };
        if protocol.info().is_member(cx) && !cx.facts.shutting_down {
            self.store_probe.advance(cx, protocol.info(), url);
        }
    }

    pub(crate) fn store_probe_ended(&mut self, protocol: &Protocol, cx: &mut Context<'_>, reply: store::Reply) {
        self.store_probe.reply(cx, protocol.info(), protocol.store_url(), reply);
    }

    /// The leader asks whether this node can write to the store. The next test answers.
    pub(crate) fn asked_to_probe_store(&mut self, leader: NodeId, check: &StoreCheck) {
        self.store_probe.ask(leader, check);
    }

    // Placement.

    pub(crate) fn asked_to_lead(
        &mut self,
        protocol: &Protocol,
        cx: &Context<'_>,
        from: NodeId,
        request: &TransferRequest,
    ) {
        self.placement.asked_to_lead(cx, protocol.ballot().current(), from, request);
    }

    /// Records a transfer of the current ballot for placement, unless it is too early. Returns whether it did.
    pub(crate) fn try_placement_transfer(&mut self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        self.placement.try_transfer(cx, protocol.ballot().current())
    }

    pub(crate) fn is_placement_transfer(&self, version: i32) -> bool {
        self.placement.is_transferring(version)
    }

    /// Why this node seals this ballot, given the failure detector's cause.
    pub(crate) fn cause_of_seal(&self, cx: &Context<'_>, cause: Cause, ballot: &VersionedBallot) -> Cause {
        self.placement.refine(cx, cause, ballot)
    }

    // Peers.

    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.reports.link_up(peer);
    }

    pub(crate) fn peer_report(&mut self, protocol: &Protocol, peer: NodeId, report: ReplicaReport) {
        self.reports_mut(protocol).received(peer, report);
    }

    pub(crate) fn peer_digests(&mut self, protocol: &Protocol, cx: &Context<'_>, peer: NodeId, digests: &EntryDigests) {
        self.reports_mut(protocol).received_digests(cx, peer, digests);
    }

    /// Returns a difference from a peer that has been found since the last call.
    pub(crate) fn take_mismatch(&mut self, protocol: &Protocol) -> Option<(NodeId, Mismatch)> {
        self.reports_mut(protocol).take_mismatch()
    }

    /// Whether a linked peer says that it leads and answers callers.
    pub(crate) fn is_answering(&self, cx: &Context<'_>, peer: NodeId) -> bool {
        self.reports.is_answering(cx.facts, peer) == Some(true)
    }

    pub(crate) fn shows_newer_notes(&self, peer: NodeId, report: &ReplicaReport) -> bool {
        self.reports.shows_newer_notes(peer, report)
    }

    pub(crate) fn has_reported(&self, cx: &Context<'_>, peer: NodeId) -> bool {
        self.reports.has_reported(cx.facts, peer)
    }

    pub(crate) fn applied_by(&self, peer: NodeId) -> Option<u64> {
        self.reports.applied_by(peer)
    }

    /// A published object that a linked peer cannot read.
    pub(crate) fn unreadable_object(&self, cx: &Context<'_>, peer: NodeId) -> Option<ObjectName> {
        self.reports.unreadable_object(cx.facts, peer)
    }

    /// The highest version to which a peer lets the group rise, or `None` without its report.
    pub(crate) fn version_allowed(&self, integrity: &Integrity, cx: &Context<'_>, peer: NodeId) -> Option<u32> {
        self.reports.version_allowed(cx.facts, integrity, peer)
    }

    /// What peers need to know of a replica that has stopped with this error.
    pub(crate) fn last_report(
        &self,
        protocol: &Protocol,
        integrity: &Integrity,
        error: Option<&GroupError>,
    ) -> ReplicaReport {
        self.reports.common(protocol.info(), integrity, error)
    }

    /// The peers' reports, up to date with the last restore.
    fn reports_mut(&mut self, protocol: &Protocol) -> &mut PeerReports {
        self.reports.set_restored(protocol.apply().last_restored().index);
        &mut self.reports
    }
}
