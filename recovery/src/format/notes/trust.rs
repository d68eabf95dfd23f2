//! Which states and snapshots may be corrupt.
//!
//! Every state and every snapshot has a [`Doubt`]. A snapshot has that of the state that it was taken from, and a
//! restore passes it on. An application's report raises the doubt of its state, and of all snapshots that its node has
//! taken. That is stored with the snapshots, so it outlives the report, the state and the node's membership.

use prost::Message;

use super::{Notes, UNKNOWN};
use crate::format::record::SnapshotName;
use crate::planted;

/// How many authors are kept: enough for the snapshots of both manifests, and for older ones that readers have pinned.
const AUTHORS_MAX: usize = 8;
/// The author of a snapshot that the restore of a backup has written.
const NO_MEMBER: u64 = 0;

/// How much speaks against a state or a snapshot. Of two, the one with the lower doubt is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Doubt {
    /// An application has reported this state, or the one that it is a copy of.
    #[prost(bool, tag = "1")]
    pub is_reported: bool,
    /// The index of the reported snapshot from which an empty replica has recovered this state or its ancestor, or 0.
    /// The later that snapshot, the more likely it has the fault.
    #[prost(uint64, tag = "2")]
    pub recovered_from: u64,
}

impl Doubt {
    /// The doubt of a state or snapshot that no report concerns.
    pub const NONE: Self = Self { is_reported: false, recovered_from: 0 };
}

/// A leader that has taken snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub(super) struct Author {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(message, required, tag = "3")]
    doubt: Doubt,
}

/// A report against a node's state. While it lasts, no replica is rebuilt from that state.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(super) struct Corruption {
    #[prost(string, tag = "1")]
    pub(super) cause: String,
    /// The node's applied index at the time of the report.
    #[prost(uint64, tag = "2")]
    index: u64,
    /// An operator has overruled the report. A missing report never counts as overruled.
    #[prost(bool, tag = "3")]
    is_accepted: bool,
    /// The node's own state may have been sound: a snapshot has brought this doubt.
    #[prost(message, optional, tag = "4")]
    taken_over: Option<Doubt>,
}

/// The doubts about states and snapshots. Every change is idempotent.
impl Notes {
    /// The doubt of the state of `node`.
    pub fn state_doubt(&self, node: u64) -> Doubt {
        let recovered_from = self.recovered_from.get(&node).copied().unwrap_or(0);
        match open_report(self, node) {
            Some(Corruption { taken_over: Some(doubt), .. }) => *doubt,
            Some(_) => Doubt { is_reported: true, recovered_from },
            None => Doubt { is_reported: false, recovered_from },
        }
    }

    /// The doubt of a stored snapshot.
    pub fn snapshot_doubt(&self, snapshot: SnapshotName) -> Doubt {
        match self.authors.range(..=snapshot.index).next_back() {
            Some((_, author)) if snapshot.term <= author.term && !planted!(AuthorIsGuessed) => author.doubt,
            // No author is recorded, as after a restore, so it may be a copy of any state that got so far.
            _ => Doubt { is_reported: (1..=self.reported_until()).contains(&snapshot.index), recovered_from: 0 },
        }
    }

    /// The doubt of the last snapshot whose author is recorded.
    pub fn newest_doubt(&self) -> Doubt {
        self.authors.last_key_value().map_or(Doubt::NONE, |(_, author)| author.doubt)
    }

    /// The cause of the report against `node`, unless there is none or an operator has overruled it.
    pub fn report(&self, node: u64) -> Option<&str> {
        open_report(self, node).map(|report| &*report.cause)
    }

    /// Whether that report stems from a snapshot, and not from the node's application.
    pub fn has_taken_over(&self, node: u64) -> bool {
        open_report(self, node).is_some_and(|report| report.taken_over.is_some())
    }

    /// Whether `node` has taken a fault over, but its state at `applied` is still the earlier one: no installation has
    /// begun since, or a crash has prevented or undone it. That state may be sound.
    pub fn still_has_earlier_state(&self, node: u64, applied: u64) -> bool {
        let Some(report @ Corruption { taken_over: Some(_), .. }) = open_report(self, node) else { return false };
        let installed = self.installations.get(&node).copied().unwrap_or(0);
        installed <= report.index || applied < installed
    }

    /// Whether an operator has overruled a report, and `node` has yet to remove it.
    pub fn is_accepted(&self, node: u64) -> bool {
        self.corruptions.get(&node).is_some_and(|report| report.is_accepted)
    }

    /// The highest index that a reported state is known to have reached, or 0.
    pub fn reported_until(&self) -> u64 {
        // Notes that release 0.1.5 has stored hold only the reports.
        self.corruptions.values().map(|report| report.index).fold(self.reported_until, u64::max)
    }

    /// Records that `node`, as leader of `term`, takes a snapshot at `index`. `newest` is the index of the last
    /// published one.
    pub fn add_author(&mut self, node: u64, term: u64, index: u64, newest: u64) {
        let author = Author { node, term, doubt: self.state_doubt(node) };
        // The change of a deposed leader can arrive after its successor's.
        if self.authors.last_key_value().is_some_and(|(_, last)| *last == author || last.term > term) {
            return;
        }
        // A deposed leader cannot publish, so the authors of its unpublished snapshots are dropped.
        self.authors.retain(|first, earlier| *first < index && (*first <= newest || earlier.term == term));
        self.authors.insert(index, author);
        while self.authors.len() > AUTHORS_MAX {
            self.authors.pop_first();
        }
    }

    /// Adds the report of an application whose state is at `index`, unless that state counts as reported already.
    pub fn add_report(&mut self, node: u64, cause: &str, index: u64) {
        if self.corruptions.get(&node).is_some_and(|known| known.is_accepted) || self.state_doubt(node).is_reported {
            return;
        }
        self.corruptions.insert(node, Corruption { cause: cause.into(), index, is_accepted: false, taken_over: None });
        self.report_snapshots(node, 0);
    }

    /// Puts the snapshots of `node` in doubt, and those without a recorded author up to the index `until`.
    pub fn report_snapshots(&mut self, node: u64, until: u64) {
        self.reported_until = self.reported_until.max(until);
        // Nobody knows when the fault began, so the report concerns every snapshot of the node.
        for author in self.authors.values_mut().filter(|author| author.node == node) {
            author.doubt.is_reported = !planted!(SnapshotsOutliveTheirDoubt);
        }
    }

    /// Removes the report against a state that has reached `index`.
    pub fn remove_report(&mut self, node: u64, index: u64) {
        if let Some(report) = self.corruptions.remove(&node) {
            self.reported_until = self.reported_until.max(report.index).max(index);
        }
    }

    /// Records that `snapshot` may have replaced the state of `node`, which was at `applied`. That never lowers a
    /// doubt.
    ///
    /// If the snapshot has more doubt than the state, the node gets a report with this `cause`. An empty replica gets
    /// none: it has nothing to lose, and starting one is the operator's way out when no sound state is left.
    pub fn take_over(&mut self, node: u64, snapshot: SnapshotName, applied: u64, cause: &str) {
        let doubt = self.snapshot_doubt(snapshot);
        if applied == 0 {
            let index = if doubt.is_reported { snapshot.index } else { doubt.recovered_from };
            set_recovered_from(self, node, if planted!(RecoveryClearsTheDoubt) { 0 } else { index });
        } else if doubt > self.state_doubt(node) && (self.report(node).is_none() || self.has_taken_over(node)) {
            set_recovered_from(self, node, doubt.recovered_from);
            let report =
                Corruption { cause: cause.into(), index: applied, is_accepted: false, taken_over: Some(doubt) };
            self.corruptions.insert(node, report);
        }
    }

    /// Records that `snapshot` has replaced the state of `node`, in case it has less doubt. Its index then becomes the
    /// node's [`Notes::state_floor`], because a power loss can bring the old state back.
    ///
    /// A report from [`take_over`](Self::take_over) ends only if the snapshot has no doubt at all. That restore may
    /// never have happened, so this snapshot may be the one that replaces the sound state.
    pub fn relieve(&mut self, node: u64, snapshot: SnapshotName) {
        let doubt = self.snapshot_doubt(snapshot);
        if !doubt.is_reported && doubt < self.state_doubt(node) {
            let old = open_report(self, node).cloned();
            self.remove_report(node, snapshot.index.saturating_sub(1));
            if let Some(report) = old
                && report.taken_over.is_some()
                && doubt != Doubt::NONE
                && !planted!(RecoveredSnapshotEndsTheWarning)
            {
                self.corruptions.insert(node, Corruption { taken_over: Some(doubt), ..report });
            }
            set_recovered_from(self, node, doubt.recovered_from);
            let floor = self.rebuilt.entry(node).or_default();
            *floor = snapshot.index.max(*floor);
        }
    }

    /// Records that the state of `node` belongs to no known side of the divergence, if there is one.
    pub fn forget_side(&mut self, node: u64) {
        if !self.divergences.is_empty() {
            self.sides.insert(node, UNKNOWN);
        }
    }

    /// Records that `node` is about to install the snapshot at `index`.
    pub fn add_installation(&mut self, node: u64, index: u64) {
        let last = self.installations.entry(node).or_default();
        *last = index.max(*last);
    }

    /// Records that `node` has started with a state at `applied`.
    ///
    /// If that state precedes the node's last installation, its application may have reported the installed one. The
    /// report then gets this `cause`, and counts as one from [`take_over`](Self::take_over).
    pub fn started_at(&mut self, node: u64, applied: u64, cause: &str) {
        let is_earlier_state = self.installations.get(&node).is_some_and(|index| applied < *index);
        let Some(report) = open_report(self, node) else { return };
        if is_earlier_state && report.taken_over.is_none() {
            let report = Corruption { cause: cause.into(), taken_over: Some(self.state_doubt(node)), ..*report };
            self.corruptions.insert(node, report);
        }
    }
}

/// An operator accepts the state of `node`, and with it every state and snapshot that was recovered from no later
/// snapshot.
///
/// The snapshots that were reported stay so, because the node's engine may have repaired its state since.
pub(super) fn overrule(notes: &mut Notes, node: u64) {
    if let Some(report) = notes.corruptions.get_mut(&node) {
        report.is_accepted = true;
    }
    let Some(accepted) = notes.recovered_from.get(&node).copied() else { return };
    notes.recovered_from.retain(|_, index| *index > accepted);
    for author in notes.authors.values_mut().filter(|author| author.doubt.recovered_from <= accepted) {
        author.doubt.recovered_from = 0;
    }
}

/// A group begins with `snapshot`, which stems from a backup in doubt. Its members will recover their states from it.
pub(crate) fn begin_in_doubt(notes: &mut Notes, snapshot: SnapshotName) {
    let doubt = Doubt { is_reported: false, recovered_from: snapshot.index };
    notes.authors.insert(snapshot.index, Author { node: NO_MEMBER, term: snapshot.term, doubt });
}

fn open_report(notes: &Notes, node: u64) -> Option<&Corruption> {
    notes.corruptions.get(&node).filter(|report| !report.is_accepted)
}

fn set_recovered_from(notes: &mut Notes, node: u64, index: u64) {
    if index > 0 {
        notes.recovered_from.insert(node, index);
    } else {
        notes.recovered_from.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::record::Uuid;

    const GROUP: Uuid = Uuid([7; 16]);
    const REPORTED: Doubt = Doubt { is_reported: true, recovered_from: 0 };

    fn snapshot(index: u64, term: u64) -> SnapshotName {
        SnapshotName { index, term }
    }

    /// Node 2 has published a snapshot at 10, and node 1 one at 20. Node 1 is reported at 25.
    fn reported() -> Notes {
        let mut notes = Notes::default();
        notes.add_author(2, 1, 10, 0);
        notes.add_author(1, 2, 20, 10);
        notes.add_report(1, "bad page", 25);
        notes
    }

    #[test]
    fn a_report_doubts_the_snapshots_of_its_node_and_outlives_its_state() {
        let mut notes = reported();
        notes.add_author(2, 3, 30, 20);
        notes.relieve(1, snapshot(30, 3));
        let doubts = [(10, 1), (20, 2), (30, 3)].map(|(index, term)| notes.snapshot_doubt(snapshot(index, term)));
        assert_eq!(doubts, [Doubt::NONE, REPORTED, Doubt::NONE]);
        assert_eq!((notes.report(1), notes.state_doubt(1), notes.state_floor(1)), (None, Doubt::NONE, 30));
    }

    #[test]
    fn a_snapshot_without_an_author_is_doubted_as_far_as_a_reported_state_got() {
        let notes = reported();
        // The last two follow a recorded author, but are of a later term.
        let doubts = [(5, 1), (25, 3), (26, 3)].map(|(index, term)| notes.snapshot_doubt(snapshot(index, term)));
        assert_eq!(doubts, [REPORTED, REPORTED, Doubt::NONE]);
    }

    #[test]
    fn attempts_that_publish_nothing_do_not_displace_the_authors_of_the_stored_snapshots() {
        let mut notes = reported();
        (3..40).for_each(|term| notes.add_author(2, term, 30 + term, 20));
        notes.add_author(1, 2, 21, 20);
        assert_eq!(Vec::from_iter(notes.authors.keys().copied()), [10, 20, 69]);
    }

    #[test]
    fn an_empty_replica_passes_the_doubt_on_until_an_operator_accepts_its_state() {
        let mut notes = reported();
        notes.take_over(3, snapshot(20, 2), 0, "taken over");
        notes.add_author(3, 3, 30, 20);
        notes.relieve(1, snapshot(30, 3));
        notes.take_over(2, snapshot(30, 3), 12, "taken over");
        notes.relieve(2, snapshot(30, 3));
        assert_eq!([1, 2, 3].map(|node| notes.state_doubt(node).recovered_from), [20; 3]);
        assert_eq!([1, 2, 3].map(|node| notes.report(node)), [None, Some("taken over"), None]);
        notes.accept(2);
        assert_eq!([1, 2, 3].map(|node| notes.state_doubt(node)), [Doubt::NONE; 3]);
        assert_eq!([20, 30].map(|index| notes.snapshot_doubt(snapshot(index, 2))), [REPORTED, Doubt::NONE]);
    }

    #[test]
    fn a_fault_that_was_taken_over_stays_reported_until_a_snapshot_has_no_doubt() {
        let mut notes = reported();
        notes.take_over(2, snapshot(20, 2), 12, "taken over");
        notes.take_over(3, snapshot(20, 2), 0, "taken over");
        notes.add_author(3, 3, 30, 20);
        notes.relieve(2, snapshot(30, 3));
        let recovered = Doubt { is_reported: false, recovered_from: 20 };
        assert_eq!((notes.report(2), notes.state_doubt(2), notes.state_floor(2)), (Some("taken over"), recovered, 30));
        notes.add_author(4, 4, 40, 30);
        notes.relieve(2, snapshot(40, 4));
        assert_eq!((notes.report(2), notes.state_doubt(2)), (None, Doubt::NONE));
    }

    #[test]
    fn the_doubt_of_a_backup_passes_to_states_and_snapshots_until_an_operator_accepts_them() {
        let mut notes = Notes::default();
        begin_in_doubt(&mut notes, snapshot(100, 100));
        notes.take_over(1, snapshot(100, 100), 0, "taken over");
        notes.add_author(1, 101, 120, 100);
        let doubts = |notes: &Notes| [(100, 100), (120, 101)].map(|it| notes.snapshot_doubt(snapshot(it.0, it.1)));
        assert_eq!(doubts(&notes), [Doubt { is_reported: false, recovered_from: 100 }; 2]);
        notes.accept(1);
        assert_eq!(doubts(&notes), [Doubt::NONE; 2]);
    }

    #[test]
    fn stored_corruption_reports_open() {
        let fixture: &[u8] = include_bytes!("../fixtures/notes-1-corruptions.bin");
        let mut notes = Notes::default();
        (1..=2).for_each(|node| notes.add_report(node, "bad page", 7));
        notes.accept(2);
        assert_eq!(notes.encode_for(GROUP), fixture);
        assert_eq!([1, 2].map(|node| notes.report(node)), [Some("bad page"), None]);
        assert_eq!([7, 8].map(|index| notes.snapshot_doubt(snapshot(index, 1))), [REPORTED, Doubt::NONE]);
        assert_eq!(Notes::decode_for(&fixture.into(), GROUP), Ok(notes));
    }

    #[test]
    fn a_report_counts_as_taken_over_only_for_a_state_before_the_last_installation() {
        let mut notes = reported();
        notes.add_installation(1, 10);
        notes.started_at(1, 10, "undone");
        assert_eq!((notes.report(1), notes.has_taken_over(1)), (Some("bad page"), false));
        notes.started_at(1, 9, "undone");
        assert_eq!((notes.report(1), notes.has_taken_over(1), notes.state_doubt(1)), (Some("undone"), true, REPORTED));
    }

    #[test]
    fn a_state_is_the_earlier_one_until_it_has_reached_an_installation() {
        let mut notes = reported();
        notes.add_installation(2, 10);
        assert!(!notes.still_has_earlier_state(2, 12), "it has taken nothing over");
        notes.take_over(2, snapshot(20, 2), 12, "taken over");
        assert!(notes.still_has_earlier_state(2, 12));
        notes.add_installation(2, 20);
        assert_eq!([12, 20].map(|applied| notes.still_has_earlier_state(2, applied)), [true, false]);
    }

    #[test]
    fn stored_installations_open() {
        let mut notes = Notes::default();
        notes.add_installation(2, 20);
        let fixture: &[u8] = include_bytes!("../fixtures/notes-1-installations.bin");
        assert_eq!(notes.encode_for(GROUP), fixture);
        assert_eq!(Notes::decode_for(&fixture.into(), GROUP), Ok(notes));
    }

    #[test]
    fn stored_doubts_open() {
        let mut notes = reported();
        notes.take_over(2, snapshot(20, 2), 12, "taken over");
        notes.take_over(3, snapshot(20, 2), 0, "taken over");
        notes.remove_report(1, 26);
        let fixture: &[u8] = include_bytes!("../fixtures/notes-1-doubts.bin");
        assert_eq!(notes.encode_for(GROUP), fixture);
        assert_eq!(Notes::decode_for(&fixture.into(), GROUP), Ok(notes));
    }
}
