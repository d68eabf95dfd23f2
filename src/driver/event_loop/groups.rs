//! The groups that the event loop hosts: it feeds their state machines and publishes their statuses.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::call::Join;
use super::callers::Callers;
use super::catch_up::CatchUp;
use crate::driver::apply::{Machine, MachineJob, Occasion, ReadAnswer, Safekeeping, QUERIES_MAX};
use crate::driver::disk::DiskJob;
use crate::driver::monitor::notice_log::NoticeLog;
use crate::driver::monitor::publisher::Publisher;
use crate::driver::report_file::ReportFile;
use crate::error::{GroupError, NodeError};
use crate::replica::event::{Effect, Event, GroupNumber, MachineEvent, Now, Persist};
use crate::replica::input::{GroupInput, Input, MachineReport};
use crate::replica::notice::Notice;
use crate::replica::output::GroupDetails;
use crate::replica::report_custody::{FiledReport, ReportCustody};
use crate::replica::status::{GroupStatus, ReasonCode};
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
    /// The typed cause of a state machine failure. The core has only its text.
    failure: Option<GroupError>,
    /// Checks entries that the state machine has applied but the local log lacked at the join.
    audit: Option<SessionAudit>,
    catch_up: CatchUp,
    safekeeping: Safekeeping,
    report_file: Arc<ReportFile>,
    reports: ReportCustody,
    /// The state was empty at the join, so it may exist in memory only.
    may_be_volatile: bool,
    compresses_chunks: bool,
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

    /// Hosts a group, and adds the inputs that introduce it to the core. Returns the publisher of its status.
    pub(super) fn join(&mut self, join: Join, inputs: &mut Vec<Input>) -> Arc<Publisher> {
        let Join {
            group,
            uuid,
            name,
            local,
            applied,
            audit,
            machine,
            status,
            safekeeping,
            report_file,
            report,
            is_candidate,
            uses_time,
        } = join;
        // The state machine reports only after `Joined`, so the core learns of the group first.
        inputs.push(Event::Join { group, name, local, applied }.into());
        inputs.push(Input::Group(group, GroupInput::Expect(uuid)));
        inputs.push(Input::Machine(group, MachineReport::Supports(machine.declared().versions.clone())));
        inputs.push(Input::Machine(group, MachineReport::Flushed(applied)));
        let mut reports = ReportCustody::default();
        if let Some(report) = report {
            inputs.push(Input::Machine(group, reports.found(report)));
        }
        if uses_time {
            inputs.push(Input::Group(group, GroupInput::UseTime));
        }
        if !is_candidate {
            // In the same step as the join, so that the replica cannot campaign in between.
            inputs.push(Input::Group(group, GroupInput::SetCandidate(false)));
        }
        machine.submit(MachineJob::Joined);
        if self.compare_digests {
            machine.submit(MachineJob::RecordDigests);
        }
        let status = Arc::new(status);
        let entry = Group {
            machine,
            status: status.clone(),
            failure: None,
            audit,
            catch_up: CatchUp::default(),
            safekeeping,
            report_file,
            reports,
            may_be_volatile: applied == 0,
            compresses_chunks: false,
        };
        self.groups.insert(group, entry);
        status
    }

    pub(super) fn release(&mut self, number: GroupNumber) {
        self.groups.remove(&number);
    }

    /// Returns the input for an application's corruption report. Returns `None` if the group has no replica here;
    /// the next join then finds the report's file.
    pub(super) fn take_report(&mut self, number: GroupNumber, report: FiledReport) -> Option<Input> {
        let group = self.groups.get_mut(&number)?;
        Some(Input::Machine(number, group.reports.made(report)))
    }

    pub(super) fn machine_failed(&mut self, number: GroupNumber, error: GroupError) {
        if let Some(group) = self.groups.get_mut(&number) {
            group.failure.get_or_insert(error);
        }
    }

    pub(super) fn caught_up(&self, number: GroupNumber, term: u64, first_index: u64) {
        if let Some(group) = self.groups.get(&number).filter(|group| group.failure.is_none()) {
            group.status.caught_up(term, first_index);
        }
    }

    pub(super) fn record_notice(&mut self, number: GroupNumber, now: Now, notice: Notice) {
        if let Some(group) = self.groups.get(&number) {
            group.status.record_notice(&mut self.notice_log, now, notice);
        }
    }

    /// Publishes the details, and adds to `writes` what must be stored of them.
    pub(super) fn set_details(&mut self, details: &BTreeMap<GroupNumber, GroupDetails>, writes: &mut Vec<DiskJob>) {
        for (number, details) in details {
            let Some(group) = self.groups.get_mut(number) else { continue };
            writes.extend(group.safekeeping.store_marks(details));
            writes.extend(group.safekeeping.store_limits(*number, details));
            if let Some(ended) = group.reports.release(details) {
                writes.push(DiskJob::EndReport(group.report_file.clone(), ended));
            }
            if group.safekeeping.observe(details) {
                group.save(Occasion::Found);
            }
            group.compresses_chunks = details.compresses_chunks;
            group.status.set_details(details);
        }
    }

    pub(super) fn set_status(&mut self, number: GroupNumber, mut status: GroupStatus, details: Option<&GroupDetails>) {
        let (Some(group), Some(details)) = (self.groups.get_mut(&number), details) else { return };
        match (&status.stopped, &group.failure) {
            (Some(_), Some(failure)) => status.stopped = Some(failure.clone()),
            // The core has not learned of the failure yet. This status must not complete a join.
            (None, Some(_)) => return,
            (_, None) => {}
        }
        group.safekeeping.saw_term(status.term);
        group.catch_up.status_changed(&status);
        group.mark_if_caught_up();
        group.status.set_state_bytes(group.machine.state_bytes());
        group.status.record(&status, details.failover_cause);
        group.status.set_status(status, details.reason_code.unwrap_or(ReasonCode::Stopped));
    }

    /// Stops the state machine if replayed entries show that it has lost session rows, and returns the event that
    /// reports this to the core.
    pub(super) fn audit(&mut self, number: GroupNumber, persist: &Persist) -> Option<Event> {
        let group = self.groups.get_mut(&number)?;
        let audit = group.audit.as_ref()?;
        let mut entries = persist.entries.iter().map(|(entry, _)| entry);
        let error = entries.try_for_each(|entry| audit.check_entry(entry.index, entry.kind, &entry.data)).err()?;
        // The core learns of the failure only in the next turn, and no later entry may be applied in this one.
        group.machine.submit(MachineJob::Stop);
        let failed = Event::Machine(number, MachineEvent::Failed { message: error.to_string() });
        group.audit = None;
        group.failure = Some(error);
        Some(failed)
    }

    /// Adds a read to the current batch of queries.
    pub(super) fn queue_query(&mut self, group: GroupNumber, read: (Bytes, ReadAnswer)) {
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

    /// Executes an effect that is a job for a state machine.
    pub(super) fn submit_to_machine(&mut self, effect: Effect, callers: &mut Callers, now: Now) {
        let (group, job) = match effect {
            Effect::Apply(number, entries) => {
                let group = self.groups.get(&number);
                let take_caller = |token| {
                    let (answer, since) = callers.take_proposal(token)?;
                    group?.status.record_commit(now.since(since));
                    Some(answer)
                };
                let answers = entries.iter().filter_map(|apply| apply.token).map(take_caller).collect();
                (number, MachineJob::Apply { entries, answers })
            }
            Effect::SnapshotTake { group, upload, credit } => {
                let compresses = self.groups.get(&group).is_some_and(|group| group.compresses_chunks);
                (group, MachineJob::SnapshotTake { upload, credit, compresses })
            }
            Effect::SnapshotCredit { group, upload, credit } => {
                if let Some(group) = self.groups.get(&group) {
                    group.machine.grant(upload, credit);
                }
                return;
            }
            Effect::SnapshotAbandon { group, upload } => (group, MachineJob::SnapshotAbandon { upload }),
            Effect::RestoreBegin { group, restore } => {
                if let Some(group) = self.groups.get(&group) {
                    group.save(Occasion::Restore);
                }
                (group, MachineJob::RestoreBegin { restore })
            }
            Effect::RestoreChunk { group, restore, chunk } => (group, MachineJob::RestoreChunk { restore, chunk }),
            Effect::RestoreFinish { group, restore, applied } => {
                (group, MachineJob::RestoreFinish { restore, applied })
            }
            Effect::RestoreAbandon { group, restore } => (group, MachineJob::RestoreAbandon { restore }),
            Effect::Leadership(group, leading) => (group, MachineJob::Leadership(leading)),
            other => unreachable!("carried out before it comes here: {other:?}"),
        };
        if let Some(group) = self.groups.get_mut(&group) {
            group.submit(job);
        }
    }

    pub(super) fn flush(&self, number: GroupNumber) {
        if let Some(group) = self.groups.get(&number) {
            group.machine.submit(MachineJob::Flush);
        }
    }

    /// Stops a group's state machine, and fails its callers.
    pub(super) fn stop(&self, number: GroupNumber, error: GroupError, callers: &mut Callers) {
        let Some(group) = self.groups.get(&number) else { return };
        let error = group.failure.clone().unwrap_or(error);
        // The status goes first: readers whose queries are dropped look there for the cause.
        group.status.group_stopped(&error);
        group.stop_machine();
        callers.group_stopped(number, &error);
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
        if self.may_be_volatile && self.failure.is_none() {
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
