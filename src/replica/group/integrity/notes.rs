//! This replica's view of the group's [`Notes`]: the stored ones, with its own changes that are not stored yet.
//!
//! Every change is idempotent. It is applied to each version that is read, and written, until a version contains it.

use bequest_recovery::backup::Marks;
use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request};
use bequest_recovery::notes::{Failure, Notes};
use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;
use bequest_recovery::unstable::{Doubt, Trust};

use crate::replica::context::{Context, NotesCall};
use crate::replica::event::NodeId;
use crate::replica::group::protocol::stored::info::GroupInfo;
use crate::replica::status::{Divergence, Unready};
use crate::state_machine::version::FIRST_VERSION;

/// The report against a state that a more doubtful snapshot has replaced.
const TAKEN_OVER: &str = "it may have a fault of the reported peer whose snapshot it restored";
/// The report against a state that has returned in place of a reported one.
const RETURNED: &str =
    "it was reported, but a crash brought back an earlier state, which a restore saves in `diverged`";

/// A snapshot that replaces this replica's state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replacement {
    pub(crate) snapshot: SnapshotName,
    /// The index of the state that it replaces.
    pub(crate) applied: u64,
    /// An operator has asked for it.
    pub(crate) is_requested: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Diverged(Divergence),
    Led { term: u64 },
    Authored { term: u64, index: u64, newest: u64 },
    Restoring(Replacement),
    Installing { index: u64 },
    Installed(Replacement),
    Started { applied: u64 },
    Restored { snapshot: SnapshotName, is_requested: bool },
    Replayed,
    Resolve { members: Vec<u64>, term: u64, floor: u64 },
    ReplaceSnapshotsBelow(u64),
    Failed(Failure),
    Recovered,
    Reported { cause: String, index: u64 },
    SnapshotsReported { until: u64 },
    ReportEnded { index: u64 },
}

impl Change {
    fn apply(&self, own: NodeId, notes: &mut Notes) {
        match self {
            Self::Diverged(found) => notes.diverged([own.0, found.peer.0], found.index, found.of_state),
            Self::Led { term } => notes.led(own.0, *term),
            Self::Authored { term, index, newest } => notes.add_author(own.0, *term, *index, *newest),
            Self::Restoring(Replacement { snapshot, applied, is_requested }) => {
                notes.restoring(own.0, snapshot.term, *is_requested);
                let cause = format!("{TAKEN_OVER}; the former state is saved in `diverged`");
                notes.take_over(own.0, *snapshot, *applied, &cause);
            }
            Self::Installing { index } => notes.add_installation(own.0, *index),
            Self::Started { applied } => notes.started_at(own.0, *applied, RETURNED),
            Self::Installed(Replacement { snapshot, applied, .. }) => {
                // The snapshot's author may have been reported during the installation, too late for a copy.
                notes.take_over(own.0, *snapshot, *applied, TAKEN_OVER);
                // Only then can the next start tell the old state from the new one.
                if snapshot.index > *applied {
                    notes.relieve(own.0, *snapshot);
                }
            }
            Self::Restored { .. } if planted!(AnyRestoreEndsDivergence) => notes.divergences.clear(),
            Self::Restored { snapshot, is_requested } => notes.restored(own.0, *snapshot, *is_requested),
            Self::Replayed => notes.replayed(own.0),
            Self::Resolve { members, term, floor } => notes.resolve(members, *term, *floor),
            Self::ReplaceSnapshotsBelow(index) => notes.snapshot_floor = notes.snapshot_floor.max(*index),
            Self::Failed(failure) => drop(notes.failures.insert(own.0, failure.clone())),
            Self::Reported { cause, index } => notes.add_report(own.0, cause, *index),
            Self::SnapshotsReported { until } => notes.report_snapshots(own.0, *until),
            Self::ReportEnded { index } => notes.remove_report(own.0, *index),
            Self::Recovered => drop(notes.failures.remove(&own.0)),
        }
    }
}

/// The progress of a read that follows a transaction, because the server may lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncStep {
    Due,
    Sent,
    Reading,
}

#[derive(Debug, Default)]
pub(crate) struct NotesView {
    view: Notes,
    stored: Notes,
    unstored: Vec<Change>,
    /// The version of the znode, if it exists.
    version: Option<i32>,
    has_read: bool,
    needs_read: bool,
    sync: Option<SyncStep>,
    /// The last request was a read, so a write may go next, however often polls ask for another read.
    has_just_read: bool,
    /// A peer has reported a newer version since the last read.
    is_outdated: bool,
    is_corrupt: bool,
    /// The last request failed, so the next waits for a poll.
    is_paused: bool,
    in_flight: bool,
}

impl NotesView {
    pub(crate) fn get(&self) -> &Notes {
        &self.view
    }

    /// The notes as last read, without this replica's pending changes.
    pub(crate) fn stored(&self) -> &Notes {
        &self.stored
    }

    pub(crate) fn are_corrupt(&self) -> bool {
        self.is_corrupt
    }

    pub(crate) fn version(&self) -> Option<i32> {
        self.version
    }

    /// A replica restores nothing before this, because its state may be the only right one.
    pub(crate) fn are_known(&self, cx: &Context<'_>) -> bool {
        self.has_read || !cx.facts.sends_reports
    }

    /// Whether the last [`refresh`](Self::refresh) has completed.
    pub(crate) fn are_fresh(&self) -> bool {
        !(self.needs_read || self.in_flight || self.is_paused)
    }

    pub(crate) fn are_stored(&self) -> bool {
        self.unstored.is_empty()
    }

    /// Whether a change that may concern the side or the doubt of a state or a snapshot has yet to be stored.
    pub(crate) fn has_unstored_origins(&self) -> bool {
        let is_origin = |change: &Change| {
            matches!(change, Change::Authored { .. } | Change::Restoring(_) | Change::Installing { .. })
        };
        self.unstored.iter().any(|change| is_origin(change) || self.view.divergence().is_some())
            && !planted!(NotesStayInMemory)
    }

    /// The group's divergence. It counts from when it is found until its end is stored.
    pub(crate) fn divergence(&self, own: NodeId) -> Option<Divergence> {
        let all = self.view.divergences.iter().chain(&self.stored.divergences);
        let first = all.min_by_key(|known| (known.index, known.peer_of(own.0).is_none()))?;
        let peer = NodeId(first.peer_of(own.0).unwrap_or(first.low));
        Some(Divergence { index: first.index, peer, of_state: first.of_state })
    }

    pub(crate) fn marks(&self, own: NodeId) -> Option<Marks> {
        let mut marks = Marks::of(&self.view);
        // A copy of this replica's state contains no stored snapshot.
        marks.snapshot_floor = 0;
        marks.is_in_doubt = self.view.state_doubt(own.0) != Doubt::NONE;
        self.has_read.then_some(marks)
    }

    pub(crate) fn distrust(&self, node: NodeId) -> Option<Unready> {
        (!self.view.is_trusted(node.0)).then_some(Unready::Diverged)
    }

    pub(crate) fn divergences(&self, own: NodeId) -> impl Iterator<Item = Divergence> + '_ {
        self.view.divergences.iter().filter_map(move |known| {
            Some(Divergence { index: known.index, peer: NodeId(known.peer_of(own.0)?), of_state: known.of_state })
        })
    }

    pub(crate) fn change(&mut self, cx: &mut Context<'_>, info: &GroupInfo, change: Change) {
        let before = self.view.clone();
        change.apply(cx.config.node, &mut self.view);
        if self.view != before {
            self.unstored.push(change);
            cx.add_details(info.number(), false);
        }
    }

    pub(crate) fn refresh(&mut self) {
        self.needs_read = true;
        self.is_paused = false;
    }

    /// Like [`refresh`](Self::refresh), but the read sees every change that ZooKeeper has acknowledged by now.
    pub(crate) fn sync(&mut self) {
        self.sync = Some(SyncStep::Due);
        self.is_paused = false;
    }

    /// Whether the last [`sync`](Self::sync) has completed.
    pub(crate) fn are_synced(&self) -> bool {
        self.sync.is_none()
    }

    /// A peer has seen a newer version.
    pub(crate) fn mark_outdated(&mut self) {
        self.is_outdated = true;
        self.refresh();
    }

    pub(crate) fn are_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Reads or writes the znode, if that is due.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>, info: &GroupInfo) {
        if self.in_flight || self.is_paused || !cx.facts.sends_reports || !cx.facts.usable() || !info.is_identified() {
            return;
        }
        let can_write = self.has_read && !self.are_stored() && !planted!(NotesStayInMemory);
        let write_is_next = std::mem::take(&mut self.has_just_read) && can_write;
        if self.sync == Some(SyncStep::Due) {
            self.sync = Some(SyncStep::Sent);
            self.in_flight = true;
            // Like every transaction, this one gets a check of the group's anchor.
            info.call_notes(cx, NotesCall::Sync, Request::Multi(Vec::new()));
        } else if self.needs_read && !write_is_next {
            self.needs_read = false;
            self.in_flight = true;
            info.call_notes(cx, NotesCall::Read, Request::Get { path: info.paths().notes(), watch: false });
        } else if can_write {
            let path = info.paths().notes();
            let data = self.view.encode_for(info.uuid());
            let write = match self.version {
                Some(version) => Op::Set { path, data, version },
                None => Op::Create { path, data, ephemeral: false },
            };
            self.in_flight = true;
            info.call_notes(cx, NotesCall::Write, Request::Multi(vec![write]));
        }
    }

    pub(crate) fn outcome(&mut self, cx: &mut Context<'_>, info: &GroupInfo, call: NotesCall, outcome: Outcome) {
        self.in_flight = false;
        match (call, outcome) {
            (NotesCall::Read, Outcome::Ok(Reply::Data(found))) => {
                if self.sync == Some(SyncStep::Reading) {
                    self.sync = None;
                }
                self.has_just_read = true;
                self.is_outdated = false;
                let had_read = std::mem::replace(&mut self.has_read, true);
                self.version = found.as_ref().map(|(_, stat)| stat.version);
                // Corrupt notes erase nothing that this replica knows. Its next change overwrites them.
                let decoded = found.map(|(bytes, _)| Notes::decode_for(&bytes, info.uuid())).transpose();
                self.is_corrupt = decoded.is_err();
                if let Ok(stored) = decoded {
                    self.merge(cx, info, stored.unwrap_or_default());
                } else if !had_read {
                    // They may have held the version.
                    self.view.version_hold = Some(FIRST_VERSION);
                }
            }
            (
                NotesCall::Write,
                Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion | Reason::NodeExists, .. }),
            ) => self.needs_read = true,
            (NotesCall::Sync, Outcome::Ok(_)) => {
                // A sync that was requested meanwhile needs a transaction of its own.
                self.sync = self.sync.map(|step| if step == SyncStep::Sent { SyncStep::Reading } else { step });
                self.needs_read = true;
            }
            (NotesCall::Sync, _) => {
                self.sync = Some(SyncStep::Due);
                self.is_paused = !self.needs_read;
            }
            _ => self.is_paused = !self.needs_read,
        }
    }

    fn merge(&mut self, cx: &mut Context<'_>, info: &GroupInfo, stored: Notes) {
        let before = std::mem::replace(&mut self.view, stored.clone());
        self.unstored.iter().for_each(|change| change.apply(cx.config.node, &mut self.view));
        let completes_changes = !self.unstored.is_empty() && self.view == stored;
        if completes_changes {
            self.unstored.clear();
        }
        if completes_changes || self.view != before || self.stored != stored {
            cx.add_details(info.number(), false);
        }
        self.stored = stored;
    }
}
