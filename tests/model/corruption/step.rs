//! Carries out an action. This file stands for the rest of a replica and its driver: it calls the product's rules where
//! `integrity/trust.rs` does, and decides nothing about reports itself.

use bequest::unstable::replica::{FiledReport, Safeguard};
use bequest::unstable::{NotesRequest, RestorePurpose, RestoreVerdict};
use bequest_recovery::notes::Notes;
use bequest_recovery::record::SnapshotName;

use super::action::{Action, Crash, Job};
use super::observer::StateFacts;
use super::state::{MEMBERS, Phase, Process, Request, Restore, SavedCopy, Snapshot, State, Tenure, World, Znode};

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
                self.observe_late_write(node);
                self.store(write.notes);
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
    fn finish_step(&mut self, node: usize) {
        let Process { reports, notes, custody, restore, tenure, request, removal, .. } = &mut self.nodes[node].process;
        if let Some(loaded @ Restore { phase: Phase::Loaded, .. }) = restore {
            match reports.may_install(notes) {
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
            Some(NotesRequest::Sync) => *request = Some(Request::Sync),
            Some(NotesRequest::Read) => *request = Some(Request::Read),
            Some(_) => {
                *request =
                    Some(Request::Write(Box::new(Znode { notes: notes.get().clone(), version: notes.version() })));
            }
        }
        // The consequences only prompt a rebuild or the removal of the file, and the model tries both in every step.
        reports.take_consequences();
        if let Some(serial) = custody.release_unless(reports.needs_file(notes)) {
            *removal = Some(serial);
        }
    }

    fn reconcile(&mut self, node: usize) {
        let state = self.nodes[node].local_state();
        let process = &mut self.nodes[node].process;
        process.reports.reconcile(&mut process.notes, state);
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
        notes.accept(MEMBERS[node].0);
        self.observe_acceptance(node);
        self.store(notes);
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
                if write.version == self.znode.version {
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
    }

    // The log and snapshots.

    fn lead(&mut self, node: usize) {
        self.left.failovers -= 1;
        self.term += 1;
        self.publishing = None;
        self.replay(node);
        let newest = self.published.last().map_or(0, |snapshot| snapshot.name.index);
        let process = &mut self.nodes[node].process;
        process.tenure = Some(Tenure { term: self.term, newest, taken: None });
        // The seal is a transaction.
        process.stale = None;
        self.finish_step(node);
    }

    fn replay(&mut self, node: usize) {
        self.nodes[node].process.tenure = None;
        self.apply_committed(node);
    }

    fn commit_entry(&mut self, node: usize) {
        self.commit = SnapshotName { index: self.commit.index + 1, term: self.term };
        self.apply_committed(node);
    }

    fn apply_committed(&mut self, node: usize) {
        let replica = &mut self.nodes[node];
        replica.state.applied = self.commit.index;
        replica.process.applied = self.commit.index;
        replica.log_end = self.commit.index;
    }

    fn take_snapshot(&mut self, node: usize) {
        self.left.snapshots -= 1;
        let holds_ballot = self.holds_ballot(node);
        if holds_ballot {
            self.commit_entry(node);
        }
        let replica = &mut self.nodes[node];
        let state = replica.local_state();
        let Process { reports, notes, tenure, .. } = &mut replica.process;
        let tenure = tenure.as_mut().expect("it leads");
        reports.snapshot_taken(notes, tenure.term, state.applied, tenure.newest);
        if holds_ballot {
            tenure.taken = Some(Snapshot { name: self.commit, author: node, facts: replica.state.facts.of_snapshot() });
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
        }
    }

    // Restores.

    fn announce_restore(&mut self, node: usize, snapshot: usize, purpose: RestorePurpose) {
        self.left.restores -= 1;
        if purpose == RestorePurpose::RequestedRebuild {
            self.left.rebuilds -= 1;
        }
        let replica = &mut self.nodes[node];
        if purpose == RestorePurpose::CatchUp {
            replica.replays_from = replica.replays_from.max(replica.state.applied + 1);
        }
        let process = &mut replica.process;
        process.tenure = None;
        process.restore =
            Some(Restore { snapshot, purpose, phase: Phase::Announced, could_know: false, has_late_report: false });
        self.begin_restore(node);
    }

    fn begin_restore(&mut self, node: usize) {
        let Restore { snapshot, purpose, .. } = *self.restore_mut(node);
        self.observe_announcement(node, snapshot);
        let state = self.nodes[node].local_state();
        let process = &mut self.nodes[node].process;
        let name = self.published[snapshot].name;
        match process.reports.begin_restore(&mut process.notes, state, name, purpose, &MEMBERS) {
            RestoreVerdict::Wait => {}
            RestoreVerdict::Proceed => {
                self.restore_mut(node).phase = Phase::Loading;
                self.save_state(node);
            }
            _ => process.restore = None,
        }
        self.finish_step(node);
    }

    fn save_state(&mut self, node: usize) {
        let replica = &mut self.nodes[node];
        // The driver never overwrites such a file.
        if let Some(Safeguard::Required(name)) = replica.process.reports.safeguard()
            && replica.copies.iter().all(|copy| copy.name != name)
        {
            let State { applied, facts, .. } = replica.state;
            replica.copies.push(SavedCopy { name, applied, is_sound: facts.is_sound });
        }
    }

    fn restore_mut(&mut self, node: usize) -> &mut Restore {
        self.nodes[node].process.restore.as_mut().expect("it restores")
    }

    fn load(&mut self, node: usize) {
        let place = self.restore_mut(node).snapshot;
        let could_know = self.could_know_report(node, place);
        let restore = self.restore_mut(node);
        restore.phase = Phase::Loaded;
        restore.could_know = could_know;
        self.finish_step(node);
    }

    fn install(&mut self, node: usize) {
        self.restore_mut(node).phase = Phase::Installed;
        let restore = *self.restore_mut(node);
        let facts = self.observe_installation(node, restore);
        let Snapshot { name: SnapshotName { index, .. }, author, .. } = self.published[restore.snapshot];
        let replica = &mut self.nodes[node];
        // The restore cuts the local log, and the second snapshot has had the start of the WAL trimmed.
        if self.published.len() > 1 {
            replica.replays_from = replica.replays_from.max(1);
        }
        replica.replaced = Some(replica.state);
        replica.state = State { applied: index, synced: index, author: Some(author), facts };
    }

    fn restored(&mut self, node: usize) {
        let replica = &mut self.nodes[node];
        let old = replica.local_state();
        let process = &mut replica.process;
        let restore = process.restore.take().expect("it restores");
        let name = self.published[restore.snapshot].name;
        process.applied = name.index;
        process.has_restored = true;
        process.reports.restored(&mut process.notes, old, name, restore.purpose);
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
                replica.state = State { applied: 0, synced: 0, author: None, ..replica.state };
                replica.replaced = None;
            }
        }
        if replica.state.applied == 0 {
            replica.state.facts = StateFacts::of_empty_state_after(replica.state.facts);
        }
        if crash == Crash::LoseDisk {
            replica.log_end = 0;
            replica.has_report_file = false;
            replica.copies.clear();
        }
        replica.process = Process::new(node, replica.state.applied);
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
