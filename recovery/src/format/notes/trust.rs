//! Which states and snapshots may be corrupt.
//!
//! Every state and every snapshot has a [`Doubt`]. A snapshot has that of the state that it was taken from, and a
//! restore passes it on. An application's report raises the doubt of its state, and of all snapshots that its node has
//! taken, and of the states that descend from those. That is stored with each of them, so it outlives the report, the
//! reported state and the node's membership.

use std::collections::BTreeMap;

use prost::Message;

use super::{Notes, Replacement};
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
    /// The index of the reported snapshot from which this state descends, or 0. The later that snapshot, the more likely
    /// it has the fault.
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
    /// Release 0.1.8 has made this report for a snapshot with this doubt, which it restored over a sounder state. Unless
    /// the snapshot was reported, that was only a warning.
    #[prost(message, optional, tag = "4")]
    taken_over: Option<Doubt>,
}

/// The nodes from whose snapshots a state descends, each with the index of the first such snapshot.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(super) struct Ancestors {
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    snapshots: BTreeMap<u64, u64>,
}

/// The doubts about states and snapshots. Every change is idempotent.
impl Notes {
    /// The doubt of the state of `node`.
    pub fn state_doubt(&self, node: u64) -> Doubt {
        let recovered_from = self.recovered_from.get(&node).copied().unwrap_or(0);
        Doubt { is_reported: self.report(node).is_some(), recovered_from }
    }

    /// The doubt of a stored snapshot.
    pub fn snapshot_doubt(&self, snapshot: SnapshotName) -> Doubt {
        match self.author(snapshot) {
            Some(author) if !planted!(AuthorIsGuessed) => author.doubt,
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
        let report = self.corruptions.get(&node)?;
        let is_open = !report.is_accepted && report.taken_over.is_none_or(|doubt| doubt.is_reported);
        is_open.then_some(&report.cause)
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

    /// Puts the snapshots of `node` in doubt, with all that descends from them, and those without a recorded author up
    /// to the index `until`.
    pub fn report_snapshots(&mut self, node: u64, until: u64) {
        self.reported_until = self.reported_until.max(until);
        // Nobody knows when the fault began, so the report concerns every snapshot of the node.
        for author in self.authors.values_mut().filter(|author| author.node == node) {
            author.doubt.is_reported = !planted!(SnapshotsOutliveTheirDoubt);
        }
        for (descendant, ancestors) in &mut self.ancestors {
            // The doubt takes the ancestor's place, so a repeated report does not undo an acceptance.
            let Some(index) = ancestors.snapshots.remove(&node) else { continue };
            let recovered_from = self.recovered_from.entry(*descendant).or_default();
            *recovered_from = index.max(*recovered_from);
            for (_, author) in self.authors.range_mut(index..).filter(|(_, author)| author.node == *descendant) {
                author.doubt.recovered_from = index.max(author.doubt.recovered_from);
            }
        }
    }

    /// Removes the report against a state that has reached `index`.
    pub fn remove_report(&mut self, node: u64, index: u64) {
        if let Some(report) = self.corruptions.remove(&node) {
            self.reported_until = self.reported_until.max(report.index).max(index);
        }
    }

    /// Passes the doubt and the ancestors of a snapshot to the state of `node`. Unless that state is empty, it keeps its
    /// own too.
    pub(super) fn inherit(&mut self, node: u64, Replacement { snapshot, applied, .. }: Replacement, members: &[u64]) {
        let doubt = self.snapshot_doubt(snapshot);
        let inherited = if doubt.is_reported { snapshot.index } else { doubt.recovered_from };
        let own = if applied > 0 { self.state_doubt(node).recovered_from } else { 0 };
        self.set_recovered_from(node, if planted!(RecoveryClearsTheDoubt) { own } else { own.max(inherited) });
        if let Some(author) = self.author(snapshot)
            && !planted!(AncestorsAreForgotten)
        {
            self.add_ancestor(node, author, snapshot.index, members);
        }
    }

    /// Gives the state of `node` the doubt of the snapshot that has replaced it, if that is less.
    pub(super) fn relieve(&mut self, node: u64, snapshot: SnapshotName) {
        let doubt = self.snapshot_doubt(snapshot);
        if !doubt.is_reported && doubt < self.state_doubt(node) {
            self.remove_report(node, snapshot.index.saturating_sub(1));
            self.set_recovered_from(node, doubt.recovered_from);
        }
    }

    /// An operator accepts the state of `node`, and with it every state and snapshot that was recovered from no later
    /// snapshot.
    ///
    /// The snapshots that were reported stay so, because the node's engine may have repaired its state since.
    pub(super) fn overrule(&mut self, node: u64) {
        if let Some(report) = self.corruptions.get_mut(&node) {
            report.is_accepted = true;
        }
        let Some(accepted) = self.recovered_from.get(&node).copied() else { return };
        self.recovered_from.retain(|_, index| *index > accepted);
        for author in self.authors.values_mut().filter(|author| author.doubt.recovered_from <= accepted) {
            author.doubt.recovered_from = 0;
        }
    }

    fn author(&self, snapshot: SnapshotName) -> Option<Author> {
        let (_, author) = self.authors.range(..=snapshot.index).next_back()?;
        (snapshot.term <= author.term).then_some(*author)
    }

    /// Records that the state of `node` descends from the snapshot of `author` at `index`, and thus from its ancestors.
    /// Only members can be reported, so the others are forgotten once no snapshot of theirs is left.
    fn add_ancestor(&mut self, node: u64, author: Author, index: u64, members: &[u64]) {
        let mut ancestors = self.ancestors.get(&author.node).cloned().unwrap_or_default();
        // The doubt of a reported snapshot takes its author's place, as it does in `report_snapshots`.
        if !author.doubt.is_reported {
            ancestors.snapshots.insert(author.node, index);
        }
        ancestors.snapshots.extend(self.ancestors.remove(&node).unwrap_or_default().snapshots);
        ancestors.snapshots.retain(|ancestor, _| *ancestor != node && members.contains(ancestor));
        if !ancestors.snapshots.is_empty() {
            self.ancestors.insert(node, ancestors);
        }
        let is_author = |node: u64| self.authors.values().any(|author| author.node == node);
        self.ancestors.retain(|descendant, _| members.contains(descendant) || is_author(*descendant));
    }

    fn set_recovered_from(&mut self, node: u64, index: u64) {
        if index > 0 {
            self.recovered_from.insert(node, index);
        } else {
            self.recovered_from.remove(&node);
        }
    }
}

/// A group begins with `snapshot`, which stems from a backup in doubt. Its members will recover their states from it.
pub(crate) fn begin_in_doubt(notes: &mut Notes, snapshot: SnapshotName) {
    let doubt = Doubt { is_reported: false, recovered_from: snapshot.index };
    notes.authors.insert(snapshot.index, Author { node: NO_MEMBER, term: snapshot.term, doubt });
}
