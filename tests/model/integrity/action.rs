//! What can happen next.
//!
//! A replica may lead, apply entries or restore a stored snapshot whenever the rules under test let it. The product is
//! more selective, so the model has more runs than the product.

use bequest::unstable::CorruptionReports;
use bequest_recovery::notes::{Doubt, RestorePurpose};

use super::state::{MEMBERS, Phase, Process, Request, World};

/// How a node comes back from a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Crash {
    /// With everything that was on its disk.
    Kill,
    /// After a power loss, without the entries that its state had not synced.
    LoseEntries,
    /// After a power loss, with the state that the last restore had replaced.
    UndoRestore,
    /// With its data directory, but with an empty state: that was in memory, or an operator has moved it away.
    StartEmpty,
    /// With nothing.
    LoseDisk,
}

/// Work that completes by itself. Its field is the node, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Job {
    /// ZooKeeper executes and answers the node's request about the notes.
    Notes(usize),
    /// The node finds out that the notes have changed, and reads them.
    Refresh(usize),
    /// The disk thread removes the report's file.
    RemoveFile(usize),
    /// The leader has uploaded its snapshot, and sends the pointer.
    Publish(usize),
    /// ZooKeeper moves the pointer to the node's snapshot.
    MovePointer(usize),
    /// The node takes its restore to the next phase.
    Restore(usize),
}

impl Job {
    fn node(self) -> usize {
        match self {
            Self::Notes(node)
            | Self::Refresh(node)
            | Self::RemoveFile(node)
            | Self::Publish(node)
            | Self::MovePointer(node)
            | Self::Restore(node) => node,
        }
    }
}

/// An event. Its first field is the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Complete(Job),
    /// The job will take any time.
    Delay(Job),
    /// The node's write of the notes completes, but the peer's server does not show it yet.
    WriteUnseen(usize),
    /// The node's server stops lagging.
    EndLag(usize),
    /// The node reads notes that have not changed.
    Poll(usize),
    /// The application reports the present state.
    Report(usize),
    /// The leader commits a nondeterministic entry.
    Diverge(usize),
    /// The node compares the digests of that entry.
    Compare(usize),
    /// An operator asks the node to rebuild itself from its peer.
    RequestRebuild(usize),
    /// An operator accepts the node's state. With `true`, that node's server does not show the change yet.
    Accept(usize, bool),
    /// The node seals, replays the tail and commits a no-op.
    Lead(usize),
    /// The node follows, and applies everything that is committed.
    Replay(usize),
    /// The leader commits an entry.
    Write(usize),
    /// The leader commits an entry if it still can, and takes a snapshot.
    TakeSnapshot(usize),
    /// The node announces the restore of this published snapshot.
    Restore(usize, usize, RestorePurpose),
    /// The node abandons a restore before the installation.
    CancelRestore(usize),
    /// The node crashes and restarts. With `true`, its write of the notes is still in flight.
    Crash(usize, Crash, bool),
    LateWriteArrives,
}

impl World {
    pub fn actions(&self, actions: &mut Vec<Action>) {
        let jobs = self.jobs();
        if let Some(&job) = jobs.iter().find(|job| !self.delayed.contains(job)) {
            self.completions(job, actions);
            if self.left.delays > 0 {
                actions.push(Action::Delay(job));
            }
            self.crashes(job.node(), actions);
            return;
        }
        for job in jobs {
            self.completions(job, actions);
        }
        if self.late_write.is_some() {
            actions.push(Action::LateWriteArrives);
        }
        for node in 0..MEMBERS.len() {
            self.actions_on_notes(node, actions);
            self.actions_of_replica(node, actions);
            self.crashes(node, actions);
        }
    }

    /// The jobs that have begun.
    pub fn jobs(&self) -> Vec<Job> {
        let mut jobs = Vec::new();
        if let Some(snapshot) = self.publishing {
            jobs.push(Job::MovePointer(snapshot.author));
        }
        for (node, replica) in self.nodes.iter().enumerate() {
            let process = &replica.process;
            if process.request.is_some() {
                jobs.push(Job::Notes(node));
            } else if !self.has_read_latest_notes(node) {
                jobs.push(Job::Refresh(node));
            }
            if process.removal.is_some() {
                jobs.push(Job::RemoveFile(node));
            }
            let awaits_notes = process.notes.has_unstored_origins();
            let has_snapshot = process.tenure.is_some_and(|tenure| tenure.taken.is_some());
            if has_snapshot && self.holds_ballot(node) && !awaits_notes && process.notes.may_lead() {
                jobs.push(Job::Publish(node));
            }
            match process.restore.map(|restore| restore.phase) {
                None | Some(Phase::Loaded) => {}
                Some(Phase::Announced) if awaits_notes => {}
                Some(_) => jobs.push(Job::Restore(node)),
            }
        }
        jobs
    }

    fn completions(&self, job: Job, actions: &mut Vec<Action>) {
        actions.push(Action::Complete(job));
        if let Job::Notes(node) = job
            && self.is_changing_notes(node)
            && self.may_lag(1 - node)
        {
            actions.push(Action::WriteUnseen(node));
        }
    }

    /// Whether the node has a write of the notes in flight that would succeed now.
    fn is_changing_notes(&self, node: usize) -> bool {
        matches!(&self.nodes[node].process.request, Some(Request::Write(write)) if self.accepts(write))
    }

    pub fn has_read_latest_notes(&self, node: usize) -> bool {
        let process = &self.nodes[node].process;
        process.notes.version() == process.stale.as_deref().unwrap_or(&self.znode).version
    }

    fn may_lag(&self, node: usize) -> bool {
        self.left.lags > 0 && self.nodes[node].process.stale.is_none()
    }

    fn actions_on_notes(&self, node: usize, actions: &mut Vec<Action>) {
        let process = &self.nodes[node].process;
        if process.request.is_none() && self.has_read_latest_notes(node) {
            actions.push(Action::Poll(node));
        }
        if process.stale.is_some() {
            actions.push(Action::EndLag(node));
        }
        let has_reason = match self.znode.notes.divergence() {
            Some(_) => self.sides.is_seen(node),
            None => self.znode.notes.state_doubt(MEMBERS[node].0) != Doubt::NONE,
        };
        if self.left.acceptances > 0 && has_reason {
            actions.push(Action::Accept(node, false));
            if self.may_lag(node) {
                actions.push(Action::Accept(node, true));
            }
        }
    }

    fn actions_of_replica(&self, node: usize, actions: &mut Vec<Action>) {
        let replica = &self.nodes[node];
        let process = &replica.process;
        let phase = process.restore.map(|restore| restore.phase);
        // A report between the installation and its event could concern either state, and nobody can tell which.
        if self.left.reports > 0 && replica.state.applied > 0 && phase != Some(Phase::Installed) {
            actions.push(Action::Report(node));
        }
        if process.has_mismatch {
            actions.push(Action::Compare(node));
        }
        match phase {
            Some(Phase::Announced | Phase::Loading | Phase::Loaded) => actions.push(Action::CancelRestore(node)),
            None if process.knows_notes() => {
                let is_compared = self.znode.notes.divergence().is_some() && self.sides.is_seen(1 - node);
                let is_known = process.notes.get().divergence().is_none() || is_compared;
                if self.left.rebuilds > 0 && replica.state.applied > 0 && is_known {
                    actions.push(Action::RequestRebuild(node));
                }
                self.ways_to_catch_up(node, actions);
                self.actions_of_leader(node, actions);
            }
            Some(Phase::Installing | Phase::Installed) | None => {}
        }
    }

    fn ways_to_catch_up(&self, node: usize, actions: &mut Vec<Action>) {
        let replica = &self.nodes[node];
        let Process { reports, notes, .. } = &replica.process;
        let awaits_notes = replica.process.tenure.is_none() && notes.has_unstored_origins();
        if self.holds_ballot(node) || awaits_notes {
            return;
        }
        let is_discarded = CorruptionReports::is_discarded(notes, replica.local_state());
        if !is_discarded && replica.state.applied >= replica.replays_from {
            if self.left.failovers > 0 && notes.may_lead() {
                actions.push(Action::Lead(node));
            }
            if replica.state.applied < self.commit.index {
                actions.push(Action::Replay(node));
            }
        }
        if self.left.restores == 0 {
            return;
        }
        for (place, snapshot) in self.published.iter().enumerate().rev().take(2) {
            if snapshot.name.index > replica.state.applied && snapshot.name.index >= replica.replays_from {
                actions.push(Action::Restore(node, place, RestorePurpose::CatchUp));
                if reports.is_in_doubt(notes) || !notes.may_lead() {
                    actions.push(Action::Restore(node, place, RestorePurpose::AutomaticRebuild));
                }
                if replica.process.is_rebuild_requested {
                    actions.push(Action::Restore(node, place, RestorePurpose::RequestedRebuild));
                }
            }
        }
    }

    fn actions_of_leader(&self, node: usize, actions: &mut Vec<Action>) {
        let process = &self.nodes[node].process;
        let Some(tenure) = process.tenure else { return };
        let holds_ballot = self.holds_ballot(node);
        if holds_ballot && self.left.writes > 0 {
            actions.push(Action::Write(node));
        }
        if holds_ballot && self.left.divergences > 0 {
            actions.push(Action::Diverge(node));
        }
        let can_take = if holds_ballot { self.publishing.is_none() } else { process.applied > tenure.newest };
        if can_take && self.left.snapshots > 0 && !process.reports.withholds_snapshots(&process.notes) {
            actions.push(Action::TakeSnapshot(node));
        }
    }

    fn crashes(&self, node: usize, actions: &mut Vec<Action>) {
        if self.left.crashes == 0 {
            return;
        }
        let replica = &self.nodes[node];
        let mut crashes = vec![Crash::Kill, Crash::StartEmpty, Crash::LoseDisk];
        if replica.state.synced < replica.state.applied {
            crashes.push(Crash::LoseEntries);
        }
        if replica.replaced.is_some() {
            crashes.push(Crash::UndoRestore);
        }
        for crash in crashes {
            actions.push(Action::Crash(node, crash, false));
            if self.is_changing_notes(node) && self.left.late_writes > 0 {
                actions.push(Action::Crash(node, crash, true));
            }
        }
    }
}
