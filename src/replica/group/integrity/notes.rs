//! This replica's view of the group's [`Notes`]: the stored ones, with its own changes that are not stored yet.
//!
//! The changes are applied to each version that is read, and written, until a version contains them: it equals the view,
//! or they do not alter it.
//! The view does no I/O: `notes_calls.rs` sends its requests.

use bequest_recovery::backup::Marks;
use bequest_recovery::notes::{Doubt, Failure, Notes, Replacement};
use bequest_recovery::planted;

use super::comparison::Mismatch;
use crate::replica::NodeId;
use crate::replica::status::Divergence;
use crate::state_machine::version::FIRST_VERSION;

/// A change that a replica makes to the notes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Change {
    /// This replica and a peer have applied an entry with different results.
    Diverged { peer: NodeId, mismatch: Mismatch },
    /// The node has led in `term`.
    Led { node: NodeId, term: u64 },
    /// An operator rebuilds this replica from `source`.
    Rebuilding { source: NodeId, members: Vec<u64> },
    /// This replica's state is not the one that it had in the divergence.
    StateLost { mark: u64 },
    /// This leader has taken all snapshots from `index` on. `fence` is the version of its ballot.
    Baseline { index: u64, fence: i32 },
    /// Both snapshots have reached `floor`, so the divergence ends if all `members` have the chosen state.
    Resolve { members: Vec<u64>, floor: u64, fence: i32 },
    /// This replica has taken the snapshot at `index`. The last published one is at `newest`.
    Authored { term: u64, index: u64, newest: u64 },
    /// A snapshot is about to replace the state.
    Installing { replacement: Replacement, members: Vec<u64> },
    /// A snapshot has replaced the state.
    Installed(Replacement),
    /// The replica follows or leads, and has applied what its catch-up has read.
    CaughtUp { recovered: u64 },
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
    /// The znode has vanished, and last had this content.
    Vanished(Box<Notes>),
}

impl Change {
    fn apply(&self, own: NodeId, notes: &mut Notes) {
        match self {
            Self::Diverged { peer, mismatch } => notes.diverged([own.0, peer.0], mismatch.index, mismatch.of_state),
            Self::Led { node, term } => notes.led(node.0, *term),
            Self::Rebuilding { source, members } if notes.is_chosen_by_rebuild(source.0, own.0, members) => {
                notes.choose(source.0);
            }
            Self::Rebuilding { .. } => {}
            Self::StateLost { mark } => notes.lose_state(own.0, *mark),
            Self::Baseline { index, .. } => notes.set_baseline(own.0, *index),
            Self::Resolve { members, floor, .. } => notes.resolve(members, *floor),
            Self::Authored { term, index, newest } => notes.add_author(own.0, *term, *index, *newest),
            Self::Installing { replacement, members } => notes.begin_replacement(own.0, *replacement, members),
            Self::Installed(replacement) => notes.complete_replacement(own.0, *replacement),
            Self::CaughtUp { recovered } => notes.end_replacement(own.0, *recovered),
            Self::ReplaceSnapshotsBelow(index) => notes.snapshot_floor = notes.snapshot_floor.max(*index),
            Self::Failed(failure) => {
                notes.failures.insert(own.0, failure.clone());
            }
            Self::Reported { cause, index } => notes.add_report(own.0, cause, *index),
            Self::SnapshotsReported { until } => notes.report_snapshots(own.0, *until),
            Self::ReportEnded { index } => notes.remove_report(own.0, *index),
            Self::Vanished(last) if *notes == Notes::default() => notes.clone_from(last),
            Self::Vanished(_) => {}
            Self::Recovered => {
                notes.failures.remove(&own.0);
            }
        }
    }

    /// The version of the ballot under which alone this change is true.
    fn fence(&self) -> Option<i32> {
        match self {
            Self::Baseline { .. } if planted!(BaselineIsNotFenced) => None,
            Self::Baseline { fence, .. } | Self::Resolve { fence, .. } => Some(*fence),
            _ => None,
        }
    }
}

/// A request to ZooKeeper about the notes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NotesRequest {
    /// A read of the znode.
    Read,
    /// An empty transaction, after which the node's server has all earlier writes.
    Sync,
    /// A compare-and-set of [`NotesView::get`] against [`NotesView::version`], behind [`NotesView::fence`].
    Write,
}

/// The notes as one replica knows them. It has at most one request in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NotesView {
    own: NodeId,
    /// The node that holds the ballot.
    pub(super) holder: Option<NodeId>,
    /// The stored notes, with the unstored changes applied.
    view: Notes,
    stored: Notes,
    unstored: Vec<Change>,
    /// The version of the znode, if it exists.
    version: Option<i32>,
    has_read: bool,
    needs_read: bool,
    needs_sync: bool,
    /// The view or its storage has changed since [`Self::take_news`].
    has_news: bool,
    /// The read or sync that has just ended. A read follows a sync, and a write a read, however often others are asked for.
    completed: Option<NotesRequest>,
    /// A peer has reported a newer version since the last read.
    is_outdated: bool,
    is_corrupt: bool,
    /// The last request failed, so the next waits for a poll.
    is_paused: bool,
    in_flight: Option<NotesRequest>,
}

impl NotesView {
    /// Creates the view of the replica on node `own`, which has read nothing yet.
    pub fn new(own: NodeId) -> Self {
        Self {
            own,
            holder: None,
            view: Notes::default(),
            stored: Notes::default(),
            unstored: Vec::new(),
            version: None,
            has_read: false,
            needs_read: false,
            needs_sync: false,
            has_news: false,
            completed: None,
            is_outdated: false,
            is_corrupt: false,
            is_paused: false,
            in_flight: None,
        }
    }

    pub(super) fn own(&self) -> NodeId {
        self.own
    }

    /// The notes as last read, with this replica's pending changes.
    pub fn get(&self) -> &Notes {
        &self.view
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
        !(self.needs_read || self.needs_sync || self.in_flight.is_some() || self.is_paused)
    }

    /// Whether ZooKeeper has all changes of this replica.
    pub fn are_stored(&self) -> bool {
        self.unstored.is_empty()
    }

    /// The version of the ballot that the next write must check, if any.
    pub fn fence(&self) -> Option<i32> {
        self.unstored.iter().find_map(Change::fence)
    }

    /// Whether a change has yet to be stored that must precede a new state or a publication.
    pub fn has_unstored_origins(&self) -> bool {
        let is_origin = |change: &Change| {
            matches!(change, Change::Authored { .. } | Change::Installing { .. } | Change::StateLost { .. })
        };
        self.unstored.iter().any(is_origin) && !planted!(NotesStayInMemory)
    }

    /// Whether this replica may seal, and publish snapshots. It loses that right at once, and gains it when that is stored.
    pub fn may_lead(&self) -> bool {
        self.view.may_lead(self.own.0) && self.stored.may_lead(self.own.0)
    }

    /// Whether this replica may answer calls from its state. A leader outside the side answers from its own until it has
    /// read the notes, or for good if it runs release 0.1.8.
    pub fn may_answer(&self) -> bool {
        self.view.serves(self.own.0) && self.holder.is_none_or(|node| self.view.may_lead(node.0))
    }

    /// The group's divergence. It counts from when it is found until its end is stored.
    pub(crate) fn divergence(&self) -> Option<Divergence> {
        let own = self.own.0;
        let all = self.view.divergences.iter().chain(&self.stored.divergences);
        let first = all.min_by_key(|known| (known.index, known.peer_of(own).is_none()))?;
        let peer = NodeId(first.peer_of(own).unwrap_or(first.low));
        Some(Divergence { index: first.index, peer, of_state: first.of_state, serves: self.may_answer() })
    }

    /// What a copy of this replica's state must carry, once the notes have been read.
    pub(crate) fn marks(&self) -> Option<Marks> {
        let mut marks = Marks::of(&self.view);
        // A copy of this replica's state contains no stored snapshot.
        marks.snapshot_floor = 0;
        marks.is_in_doubt = self.view.state_doubt(self.own.0) != Doubt::NONE;
        self.has_read.then_some(marks)
    }

    /// Applies a change to the view, and keeps it until it is stored.
    pub(crate) fn change(&mut self, change: Change) {
        let before = self.view.clone();
        change.apply(self.own, &mut self.view);
        if self.view != before {
            self.unstored.push(change);
            self.has_news = true;
        }
    }

    /// Returns whether the notes have changed since the last call, or the pending changes have been stored.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Has the notes read again.
    pub fn refresh(&mut self) {
        self.needs_read = true;
        self.is_paused = false;
    }

    /// Has the notes read again, from a server that has every write up to now.
    pub(super) fn refresh_linearizably(&mut self) {
        self.needs_sync = true;
        self.refresh();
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
        if self.in_flight.is_some() || self.is_paused {
            return None;
        }
        let can_write = self.has_read && !self.are_stored() && !planted!(NotesStayInMemory);
        let completed = self.completed.take();
        let write_is_next = completed == Some(NotesRequest::Read) && can_write;
        let read_is_next = completed == Some(NotesRequest::Sync);
        let request = if self.needs_sync && self.has_read && !write_is_next && !read_is_next {
            self.needs_sync = false;
            self.needs_read = false;
            NotesRequest::Sync
        } else if self.needs_read && !write_is_next {
            self.needs_read = false;
            NotesRequest::Read
        } else if can_write {
            NotesRequest::Write
        } else {
            return None;
        };
        self.in_flight = Some(request);
        Some(request)
    }

    /// Takes the result of a read. `stored` is `None` if the znode is corrupt.
    pub fn read_ended(&mut self, version: Option<i32>, stored: Option<Notes>) {
        let is_first_read = !self.has_read;
        self.in_flight = None;
        self.has_read = true;
        self.completed = Some(NotesRequest::Read);
        self.is_outdated = false;
        self.is_corrupt = stored.is_none();
        // Only the deletion of the group removes the notes, and that stops this replica.
        if version.is_none() && self.version.is_some() && self.stored != Notes::default() {
            self.unstored.insert(0, Change::Vanished(Box::new(self.stored.clone())));
        }
        self.version = version;
        self.has_news |= is_first_read;
        if let Some(stored) = stored {
            return self.merge(stored);
        }
        // Corrupt notes erase nothing that this replica knows, and its next change overwrites them. A replica that knows
        // nothing assumes a version hold, because the notes may have had one.
        if is_first_read {
            self.view.version_hold = Some(FIRST_VERSION);
        }
    }

    /// Takes the end of a sync.
    pub fn sync_ended(&mut self) {
        self.in_flight = None;
        self.completed = Some(NotesRequest::Sync);
        self.needs_read = true;
    }

    /// Takes the end of a write that has succeeded, or has lost against another. The next read shows which.
    pub fn write_ended(&mut self) {
        self.in_flight = None;
        self.needs_read = true;
        // A fence that has failed once would fail every later write. The leader repeats such a change while it leads.
        self.unstored.retain(|change| change.fence().is_none());
    }

    /// Takes a refusal or an unknown outcome. The next request waits for a poll, unless one has come meanwhile.
    pub(super) fn request_failed(&mut self) {
        self.needs_sync |= self.in_flight.take() == Some(NotesRequest::Sync);
        self.is_paused = !self.needs_read;
    }

    /// Applies the pending changes to newly read notes.
    fn merge(&mut self, stored: Notes) {
        let before = std::mem::replace(&mut self.view, stored.clone());
        // Each change is idempotent, but a sequence need not be: a later change can undo the condition of an earlier one.
        if stored != before {
            for change in &self.unstored {
                change.apply(self.own, &mut self.view);
            }
        }
        let completes_changes = !self.unstored.is_empty() && self.view == stored;
        if completes_changes {
            self.unstored.clear();
        }
        self.has_news |= completes_changes || self.view != before || self.stored != stored;
        self.stored = stored;
    }
}

#[cfg(test)]
mod tests {
    use bequest_recovery::notes::RestorePurpose;
    use bequest_recovery::record::SnapshotName;

    use super::*;

    #[test]
    fn continual_syncs_starve_no_read_or_write_and_a_failed_one_is_repeated() {
        let mut view = NotesView::new(NodeId(2));
        view.read_ended(None, Some(Notes::default()));
        assert_eq!(view.next_request(), None);
        view.refresh_linearizably();
        assert_eq!(view.next_request(), Some(NotesRequest::Sync));
        view.request_failed();
        view.refresh();
        assert_eq!(view.next_request(), Some(NotesRequest::Sync));
        view.change(Change::ReplaceSnapshotsBelow(7));
        view.refresh_linearizably();
        view.sync_ended();
        assert_eq!(view.next_request(), Some(NotesRequest::Read));
        view.read_ended(None, Some(Notes::default()));
        assert_eq!(view.next_request(), Some(NotesRequest::Write));
    }

    #[test]
    fn any_two_changes_are_stored_by_one_write() {
        let snapshot = SnapshotName { index: 30, term: 6 };
        let replacement = Replacement { snapshot, applied: 25, purpose: RestorePurpose::RequestedRebuild };
        let changes = [
            Change::StateLost { mark: 0 },
            Change::Led { node: NodeId(2), term: 7 },
            Change::Rebuilding { source: NodeId(1), members: vec![1, 2] },
            Change::Baseline { index: 22, fence: 4 },
            Change::Installing { replacement, members: vec![1, 2] },
            Change::Installed(replacement),
            Change::CaughtUp { recovered: 0 },
        ];
        let mut diverged = Notes::default();
        diverged.diverged([1, 2], 21, false);
        diverged.choose(2);
        for first in &changes {
            for second in &changes {
                let mut view = NotesView::new(NodeId(2));
                view.read_ended(Some(0), Some(diverged.clone()));
                view.change(first.clone());
                view.change(second.clone());
                if view.are_stored() {
                    continue;
                }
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
