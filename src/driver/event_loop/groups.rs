//! The groups that the event loop hosts: it feeds their state machines and publishes their statuses.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use super::call::NewReplica;
use super::callers::Callers;
use super::catch_up::CatchUp;
use crate::driver::apply::{Machine, MachineJob, Occasion, QUERIES_MAX, ReadAnswer, Safekeeping};
use crate::driver::disk::DiskJob;
use crate::driver::monitor::notice_log::NoticeLog;
use crate::driver::monitor::publisher::Publisher;
use crate::driver::report_file::ReportFile;
use crate::error::NodeError;
use crate::replica::status::StatusUpdate;
use crate::replica::{
    FiledReport, GroupEffect, GroupInput, GroupNumber, Input, MachineEffect, MachineEvent, MemberLink, Now, Persist,
    ReportCustody, SafekeepingFacts,
};
use crate::state_machine::audit::SessionAudit;

/// A group may be released while messages about it are still queued, so every method ignores an unknown group.
pub(super) struct Groups {
    /// The queries that are collected for the state machine of `query_group`.
    queries: Vec<(Bytes, ReadAnswer)>,
    query_group: GroupNumber,
    groups: HashMap<GroupNumber, Group>,
    notice_log: NoticeLog,
    compare_digests: bool,
}

struct Group {
    machine: Machine,
    status: Arc<Publisher>,
    /// The state machine has failed. The core stops the replica only after further steps.
    has_failed: bool,
    /// Checks entries that the state machine has applied but the local log lacked at the join.
    audit: Option<SessionAudit>,
    catch_up: CatchUp,
    safekeeping: Safekeeping,
    report_file: Arc<ReportFile>,
    reports: ReportCustody,
    /// The state was empty at the join, so it may exist in memory only.
    may_be_volatile: bool,
}

impl Groups {
    pub(super) fn new(compare_digests: bool) -> Self {
        Self {
            queries: Default::default(),
            query_group: GroupNumber(0),
            groups: Default::default(),
            notice_log: Default::default(),
            compare_digests,
        }
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = GroupNumber> + '_ {
        self.groups.keys().copied()
    }

    /// Hosts a replica. Returns the input that introduces it to the core, and the publisher of its status.
    pub(super) fn join(&mut self, replica: NewReplica) -> (Input, Arc<Publisher>) {
        let NewReplica { mut join, audit, machine, status, safekeeping, report_file, report } = replica;
        let mut reports = ReportCustody::default();
        join.report = report.map(|report| reports.take(report));
        // The state machine reports only after `Joined`, so the core learns of the group first.
        machine.submit(MachineJob::Joined);
        if self.compare_digests {
            machine.submit(MachineJob::RecordDigests);
        }
        let status = Arc::new(status);
        let group = Group {
            machine,
            status: status.clone(),
            has_failed: false,
            audit,
            catch_up: CatchUp::default(),
            safekeeping,
            report_file,
            reports,
            may_be_volatile: join.applied == 0,
        };
        self.groups.insert(join.group, group);
        (Input::Join(Box::new(join)), status)
    }

    pub(super) fn release(&mut self, number: GroupNumber) {
        self.groups.remove(&number);
    }

    /// Returns the input for an application's corruption report. Returns `None` if the group has no replica here;
    /// the next join then finds the report's file.
    pub(super) fn take_report(&mut self, number: GroupNumber, report: FiledReport) -> Option<Input> {
        let group = self.groups.get_mut(&number)?;
        Some(Input::Group(number, GroupInput::ReportCorruption(group.reports.take(report))))
    }

    pub(super) fn machine_failed(&mut self, number: GroupNumber) {
        if let Some(group) = self.groups.get_mut(&number) {
            group.has_failed = true;
        }
    }

    pub(super) fn caught_up(&self, number: GroupNumber, term: u64, first_index: u64) {
        if let Some(group) = self.groups.get(&number).filter(|group| !group.has_failed) {
            group.status.caught_up(term, first_index);
        }
    }

    pub(super) fn members(&self, number: GroupNumber) -> Vec<MemberLink> {
        self.groups.get(&number).map(|group| group.status.members()).unwrap_or_default()
    }

    /// Executes an effect, and adds to `writes` what the disk must store.
    pub(super) fn execute(
        &mut self,
        number: GroupNumber,
        effect: GroupEffect,
        callers: &mut Callers,
        writes: &mut Vec<DiskJob>,
        now: Now,
    ) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        match effect {
            GroupEffect::Safekeeping(facts) => group.keep_safe(number, &facts, writes),
            GroupEffect::Status(update) => group.publish(*update),
            GroupEffect::Notice(notice) => group.status.record_notice(&mut self.notice_log, now, notice),
            GroupEffect::Stop(error) => {
                // The status goes first: readers whose queries are dropped look there for the cause.
                group.status.group_stopped(&error);
                group.stop_machine();
                callers.group_stopped(number, &error);
            }
        }
    }

    /// Stops the state machine if replayed entries show that it has lost session rows, and returns the input that
    /// reports this to the core.
    pub(super) fn audit(&mut self, number: GroupNumber, persist: &Persist) -> Option<Input> {
        let group = self.groups.get_mut(&number)?;
        let audit = group.audit.as_ref()?;
        let mut entries = persist.entries.iter().map(|(entry, _)| entry);
        let error = entries.try_for_each(|entry| audit.check_entry(entry.index, entry.kind, &entry.data)).err()?;
        // The core learns of the failure only in the next turn, and no later entry may be applied in this one.
        group.machine.submit(MachineJob::Stop);
        group.audit = None;
        group.has_failed = true;
        Some(Input::Machine(number, MachineEvent::Failed(error)))
    }

    /// Adds a read to the current batch of queries.
    fn queue_query(&mut self, group: GroupNumber, read: (Bytes, ReadAnswer)) {
        if self.query_group != group || self.queries.len() == QUERIES_MAX {
            self.flush_queries();
        }
        self.query_group = group;
        self.queries.push(read);
    }

    pub(super) fn flush_queries(&mut self) {
        if self.queries.is_empty() {
            return;
        }
        let queries = std::mem::take(&mut self.queries);
        if let Some(group) = self.groups.get(&self.query_group) {
            group.machine.ask(queries);
        }
    }

    /// Queues a job for a state machine. Queries are collected until [`Self::flush_queries`].
    pub(super) fn submit(&mut self, number: GroupNumber, effect: MachineEffect, callers: &mut Callers, now: Now) {
        let group = self.groups.get(&number);
        let job = match effect {
            MachineEffect::Query(token) => {
                if let Some(read) = callers.take_read(token) {
                    self.queue_query(number, read);
                }
                return;
            }
            MachineEffect::Apply(entries) => {
                let take_caller = |token| {
                    let (answer, since) = callers.take_proposal(token)?;
                    group?.status.record_commit(now.since(since));
                    Some(answer)
                };
                let answers = entries.iter().filter_map(|apply| apply.token).map(take_caller).collect();
                MachineJob::Apply { entries, answers }
            }
            MachineEffect::Leadership(leading) => MachineJob::Leadership(leading),
            MachineEffect::Flush => MachineJob::Flush,
            MachineEffect::SnapshotTake { upload, credit, compresses } => {
                MachineJob::SnapshotTake { upload, credit, compresses }
            }
            MachineEffect::SnapshotCredit { upload, credit } => {
                if let Some(group) = group {
                    group.machine.grant(upload, credit);
                }
                return;
            }
            MachineEffect::SnapshotAbandon { upload } => MachineJob::SnapshotAbandon { upload },
            MachineEffect::RestoreBegin { restore, save_first } => {
                if let Some((group, safeguard)) = group.zip(save_first) {
                    group.save(Occasion::Restore(safeguard));
                }
                MachineJob::RestoreBegin { restore }
            }
            MachineEffect::RestoreChunk { restore, chunk } => MachineJob::RestoreChunk { restore, chunk },
            MachineEffect::RestoreFinish { restore, applied } => MachineJob::RestoreFinish { restore, applied },
            MachineEffect::RestoreAbandon { restore } => MachineJob::RestoreAbandon { restore },
        };
        if let Some(group) = self.groups.get_mut(&number) {
            group.submit(job);
        }
    }

    /// Publishes the final statuses and stops all state machines, because the node ends.
    pub(super) fn stop_all(&self, failure: Option<&NodeError>) {
        for group in self.groups.values() {
            group.status.node_stopped(failure);
            group.stop_machine();
        }
    }
}

impl Group {
    fn keep_safe(&mut self, number: GroupNumber, facts: &SafekeepingFacts, writes: &mut Vec<DiskJob>) {
        writes.extend(self.safekeeping.store_marks(facts));
        writes.extend(self.safekeeping.store_limits(number, facts));
        if let Some(ended) = self.reports.release_unless(facts.needs_report_file) {
            writes.push(DiskJob::EndReport(self.report_file.clone(), ended));
        }
        if self.safekeeping.observe(facts) {
            self.save(Occasion::Found);
        }
    }

    fn publish(&mut self, update: StatusUpdate) {
        // Such a status must not complete a join. Load balancers still need the rest of the update.
        if self.has_failed && update.status.stopped.is_none() {
            self.status.update(StatusUpdate { status: self.status.last(), is_news: false, ..update });
            return;
        }
        if update.is_news {
            self.safekeeping.saw_term(update.status.term);
            self.catch_up.status_changed(&update.status);
            self.mark_if_caught_up();
            self.status.set_state_bytes(self.machine.state_bytes());
        }
        self.status.update(update);
    }

    fn submit(&mut self, job: MachineJob) {
        if let MachineJob::Apply { entries, .. } = &job {
            self.catch_up.entries_queued(entries);
        }
        self.machine.submit(job);
        self.mark_if_caught_up();
    }

    /// Queues a job that saves a copy of the state, if that may be the only right one.
    fn save(&self, occasion: Occasion) {
        if let Some(copy) = self.safekeeping.copy(occasion) {
            self.machine.submit(MachineJob::Save(copy));
        }
    }

    fn stop_machine(&self) {
        if self.may_be_volatile && !self.has_failed {
            self.save(Occasion::Stopped);
        }
        self.machine.submit(MachineJob::Stop);
    }

    fn mark_if_caught_up(&mut self) {
        if let Some(marker) = self.catch_up.take_marker() {
            self.machine.submit(marker);
        }
    }
}
