//! This replica's view of the group's [`Notes`]: the stored ones, with its own changes that are not stored yet.
//!
//! The changes are applied to each version that is read, and written, until a version contains them: it equals the view,
//! or they do not alter it.
//! The view does no I/O: `notes_calls.rs` sends its requests.

use bequest_recovery::backup::Marks;
use bequest_recovery::notes::{Doubt, Failure, Notes};
use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;

use crate::replica::NodeId;
use crate::replica::status::{Divergence, Unready};
use crate::state_machine::version::FIRST_VERSION;

/// The report against a state that a more doubtful snapshot has replaced.
const TAKEN_OVER: &str = "it may have a fault of the reported peer whose snapshot it restored";
/// The report against a state that has returned in place of a reported one.
const RETURNED: &str =
    "it was reported, but a crash brought back an earlier state, which a restore saves in `diverged`";

/// A snapshot that replaces this replica's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Replacement {
    pub(crate) snapshot: SnapshotName,
    /// The index of the state that it replaces.
    pub(crate) applied: u64,
    /// An operator has asked for it.
    pub(crate) is_requested: bool,
}

/// A change that a replica makes to the notes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Change {
    /// This replica and a peer have applied an entry with different results.
    Diverged(Divergence),
    /// This replica takes the snapshots of `term` during a divergence.
    Led { term: u64 },
    /// This replica has taken the snapshot at `index`. The last published one is at `newest`.
    Authored { term: u64, index: u64, newest: u64 },
    /// A restore is about to begin.
    Restoring(Replacement),
    /// The snapshot at `index` is about to replace a state that is not known to be corrupt.
    Installing { index: u64 },
    /// The state now has the snapshot's doubt.
    Installed(Replacement),
    /// The replica has started with a report, and with a state at `applied`.
    Started { applied: u64 },
    /// The state now has the snapshot's side.
    Restored { snapshot: SnapshotName, is_requested: bool },
    /// The state precedes the first differing entry, so it is not of the chosen side.
    SideLost,
    /// The state applies the first differing entry again.
    Replayed,
    /// Both snapshots are of the chosen side, so the divergence ends if all `members` are too.
    Resolve { members: Vec<u64>, term: u64, floor: u64 },
    /// The leader must replace the snapshots below this index.
    ReplaceSnapshotsBelow(u64),
    /// The replica has failed.
    Failed(Failure),
    /// The replica works again after a failure.
    Recovered,
    /// The application has reported the state at `index`.
    Reported { cause: String, index: u64 },
    /// This node's snapshots are in doubt, and so are those without an author up to the index `until`.
    SnapshotsReported { until: u64 },
    /// The report against a state that has reached `index` is over.
    ReportEnded { index: u64 },
}

impl Change {
    fn apply(&self, own: NodeId, notes: &mut Notes) {
        match self {
            Self::Diverged(found) => notes.diverged([own.0, found.peer.0], found.index, found.of_state),
            Self::Led { term } => notes.led(own.0, *term),
            Self::Authored { term, index, newest } => notes.add_author(own.0, *term, *index, *newest),
            Self::Restoring(Replacement { snapshot, applied, is_requested }) => {
                notes.restoring(own.0, snapshot.term, *is_requested);
                let cause = format!("{TAKEN_OVER}; the former state is saved in `diverged`");
                notes.take_over(own.0, *snapshot, *applied, &cause);
            }
            Self::Installing { index } => notes.add_installation(own.0, *index),
            Self::Started { applied } => notes.started_at(own.0, *applied, RETURNED),
            Self::Installed(Replacement { snapshot, applied, .. }) => {
                // The snapshot's author may have been reported during the installation, too late for a copy.
                notes.take_over(own.0, *snapshot, *applied, TAKEN_OVER);
                // Only then can the next start tell the old state from the new one.
                if snapshot.index > *applied {
                    notes.relieve(own.0, *snapshot);
                }
            }
            Self::Restored { .. } if planted!(AnyRestoreEndsDivergence) => notes.divergences.clear(),
            Self::Restored { snapshot, is_requested } => notes.restored(own.0, *snapshot, *is_requested),
            Self::SideLost => notes.forget_side(own.0),
            Self::Replayed => notes.replayed(own.0),
            Self::Resolve { members, term, floor } => notes.resolve(members, *term, *floor),
            Self::ReplaceSnapshotsBelow(index) => notes.snapshot_floor = notes.snapshot_floor.max(*index),
            Self::Failed(failure) => {
                notes.failures.insert(own.0, failure.clone());
            }
            Self::Reported { cause, index } => notes.add_report(own.0, cause, *index),
            Self::SnapshotsReported { until } => notes.report_snapshots(own.0, *until),
            Self::ReportEnded { index } => notes.remove_report(own.0, *index),
            Self::Recovered => {
                notes.failures.remove(&own.0);
            }
        }
    }
}

/// The progress of a read that follows a transaction, because the server may lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SyncStep {
    Due,
    Sent,
    Reading,
}

/// A request to ZooKeeper about the notes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NotesRequest {
    /// An empty transaction, after which the server no longer lags.
    Sync,
    /// A read of the znode.
    Read,
    /// A compare-and-set of [`NotesView::get`] against [`NotesView::version`].
    Write,
}

/// The notes as one replica knows them. It has at most one request in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NotesView {
    own: NodeId,
    /// The stored notes, with the unstored changes applied.
    view: Notes,
    stored: Notes,
    unstored: Vec<Change>,
    /// The version of the znode, if it exists.
    version: Option<i32>,
    has_read: bool,
    needs_read: bool,
    sync: Option<SyncStep>,
    /// The last request was a read, so a write may go next, however often polls ask for another read.
    has_just_read: bool,
    /// A peer has reported a newer version since the last read.
    is_outdated: bool,
    is_corrupt: bool,
    /// The last request failed, so the next waits for a poll.
    is_paused: bool,
    in_flight: bool,
}

impl NotesView {
    /// Creates the view of the replica on node `own`, which has read nothing yet.
    pub fn new(own: NodeId) -> Self {
        Self {
            own,
            view: Notes::default(),
            stored: Notes::default(),
            unstored: Vec::new(),
            version: None,
            has_read: false,
            needs_read: false,
            sync: None,
            has_just_read: false,
            is_outdated: false,
            is_corrupt: false,
            is_paused: false,
            in_flight: false,
        }
    }

    pub(super) fn own(&self) -> NodeId {
        self.own
    }

    /// The notes as last read, with this replica's pending changes.
    pub fn get(&self) -> &Notes {
        &self.view
    }

    /// The notes as last read, without this replica's pending changes.
    pub(crate) fn stored(&self) -> &Notes {
        &self.stored
    }

    pub(crate) fn are_corrupt(&self) -> bool {
        self.is_corrupt
    }

    /// The version of the znode as last read, if it existed.
    pub fn version(&self) -> Option<i32> {
        self.version
    }

    /// Whether the notes have been read. A replica restores nothing before this, because its state may
    /// be the only right one.
    pub fn are_known(&self) -> bool {
        self.has_read
    }

    /// Whether the last [`refresh`](Self::refresh) has completed.
    pub(crate) fn are_fresh(&self) -> bool {
        !(self.needs_read || self.in_flight || self.is_paused)
    }

    /// Whether ZooKeeper has all changes of this replica.
    pub fn are_stored(&self) -> bool {
        self.unstored.is_empty()
    }

    /// Whether a change that may concern the side or the doubt of a state or a snapshot has yet to be stored.
    pub fn has_unstored_origins(&self) -> bool {
        let is_origin = |change: &Change| {
            matches!(change, Change::Authored { .. } | Change::Restoring(_) | Change::Installing { .. })
        };
        self.unstored.iter().any(|change| is_origin(change) || self.view.divergence().is_some())
            && !planted!(NotesStayInMemory)
    }

    /// Whether the peers may still take this replica's state for one of the chosen side, although it is not.
    pub(crate) fn has_unstored_loss_of_side(&self) -> bool {
        self.unstored.contains(&Change::SideLost)
    }

    /// The group's divergence. It counts from when it is found until its end is stored.
    pub(crate) fn divergence(&self) -> Option<Divergence> {
        let own = self.own.0;
        let all = self.view.divergences.iter().chain(&self.stored.divergences);
        let first = all.min_by_key(|known| (known.index, known.peer_of(own).is_none()))?;
        let peer = NodeId(first.peer_of(own).unwrap_or(first.low));
        Some(Divergence { index: first.index, peer, of_state: first.of_state })
    }

    /// What a copy of this replica's state must carry, once the notes have been read.
    pub(crate) fn marks(&self) -> Option<Marks> {
        let mut marks = Marks::of(&self.view);
        // A copy of this replica's state contains no stored snapshot.
        marks.snapshot_floor = 0;
        marks.is_in_doubt = self.view.state_doubt(self.own.0) != Doubt::NONE;
        self.has_read.then_some(marks)
    }

    /// Why `node` is not ready, if its state is of a side that an operator has not chosen.
    pub(crate) fn distrust(&self, node: NodeId) -> Option<Unready> {
        (!self.view.is_trusted(node.0)).then_some(Unready::Diverged)
    }

    /// The differences between this replica and each of its peers.
    pub(crate) fn divergences(&self) -> impl Iterator<Item = Divergence> + '_ {
        self.view.divergences.iter().filter_map(|known| {
            let peer = NodeId(known.peer_of(self.own.0)?);
            Some(Divergence { index: known.index, peer, of_state: known.of_state })
        })
    }

    /// Applies a change to the view, and keeps it until it is stored. Returns whether it has altered the view.
    pub(crate) fn change(&mut self, change: Change) -> bool {
        let before = self.view.clone();
        change.apply(self.own, &mut self.view);
        let is_altered = self.view != before;
        if is_altered {
            self.unstored.push(change);
        }
        is_altered
    }

    /// Has the notes read again.
    pub fn refresh(&mut self) {
        self.needs_read = true;
        self.is_paused = false;
    }

    /// Like [`refresh`](Self::refresh), but the read sees every change that ZooKeeper has acknowledged by now.
    pub(crate) fn sync(&mut self) {
        self.sync = Some(SyncStep::Due);
        self.is_paused = false;
    }

    /// Whether the last [`sync`](Self::sync) has completed.
    pub(crate) fn are_synced(&self) -> bool {
        self.sync.is_none()
    }

    /// Records that a peer has seen a newer version.
    pub(crate) fn mark_outdated(&mut self) {
        self.is_outdated = true;
        self.refresh();
    }

    pub(crate) fn are_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Returns the request that is due, if any. The caller must send it.
    pub fn next_request(&mut self) -> Option<NotesRequest> {
        if self.in_flight || self.is_paused {
            return None;
        }
        let can_write = self.has_read && !self.are_stored() && !planted!(NotesStayInMemory);
        let write_is_next = self.has_just_read && can_write;
        self.has_just_read = false;
        let request = if self.sync == Some(SyncStep::Due) {
            self.sync = Some(SyncStep::Sent);
            NotesRequest::Sync
        } else if self.needs_read && !write_is_next {
            self.needs_read = false;
            NotesRequest::Read
        } else if can_write {
            NotesRequest::Write
        } else {
            return None;
        };
        self.in_flight = true;
        Some(request)
    }

    /// Takes the result of a read. `stored` is `None` if the znode is corrupt. Returns whether the notes have changed,
    /// or the last pending change has turned out to be stored.
    pub fn read_ended(&mut self, version: Option<i32>, stored: Option<Notes>) -> bool {
        let is_first_read = !self.has_read;
        self.in_flight = false;
        self.has_read = true;
        self.has_just_read = true;
        self.is_outdated = false;
        self.is_corrupt = stored.is_none();
        self.version = version;
        if self.sync == Some(SyncStep::Reading) {
            self.sync = None;
        }
        if let Some(stored) = stored {
            return self.merge(stored);
        }
        // Corrupt notes erase nothing that this replica knows, and its next change overwrites them. A replica that knows
        // nothing assumes a version hold, because the notes may have had one.
        if is_first_read {
            self.view.version_hold = Some(FIRST_VERSION);
        }
        false
    }

    /// Takes the end of a write that has succeeded, or has lost against another. The next read shows which.
    pub fn write_ended(&mut self) {
        self.in_flight = false;
        self.needs_read = true;
    }

    /// Takes the success of the transaction that precedes a synced read.
    pub fn sync_ended(&mut self) {
        self.in_flight = false;
        self.needs_read = true;
        // A sync that was requested meanwhile is still due, because it needs a transaction of its own.
        if self.sync == Some(SyncStep::Sent) {
            self.sync = Some(SyncStep::Reading);
        }
    }

    pub(super) fn sync_failed(&mut self) {
        self.sync = Some(SyncStep::Due);
        self.request_failed();
    }

    /// Takes a refusal or an unknown outcome. The next request waits for a poll, unless one has come meanwhile.
    pub(super) fn request_failed(&mut self) {
        self.in_flight = false;
        self.is_paused = !self.needs_read;
    }

    /// Applies the pending changes to newly read notes. Returns what [`read_ended`](Self::read_ended) returns.
    fn merge(&mut self, stored: Notes) -> bool {
        let before = std::mem::replace(&mut self.view, stored.clone());
        // Each change is idempotent, but a sequence need not be: `SideLost` and then `Led` name a new side every time.
        if stored != before {
            for change in &self.unstored {
                change.apply(self.own, &mut self.view);
            }
        }
        let completes_changes = !self.unstored.is_empty() && self.view == stored;
        if completes_changes {
            self.unstored.clear();
        }
        let has_news = completes_changes || self.view != before || self.stored != stored;
        self.stored = stored;
        has_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_two_changes_are_stored_by_one_write() {
        let snapshot = SnapshotName { index: 30, term: 6 };
        let changes = [
            Change::SideLost,
            Change::Replayed,
            Change::Led { term: 7 },
            Change::Restoring(Replacement { snapshot, applied: 25, is_requested: true }),
            Change::Restored { snapshot, is_requested: false },
        ];
        let mut diverged = Notes::default();
        diverged.diverged([1, 2], 21, false);
        diverged.accept(2);
        for first in &changes {
            for second in &changes {
                let mut view = NotesView::new(NodeId(2));
                view.read_ended(Some(0), Some(diverged.clone()));
                view.change(first.clone());
                view.change(second.clone());
                assert_eq!(view.next_request(), Some(NotesRequest::Write));
                let written = view.get().clone();
                view.write_ended();
                assert_eq!(view.next_request(), Some(NotesRequest::Read));
                view.read_ended(Some(1), Some(written.clone()));
                assert_eq!(view.next_request(), None, "{first:?}, {second:?}");
                assert_eq!(view.get(), &written, "{first:?}, {second:?}");
            }
        }
    }
}
