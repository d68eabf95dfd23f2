//! Knows where every state and snapshot comes from, and checks I15 to I17, I27 and I28.
//!
//! The observer applies none of the product's rules. It watches the reports, the files, the publications, the
//! installations, and what each replica says about its state.

use bequest::unstable::CorruptionReports;
use bequest_recovery::notes::RestorePurpose;

use super::action::Crash;
use super::state::{MEMBERS, Node, Phase, Process, Restore, Snapshot, World};
use super::step::CAUSE;

/// The ways in which an invariant can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Invariant {
    /// I11: a divergence has ended, and a state or a snapshot is not of the chosen side.
    Resolution,
    /// I26: a replica that knows of a divergence would answer from another side than the one that serves.
    Service,
    /// I15: a reported state is published, or could be.
    Publication,
    /// I16: a snapshot with a known fault replaces a sound state.
    Replacement,
    /// I27: a state that descends from a reported snapshot counts as sound.
    Descent,
    /// I28: an automatic rebuild replaces an accepted state.
    Acceptance,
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
    /// It descends from a snapshot of its author's peer, which no report has concerned yet.
    pub descends_from_peer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StateFacts {
    /// It descends from a snapshot of its node's peer, which no report has concerned yet.
    pub descends_from_peer: bool,
    /// An operator has accepted it, and nothing has spoken against it since. I28 protects it.
    pub is_accepted: bool,
    /// Its application has reported it, and no operator has accepted it. I15 forbids its publication.
    pub is_reported: bool,
    /// It descends from a snapshot whose report is known, so I27 demands that it is in doubt.
    pub has_inherited_fault: bool,
    /// Its node has been reported, or has begun to install a snapshot that a report concerns. Unless that is so, I16
    /// protects it, and I17 demands that the replica counts as sound.
    pub is_concerned: bool,
    /// It has replaced a state that a report concerned, and the notes or the disk do not have the end of that report
    /// yet. After a crash, the report counts against this state.
    pub awaits_end_of_report: bool,
}

impl StateFacts {
    pub const SOUND: Self = Self {
        descends_from_peer: false,
        is_accepted: false,
        is_reported: false,
        has_inherited_fault: false,
        is_concerned: false,
        awaits_end_of_report: false,
    };

    /// I17 speaks only of restores, so a node that a report has concerned may stay in doubt while it replays the log.
    pub fn of_empty_state_after(lost: Self) -> Self {
        Self { is_concerned: lost.is_concerned, awaits_end_of_report: lost.is_concerned, ..Self::SOUND }
    }

    pub fn of_snapshot(self) -> SnapshotFacts {
        let fault = if self.has_inherited_fault { Fault::Inherited } else { Fault::None };
        SnapshotFacts { fault, is_concerned: self.is_concerned, descends_from_peer: self.descends_from_peer }
    }
}

impl Node {
    fn mark_concerned(&mut self) {
        for state in self.states_mut() {
            state.facts.is_concerned = true;
            state.facts.is_accepted = false;
        }
    }

    /// A report whose end has not been stored comes back, and counts against the states that have replaced its own.
    fn renew_unended_report(&mut self) {
        for state in self.states_mut().filter(|state| state.facts.awaits_end_of_report) {
            state.facts.is_concerned = true;
        }
    }
}

impl World {
    pub fn violate(&mut self, invariant: Invariant) {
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
        self.nodes[node].has_unknown_report = true;
        self.nodes[node].state.facts.is_reported = true;
        self.concern(node);
        self.observe_stored_notes();
    }

    /// Whether an operator has accepted the node's state, and the node has not handled that yet.
    fn has_open_acceptance(&self, node: usize) -> bool {
        self.znode.notes.is_accepted(MEMBERS[node].0)
    }

    /// Records that a report concerns the node's states and snapshots.
    fn concern(&mut self, node: usize) {
        self.nodes[node].has_fresh_report = true;
        for snapshot in self.snapshots_mut().filter(|snapshot| snapshot.author == node) {
            snapshot.facts.is_concerned = true;
        }
        self.nodes[node].mark_concerned();
        self.concern_descendant(1 - node);
    }

    /// A report concerns a node that has ever restored a snapshot of the reported one.
    fn concern_descendant(&mut self, node: usize) {
        if self.nodes[node].may_descend {
            self.nodes[node].mark_concerned();
            for snapshot in self.snapshots_mut() {
                snapshot.facts.is_concerned = true;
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
        let is_new = self.nodes[node].has_unknown_report;
        self.nodes[node].has_unknown_report = false;
        self.change_faults(node, Fault::Filed, Fault::Reported);
        if is_new {
            self.pass_fault_to_descendants(node);
        }
    }

    fn pass_fault_to_descendants(&mut self, author: usize) {
        let peer = 1 - author;
        for snapshot in self.snapshots_mut().filter(|it| it.author == peer && it.facts.descends_from_peer) {
            snapshot.facts.descends_from_peer = false;
            if snapshot.facts.fault == Fault::None {
                snapshot.facts.fault = Fault::Inherited;
            }
        }
        for state in self.nodes[peer].states_mut().filter(|state| state.facts.descends_from_peer) {
            state.facts.descends_from_peer = false;
            state.facts.has_inherited_fault = true;
        }
        if let Some(restore @ Restore { phase: Phase::Loaded | Phase::Installing, .. }) =
            &mut self.nodes[peer].process.restore
            && !restore.is_covered_by_acceptance
        {
            restore.brings_fault |= self.published[restore.snapshot].facts.fault != Fault::None
                && self.published[restore.snapshot].facts.fault != Fault::Filed;
        }
    }

    /// An operator accepts a state, and with it the fault that states and snapshots have inherited.
    pub fn observe_acceptance(&mut self, node: usize) {
        // The report against a lost state changes the notes without appearing in them, so it may have come first.
        if self.nodes[1 - node].has_unknown_report {
            self.pass_fault_to_descendants(1 - node);
        }
        for (author, id) in MEMBERS.into_iter().enumerate() {
            self.change_faults(author, Fault::Inherited, Fault::None);
            let replica = &mut self.nodes[author];
            for state in replica.states_mut() {
                state.facts.has_inherited_fault = false;
                state.facts.is_accepted = false;
                state.facts.is_reported &= author != node;
            }
            if let Some(restore) = &mut replica.process.restore {
                restore.could_know = false;
                restore.brings_fault = false;
                restore.is_covered_by_acceptance = self.znode.notes.is_replacing(id.0);
            }
        }
        // A report that has yet to arrive counts as later than the acceptance.
        let awaits_report = self.nodes.iter().any(|replica| replica.has_fresh_report);
        self.nodes[node].state.facts.is_accepted = !awaits_report;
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
        self.nodes[node].may_descend |= self.published[snapshot].author != node;
        // A report that has yet to reach the notes counts as later than this restore.
        if self.nodes[1 - node].has_unknown_report {
            self.concern_descendant(node);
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
        let Snapshot { author, facts: snapshot, .. } = self.published[restore.snapshot];
        let old = self.nodes[node].state;
        let is_discarded = old.applied < self.znode.notes.resolved;
        if restore.could_know && old.applied > 0 && !old.facts.is_concerned && !is_discarded {
            self.violate(Invariant::Replacement);
        }
        if restore.purpose == RestorePurpose::AutomaticRebuild && old.facts.is_accepted {
            self.violate(Invariant::Acceptance);
        }
        // A known fault takes the place of the descent, and an acceptance ends both.
        let has_known_fault = restore.brings_fault || matches!(snapshot.fault, Fault::Reported | Fault::Inherited);
        StateFacts {
            descends_from_peer: !has_known_fault && (author != node || snapshot.descends_from_peer),
            is_accepted: false,
            is_reported: false,
            has_inherited_fault: restore.brings_fault,
            is_concerned: snapshot.is_concerned || restore.has_late_report,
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
            self.nodes[node].has_unknown_report = false;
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
            // The report against a lost state never appears in the notes, but has arrived once its replica is idle.
            if self.nodes[node].has_unknown_report && self.nodes[node].process.request.is_none() {
                self.observe_report_is_known(node);
            }
            let has_latest_notes = self.nodes[node].process.notes.version() == self.znode.version;
            let replica = &mut self.nodes[node];
            replica.has_fresh_report &= replica.process.request.is_some();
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
            } else if facts.has_inherited_fault && has_latest_notes && !reports.is_in_doubt(notes) {
                self.violate(Invariant::Descent);
            } else if !facts.is_concerned && reports.is_in_doubt(notes) {
                self.violate(Invariant::Soundness);
            }
        }
    }
}
