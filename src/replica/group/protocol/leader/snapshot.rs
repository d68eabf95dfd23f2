//! Moves snapshots from the state machine to ZooKeeper or to an object store, and has the WAL trimmed behind them.
//!
//! [`Archive`] implements the protocol. This file connects it to the state machine and to the [`Schedule`].
//! In a group with a store, the [`Offloader`] uploads the data, and the archive only publishes manifests.
//! [`Snapshotter::due`] decides when a snapshot starts, and a [`BackgroundRate`] how fast it runs.
//!
//! # The states of a snapshot
//!
//! Without a store, a snapshot passes through these states in order. `schedule.is_taking()` holds from *requested* to
//! *publishing*.
//!
//! | State | Shown by | What happens | Ends with |
//! |---|---|---|---|
//! | due | `next_cause` | The leader waits for an idle archive, a new index and an upload slot. | [`Snapshotter::start`] |
//! | requested | `is_incomplete` | The state machine takes a view of its state. | `SnapshotTaken` |
//! | dry run, if the state may be too large | `size.is_dry_run()` | The chunks are only counted. Afterwards the snapshot is requested again. | `SnapshotEnd` |
//! | uploading | `is_incomplete` | The archive writes the chunks, and grants the state machine credit for more. | `SnapshotEnd` |
//! | awaiting the notes | `awaits_notes` | The notes must first name the snapshot's author (I16). | [`Snapshotter::publish_if_attributed`] |
//! | publishing | | The archive completes the chunks, and writes the manifest and the pointer. | [`ArchiveEvent::Published`] |
//! | sweeping | `!archive.idle()` | The archive trims the WAL, and deletes old snapshots. | An idle archive |
//!
//! [`ArchiveEvent::Failed`] ends an attempt early, and the schedule decides when the next one may start.
//!
//! With a store, `schedule.is_taking()` covers one *manifest* instead, from the start of its uploads to its
//! publication. A snapshot may outlast several manifests, and the [`Offloader`] keeps its state. `awaits_notes`, `size`
//! and `started` then play no part.
//!
//! # The flags
//!
//! | Flag | Meaning | Effect |
//! |---|---|---|
//! | `is_incomplete` | The state machine owes a snapshot, or has failed the last one. | A snapshot problem is blamed on the state machine, unless the store has a problem too. |
//! | `is_overdue` | A snapshot has been due ever since the election. | The snapshot and its sweep run at full speed. |
//! | `is_withheld` | The state has been reported as corrupt (I15). | A snapshot under way is abandoned, and none starts. A store still receives the log. |

use std::time::Duration;

use bequest_recovery::archive::{Archive, ArchiveEvent};
use bequest_recovery::ballot::wal_header;
use bequest_recovery::catalog::{Extent, total_bytes};
use bequest_recovery::keeper::{Outcome, Request, SessionNumber};
use bequest_recovery::reader::{Ask, Tail};
use bequest_recovery::record::SnapshotName;
use bequest_recovery::{planted, store};

use super::append::Appender;
use super::exit::Exit;
use super::offload::Offloader;
use super::proposals::propose_no_op;
use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::integrity::{RepairRequest, SnapshotRequests, ZnodeRepair};
use crate::replica::group::pacing::archive_queue::{ArchiveQueue, REQUESTS_MAX};
use crate::replica::group::pacing::background_rate::{BackgroundRate, Demand, WalSize};
use crate::replica::group::pacing::early_snapshot;
use crate::replica::group::pacing::snapshot_schedule::{Schedule, WalUse};
use crate::replica::group::pacing::snapshot_size::SnapshotSize;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::group::shared::Shared;
use crate::replica::notice::{Notice, SnapshotCause, first_cause};
use crate::replica::status::{StoreContents, StoreStatus};
use crate::replica::{Effect, GroupEffect, MachineEffect, MachineEvent, NodeId, Now};

/// The time allowed for listing one group's snapshots and WALs.
const LISTING_TIME: Duration = Duration::from_millis(3);
/// Each byte of a new chunk moves twice: it is written, and then read back.
const MOVES_PER_BYTE: u64 = 2;

#[derive(Debug)]
pub(super) struct Snapshotter {
    term: u64,
    /// The ballot allows compressed chunks.
    is_compressed: bool,
    archive: Archive,
    schedule: Schedule,
    offloader: Option<Box<Offloader>>,
    znode_repair: ZnodeRepair,
    requests: SnapshotRequests,
    queue: ArchiveQueue,
    /// Why the next snapshot is due, as of the last step.
    next_cause: Option<SnapshotCause>,
    /// A snapshot has been due ever since the election, so a failover may have cut the last attempt short.
    is_overdue: bool,
    elected_at: Now,
    /// The state machine has been asked for a snapshot, and has not completed it.
    is_incomplete: bool,
    /// The state machine has sent the last chunk, and the publication waits for the notes to name its author.
    awaits_notes: bool,
    size: SnapshotSize,
    /// The application has reported the state as corrupt.
    is_withheld: bool,
    /// Why and when the last snapshot for ZooKeeper was started.
    started: Option<(SnapshotCause, Now)>,
}

impl Snapshotter {
    pub(super) fn new(protocol: &Protocol, cx: &Context<'_>, ballot: &VersionedBallot, tail: &Tail) -> Self {
        let paths = protocol.info.paths().clone();
        let uuid = protocol.info.uuid();
        let archive = Archive::new(paths, uuid, ballot.version, ballot.wal(), wal_header(ballot), tail);
        let offloader = ballot.snapshot_store().map(|_| Box::new(Offloader::new(protocol, cx.now, ballot)));
        let schedule = Schedule::new(bytes_since_snapshot(protocol));
        Self {
            term: ballot.term,
            is_compressed: ballot.is_compressed(),
            archive,
            schedule,
            offloader,
            znode_repair: Default::default(),
            requests: Default::default(),
            queue: Default::default(),
            next_cause: None,
            is_overdue: true,
            elected_at: cx.now,
            is_incomplete: false,
            awaits_notes: false,
            size: SnapshotSize::default(),
            is_withheld: false,
            started: None,
        }
    }

    pub(super) fn wal_segments(&self) -> u64 {
        self.archive.segments()
    }

    /// Why snapshots fail or stall, if they do.
    pub(super) fn problem(&self, cx: &Context<'_>) -> Option<&str> {
        self.offloader
            .as_ref()
            .and_then(|offloader| offloader.snapshot_problem(cx.now))
            .or(self.schedule.problem(cx.now))
    }

    /// A text for the status if snapshots keep being cut short, whichever leader takes them.
    pub(super) fn starvation(&self) -> Option<&str> {
        self.offloader.as_ref()?.starvation()
    }

    /// Whether snapshots fail because of the state machine, rather than because of ZooKeeper or the store.
    pub(super) fn machine_fails(&self, cx: &Context<'_>) -> bool {
        self.is_incomplete && self.problem(cx).is_some() && self.store_problem().is_none()
    }

    pub(super) fn progressed(&mut self, now: Now) {
        self.schedule.progressed(now);
        if let Some(offloader) = &mut self.offloader {
            offloader.snapshot_progressed(now);
        }
    }

    pub(super) fn store_problem(&self) -> Option<&str> {
        self.offloader.as_ref()?.store_problem()
    }

    /// A text for the status if a clone has written to the store.
    pub(super) fn store_sharing(&self) -> Option<&str> {
        self.offloader.as_ref()?.sharing()
    }

    /// Describes the unreadable data that is being replaced.
    pub(super) fn corruption(&self) -> Option<&str> {
        self.offloader.as_ref().and_then(|offloader| offloader.corruption()).or(self.znode_repair.cause())
    }

    /// Takes the outcome of a read of a peer's report of unreadable data.
    pub(super) fn report(&mut self, protocol: &Protocol, now: Now, outcome: &Outcome) {
        let Some(report) = RepairRequest::from_outcome(&protocol.info, outcome) else { return };
        if let Some(offloader) = &mut self.offloader {
            offloader.report(now, report.objects());
        }
        if let Some(znode) = report.znode {
            self.znode_repair.reported(protocol, &mut self.archive, znode, self.schedule.is_taking());
        }
    }

    /// Has the objects checked that followers cannot read, although they need no restore.
    pub(super) fn check_unreadable_objects(&mut self, shared: &Shared, cx: &Context<'_>) {
        if let Some(offloader) = &mut self.offloader {
            let peers = shared.protocol.info.peers(cx.config.node);
            offloader.report(cx.now, peers.filter_map(|peer| shared.health.unreadable_object(cx, peer)));
        }
    }

    /// Whether a follower that can write to its store should do so in this leader's place. One that cannot read the
    /// published objects may have a store of its own, so it takes over only once writes would stop.
    pub(super) fn may_leave_store_to(&self, shared: &Shared, cx: &Context<'_>, peer: NodeId) -> bool {
        shared.health.unreadable_object(cx, peer).is_none()
            || self.schedule.wal_use(&shared.protocol, &self.archive) == WalUse::Full
    }

    /// Takes a peer's request for a snapshot to rebuild from.
    pub(super) fn request(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, peer: NodeId, nonce: u64) {
        let problem = self.store_problem().or(self.problem(cx)).map(str::to_owned);
        self.requests.received(protocol, cx, (peer, nonce), self.newest_state(protocol), problem);
    }

    /// The index of the newest published state. With a store, the manifest may reach further, because it also names
    /// log.
    fn newest_state(&self, protocol: &Protocol) -> u64 {
        self.archive.catalog().map_or(protocol.snapshots.newest().index, |catalog| catalog.snapshot().end.index)
    }

    /// The index of the oldest state that a restore may fall back to. It is exact only while the archive is idle.
    pub(super) fn oldest_state(&self, protocol: &Protocol) -> u64 {
        let previous = protocol.snapshots.previous_index();
        self.archive.catalog().map_or(previous, |catalog| catalog.snapshots[0].end.index.min(previous))
    }

    /// The snapshots that a restore chooses from. They are exact only while the archive is idle.
    fn stored_states(&self) -> impl Iterator<Item = SnapshotName> + '_ {
        let pointer = self.archive.pointer();
        let (extents, in_zookeeper): (&[Extent], _) = match self.archive.catalog() {
            Some(catalog) => (&catalog.snapshots, [None, None]),
            None => (&[], [pointer.newest, pointer.previous]),
        };
        let in_store = extents.iter().map(|extent| SnapshotName { index: extent.end.index, term: extent.end.term });
        in_store.chain(in_zookeeper.into_iter().flatten())
    }

    /// If this node cannot write to the store: the size of the largest object that waits for it.
    pub(super) fn unwritable_bytes(&self, shared: &Shared, now: Now) -> Option<u64> {
        self.offloader.as_ref()?.unwritable_bytes(
            shared,
            now,
            self.schedule.wal_is_full(&shared.protocol, &self.archive),
        )
    }

    pub(super) fn expedite_uploads(&mut self, now: Now) {
        if let Some(offloader) = &mut self.offloader {
            offloader.expedite(now);
        }
    }

    pub(super) fn store_status(&self) -> StoreStatus {
        let contents = self.archive.catalog().map(|catalog| StoreContents {
            snapshot_index: catalog.snapshot().end.index,
            snapshot_bytes: catalog.snapshot().bytes,
            log_bytes: catalog.log_bytes(),
            held_log_bytes: total_bytes(catalog.held_log()),
        });
        StoreStatus { problem: self.store_problem().map(str::to_owned), contents, ..StoreStatus::default() }
    }

    pub(super) fn is_idle(&self, cx: &Context<'_>) -> bool {
        let offloader_is_idle = self.offloader.as_ref().is_none_or(|offloader| offloader.is_idle(cx.now));
        self.may_start(cx)
            && offloader_is_idle
            && self.znode_repair.cause().is_none()
            && self.requests.floor().is_none()
    }

    fn may_start(&self, cx: &Context<'_>) -> bool {
        self.schedule.may_start(cx.now) && self.archive.idle()
    }

    pub(super) fn wake_at(&self, cx: &Context<'_>) -> Option<Now> {
        let offloader = self.offloader.as_ref().and_then(|offloader| offloader.wake_at(cx.now));
        [self.schedule.wake_at(cx.now), offloader, self.queue.wake_at(cx.now)].into_iter().flatten().min()
    }

    pub(super) fn wal_overflowed(&mut self) {
        self.schedule.wal_overflowed();
    }

    /// Accounts for the segments that ZooKeeper has acknowledged since the last call.
    pub(super) fn count_segments(&mut self, protocol: &Protocol, appender: &mut Appender) {
        if let Some(path) = appender.writer_mut().take_lost() {
            self.znode_repair.segment_lost(protocol, &path);
        }
        let segments = appender.writer_mut().take_done();
        let log = protocol.log.engine().log();
        if segments.first().is_some_and(|segment| segment.ordinal == 0) {
            self.archive.marked(appender.writer().previous());
        }
        for segment in &segments {
            let bytes = log.bytes_between(segment.first.max(log.base().index + 1), segment.last);
            self.schedule.segment_appended(bytes);
            self.queue.wal_grew(WalSize { bytes, segments: 1 });
        }
        self.archive.acknowledged(segments);
    }

    /// I15: abandons the snapshot of a state that has been reported as corrupt, and allows no other while that lasts.
    pub(super) fn withhold_reported_state(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Exit> {
        self.is_withheld = shared.integrity.withholds_snapshots();
        let is_affected = match &mut self.offloader {
            Some(offloader) => offloader.withhold_snapshots(&shared.protocol, cx, self.is_withheld),
            None => self.is_withheld,
        };
        if !is_affected || !self.schedule.is_taking() {
            return Ok(());
        }
        let output = self.archive.abandon("the state is corrupt".to_owned());
        self.handle(shared, cx, output)
    }

    /// Why a snapshot at `index` is due, if one is. With a store, what is due is a manifest, which may add only log.
    ///
    /// `Rebuild`, `Outdated` and `Repair` each have a *floor*: the leader takes snapshots until a stored index reaches
    /// it.
    fn due(&mut self, shared: &Shared, cx: &mut Context<'_>, index: u64, is_early: bool) -> Option<SnapshotCause> {
        let Shared { protocol, integrity, .. } = shared;
        use SnapshotCause::{Early, Offload, Outdated, Rebuild, Repair, WalFull, WalGrowth};
        // A floor counts only once the state machine has reached it, or lacks just the one index that a no-op can add.
        let is_below = |stored: u64, floor: u64| stored < floor && floor <= index + 1;
        let mut wanted = first_cause([
            // The request has logged its own no-op.
            (self.requests.floor().is_some_and(|floor| floor <= index), Rebuild),
            (self.archive.idle() && is_below(self.oldest_state(protocol), integrity.snapshot_floor()), Outdated),
        ]);
        if let Some(offloader) = &mut self.offloader {
            offloader.review(protocol, cx, &self.archive);
            offloader.measure(protocol, cx, &self.archive, self.schedule.grown_bytes());
            let is_costly = is_early && early_snapshot::is_costly(protocol, &self.archive);
            if is_costly && wanted.is_none() {
                wanted = Some(Early);
            }
            offloader.require_snapshot(wanted);
            wanted = offloader.wants_publication(cx.now).then_some(Offload);
        } else if self.is_withheld {
            return None;
        }
        wanted.or(first_cause([
            (
                self.znode_repair.floor().is_some_and(|floor| is_below(protocol.snapshots.previous_index(), floor)),
                Repair,
            ),
            (self.schedule.wal_is_full(protocol, &self.archive), WalFull),
            (self.schedule.wal_has_grown(protocol, &self.archive), WalGrowth),
            (is_early, Early),
        ]))
    }

    /// Starts a snapshot if one is due, and continues listing and trimming. `index` is the one that it would have.
    pub(super) fn advance(&mut self, shared: &mut Shared, cx: &mut Context<'_>, index: u64) -> Result<(), Exit> {
        let group = shared.protocol.info.number();
        let is_full = self.schedule.wal_is_full(&shared.protocol, &self.archive);
        self.publish_if_attributed(shared, cx)?;
        if self.archive.idle() {
            shared.integrity.review_snapshots(self.stored_states());
        }
        let is_early = self.schedule.take_early_turn(shared, cx, &self.archive, index);
        self.next_cause = self.due(shared, cx, index, is_early);
        if self.next_cause.is_none() {
            self.is_overdue = false;
        }
        // A state that was too large is not tried again at the same index, unless the WAL is full: no write will come
        // then, and a storage engine can shrink its files without one.
        let is_futile = self.size.has_refused(index) && !is_full;
        match self.next_cause {
            Some(cause) if self.may_start(cx) && !is_futile => self.try_start(shared, cx, index, cause, is_full),
            _ => {}
        }
        if is_early && !self.schedule.is_taking() {
            self.schedule.return_early_turn(cx.now);
        }
        self.offload(shared, cx, is_full)?;
        self.release_space(shared, cx)?;
        // After a failover of many groups, their listings are staggered to leave room for seals and appends.
        let delay = LISTING_TIME * (group.0 % cx.facts.groups.max(1));
        if self.archive.begins_to_list() && !is_full && cx.now.since(self.elected_at) < delay {
            return Ok(());
        }
        let output = self.archive.advance(cx.now.0);
        self.handle(shared, cx, output)
    }

    /// Starts the snapshot that is due, if it has a new index, and either the WAL is full or the node has room for
    /// another upload. An urgent snapshot that lacks a new index gets one from a no-op.
    fn try_start(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        index: u64,
        cause: SnapshotCause,
        is_full: bool,
    ) {
        let taken =
            shared.protocol.snapshots.newest().index.max(self.offloader.as_deref().map_or(0, Offloader::attempted));
        let can_wait = matches!(cause, SnapshotCause::WalGrowth | SnapshotCause::Early);
        if index > taken && (is_full || cx.calls.uploads.request(shared.protocol.info.number(), cx.now)) {
            self.start(shared, cx, index, cause);
        } else if !can_wait && shared.protocol.log.last_index() == taken && self.archive.deletes() {
            // The WAL is trimmed only up to the previous snapshot, so trimming takes one more snapshot, which needs a
            // new index. While deletions fail, the leader logs no such no-op, or it would take snapshots forever.
            propose_no_op(&mut shared.protocol);
        }
    }

    /// I16: a snapshot is published only once the notes name its author, so that a later report can find it.
    fn publish_if_attributed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Exit> {
        if !self.awaits_notes || !shared.integrity.may_publish() {
            return Ok(());
        }
        self.awaits_notes = false;
        let output = self.archive.end();
        self.handle(shared, cx, output)
    }

    /// Sends those of the archive's requests that may go now.
    pub(super) fn send(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        if self.queue.is_empty() {
            return;
        }
        let group = shared.protocol.info.number();
        let mut demand = self.demand(shared, cx);
        // The next snapshot cannot start before the last one's sweep has ended.
        if !self.schedule.is_taking() && self.next_cause.is_some() {
            demand.is_hurried = true;
        }
        self.queue.send(&shared.protocol, cx, demand);
        let delay = self.queue.take_delay();
        self.schedule.delayed(delay);
        cx.calls.early.delayed(group, delay);
        // Waiting for the queue is no stall.
        if self.queue.is_held() && self.schedule.is_taking() {
            self.schedule.progressed(cx.now);
            cx.calls.uploads.progressed(group, cx.now);
        }
        cx.calls.uploads.set_gentle(group, self.queue.is_gentle());
    }

    fn demand(&self, shared: &Shared, cx: &Context<'_>) -> Demand {
        let Shared { protocol, integrity, .. } = shared;
        let is_awaited = self.schedule.wal_is_full(protocol, &self.archive)
            || self.requests.floor().is_some()
            || self.corruption().is_some()
            || integrity.snapshot_floor() > self.oldest_state(protocol)
            || cx.calls.uploads.is_awaited(cx.now);
        Demand {
            now: cx.now,
            appended: self.schedule.appended(),
            is_hurried: is_awaited || cx.calls.has_no_callers(cx.now),
            has_waiting_proposals: !protocol.batch.is_empty(),
        }
    }

    /// The speed of a snapshot for ZooKeeper that starts now. `bytes_max` assumes that all the log has become state.
    fn background_rate(
        &self,
        shared: &Shared,
        cx: &Context<'_>,
        cause: SnapshotCause,
        bytes_max: u64,
    ) -> BackgroundRate {
        // A snapshot may be larger than the size that the state machine reports, but hardly by half.
        let bytes = match shared.protocol.apply.state_bytes() {
            0 => bytes_max,
            reported => bytes_max.min((reported.max(self.archive.newest_bytes()) / 2).saturating_mul(3)).max(reported),
        };
        match self.schedule.snapshot_room(&shared.protocol, &self.archive, cause) {
            Some(room) if !self.is_overdue => {
                BackgroundRate::new(self.demand(shared, cx), room, Some(bytes.saturating_mul(MOVES_PER_BYTE)))
            }
            _ => BackgroundRate::default(),
        }
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>, index: u64, cause: SnapshotCause) {
        let group = shared.protocol.info.number();
        let demand = self.demand(shared, cx);
        let bytes_max = self.archive.newest_bytes() + bytes_since_snapshot(&shared.protocol);
        if let Some(offloader) = &mut self.offloader {
            let begins = offloader.begin(&mut shared.protocol, cx, &self.archive, index, demand);
            if offloader.awaits_state_machine() && !planted!(PostponedSnapshotIsNoFault) {
                self.is_incomplete = true;
            }
            if !begins {
                return;
            }
            // Only a manifest goes to ZooKeeper.
            self.queue.set_rate(None);
        } else {
            self.queue.set_rate(Some(self.background_rate(shared, cx, cause, bytes_max)));
            self.started = Some((cause, cx.now));
            self.size.begin(&shared.protocol, &self.archive, index);
            self.request_snapshot(&mut shared.protocol, cx);
        }
        cx.calls.uploads.started(group, cx.now, bytes_max);
        self.schedule.started(cx.now);
    }

    /// Asks the state machine for a snapshot. The snapshot counts as incomplete from now on, because the state machine
    /// first waits for any abandoned copy, and so may never begin it.
    fn request_snapshot(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        let group = protocol.info.number();
        let upload = protocol.snapshots.next_upload_id();
        cx.machine(
            group,
            MachineEffect::SnapshotTake { upload, credit: REQUESTS_MAX as u32, compresses: self.is_compressed },
        );
        if !planted!(PostponedSnapshotIsNoFault) {
            self.is_incomplete = true;
        }
    }

    /// Continues the uploads to the store, and publishes them when they are complete.
    fn offload(&mut self, shared: &mut Shared, cx: &mut Context<'_>, is_full: bool) -> Result<(), Exit> {
        let demand = self.demand(shared, cx);
        let Some(offloader) = &mut self.offloader else { return Ok(()) };
        // Only a probe distinguishes a store that hangs from uploads that are slow.
        if is_full {
            shared.health.expedite_store_probe();
        }
        offloader.advance(shared, cx, &self.archive, demand);
        if !self.schedule.is_taking() || !self.archive.idle() || !shared.integrity.may_publish() {
            return Ok(());
        }
        let output = match offloader.take_catalog(&shared.protocol, cx, &self.archive, is_full) {
            Some(catalog) => self.archive.publish(catalog, voters(&shared.protocol)),
            None if offloader.is_publishing(&shared.protocol, &self.archive) => return Ok(()),
            None => (Vec::new(), vec![ArchiveEvent::Failed("the upload was interrupted".to_owned())]),
        };
        self.handle(shared, cx, output)
    }

    /// Removes from the manifests what the store has no room for, or what no reader needs any more.
    fn release_space(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Result<(), Exit> {
        let Some(offloader) = &mut self.offloader else { return Ok(()) };
        if !self.archive.idle() {
            return Ok(());
        }
        let wal = self.schedule.wal_use(&shared.protocol, &self.archive);
        let Some(reduction) = offloader.release_space(shared, cx, &mut self.archive, wal) else { return Ok(()) };
        let output = self.archive.reduce(reduction, &voters(&shared.protocol));
        self.handle(shared, cx, output)
    }

    pub(super) fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tag: u64,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Result<(), Exit> {
        let fast_timeout = cx.facts.fast.timeout(cx.config, cx.facts.groups);
        self.queue.completed(cx.now, tag, &outcome, cx.facts.write_latency(), fast_timeout);
        let output = self.archive.take(tag, session, outcome);
        self.handle(shared, cx, output)
    }

    /// Handles a reply of the store. Returns whether it confirms that a pack has been stored.
    pub(super) fn store_reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        purpose: StorePurpose,
        reply: store::Reply,
    ) -> bool {
        let Some(offloader) = &mut self.offloader else { return false };
        let is_stored = offloader.store_reply(shared, cx, &self.archive, purpose, reply);
        if is_stored {
            self.schedule.progressed(cx.now);
        }
        is_stored
    }

    pub(super) fn collection_outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: &Outcome) {
        if let Some(offloader) = &mut self.offloader {
            offloader.collection_outcome(protocol, cx, outcome);
        }
    }

    pub(super) fn claim_outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: Outcome) {
        if let Some(offloader) = &mut self.offloader {
            offloader.claim_outcome(protocol, cx, outcome);
        }
    }

    pub(super) fn machine_event(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        event: MachineEvent,
    ) -> Result<(), Exit> {
        let Shared { protocol, integrity, .. } = shared;
        match &event {
            MachineEvent::SnapshotTaken { upload, applied } => {
                self.is_incomplete = true;
                if *upload == protocol.snapshots.upload_id() && !self.is_withheld {
                    integrity.snapshot_taken(self.term, *applied, self.newest_state(protocol));
                }
            }
            MachineEvent::SnapshotEnd { .. } => self.is_incomplete = false,
            MachineEvent::SnapshotFailed { .. } => self.is_incomplete = true,
            _ => {}
        }
        let has_failed = matches!(event, MachineEvent::SnapshotFailed { .. });
        if let Some(offloader) = &mut self.offloader {
            offloader.machine_event(protocol, cx, event);
            return Ok(());
        }
        if !self.schedule.is_taking() {
            return Ok(());
        }
        let archive = &mut self.archive;
        let current = protocol.snapshots.upload_id();
        let output = match event {
            MachineEvent::SnapshotTaken { upload, applied } if upload == current && !self.size.is_dry_run() => {
                let is_new = archive.pointer().newest.is_none_or(|newest| newest.index < applied);
                match protocol.log.engine().log().position(applied) {
                    Some(base) if is_new && archive.idle() => {
                        archive.begin(base, voters(protocol));
                        return Ok(());
                    }
                    _ => archive.abandon(format!("no snapshot can be made of index {applied}")),
                }
            }
            MachineEvent::SnapshotChunk { upload, chunk } if upload == current => {
                match self.size.add(protocol, archive, chunk.plain.len()) {
                    Ok(()) if self.size.is_dry_run() => (Vec::new(), vec![ArchiveEvent::Credit(1)]),
                    Ok(()) => {
                        let bytes = chunk.plain.len() as u64;
                        let (asks, events) = archive.chunk(chunk);
                        // A new chunk is written and read back. A chunk that exists needs at most a read.
                        let moves = match asks.first().map(|ask| &ask.request) {
                            Some(Request::Multi(_)) => 2,
                            Some(_) => 1,
                            None => 0,
                        };
                        self.queue.skipped(bytes * (MOVES_PER_BYTE - moves));
                        (asks, events)
                    }
                    Err(cause) => {
                        self.schedule.make_required();
                        archive.abandon(cause)
                    }
                }
            }
            MachineEvent::SnapshotEnd { upload } if upload == current && self.size.is_dry_run() => {
                self.size.dry_run_succeeded(protocol);
                self.request_snapshot(protocol, cx);
                Default::default()
            }
            MachineEvent::SnapshotEnd { upload } if upload == current => {
                self.awaits_notes = true;
                self.schedule.progressed(cx.now);
                return self.publish_if_attributed(shared, cx);
            }
            MachineEvent::SnapshotFailed { upload, message } if upload == current => archive.abandon(message),
            _ => return Ok(()),
        };
        self.schedule.progressed(cx.now);
        self.handle(shared, cx, output)?;
        // Abandoning the snapshot has cleared the flag, but this failure is the state machine's.
        if has_failed {
            self.is_incomplete = true;
        }
        Ok(())
    }

    /// Queues the archive's requests, and acts on its events.
    fn handle(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        (asks, events): (Vec<Ask>, Vec<ArchiveEvent>),
    ) -> Result<(), Exit> {
        let group = shared.protocol.info.number();
        self.queue.extend(asks);
        for event in events {
            match event {
                ArchiveEvent::Credit(credit) => {
                    self.schedule.progressed(cx.now);
                    cx.calls.uploads.progressed(group, cx.now);
                    cx.machine(
                        group,
                        MachineEffect::SnapshotCredit { upload: shared.protocol.snapshots.upload_id(), credit },
                    );
                }
                ArchiveEvent::Published(pointer) => {
                    cx.calls.uploads.ended(group);
                    shared.protocol.snapshots.published(pointer);
                    let was_overdue = std::mem::take(&mut self.is_overdue);
                    self.schedule.published(bytes_since_snapshot(&shared.protocol));
                    let room = self.schedule.sweep_room(&shared.protocol, &self.archive);
                    let rate =
                        if was_overdue { None } else { Some(BackgroundRate::new(self.demand(shared, cx), room, None)) };
                    self.queue.set_rate(rate);
                    if let Some(offloader) = &mut self.offloader {
                        offloader.published(&shared.protocol, cx);
                    }
                    if let Some((cause, at)) = self.started.take() {
                        let index = self.newest_state(&shared.protocol);
                        let bytes = self.archive.newest_bytes();
                        cx.push(Effect::Group(
                            group,
                            GroupEffect::Notice(Notice::Snapshot { cause, index, bytes, took: cx.now.since(at) }),
                        ));
                    }
                    self.znode_repair.published(&shared.protocol);
                    self.requests.published(&shared.protocol, cx, self.newest_state(&shared.protocol));
                    if !self.is_incomplete {
                        shared.health.snapshot_published();
                    }
                    shared.protocol.compact(cx);
                }
                ArchiveEvent::Rewritten(pointer) => {
                    shared.protocol.snapshots.published(pointer);
                    if let Some(offloader) = &mut self.offloader {
                        offloader.pointer_written();
                    }
                }
                ArchiveEvent::Failed(cause) => {
                    cx.calls.uploads.ended(group);
                    self.awaits_notes = false;
                    self.schedule.failed(cx.now, &cause);
                    self.queue.set_rate(None);
                    match &mut self.offloader {
                        Some(offloader) => offloader.publication_failed(),
                        None => {
                            self.is_incomplete = false;
                            cancel_upload(&shared.protocol, cx);
                        }
                    }
                }
                ArchiveEvent::Fenced => return Err(Exit::Fenced),
                ArchiveEvent::BallotMissing => return Err(Exit::Fail(shared.protocol.info.ballot_missing())),
            }
        }
        Ok(())
    }
}

/// Tells the state machine to stop sending chunks, if it is sending any.
pub(super) fn cancel_upload(protocol: &Protocol, cx: &mut Context<'_>) {
    cx.machine(protocol.info.number(), MachineEffect::SnapshotAbandon { upload: protocol.snapshots.upload_id() });
}

fn voters(protocol: &Protocol) -> Vec<u64> {
    protocol.info.voters().iter().map(|voter| voter.0).collect()
}

fn bytes_since_snapshot(protocol: &Protocol) -> u64 {
    protocol.log.engine().log().bytes_behind(protocol.snapshots.newest().index)
}
