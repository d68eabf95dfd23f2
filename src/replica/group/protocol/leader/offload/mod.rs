//! Moves the log and snapshots of a group to its object store.
//!
//! Every few MiB, and whenever a group without a store would take a snapshot, the leader uploads the entries since its
//! newest manifest, and publishes a manifest that names them. It uploads snapshots in parallel, and adds each to a
//! later manifest. The order is always packs, manifest, pointer, so a crash or a late PUT leaves only garbage.
//!
//! # The states of a manifest
//!
//! | State | Shown by | Ends with |
//! |---|---|---|
//! | due | [`Offloader::wants_publication`], or a cause of the snapshotter's own | [`Offloader::begin`], which starts the uploads |
//! | uploading | [`Offloader::is_publishing`] | [`Offloader::take_catalog`], once the packs that the manifest names are stored |
//! | publishing | The archive is not idle. | [`Offloader::published`] or [`Offloader::publication_failed`] |
//!
//! A manifest extends the newest catalog. If the local log continues no catalog, the manifest has no log upload, and
//! waits for a snapshot instead.
//!
//! # The states of a snapshot
//!
//! At most one snapshot is under way. It starts together with a manifest, but may outlast several.
//!
//! | State | Shown by | Ends with |
//! |---|---|---|
//! | due | `needs.snapshot`, or the [`Policy`] | [`Offloader::begin`], which asks the state machine |
//! | requested | `snapshot` has no index yet. | `SnapshotTaken` |
//! | uploading | `snapshot` has an index, but no extent. | The last pack is stored, after `SnapshotEnd`. |
//! | stored | [`Offloader::finished_snapshot`] | [`Offloader::take_catalog`], which adds it to a manifest |
//! | perhaps published | `maybe_published` has its upload. | [`Offloader::published`]. After a failed publication, it waits for the next manifest. |
//! | obsolete | The catalog has this snapshot or a newer one, or lacks the log after it. | [`Offloader::review`], which drops it |
//!
//! If the state machine fails, the snapshot is dropped, and `snapshot_failure` delays the next one.
//!
//! # The flags
//!
//! | Flag | Meaning | Effect |
//! |---|---|---|
//! | `is_stale` | The manifests or the unreadable objects may have changed. | [`Offloader::review`] recomputes `needs`, `corruption` and the next two flags. |
//! | `is_overdue` | Snapshots keep being cut short. | A snapshot is due, and runs at full speed. The status reports it. |
//! | `is_backlog_overdue` | Even the log's uploads keep being cut short. | The status reports it. |
//! | `withholds_snapshots` | The state has been reported as corrupt (I15). | A snapshot under way is dropped, and only the log is offloaded. |
//! | `skips_log` | The store has had no room for the log. | The next manifest extends no catalog. The status reports it. |
//! | `has_made_room` | This leader has found the store full. | While the catalog has no fallback, the log waits for a smaller snapshot. |

mod claimant;
mod collector;
mod full_store;
mod held_log;
mod log_upload;
mod packs;
mod snapshot_upload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bequest_recovery::archive::{Archive, Reduction};
use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::keeper::Outcome;
use bequest_recovery::pack::{ObjectName, UploadId};
use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;
use bequest_recovery::store::Reply;

use crate::replica::context::{Context, StorePurpose};
use crate::replica::group::integrity::Verifier;
use crate::replica::group::pacing::background_rate::{BackgroundRate, Demand, WalSize};
use crate::replica::group::pacing::offload_policy::{self, Policy};
use crate::replica::group::pacing::offload_trigger::{self, Trigger};
use crate::replica::group::pacing::snapshot_schedule::WalUse;
use crate::replica::group::pacing::state_size::StateSize;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::group::protocol::stored::snapshots::BadObject;
use crate::replica::group::shared::Shared;
use crate::replica::notice::{Notice, Relief, SnapshotCause, first_cause};
use crate::replica::{Effect, GroupEffect, MachineEffect, MachineEvent, Now};
use claimant::Claimant;
use collector::{Collector, Keep};
use full_store::{FullStore, Shortage};
use held_log::{HeldLog, held_extents};
use log_upload::LogUpload;
use packs::Packs;
use snapshot_upload::SnapshotUpload;

/// The delay before a snapshot that the state machine has failed is tried again.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(4);
/// After this many failures in a row, only the growth of the WAL leads to another attempt. Each adds a log extent.
const PROMPT_RETRIES: u32 = 8;
/// A manifest waits for a snapshot of up to this many packs, which saves a second publication.
const SMALL_SNAPSHOT_PACKS: u32 = 2;
/// A manifest waits no longer than this for a small snapshot, because the WAL grows meanwhile.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(1);
/// While the WAL is full, a probe that takes this long counts as failed. The store's client would wait much longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Offloader {
    next_upload: UploadId,
    trigger: Trigger,
    /// When the size or the age of the WAL asks for the next manifest.
    due_at: Option<Now>,
    log: Option<LogUpload>,
    /// This leader's last log extent, as long as no pack beyond its end has been sent (I10).
    open_log: Option<Extent>,
    snapshot: Option<SnapshotUpload>,
    /// When and why the last snapshot failed, until one is published.
    snapshot_failure: Option<(Now, String)>,
    snapshot_failures: u32,
    state_size: StateSize,
    /// The catalog shows that snapshots keep being cut short.
    is_overdue: bool,
    /// The WAL shows that even the log's uploads keep being cut short. The catalog cannot show that, because it does
    /// not change then.
    is_backlog_overdue: bool,
    withholds_snapshots: bool,
    /// How the store has refused the log, while a snapshot is uploaded in its place.
    skips_log: Option<String>,
    has_made_room: bool,
    full_store: FullStore,
    /// The uploads of manifests that may have been published, or may still be, since the pointer last moved.
    maybe_published: BTreeSet<UploadId>,
    /// The highest index of such a manifest. A late request could replace another manifest of the same index.
    attempted: u64,
    held_log: HeldLog,
    claimant: Claimant,
    collector: Collector,
    verifier: Verifier,
    /// Describes an unreadable object that the newest or the previous manifest names.
    corruption: Option<String>,
    /// The manifests or the unreadable objects have changed since `needs` was computed.
    is_stale: bool,
    needs: Needs,
}

/// What the newest manifests ask for, whatever the size of the WAL.
#[derive(Clone, Copy, Debug, Default)]
struct Needs {
    /// Why the next manifest needs a snapshot, rather than only more log.
    snapshot: Option<SnapshotCause>,
    /// The previous snapshot still occupies ZooKeeper, or names an unreadable object.
    publication: bool,
}

impl Offloader {
    pub(super) fn new(protocol: &Protocol, now: Now, ballot: &VersionedBallot) -> Self {
        let (term, nonce) = if planted!(ObjectNamesReused) { (0, 0) } else { (ballot.term, ballot.nonce) };
        Self {
            next_upload: UploadId { term, nonce, number: 0 },
            trigger: Trigger::new(protocol, now),
            due_at: None,
            log: None,
            open_log: None,
            snapshot: None,
            snapshot_failure: None,
            snapshot_failures: 0,
            state_size: StateSize::default(),
            is_overdue: false,
            is_backlog_overdue: false,
            withholds_snapshots: false,
            skips_log: None,
            has_made_room: false,
            full_store: FullStore::default(),
            maybe_published: BTreeSet::new(),
            attempted: 0,
            held_log: HeldLog::default(),
            claimant: Claimant::new(ballot),
            collector: Collector::new(),
            verifier: Verifier::new(now, ballot.nonce),
            corruption: None,
            is_stale: true,
            needs: Needs::default(),
        }
    }

    /// An index that the next manifest must exceed.
    pub(super) fn attempted(&self) -> u64 {
        self.attempted
    }

    /// Sets when the next manifest is due, given the size of the WAL after the newest one. Without a catalog to extend,
    /// none is due, because only a snapshot can shorten the WAL.
    pub(super) fn measure(&mut self, protocol: &Protocol, cx: &Context<'_>, archive: &Archive, grown_bytes: u64) {
        let has_base = self.base_catalog(protocol, archive).is_some();
        self.due_at = if has_base { self.trigger.due_at(protocol, cx, grown_bytes) } else { None };
    }

    /// Whether a manifest should be published, however far the WAL is from its limits.
    pub(super) fn wants_publication(&self, now: Now) -> bool {
        if self.due_at.is_some_and(|at| at <= now) {
            return true;
        }
        match &self.snapshot {
            Some(snapshot) => snapshot.extent().is_some(),
            None if self.snapshot_failures > PROMPT_RETRIES => false,
            None => (self.needs.snapshot.is_some() || self.needs.publication) && self.may_retry_snapshot(now),
        }
    }

    /// Makes a snapshot due until the next publication, however little log there is. `None` changes nothing.
    pub(super) fn require_snapshot(&mut self, cause: Option<SnapshotCause>) {
        self.needs.snapshot = cause.or(self.needs.snapshot);
    }

    /// Sets whether only the log is offloaded. Returns whether that has dropped a snapshot.
    pub(super) fn withhold_snapshots(&mut self, protocol: &Protocol, cx: &mut Context<'_>, withholds: bool) -> bool {
        self.withholds_snapshots = withholds;
        if withholds {
            self.resume_log();
        }
        let drops = withholds && self.snapshot.is_some();
        if drops {
            self.drop_snapshot(protocol, cx);
            self.is_stale = true;
        }
        drops
    }

    /// Starts the uploads for a manifest at `index` or later. Returns whether they will lead to one.
    ///
    /// The archive must be idle, and `index` applied and above every published or attempted manifest.
    pub(super) fn begin(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        archive: &Archive,
        index: u64,
        demand: Demand,
    ) -> bool {
        let catalog = self.base_catalog(protocol, archive);
        let expected_bytes = protocol.apply.reported_bytes().and_then(|bytes| self.state_size.expected_bytes(bytes));
        let has_shrunk = |old: &Catalog| expected_bytes.is_some_and(|bytes| offload_policy::has_shrunk(old, bytes));
        let is_due = catalog.is_none_or(|old| {
            policy(protocol, cx).snapshot_is_due(old, unpacked_bytes(protocol, old)) || has_shrunk(old)
        });
        let may_start_snapshot = self.snapshot.is_none() && self.may_retry_snapshot(cx.now);
        if may_start_snapshot && (self.needs.snapshot.is_some() || is_due) {
            let cause = self.needs.snapshot.unwrap_or(SnapshotCause::Offload);
            if !protocol.acquire_pack(cx) {
                return false;
            }
            let id = self.open_upload();
            let rate = self.background_rate(protocol, cx, catalog, cause, demand);
            self.snapshot = Some(SnapshotUpload::start(protocol, cx, id, cause, rate));
        }
        let Some(catalog) = catalog else { return self.snapshot.is_some() };
        // A full catalog waits for the snapshot that will shorten it.
        if catalog.route(catalog.snapshot()).len() >= cx.config.log_extents_max && self.finished_snapshot().is_none() {
            return false;
        }
        let last = index.max(self.snapshot.as_ref().and_then(SnapshotUpload::index).unwrap_or(0));
        self.log = Some(match self.take_open_log(protocol, catalog) {
            Some(extent) => LogUpload::continuing(extent, last),
            None => LogUpload::new(self.open_upload(), catalog.end(), last),
        });
        true
    }

    /// The speed of a snapshot that starts now. The WAL does not wait for it, since the log is offloaded meanwhile.
    fn background_rate(
        &self,
        protocol: &Protocol,
        cx: &Context<'_>,
        catalog: Option<&Catalog>,
        cause: SnapshotCause,
        demand: Demand,
    ) -> BackgroundRate {
        // A snapshot that is due at this leader's first manifest runs at full speed, because the failover may have cut
        // an earlier attempt short.
        let can_wait = cause == SnapshotCause::Offload && self.attempted > 0 && !self.is_overdue;
        if !can_wait {
            return BackgroundRate::default();
        }
        let Some(catalog) = catalog.filter(|it| !self.lacks_reserve(it)) else { return BackgroundRate::default() };
        let policy = policy(protocol, cx);
        let room =
            WalSize { bytes: policy.snapshot_room(catalog, unpacked_bytes(protocol, catalog)), segments: u64::MAX };
        BackgroundRate::new(demand, room, Some(policy.state_bytes(catalog)))
    }

    /// The catalog's last extent, if the next packs should be added to it.
    fn take_open_log(&mut self, protocol: &Protocol, catalog: &Catalog) -> Option<Extent> {
        let open = if planted!(AnyExtentIsContinued) { catalog.logs.last().copied() } else { self.open_log.take() }?;
        // A restore reads whole extents, so one that reaches a snapshot is closed.
        let snapshot = self.snapshot.as_ref().and_then(SnapshotUpload::index).unwrap_or(catalog.snapshot().end.index);
        let is_last = catalog.logs.last() == Some(&open) && snapshot <= open.after;
        let has_room = offload_policy::has_room(catalog, &open, protocol.info.limits().wal_bytes);
        (is_last && has_room && is_readable(protocol, &open)).then_some(open)
    }

    /// Continues the uploads, the verification and the collection.
    pub(super) fn advance(&mut self, shared: &mut Shared, cx: &mut Context<'_>, archive: &Archive, demand: Demand) {
        let log_packs = self.log.as_ref().map_or(0, LogUpload::held);
        let snapshot_packs = self.snapshot.as_ref().map_or(0, SnapshotUpload::held);
        shared.protocol.hold_packs(cx, log_packs + snapshot_packs + self.verifier.held());
        if self.upload_problem().is_some() {
            shared.health.expedite_store_probe();
        }
        if self.snapshot_is_stalled(cx.now) {
            self.resume_log();
        }
        // The log goes first, because writes wait for it.
        if let Some(log) = &mut self.log {
            log.advance(shared, cx);
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.advance(shared, cx, demand);
        }
        if let Some(catalog) = archive.catalog() {
            self.verifier.advance(&mut shared.protocol, cx, catalog);
        }
        if archive.idle() {
            self.claimant.advance(&shared.protocol, cx);
        }
        if archive.idle() && self.claimant.is_ready() && self.collector.is_due(cx.now) {
            let published = archive.catalog().into_iter().flat_map(Catalog::extents).copied().collect();
            match self.needed(archive) {
                Some(needed) => {
                    let is_shared = !self.claimant.allows_deletion();
                    let keep = Keep { next: self.next_upload, needed, published, is_shared };
                    self.collector.list(&shared.protocol, cx, keep);
                }
                None => self.collector.skip(cx.now),
            }
        }
    }

    /// Gives up stored data if the store is full, or if no reader needs it any more. Returns what the archive must remove
    /// from its catalogs, and then sweep for. The archive must be idle.
    pub(super) fn release_space(
        &mut self,
        shared: &Shared,
        cx: &mut Context<'_>,
        archive: &mut Archive,
        wal: WalUse,
    ) -> Option<Reduction> {
        let Some(relief) = self.relief(shared, cx, archive, wal) else {
            return self.check_readers(&shared.protocol, cx, archive);
        };
        cx.push(Effect::Group(shared.protocol.info.number(), GroupEffect::Notice(Notice::StoreFull(relief))));
        self.has_made_room = true;
        self.full_store.reconsider();
        self.is_stale = true;
        match relief {
            Relief::Readers => {
                archive.overrule_pins();
                Some(Reduction::HeldLog(u64::MAX))
            }
            Relief::Log => {
                self.skip_log(&shared.protocol, cx);
                None
            }
            Relief::Fallback => Some(Reduction::Fallback),
        }
    }

    /// What to give up now, if the store is full although all garbage has been deleted.
    fn relief(&mut self, shared: &Shared, cx: &mut Context<'_>, archive: &Archive, wal: WalUse) -> Option<Relief> {
        let pack_failed_at = self.uploads().filter_map(Packs::failed_at).max();
        // A refused pack waits for a successful probe.
        let refused_at = pack_failed_at.map(|at| at.max(shared.health.store_probe().failed_at().unwrap_or(at)));
        if !self.full_store.judge(shared, cx, refused_at) || self.is_stale || !self.collector.is_done() {
            return None;
        }
        // Giving something up makes no room unless its objects are deleted.
        if !self.claimant.allows_deletion() {
            return None;
        }
        self.collector.expedite(cx.now);
        let catalog = archive.catalog()?;
        let can_skip_log = self.log.is_some() && self.prefers_snapshot(&shared.protocol, cx, catalog);
        let is_certain = self.uploads().any(Packs::lacks_space);
        Shortage { wal, is_certain, can_skip_log, is_newest_sound: is_newest_sound(shared, catalog) }.relief(archive)
    }

    /// Whether a snapshot may be taken, and would be smaller than the log since the last one. Writes wait for a snapshot
    /// that replaces the log, so it must also be smaller than the WAL.
    fn prefers_snapshot(&self, protocol: &Protocol, cx: &Context<'_>, catalog: &Catalog) -> bool {
        let is_possible = self.may_retry_snapshot(cx.now) && !self.snapshot_is_stalled(cx.now);
        let log_bytes = catalog.log_bytes() + unpacked_bytes(protocol, catalog);
        is_possible && policy(protocol, cx).state_bytes(catalog) < log_bytes.min(protocol.info.limits().wal_bytes)
    }

    /// Whether the store has been full, and holds no older snapshot and log whose deletion could make room again.
    fn lacks_reserve(&self, catalog: &Catalog) -> bool {
        self.has_made_room && catalog.snapshots.len() == 1 && !planted!(LogTakesTheLastRoom)
    }

    fn snapshot_is_stalled(&self, now: Now) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_stalled(now))
    }

    /// Abandons the upload of the log. A snapshot under way stays if it can be the next manifest by itself.
    fn skip_log(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        self.skips_log = self.upload_problem().map(|cause| format!("it has refused the log: {cause}"));
        self.log = None;
        self.open_log = None;
        self.collector.packs_abandoned();
        let taken = self.attempted.max(protocol.snapshots.newest().index);
        if self.snapshot.as_ref().and_then(SnapshotUpload::index).is_none_or(|index| index <= taken) {
            self.drop_snapshot(protocol, cx);
        }
    }

    fn resume_log(&mut self) {
        if self.skips_log.take().is_some() {
            self.is_stale = true;
        }
    }

    /// Each publication reads the pins, and drops the log that they no longer hold. This does the same in a quiet group.
    fn check_readers(&mut self, protocol: &Protocol, cx: &Context<'_>, archive: &Archive) -> Option<Reduction> {
        if !self.held_log.is_check_due(cx.now) {
            return None;
        }
        let held_after = self.held_log.needed_after(protocol, cx, archive);
        if !full_store::is_held(archive) {
            return None;
        }
        self.is_stale = true;
        Some(Reduction::HeldLog(held_after.unwrap_or(u64::MAX)))
    }

    /// Returns the next catalog, once all its objects are stored. The archive must be idle, and must then publish it.
    pub(super) fn take_catalog(
        &mut self,
        protocol: &Protocol,
        cx: &Context<'_>,
        archive: &Archive,
        is_urgent: bool,
    ) -> Option<Catalog> {
        let snapshot = self.finished_snapshot();
        let catalog = match (self.base_catalog(protocol, archive), &self.log) {
            (Some(catalog), Some(log)) => {
                let is_small = |running: &SnapshotUpload| {
                    running.packs.count() <= SMALL_SNAPSHOT_PACKS && cx.now.since(running.started_at) < SNAPSHOT_WAIT
                };
                let waits = snapshot.is_none() && self.snapshot.as_ref().is_some_and(is_small) && !is_urgent;
                // Published log stays until a snapshot replaces it, so it must not take the room that the snapshot lacks.
                let is_refused = self.snapshot.as_ref().is_some_and(|running| running.packs.problem().is_some());
                let may_be_refused = self.snapshot.is_some() && snapshot.is_none() && self.lacks_reserve(catalog);
                if waits || ((is_refused || may_be_refused) && self.prefers_snapshot(protocol, cx, catalog)) {
                    return None;
                }
                let log = log.extent()?;
                let held_after = self.held_log.needed_after(protocol, cx, archive);
                extended(protocol, cx, catalog, log, snapshot, held_after)
            }
            (None, None) => Catalog::new(snapshot?),
            _ => return None,
        };
        self.open_log = self.log.take().and_then(|log| log.extent());
        self.attempted = catalog.end().index;
        self.maybe_published.extend(catalog.extents().map(|extent| extent.upload));
        Some(catalog)
    }

    /// The pointer has moved to a new manifest.
    pub(super) fn published(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let included = self.finished_snapshot().filter(|extent| self.maybe_published.contains(&extent.upload));
        if let (Some(upload), Some(Extent { end, bytes, .. })) = (&self.snapshot, included) {
            let cause = upload.cause;
            let took = cx.now.since(upload.started_at);
            cx.push(Effect::Group(
                protocol.info.number(),
                GroupEffect::Notice(Notice::Snapshot { cause, index: end.index, bytes, took }),
            ));
            self.state_size.snapshot_published(bytes);
            self.is_overdue = false;
        }
        self.trigger = Trigger::new(protocol, cx.now);
        self.due_at = None;
        self.log = None;
        self.skips_log = None;
        self.needs = Needs::default();
        self.claimant.published();
        self.pointer_written();
    }

    /// The pointer has a new version, so no earlier attempt to move it can succeed any more.
    pub(super) fn pointer_written(&mut self) {
        self.maybe_published.clear();
        self.is_stale = true;
    }

    /// A publication has failed. A snapshot is kept for the next one.
    pub(super) fn publication_failed(&mut self) {
        self.log = None;
        self.is_stale = true;
    }

    /// Whether the uploads under way will lead to a manifest. The archive must be idle.
    pub(super) fn is_publishing(&self, protocol: &Protocol, archive: &Archive) -> bool {
        match self.base_catalog(protocol, archive) {
            Some(_) => self.log.is_some(),
            None => self.snapshot.is_some() && self.log.is_none(),
        }
    }

    pub(super) fn machine_event(&mut self, protocol: &Protocol, cx: &mut Context<'_>, event: MachineEvent) {
        let Some(snapshot) = &mut self.snapshot else { return };
        let current = snapshot.number();
        match event {
            MachineEvent::SnapshotTaken { upload, applied } if upload == current => {
                let Some(end) = protocol.log.engine().log().position(applied) else {
                    self.snapshot_failed(protocol, cx, &format!("no snapshot can be made of index {applied}"));
                    return;
                };
                snapshot.taken(end);
                self.state_size.snapshot_taken(protocol.apply.reported_bytes());
                if let Some(log) = &mut self.log {
                    log.extend_to(applied);
                }
            }
            MachineEvent::SnapshotChunk { upload, chunk } if upload == current => snapshot.chunk(cx, chunk.plain),
            MachineEvent::SnapshotEnd { upload } if upload == current => snapshot.ended(),
            MachineEvent::SnapshotFailed { upload, message } if upload == current => {
                self.snapshot_failed(protocol, cx, &message);
            }
            _ => {}
        }
    }

    /// Whether the state machine has been asked for a snapshot, and has not sent its last chunk.
    pub(super) fn awaits_state_machine(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| !snapshot.has_ended())
    }

    pub(super) fn snapshot_progressed(&mut self, now: Now) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.progressed_at = now;
        }
    }

    /// Takes a reply of the store. Returns whether a pack has been stored.
    pub(super) fn store_reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        archive: &Archive,
        purpose: StorePurpose,
        reply: Reply,
    ) -> bool {
        if purpose == StorePurpose::Verify {
            let is_unreadable = self.verifier.reply(shared, cx.now, reply);
            if is_unreadable {
                self.is_stale = true;
            }
            return false;
        }
        if purpose == StorePurpose::Claim {
            self.claimant.reply(cx.now, &reply);
            return false;
        }
        if purpose == StorePurpose::TestDelete {
            self.full_store.reply(cx.now, &reply);
            return false;
        }
        if purpose == StorePurpose::Delete && reply == Reply::Done {
            self.full_store.reconsider();
            self.expedite(cx.now);
        }
        let StorePurpose::Put { upload, pack } = purpose else {
            self.collector.reply(&mut shared.protocol, cx, archive, &mut self.claimant, reply);
            if purpose == StorePurpose::List {
                self.is_stale = true;
            }
            return false;
        };
        let Some(packs) = self.uploads_mut().find(|packs| packs.id() == upload) else { return false };
        packs.reply(cx.now, pack, reply)
    }

    /// Asks the verifier to check objects that a peer could not read.
    pub(super) fn report(&mut self, now: Now, names: impl Iterator<Item = ObjectName>) {
        self.verifier.report(now, names);
    }

    /// Repeats the failed uploads without further back-off, because the store may take them now.
    pub(super) fn expedite(&mut self, now: Now) {
        for packs in self.uploads_mut() {
            packs.expedite(now);
        }
    }

    pub(super) fn wake_at(&self, now: Now) -> Option<Now> {
        let snapshot = self.snapshot.as_ref().and_then(|snapshot| snapshot.wake_at(now));
        let timers = [self.verifier.due_at(), self.claimant.wake_at(), self.due_at, snapshot];
        timers.into_iter().flatten().filter(|at| *at > now).min()
    }

    pub(super) fn collection_outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: &Outcome) {
        self.collector.confirmation(protocol, cx, outcome);
    }

    pub(super) fn claim_outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: Outcome) {
        let was_shared = self.sharing().is_some();
        self.claimant.outcome(protocol, cx, outcome);
        if was_shared && self.sharing().is_none() {
            self.collector.packs_abandoned();
        }
    }

    /// A text for the status if a clone has written to the store.
    pub(super) fn sharing(&self) -> Option<&str> {
        self.claimant.warning()
    }

    /// Whether nothing needs a timer. An idle leader still ticks when it polls the ballot.
    pub(super) fn is_idle(&self, now: Now) -> bool {
        self.log.is_none() && self.snapshot.is_none() && !self.wants_publication(now) && self.store_problem().is_none()
    }

    /// Why requests to the store fail.
    pub(super) fn store_problem(&self) -> Option<&str> {
        self.upload_problem().or(self.collector.problem()).or(self.claimant.problem()).or(self.skips_log.as_deref())
    }

    fn upload_problem(&self) -> Option<&str> {
        self.uploads().find_map(Packs::problem)
    }

    /// If this node cannot write to the store: the size of the largest object that waits for it.
    pub(super) fn unwritable_bytes(&self, shared: &Shared, now: Now, wal_is_full: bool) -> Option<u64> {
        let hangs = wal_is_full && shared.health.store_probe().pending_for(now) >= PROBE_TIMEOUT;
        let fails = hangs || shared.health.store_probe().problem().or(self.upload_problem()).is_some();
        fails.then(|| self.uploads().map(Packs::largest_pending_bytes).max().unwrap_or(0))
    }

    pub(super) fn corruption(&self) -> Option<&str> {
        self.corruption.as_deref()
    }

    /// Why no snapshot succeeds. The log is still offloaded meanwhile.
    pub(super) fn snapshot_problem(&self, now: Now) -> Option<&str> {
        if self.snapshot_is_stalled(now) {
            return Some("the snapshot is making no progress");
        }
        self.snapshot_failure.as_ref().map(|(_, cause)| cause.as_str())
    }

    /// A text for the status if snapshots keep being cut short. Unlike a [`Self::snapshot_problem`], that is no fault
    /// of this node, and so no reason to transfer the leadership.
    pub(super) fn starvation(&self) -> Option<&'static str> {
        (self.is_overdue || self.is_backlog_overdue).then_some(
            "a snapshot is overdue: its upload takes longer than a leader lasts, or than the catalog has room for; \
             stop the restarts and failovers until it is published, or give the snapshot store more bandwidth",
        )
    }

    /// Recomputes what the manifests need, after a new pointer, a failed attempt or a listing.
    pub(super) fn review(&mut self, protocol: &Protocol, cx: &mut Context<'_>, archive: &Archive) {
        if !archive.idle() || !self.is_stale {
            return;
        }
        self.is_stale = false;
        let catalog = self.base_catalog(protocol, archive);
        let is_obsolete = |index: u64| match catalog {
            Some(catalog) => index <= catalog.snapshot().end.index || catalog.logs_after(index).is_none(),
            None => index <= protocol.snapshots.newest().index,
        };
        if self.snapshot.as_ref().and_then(SnapshotUpload::index).is_some_and(is_obsolete) {
            self.drop_snapshot(protocol, cx);
            self.snapshot_failure = None;
            self.snapshot_failures = 0;
        }
        let defect = |catalog: Option<&Catalog>| catalog?.extents().find_map(|it| protocol.snapshots.bad_object(it));
        let newest = defect(catalog);
        let previous = defect(archive.previous_catalog());
        let term = protocol.ballot.current().term;
        let logs_max = cx.config.log_extents_max;
        self.is_overdue =
            catalog.is_some_and(|catalog| policy(protocol, cx).snapshot_is_overdue(catalog, term, logs_max));
        self.is_backlog_overdue = offload_trigger::backlog_is_overdue(protocol, cx);
        let nears_limit = |catalog| policy(protocol, cx).nears_replay_limit(catalog, unpacked_bytes(protocol, catalog));
        let is_needed = catalog.is_none_or(nears_limit) || self.is_overdue;
        let causes = [(newest.is_some(), SnapshotCause::Repair), (is_needed, SnapshotCause::Offload)];
        self.needs = Needs { snapshot: first_cause(causes), publication: archive.keeps_chunks() || previous.is_some() };
        self.corruption = newest.or(previous).map(|BadObject { name, what }| {
            let url = protocol.store_url();
            format!("unreadable in the snapshot store: object={url}/{name} {what}; replacing it with a new snapshot")
        });
        if let Some(needed) = self.needed(archive) {
            self.collector.review(needed.into_keys().collect());
        }
    }

    /// The catalog that the next one extends, if the local log continues it and the store has room for that.
    fn base_catalog<'a>(&self, protocol: &Protocol, archive: &'a Archive) -> Option<&'a Catalog> {
        if self.skips_log.is_some() {
            return None;
        }
        let log = protocol.log.engine().log();
        archive.catalog().filter(|catalog| log.position(catalog.end().index) == Some(catalog.end()))
    }

    /// How many packs of each upload must not be deleted, or `None` while the contents of a manifest are unknown.
    fn needed(&self, archive: &Archive) -> Option<BTreeMap<UploadId, u32>> {
        let whole = |upload| (upload, u32::MAX);
        let mut needed = archive.needed_uploads()?;
        if !planted!(CollectsUploadsInDoubt) {
            needed.extend(self.maybe_published.iter().copied().map(whole));
            needed.extend(self.open_log.map(|log| whole(log.upload)));
        }
        if planted!(CollectsOpenUploads) {
            return Some(needed);
        }
        needed.extend(self.uploads().map(Packs::id).map(whole));
        Some(needed)
    }

    fn uploads(&self) -> impl Iterator<Item = &Packs> {
        let log = self.log.as_ref().map(|log| &log.packs);
        let snapshot = self.snapshot.as_ref().map(|snapshot| &snapshot.packs);
        [log, snapshot].into_iter().flatten()
    }

    fn uploads_mut(&mut self) -> impl Iterator<Item = &mut Packs> {
        let log = self.log.as_mut().map(|log| &mut log.packs);
        let snapshot = self.snapshot.as_mut().map(|snapshot| &mut snapshot.packs);
        [log, snapshot].into_iter().flatten()
    }

    fn open_upload(&mut self) -> UploadId {
        let id = self.next_upload;
        self.next_upload.number += 1;
        self.collector.opened(id);
        id
    }

    fn finished_snapshot(&self) -> Option<Extent> {
        self.snapshot.as_ref()?.extent()
    }

    fn may_retry_snapshot(&self, now: Now) -> bool {
        !self.withholds_snapshots
            && self.snapshot_failure.as_ref().is_none_or(|(at, _)| now.since(*at) >= SNAPSHOT_RETRY_DELAY)
    }

    fn snapshot_failed(&mut self, protocol: &Protocol, cx: &mut Context<'_>, cause: &str) {
        self.drop_snapshot(protocol, cx);
        self.snapshot_failure = Some((cx.now, format!("snapshot failed: {cause}")));
        self.snapshot_failures += 1;
        self.resume_log();
        self.is_stale = true;
    }

    fn drop_snapshot(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        if let Some(snapshot) = self.snapshot.take() {
            cx.machine(protocol.info.number(), MachineEffect::SnapshotAbandon { upload: snapshot.number() });
        }
    }
}

/// Whether nothing is known that could make a restore prefer the older snapshot.
fn is_newest_sound(shared: &Shared, catalog: &Catalog) -> bool {
    let snapshot = catalog.snapshot();
    let name = SnapshotName { index: snapshot.end.index, term: snapshot.end.term };
    let is_trusted = shared.integrity.is_sound(name);
    is_trusted && catalog.route(snapshot).iter().chain([snapshot]).all(|extent| is_readable(&shared.protocol, extent))
}

fn is_readable(protocol: &Protocol, extent: &Extent) -> bool {
    protocol.snapshots.bad_object(extent).is_none()
}

fn unpacked_bytes(protocol: &Protocol, catalog: &Catalog) -> u64 {
    protocol.log.engine().log().bytes_behind(catalog.end().index)
}

fn policy(protocol: &Protocol, cx: &Context<'_>) -> Policy {
    Policy { reported_bytes: protocol.apply.state_bytes(), replay_limit: cx.config.replay_limit }
}

/// Adds the uploads to a catalog, and drops the log that neither a snapshot nor the followers after `held_after` need.
fn extended(
    protocol: &Protocol,
    cx: &Context<'_>,
    catalog: &Catalog,
    log: Extent,
    snapshot: Option<Extent>,
    held_after: Option<u64>,
) -> Catalog {
    let logs_max = cx.config.log_extents_max;
    let mut catalog = catalog.clone();
    catalog.logs.pop_if(|shorter| shorter.after == log.after);
    catalog.logs.push(log);
    let all_logs = catalog.logs.clone();
    catalog.logs = catalog.route(&catalog.snapshots[0]).to_vec();
    let fits = |snapshot: &Extent| (catalog.snapshot().end.index + 1..=log.end.index).contains(&snapshot.end.index);
    if let Some(snapshot) = snapshot.filter(fits) {
        catalog.add_snapshot(snapshot, |extent| is_readable(protocol, extent));
    }
    if catalog.logs.len() > logs_max {
        catalog.drop_fallback();
    }
    if let Some(index) = held_after {
        let held = held_extents(&all_logs, &catalog.logs, index, logs_max, |extent| is_readable(protocol, extent));
        catalog.logs = [held, &catalog.logs].concat();
    }
    catalog
}
