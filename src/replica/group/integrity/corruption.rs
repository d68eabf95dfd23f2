//! The rules of corruption reports (I15 to I17), with one function for each step.
//!
//! An application can see faults that no check of a copy finds, so its report needs no confirmation. The notes give
//! every state and snapshot a [`Doubt`], and the one with less doubt prevails.
//!
//! | Step | Function | Rule |
//! |---|---|---|
//! | 1. Report | `receive`, `find` | The driver has synced the report to a file, which `needs_file` keeps. |
//! | 2. Record | `reconcile` | The notes put the state and all of its node's snapshots in doubt. |
//! | 3. Withhold | `withholds_snapshots` | A leader does not publish a reported state (I15). |
//! | 4. Attribute | `snapshot_taken` | The notes name a snapshot's author before it is published. |
//! | 5. Begin | `begin_restore` | A snapshot never replaces a state that has less doubt (I16). |
//! | 6. Announce | `may_install` | The notes allow the installation and pass the snapshot's doubt on, in one write (I16, I27). |
//! | 7. Relieve | `restored` | A snapshot with less doubt ends the report (I17). |
//!
//! A report also ends with a start on an empty state, or when an operator accepts the state.
//!
//! [`CorruptionReports`] knows no role, time or I/O, so `tests/model/integrity` checks this very type. `trust.rs`
//! connects it to a replica, and [`Notes`](bequest_recovery::notes::Notes) is the stored form of its decisions.

use bequest_recovery::notes::{Doubt, Replacement, RestorePurpose};
use bequest_recovery::planted;

use super::notes::{Change, NotesView};
use crate::replica::group::health::CAUSE_CHARS_MAX;
use crate::replica::group::protocol::catch_up::Verdict;
use crate::replica::{NodeId, Safeguard};

/// What a step needs to know about the replica's state.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalState {
    /// The last index that the state machine has reported as applied.
    pub applied: u64,
    /// The last index that the state has reached, which includes entries that bypassed raft-rs.
    pub reached: u64,
    /// The last index that raft-rs has given to the state machine, or 0 while raft-rs does not run.
    pub delivered: u64,
    /// The last index of the local log.
    pub log_end: u64,
    /// The index of the state at the join.
    pub recovered: u64,
    /// A snapshot has replaced the state since the join.
    pub has_restored: bool,
}

/// An application's report that has not yet put this node's snapshots in doubt, because the notes have not been read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum UnnotedReport {
    OfPresentState,
    /// The replica has started empty.
    OfLostState {
        cause: String,
    },
}

/// What one replica knows against its own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CorruptionReports {
    /// The cause of the open report. No check of a copy can refute it.
    report: Option<String>,
    /// The status text that says why the state must be replaced: for a report, or for a copy that failed verification.
    defect: Option<String>,
    /// This replica has dealt with a report, even if that has ended or was of a lost state.
    has_had_report: bool,
    unnoted: Option<UnnotedReport>,
    /// The application has reported since the notes were last read. An acceptance in them may be older than that report.
    may_follow_acceptance: bool,
    /// The last restore that this replica has begun. It remains after that restore has ended.
    restoring: Option<Replacement>,
    has_new_report: bool,
}

impl CorruptionReports {
    /// Step 1, **report**: takes the application's report against the present state.
    pub fn receive(&mut self, notes: &mut NotesView, cause: &str) {
        // An operator may have accepted the state before this report, so the notes are read again.
        self.may_follow_acceptance = !planted!(AcceptanceOverrulesALaterReport);
        // A first report is written, which also shows such an acceptance. A repetition writes nothing.
        if self.report.is_some() {
            notes.refresh_linearizably();
        } else {
            notes.refresh();
        }
        self.report_present_state(notes, cause);
    }

    /// Step 1 after a restart: takes the report from a file that was found at the join.
    ///
    /// An empty state is not the reported one, but the snapshots of the reported one remain.
    pub fn find(&mut self, notes: &NotesView, state: LocalState, cause: &str) {
        if state.recovered > 0 {
            self.report_present_state(notes, cause);
        } else if !planted!(EmptyStartDropsTheReport) {
            self.has_had_report = true;
            self.unnoted = Some(UnnotedReport::OfLostState { cause: printable(cause) });
        }
    }

    /// Step 2, **record**: makes this replica and the notes agree. It follows step 1, and every response about the notes.
    ///
    /// Returns the cause if the report was new to either.
    pub fn reconcile(&mut self, notes: &mut NotesView, state: LocalState) -> Option<String> {
        let of_lost_state = self.doubt_own_snapshots(notes, state);
        self.follow_acceptance(notes, state);
        let of_present_state = self.exchange_report(notes, state);
        of_present_state.or(of_lost_state)
    }

    /// Step 3, **withhold**: whether a leader must abandon its snapshot and take no other (I15).
    pub fn withholds_snapshots(&self, notes: &NotesView) -> bool {
        own_doubt(notes).is_reported && !planted!(ReportedStateIsPublished)
    }

    /// Step 4, **attribute**: records that the leader of `term` has taken a snapshot at `index`. `newest` is the index
    /// of the last published one.
    ///
    /// The leader publishes the snapshot only once the notes have [stored that](NotesView::has_unstored_origins), so
    /// that a later report finds it (I16).
    pub fn snapshot_taken(notes: &mut NotesView, term: u64, index: u64, newest: u64) {
        // Overwriting corrupt notes would hide from the operator that a divergence may have been lost with them.
        if index > newest && !notes.are_corrupt() {
            notes.change(Change::Authored { term, index, newest });
        }
    }

    /// Step 5, **begin**: decides whether a restore may begin. The [safeguard](Self::safeguard) precedes it.
    pub fn begin_restore(&mut self, notes: &mut NotesView, replacement: Replacement, members: &[NodeId]) -> Verdict {
        if !notes.get().may_replace(notes.own().0, replacement) {
            return Verdict::Abandon;
        }
        self.restoring = Some(replacement);
        // The restore of a backup fills an empty state before the installation, so its doubt must be stored by then.
        if replacement.applied == 0 && notes.get().snapshot_doubt(replacement.snapshot) != Doubt::NONE {
            return self.may_install(notes, members);
        }
        Verdict::Proceed
    }

    /// Step 6, **announce**: decides whether the state machine may install the snapshot that it has loaded.
    ///
    /// The notes must have the replacement before it happens, or a crash would leave the snapshot's state with the side
    /// and the doubt of the old one. A restore can take hours, and that write also shows what has changed meanwhile.
    pub fn may_install(&self, notes: &mut NotesView, members: &[NodeId]) -> Verdict {
        let Some(replacement) = self.restoring else { return Verdict::Proceed };
        if !notes.get().may_replace(notes.own().0, replacement) {
            return Verdict::Abandon;
        }
        if !notes.are_corrupt() && !planted!(RestoreIsNotAnnounced) {
            let members = members.iter().map(|node| node.0).collect();
            notes.change(Change::Installing { replacement, members });
        }
        if notes.has_unstored_origins() { Verdict::Wait } else { Verdict::Proceed }
    }

    /// Step 7, **relieve**: gives the state the side and the doubt of the snapshot that has been installed.
    pub fn restored(&mut self, notes: &mut NotesView) {
        let Some(replacement) = self.restoring else { return };
        notes.change(Change::Installed(replacement));
        if self.report.is_some() && noted_report(notes).is_none() {
            self.clear_report();
        }
    }

    /// Records that the replica has applied what its catch-up has read, so that an operator can accept its state again.
    pub fn caught_up(notes: &mut NotesView, recovered: u64) {
        if notes.get().is_replacing(notes.own().0) {
            notes.change(Change::CaughtUp { recovered });
        }
    }

    /// Records that a copy of the state has failed verification. `status` describes that, with its remedy.
    pub(crate) fn verification_failed(&mut self, status: String) {
        self.defect.get_or_insert(status);
    }

    /// Records that a copy has passed verification, or that the state was replaced. Returns whether that ends a defect.
    pub(crate) fn verification_passed(&mut self) -> bool {
        let ends_defect = self.fails_verification();
        if ends_defect {
            self.defect = None;
        }
        ends_defect
    }

    /// Whether a copy of the state has failed verification, and no report explains that.
    pub(crate) fn fails_verification(&self) -> bool {
        self.defect.is_some() && self.report.is_none()
    }

    /// Returns whether a report has begun since the last call.
    pub fn take_new_report(&mut self) -> bool {
        std::mem::take(&mut self.has_new_report)
    }

    /// Why the state must be replaced, as the status says it.
    pub fn defect(&self) -> Option<&str> {
        self.defect.as_deref()
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.report.is_some()
    }

    /// Whether anything speaks against this replica's state.
    pub fn is_in_doubt(&self, notes: &NotesView) -> bool {
        self.defect.is_some() || own_doubt(notes) != Doubt::NONE
    }

    /// The copy of the state that must precede the restore.
    pub fn safeguard(&self, notes: &NotesView) -> Option<Safeguard> {
        let Replacement { snapshot, applied, purpose } = self.restoring?;
        // An operator who rebuilds a replica has decided against its state, which may be too corrupt to copy.
        if applied == 0 || purpose == RestorePurpose::RequestedRebuild {
            return None;
        }
        let may_be_right = self.defect.is_none() || purpose == RestorePurpose::CatchUp;
        if let Some(divergence) = notes.divergence()
            && may_be_right
        {
            return Some(Safeguard::Required(divergence.index));
        }
        if self.report.is_some() || notes.get().snapshot_doubt(snapshot) < own_doubt(notes) {
            return Some(Safeguard::Discarded);
        }
        // The snapshot may stem from a reported state that an operator has accepted.
        let reported_until = notes.get().reported_until();
        (applied <= reported_until).then_some(Safeguard::Precaution(reported_until))
    }

    /// Whether a crash would lose a report or its consequences, if there were no file (I16).
    pub fn needs_file(&self, notes: &NotesView) -> bool {
        self.report.is_some() || self.unnoted.is_some() || !notes.are_stored()
    }

    /// Whether a report or its end has yet to reach ZooKeeper. The peers learn of a report only there. Without its
    /// end, the next join would hold the report against the rebuilt state.
    pub(crate) fn awaits_storage(&self, notes: &NotesView) -> bool {
        self.has_had_report && !notes.are_stored()
    }

    /// Whether the replica has started with a state that was discarded, and must restore a snapshot.
    ///
    /// That includes an empty state, because a replay of the log may give the side of a divergence that was not chosen.
    pub fn is_discarded(notes: &NotesView, state: LocalState) -> bool {
        if state.recovered == 0 && planted!(EmptyStateReplaysADivergence) {
            return false;
        }
        let floor = notes.get().state_floor(notes.own().0);
        // Delivered entries cannot be taken back, and a snapshot must not precede them.
        let index = state.reached.max(state.delivered);
        !state.has_restored && index < floor && !planted!(DiscardedStateReturns)
    }

    /// Names the copy that a state in memory needs at a graceful stop, while the next start may not recover an equal one.
    pub(crate) fn saves_at_stop(notes: &NotesView) -> Option<u64> {
        if let Some(divergence) = notes.divergence() {
            return Some(divergence.index);
        }
        let is_better_than_snapshot = notes.get().newest_doubt() > own_doubt(notes);
        is_better_than_snapshot.then(|| notes.get().reported_until())
    }

    fn report_present_state(&mut self, notes: &NotesView, cause: &str) {
        self.unnoted.get_or_insert(UnnotedReport::OfPresentState);
        self.raise(notes, cause);
    }

    /// Opens a report, unless there is one.
    fn raise(&mut self, notes: &NotesView, cause: &str) {
        if self.report.is_some() {
            return;
        }
        let cause = printable(cause);
        let node = notes.own().0;
        self.defect = Some(format!(
            "the state is corrupt: {cause}; it takes no snapshots, and is rebuilt once a sound node can lead. If there \
             is none, move this state away and restart, or keep it with `bequest group accept {node}`. If the replicas \
             have diverged, run `bequest rebuild {node}` instead"
        ));
        self.report = Some(cause);
        self.has_had_report = true;
        self.has_new_report = true;
    }

    /// Puts this node's snapshots in doubt, whatever becomes of the report itself. Returns the cause if the state is lost.
    fn doubt_own_snapshots(&mut self, notes: &mut NotesView, state: LocalState) -> Option<String> {
        if !notes.are_known() {
            return None;
        }
        let report = self.unnoted.take()?;
        match report {
            UnnotedReport::OfPresentState => {
                notes.change(Change::SnapshotsReported { until: 0 });
                None
            }
            UnnotedReport::OfLostState { cause } => {
                // Only the local log still shows how far that state got.
                notes.change(Change::SnapshotsReported { until: state.log_end });
                Some(cause)
            }
        }
    }

    /// Ends a report that an operator has overruled, unless the application has reported again since.
    fn follow_acceptance(&mut self, notes: &mut NotesView, state: LocalState) {
        let is_accepted = notes.get().is_accepted(notes.own().0);
        if is_accepted && self.may_follow_acceptance {
            // Only the accepted report leaves the notes. The later one then takes its place.
            notes.change(Change::ReportEnded { index: state.applied });
        } else if is_accepted {
            self.end_report(notes, state);
        } else if notes.are_fresh() && notes.are_stored() {
            self.may_follow_acceptance = false;
        }
    }

    /// Copies a report from the notes to this replica, or the other way. Returns its cause if it was copied.
    fn exchange_report(&mut self, notes: &mut NotesView, state: LocalState) -> Option<String> {
        let noted = noted_report(notes);
        if let Some(cause) = self.report.clone() {
            if !notes.are_known() || noted.is_some() {
                return None;
            }
            notes.change(Change::Reported { cause: cause.clone(), index: state.applied });
            return Some(cause);
        }
        let cause = noted?;
        let has_started_empty = state.recovered == 0 && self.restoring.is_none();
        if has_started_empty {
            self.end_report(notes, state);
            return None;
        }
        self.raise(notes, &cause);
        Some(cause)
    }

    /// Ends the report here and in the notes.
    fn end_report(&mut self, notes: &mut NotesView, state: LocalState) {
        self.clear_report();
        notes.change(Change::ReportEnded { index: state.applied });
    }

    fn clear_report(&mut self) {
        self.has_had_report = true;
        self.report = None;
        self.defect = None;
    }
}

fn own_doubt(notes: &NotesView) -> Doubt {
    notes.get().state_doubt(notes.own().0)
}

/// The cause of the report that the notes have against this replica's state.
fn noted_report(notes: &NotesView) -> Option<String> {
    notes.get().report(notes.own().0).map(str::to_owned)
}

fn printable(cause: &str) -> String {
    format!("{cause:.CAUSE_CHARS_MAX$}").replace(char::is_control, " ")
}
