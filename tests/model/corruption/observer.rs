//! Knows where every state and snapshot comes from, and checks I15 to I17.
//!
//! The observer applies none of the product's rules. It watches the reports, the files, the publications, the
//! installations, and what each replica says about its state.

use bequest::unstable::CorruptionReports;

use super::action::Crash;
use super::state::{MEMBERS, Node, Process, Restore, Snapshot, World};
use super::step::CAUSE;

/// The ways in which an invariant can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Invariant {
    /// I15: a reported state is published, or could be.
    Publication,
    /// I16: a snapshot with a reported fault replaces a sound state without a saved copy.
    Copy,
    /// I16: the replica that has taken the fault over does not say so.
    Warning,
    /// I17: a replica is in doubt, although no report concerns its state.
    Soundness,
}

/// What the reports say about a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// No report speaks against it, or the one that did was lost or overruled.
    None,
    /// Its author has been reported, and only that node's disk has the report.
    Filed,
    /// Its author has been reported, and the report has left that disk.
    Reported,
    /// It is a copy of a state that descends from a reported snapshot.
    Inherited,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotFacts {
    pub fault: Fault,
    /// A report concerns it in any way, so I17 demands nothing.
    pub is_concerned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StateFacts {
    /// It has not been reported, and descends from no snapshot that a report concerned. I16 protects it.
    pub is_sound: bool,
    /// Its application has reported it, and no operator has accepted it. I15 forbids its publication.
    pub is_reported: bool,
    /// It descends from a snapshot whose report its node could know.
    pub has_inherited_fault: bool,
    /// That fault has replaced a sound state, so I16 demands that the replica says so.
    pub owes_warning: bool,
    /// Its node has been reported, or has announced the restore of a snapshot that a report concerns. Unless that is
    /// so, I17 demands that the replica counts as sound.
    pub is_concerned: bool,
    /// It has replaced a state that a report concerned, and the notes or the disk do not have the end of that report
    /// yet. After a crash, the report counts against this state.
    pub awaits_end_of_report: bool,
}

impl StateFacts {
    pub const SOUND: Self = Self {
        is_sound: true,
        is_reported: false,
        has_inherited_fault: false,
        owes_warning: false,
        is_concerned: false,
        awaits_end_of_report: false,
    };

    /// I17 speaks only of restores, so a node that a report has concerned may stay in doubt while it replays the log.
    pub fn of_empty_state_after(lost: Self) -> Self {
        Self { is_concerned: lost.is_concerned, awaits_end_of_report: lost.is_concerned, ..Self::SOUND }
    }

    pub fn of_snapshot(self) -> SnapshotFacts {
        let fault = if self.has_inherited_fault { Fault::Inherited } else { Fault::None };
        SnapshotFacts { fault, is_concerned: self.is_concerned }
    }
}

impl Node {
    fn mark_concerned(&mut self) {
        for state in self.states_mut() {
            state.facts.is_concerned = true;
        }
    }

    /// A report whose end has not been stored comes back, and counts against the states that have replaced its own.
    fn renew_unended_report(&mut self) {
        for state in self.states_mut().filter(|state| state.facts.awaits_end_of_report) {
            state.facts.is_concerned = true;
            state.facts.is_sound = false;
        }
    }
}

impl World {
    fn violate(&mut self, invariant: Invariant) {
        self.violation.get_or_insert(invariant);
    }

    fn snapshots_mut(&mut self) -> impl Iterator<Item = &mut Snapshot> {
        let taken = self.nodes.iter_mut().filter_map(|node| node.process.tenure.as_mut()?.taken.as_mut());
        self.published.iter_mut().chain(&mut self.publishing).chain(taken)
    }

    fn change_faults(&mut self, author: usize, from: Fault, to: Fault) {
        for snapshot in self.snapshots_mut() {
            if snapshot.author == author && snapshot.facts.fault == from {
                snapshot.facts.fault = to;
            }
        }
    }

    /// Nobody knows when the fault began, so a report concerns every snapshot that its node has taken.
    pub fn observe_report(&mut self, node: usize) {
        self.change_faults(node, Fault::None, Fault::Filed);
        self.nodes[node].state.facts.is_sound = false;
        // The application's report takes the place of a warning.
        self.nodes[node].state.facts.owes_warning = false;
        // A server that lags can hide an earlier acceptance from a replica that is already marked corrupt.
        let process = &self.nodes[node].process;
        let is_repetition = process.reports.defect().is_some();
        let hides_acceptance = is_repetition && process.stale.is_some() && self.has_open_acceptance(node);
        self.nodes[node].state.facts.is_reported |= !hides_acceptance;
        self.concern(node);
        self.observe_stored_notes();
    }

    /// Whether an operator has accepted the node's state, and the node has not handled that yet.
    fn has_open_acceptance(&self, node: usize) -> bool {
        self.znode.notes.is_accepted(MEMBERS[node].0)
    }

    /// Records that a report concerns the node's states and snapshots.
    fn concern(&mut self, node: usize) {
        for snapshot in self.snapshots_mut().filter(|snapshot| snapshot.author == node) {
            snapshot.facts.is_concerned = true;
        }
        self.nodes[node].mark_concerned();
        // The peer's restore is concurrent with the report until the notes have its end.
        let peer = &mut self.nodes[1 - node];
        let is_restoring = peer.process.restore.is_some() || !peer.process.notes.are_stored();
        if is_restoring && self.published.iter().any(|snapshot| snapshot.author == node) {
            peer.mark_concerned();
            if peer.state.author == Some(node) {
                peer.state.facts.is_sound = false;
            }
        }
    }

    pub fn observe_stored_notes(&mut self) {
        for (node, id) in MEMBERS.into_iter().enumerate() {
            if self.znode.notes.report(id.0) == Some(CAUSE) {
                self.observe_report_is_known(node);
            }
        }
    }

    /// ZooKeeper has the report, or its file is gone, so that the group will never know more of it than it does now.
    pub fn observe_report_is_known(&mut self, node: usize) {
        self.change_faults(node, Fault::Filed, Fault::Reported);
    }

    /// An operator accepts a state, and with it the fault that states and snapshots have inherited.
    pub fn observe_acceptance(&mut self, node: usize) {
        for author in 0..MEMBERS.len() {
            self.change_faults(author, Fault::Inherited, Fault::None);
            let replica = &mut self.nodes[author];
            for state in replica.states_mut() {
                state.facts.has_inherited_fault = false;
                state.facts.owes_warning = false;
                state.facts.is_reported &= author != node;
            }
            if let Some(restore) = &mut replica.process.restore {
                restore.could_know = false;
            }
        }
    }

    pub fn observe_publication(&mut self, node: usize) {
        if self.nodes[node].state.facts.is_reported {
            self.violate(Invariant::Publication);
        }
    }

    /// After a crash, nobody knows whether an announced restore has happened.
    pub fn observe_announcement(&mut self, node: usize, snapshot: usize) {
        if self.published[snapshot].facts.is_concerned {
            self.nodes[node].mark_concerned();
        }
    }

    /// Only the reporting node can know a report that has not left its disk.
    pub fn could_know_report(&self, node: usize, snapshot: usize) -> bool {
        let Snapshot { author, facts, .. } = self.published[snapshot];
        match facts.fault {
            Fault::None => false,
            Fault::Filed => author == node,
            Fault::Reported | Fault::Inherited => true,
        }
    }

    /// Checks the replacement of the node's state, and returns the facts of the new one.
    pub fn observe_installation(&mut self, node: usize, restore: Restore) -> StateFacts {
        let snapshot = self.published[restore.snapshot].facts;
        let old = self.nodes[node].state;
        let loses_sound_state = restore.could_know && old.applied > 0 && old.facts.is_sound;
        let is_saved = self.nodes[node].copies.iter().any(|copy| copy.is_sound && copy.applied >= old.applied);
        if loses_sound_state && !is_saved {
            self.violate(Invariant::Copy);
        }
        let is_concerned = snapshot.is_concerned || restore.has_late_report;
        StateFacts {
            is_sound: !is_concerned,
            is_reported: false,
            has_inherited_fault: restore.could_know,
            owes_warning: loses_sound_state || (restore.could_know && old.facts.owes_warning),
            is_concerned,
            awaits_end_of_report: old.facts.is_concerned || old.facts.awaits_end_of_report,
        }
    }

    /// A write of a dead process can carry a report that its successor has already ended.
    pub fn observe_late_write(&mut self, node: usize) {
        if self.nodes[node].states_mut().any(|state| state.facts.awaits_end_of_report || state.facts.is_concerned) {
            self.nodes[node].renew_unended_report();
            self.concern(node);
            if let Some(restore) = &mut self.nodes[node].process.restore {
                restore.has_late_report = true;
            }
        }
    }

    pub fn observe_crash(&mut self, node: usize, crash: Crash) {
        self.nodes[node].renew_unended_report();
        // The file does not say whether its report came before or after an acceptance that the node has not handled.
        if self.has_open_acceptance(node) {
            for state in self.nodes[node].states_mut() {
                state.facts.is_reported = false;
            }
        }
        if crash == Crash::LoseDisk {
            self.change_faults(node, Fault::Filed, Fault::None);
        } else if self.nodes[node].has_report_file {
            // The file does not say that its report has ended, so the next join repeats it.
            self.concern(node);
        }
    }

    /// Checks what the replicas say about their states. A replica says nothing until it has read the notes, nor while
    /// it must still restore a snapshot.
    pub fn check_replicas(&mut self) {
        for node in 0..MEMBERS.len() {
            let has_late_write = self.late_write.as_ref().is_some_and(|(writer, _)| *writer == node);
            let replica = &mut self.nodes[node];
            if !replica.process.knows_notes() || replica.process.restore.is_some() {
                continue;
            }
            if replica.process.notes.are_stored() && !replica.has_report_file && !has_late_write {
                for state in replica.states_mut() {
                    state.facts.awaits_end_of_report = false;
                }
            }
            let Process { reports, notes, .. } = &replica.process;
            let facts = replica.state.facts;
            if CorruptionReports::is_discarded(notes, replica.local_state()) {
                continue;
            }
            // Such a replica could lead and publish at once, so the search need not spend its bounds on that.
            if facts.is_reported && !reports.withholds_snapshots(notes) {
                self.violate(Invariant::Publication);
            } else if facts.owes_warning && reports.defect().is_none() {
                self.violate(Invariant::Warning);
            } else if !facts.is_concerned && reports.is_in_doubt(notes) {
                self.violate(Invariant::Soundness);
            }
        }
    }
}
