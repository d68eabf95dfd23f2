//! Carries out an action. This file stands for the rest of a replica and its driver: it calls the product's rules where
//! `integrity/trust.rs` and `upkeep.rs` do, and decides nothing about reports or divergences itself.

use bequest::unstable::replica::FiledReport;
use bequest::unstable::{CorruptionReports, Leadership, NotesRequest, RestoreVerdict, SideTracker};
use bequest_recovery::notes::{Notes, Replacement, RestorePurpose};
use bequest_recovery::record::SnapshotName;

use super::action::{Action, Crash, Job};
use super::observer::StateFacts;
use super::sides::Side;
use super::state::{MEMBERS, Phase, Process, Request, Restore, Snapshot, State, Tenure, World, Write, Znode};

/// What the application reports. It is the same text each time, so that the rules cannot tell reports apart by it.
pub const CAUSE: &str = "bad page";

impl World {
    pub fn after(&self, action: Action) -> Self {
        let mut next = self.clone();
        next.carry_out(action);
        if !next.delayed.is_empty() {
            let jobs = next.jobs();
            next.delayed.retain(|job| jobs.contains(job));
        }
        next.check_replicas();
        next.check_sides();
        next
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Complete(job) => self.complete(job),
            Action::Delay(job) => {
                self.left.delays -= 1;
                self.delayed.insert(job);
            }
            Action::WriteUnseen(node) => {
                self.begin_lag(1 - node);
                self.complete(Job::Notes(node));
            }
            Action::EndLag(node) => self.nodes[node].process.stale = None,
            Action::Poll(node) => self.poll(node),
            Action::Report(node) => self.report(node),
            Action::Diverge(node) => self.diverge(node),
            Action::Compare(node) => self.compare(node),
            Action::RequestRebuild(node) => self.request_rebuild(node),
            Action::Accept(node, lags) => self.accept(node, lags),
            Action::Lead(node) => self.lead(node),
            Action::Replay(node) => self.replay(node),
            Action::Write(node) => {
                self.left.writes -= 1;
                self.commit_entry(node);
            }
            Action::TakeSnapshot(node) => self.take_snapshot(node),
            Action::Restore(node, snapshot, purpose) => self.announce_restore(node, snapshot, purpose),
            Action::CancelRestore(node) => self.nodes[node].process.restore = None,
            Action::Crash(node, crash, keeps_write) => self.crash(node, crash, keeps_write),
            Action::LateWriteArrives => {
                let (node, write) = self.late_write.take().expect("it is in flight");
                if self.accepts(&write) {
                    self.observe_late_write(node);
                    self.store(write.notes);
                }
            }
        }
    }

    fn complete(&mut self, job: Job) {
        self.delayed.remove(&job);
        match job {
            Job::Notes(node) => self.respond(node),
            Job::Refresh(node) => self.poll(node),
            Job::RemoveFile(node) => self.remove_file(node),
            Job::Publish(node) => self.publish(node),
            Job::MovePointer(_) => self.move_pointer(),
            Job::Restore(node) => match self.restore_mut(node).phase {
                Phase::Announced => self.begin_restore(node),
                Phase::Loading => self.load(node),
                Phase::Loaded => unreachable!("only the rules end this phase"),
                Phase::Installing => self.install(node),
                Phase::Installed => self.restored(node),
            },
        }
    }

    /// What `Replica::finish_step` does after every input, in its order.
    pub fn finish_step(&mut self, node: usize) {
        self.track_side(node);
        let Process { reports, notes, custody, restore, tenure, request, removal, .. } = &mut self.nodes[node].process;
        if let Some(loaded @ Restore { phase: Phase::Loaded, .. }) = restore {
            match reports.may_install(notes, &MEMBERS) {
                RestoreVerdict::Wait => {}
                RestoreVerdict::Proceed => loaded.phase = Phase::Installing,
                _ => *restore = None,
            }
        }
        if let Some(tenure) = tenure
            && reports.withholds_snapshots(notes)
        {
            tenure.taken = None;
        }
        match notes.next_request() {
            None => {}
            Some(NotesRequest::Read) => *request = Some(Request::Read),
            Some(NotesRequest::Sync) => *request = Some(Request::Sync),
            Some(NotesRequest::Write) => {
                let write = Write { notes: notes.get().clone(), version: notes.version(), fence: notes.fence() };
                *request = Some(Request::Write(Box::new(write)));
            }
        }
        // These only prompt a rebuild or the removal of the file, and the model tries both in every step.
        reports.take_new_report();
        notes.take_news();
        if let Some(serial) = custody.release_unless(reports.needs_file(notes)) {
            *removal = Some(serial);
        }
    }

    fn reconcile(&mut self, node: usize) {
        let state = self.nodes[node].local_state();
        let process = &mut self.nodes[node].process;
        process.reports.reconcile(&mut process.notes, state);
    }

    // Divergences.

    fn track_side(&mut self, node: usize) {
        let state = self.nodes[node].local_state();
        let oldest_snapshot = self.published.iter().rev().take(2).map(|it| it.name.index).min().unwrap_or(0);
        let Process { tracker, notes, tenure, sealed, .. } = &mut self.nodes[node].process;
        if let Some(tenure) = tenure {
            tracker.holds_ballot(tenure.term);
            if notes.may_lead() {
                tracker.leader_answers(MEMBERS[node], tenure.term);
            }
        }
        tracker.reconcile(notes, state, Some(*sealed));
        let Some(Tenure { term, first_index, .. }) = *tenure else { return };
        CorruptionReports::caught_up(notes, state.recovered);
        // A deposed leader goes on until it has read the ballot, which a failed fence makes it do.
        SideTracker::lead(notes, Leadership { fence: term as i32, first_index, oldest_snapshot, members: &MEMBERS });
    }

    fn diverge(&mut self, node: usize) {
        self.left.divergences -= 1;
        self.sides.entry = Some(self.commit.index + 1);
        self.commit_entry(node);
    }

    fn compare(&mut self, node: usize) {
        let process = &mut self.nodes[node].process;
        process.has_mismatch = false;
        SideTracker::found(&mut process.notes, MEMBERS[1 - node], self.sides.entry.expect("it was applied"), false);
        self.finish_step(node);
    }

    fn request_rebuild(&mut self, node: usize) {
        self.left.rebuilds -= 1;
        let process = &mut self.nodes[node].process;
        process.is_rebuild_requested = true;
        SideTracker::rebuild_requested(&mut process.notes, MEMBERS[1 - node], &MEMBERS);
        if process.notes.take_news() {
            self.observe_choice(1 - node, false);
        }
        self.finish_step(node);
    }

    // Reports.

    fn report(&mut self, node: usize) {
        self.left.reports -= 1;
        self.observe_report(node);
        self.nodes[node].has_report_file = true;
        let process = &mut self.nodes[node].process;
        process.serial += 1;
        process.custody.take(FiledReport::new(CAUSE.to_owned(), process.serial));
        process.reports.receive(&mut process.notes, CAUSE);
        self.reconcile(node);
        self.finish_step(node);
    }

    fn remove_file(&mut self, node: usize) {
        let replica = &mut self.nodes[node];
        let ended = replica.process.removal.take();
        if ended == Some(replica.process.serial) {
            replica.has_report_file = false;
            self.observe_report_is_known(node);
        }
    }

    fn accept(&mut self, node: usize, lags: bool) {
        self.left.acceptances -= 1;
        if lags {
            self.begin_lag(node);
        }
        let mut notes = self.znode.notes.clone();
        if notes.accept(MEMBERS[node].0) {
            self.observe_choice(node, true);
            self.observe_acceptance(node);
            self.store(notes);
        }
    }

    // The notes.

    fn poll(&mut self, node: usize) {
        self.nodes[node].process.notes.refresh();
        self.finish_step(node);
        self.respond(node);
    }

    fn respond(&mut self, node: usize) {
        let process = &mut self.nodes[node].process;
        match process.request.take().expect("it is in flight") {
            Request::Read => {
                let Znode { notes, version } = process.stale.as_deref().unwrap_or(&self.znode).clone();
                process.notes.read_ended(version, Some(notes));
            }
            Request::Sync => {
                process.stale = None;
                process.notes.sync_ended();
            }
            Request::Write(write) => {
                process.stale = None;
                process.notes.write_ended();
                if write.fence.is_some_and(|fence| fence != self.term as i32) {
                    process.tenure = None;
                }
                if self.accepts(&write) {
                    self.store(write.notes);
                }
            }
        }
        self.reconcile(node);
        self.finish_step(node);
    }

    fn begin_lag(&mut self, node: usize) {
        self.left.lags -= 1;
        self.nodes[node].process.stale = Some(Box::new(self.znode.clone()));
    }

    fn store(&mut self, notes: Notes) {
        self.znode = Znode::new(notes);
        // The late write compares an older version now.
        self.late_write = None;
        self.observe_stored_notes();
        self.observe_stored_side();
    }

    // The log and snapshots.

    fn lead(&mut self, node: usize) {
        self.left.failovers -= 1;
        self.term += 1;
        self.holder = node;
        self.publishing = None;
        self.commit_entry(node);
        let newest = self.published.last().map_or(0, |snapshot| snapshot.name.index);
        let process = &mut self.nodes[node].process;
        process.tenure = Some(Tenure { term: self.term, first_index: self.commit.index, newest, taken: None });
        process.sealed = (MEMBERS[node], self.term);
        // The seal is a transaction.
        process.stale = None;
        self.finish_step(node);
    }

    fn replay(&mut self, node: usize) {
        let peer_answers = self.holds_ballot(1 - node) && self.nodes[1 - node].process.notes.may_lead();
        let process = &mut self.nodes[node].process;
        process.tenure = None;
        process.sealed = (MEMBERS[self.holder], self.term);
        if peer_answers {
            process.tracker.leader_answers(MEMBERS[1 - node], self.term);
        }
        CorruptionReports::caught_up(&mut process.notes, process.recovered);
        self.apply_committed(node);
        self.finish_step(node);
    }

    fn commit_entry(&mut self, node: usize) {
        self.commit = SnapshotName { index: self.commit.index + 1, term: self.term };
        self.apply_committed(node);
    }

    fn apply_committed(&mut self, node: usize) {
        if self.sides.entry.is_some_and(|entry| self.nodes[node].state.applied < entry) {
            self.apply_nondeterministic_entry(node);
        }
        let replica = &mut self.nodes[node];
        replica.state.applied = self.commit.index;
        replica.process.applied = self.commit.index;
        replica.log_end = self.commit.index;
    }

    fn apply_nondeterministic_entry(&mut self, node: usize) {
        self.nodes[node].state.side = self.sides.new_side(node);
        self.nodes[node].process.has_digest = true;
        let Process { notes, tenure, .. } = &self.nodes[node].process;
        let has_led = node == 0 || node == self.holder;
        if has_led && tenure.is_none() && notes.get().divergence().is_none() {
            self.sides.observe_unknowing_replay(self.nodes[node].state.side);
        }
        if self.nodes[1 - node].process.has_digest {
            for replica in &mut self.nodes {
                replica.process.has_mismatch = true;
            }
        }
    }

    fn take_snapshot(&mut self, node: usize) {
        self.left.snapshots -= 1;
        let holds_ballot = self.holds_ballot(node);
        if holds_ballot {
            self.commit_entry(node);
        }
        let replica = &mut self.nodes[node];
        let state = replica.local_state();
        let Process { notes, tenure, .. } = &mut replica.process;
        let tenure = tenure.as_mut().expect("it leads");
        CorruptionReports::snapshot_taken(notes, tenure.term, state.applied, tenure.newest);
        if holds_ballot {
            let State { side, facts, .. } = replica.state;
            tenure.taken = Some(Snapshot { name: self.commit, author: node, side, facts: facts.of_snapshot() });
        }
        self.finish_step(node);
    }

    fn publish(&mut self, node: usize) {
        self.publishing = self.nodes[node].process.tenure.as_mut().expect("it leads").taken.take();
        self.observe_publication(node);
    }

    fn move_pointer(&mut self) {
        let snapshot = self.publishing.take().expect("it is in flight");
        self.published.push(snapshot);
        if let Some(tenure) = &mut self.nodes[snapshot.author].process.tenure {
            tenure.newest = snapshot.name.index;
            self.finish_step(snapshot.author);
        }
    }

    // Restores.

    fn announce_restore(&mut self, node: usize, snapshot: usize, purpose: RestorePurpose) {
        self.left.restores -= 1;
        let replica = &mut self.nodes[node];
        if purpose == RestorePurpose::CatchUp {
            replica.replays_from = replica.replays_from.max(replica.state.applied + 1);
        }
        let process = &mut replica.process;
        process.tenure = None;
        process.is_rebuild_requested = false;
        process.restore = Some(Restore {
            snapshot,
            purpose,
            phase: Phase::Announced,
            could_know: false,
            brings_fault: false,
            is_covered_by_acceptance: false,
            has_late_report: false,
        });
        self.begin_restore(node);
    }

    fn begin_restore(&mut self, node: usize) {
        let Restore { snapshot, purpose, .. } = *self.restore_mut(node);
        let applied = self.nodes[node].process.applied;
        if applied == 0 {
            self.observe_announcement(node, snapshot);
        }
        let process = &mut self.nodes[node].process;
        let replacement = Replacement { snapshot: self.published[snapshot].name, applied, purpose };
        match process.reports.begin_restore(&mut process.notes, replacement, &MEMBERS) {
            RestoreVerdict::Wait => {}
            RestoreVerdict::Proceed => self.restore_mut(node).phase = Phase::Loading,
            _ => process.restore = None,
        }
        self.finish_step(node);
    }

    fn restore_mut(&mut self, node: usize) -> &mut Restore {
        self.nodes[node].process.restore.as_mut().expect("it restores")
    }

    fn load(&mut self, node: usize) {
        let place = self.restore_mut(node).snapshot;
        let could_know = self.could_know_report(node, place);
        if !could_know {
            self.observe_announcement(node, place);
        }
        let restore = self.restore_mut(node);
        restore.phase = Phase::Loaded;
        restore.could_know = could_know;
        restore.brings_fault = could_know && !restore.is_covered_by_acceptance;
        self.finish_step(node);
    }

    fn install(&mut self, node: usize) {
        self.restore_mut(node).phase = Phase::Installed;
        let restore = *self.restore_mut(node);
        let facts = self.observe_installation(node, restore);
        let Snapshot { name: SnapshotName { index, .. }, side, .. } = self.published[restore.snapshot];
        let replica = &mut self.nodes[node];
        // The restore cuts the local log, and the second snapshot has had the start of the WAL trimmed.
        if self.published.len() > 1 {
            replica.replays_from = replica.replays_from.max(1);
        }
        replica.replaced = Some(replica.state);
        replica.state = State { applied: index, synced: index, side, facts };
        self.sides.observe_state(node, side);
    }

    fn restored(&mut self, node: usize) {
        let replica = &mut self.nodes[node];
        let process = &mut replica.process;
        let restore = process.restore.take().expect("it restores");
        let name = self.published[restore.snapshot].name;
        process.applied = name.index;
        process.has_restored = true;
        process.has_digest = false;
        process.tracker.restored();
        process.reports.restored(&mut process.notes);
        if name.index == self.commit.index {
            CorruptionReports::caught_up(&mut process.notes, process.recovered);
        }
        replica.log_end = replica.log_end.max(name.index);
        self.finish_step(node);
    }

    // Crashes.

    fn crash(&mut self, node: usize, crash: Crash, keeps_write: bool) {
        self.left.crashes -= 1;
        self.observe_crash(node, crash);
        let replica = &mut self.nodes[node];
        if let (true, Some(Request::Write(write))) = (keeps_write, replica.process.request.take()) {
            self.left.late_writes -= 1;
            self.late_write = Some((node, write));
        }
        match crash {
            Crash::Kill => {}
            Crash::LoseEntries => replica.state.applied = replica.state.synced,
            Crash::UndoRestore => replica.state = replica.replaced.take().expect("it has restored"),
            Crash::StartEmpty | Crash::LoseDisk => {
                replica.state = State { applied: 0, synced: 0, ..replica.state };
                replica.replaced = None;
            }
        }
        if replica.state.applied == 0 {
            replica.state.facts = StateFacts::of_empty_state_after(replica.state.facts);
        }
        if self.sides.entry.is_some_and(|entry| replica.state.applied < entry) {
            replica.state.side = Side::COMMON;
            replica.state.facts.is_accepted = false;
        }
        if crash == Crash::LoseDisk {
            replica.log_end = 0;
            replica.has_report_file = false;
        }
        replica.process = Process::new(node, replica.state.applied, (MEMBERS[self.holder], self.term));
        self.sides.observe_state(node, replica.state.side);
        self.sides.observe_restart(replica.state.side);
        self.delayed.remove(&Job::Notes(node));
        if replica.has_report_file {
            let state = replica.local_state();
            let process = &mut replica.process;
            process.custody.take(FiledReport::new(CAUSE.to_owned(), process.serial));
            process.reports.find(&process.notes, state, CAUSE);
            self.reconcile(node);
        }
        self.finish_step(node);
    }
}
