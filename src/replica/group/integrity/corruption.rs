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
//! | 5. Announce | `begin_restore` | A restore passes the snapshot's doubt on, and a sound state is saved first (I16). |
//! | 6. Recheck | `may_install` | The notes are read again before the old state is given up (I16). |
//! | 7. Relieve | `restored` | A snapshot with less doubt ends the report (I17). |
//!
//! A report also ends with a start on an empty state, or when an operator accepts the state. If the replica has taken
//! the fault over from a snapshot, only a snapshot without doubt ends its report. The same holds if a crash has undone
//! a restore, because the report may concern the restored state and not the one that is back.
//!
//! [`CorruptionReports`] knows no role, time or I/O, so `tests/model/corruption` checks this very type. `trust.rs`
//! connects it to a replica, and [`Notes`](bequest_recovery::notes::Notes) is the stored form of its decisions.

use bequest_recovery::notes::Doubt;
use bequest_recovery::planted;
use bequest_recovery::record::SnapshotName;

use super::notes::{Change, NotesView, Replacement};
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
    /// The state was not empty at the join.
    pub was_recovered: bool,
    /// A snapshot has replaced the state since the join.
    pub has_restored: bool,
}

/// Why a replica restores a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RestorePurpose {
    /// The WAL does not suffice to bring the state up to date.
    CatchUp,
    /// The replica has decided to replace its state.
    AutomaticRebuild,
    /// An operator has decided against the state.
    RequestedRebuild,
}

/// What the replica must do because of the steps since it last asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Consequences {
    /// The driver needs new facts: the notes, the safeguard or the need for the file have changed.
    pub facts_changed: bool,
    /// A report has begun, so a rebuild is due at once.
    pub report_began: bool,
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

/// What was decided before a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Restoring {
    replacement: Replacement,
    /// The snapshot's doubt at that time.
    doubt: Doubt,
    safeguard: Option<Safeguard>,
    /// The snapshot is loaded, and the notes are being read once more.
    is_rechecked: bool,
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
    /// The last restore that this replica has announced. It remains after that restore has ended.
    restoring: Option<Restoring>,
    consequences: Consequences,
}

impl CorruptionReports {
    /// Step 1, **report**: takes the application's report against the present state.
    pub fn receive(&mut self, notes: &mut NotesView, cause: &str) {
        // An operator may have accepted the state before this report, so the notes are read again. A repetition gets
        // no transaction before that read, or constant repetitions would keep all other requests from ZooKeeper.
        self.may_follow_acceptance = !planted!(AcceptanceOverrulesALaterReport);
        if self.has_full_report(notes) {
            notes.refresh();
        } else {
            notes.sync();
        }
        self.report_present_state(notes, cause);
    }

    /// Step 1 after a restart: takes the report from a file that was found at the join.
    ///
    /// An empty state is not the reported one, but the snapshots of the reported one remain.
    pub fn find(&mut self, notes: &NotesView, state: LocalState, cause: &str) {
        if state.was_recovered {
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
        let has_state_from_disk = state.was_recovered && self.restoring.is_none();
        if has_state_from_disk && self.report.is_some() {
            self.note(notes, Change::Started { applied: state.reached });
        }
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
    pub fn snapshot_taken(&mut self, notes: &mut NotesView, term: u64, index: u64, newest: u64) {
        // Overwriting corrupt notes would hide from the operator that a divergence may have been lost with them.
        if index > newest && !notes.are_corrupt() {
            self.note(notes, Change::Authored { term, index, newest });
        }
    }

    /// Step 5, **announce**: decides whether the restore of `snapshot` may begin, and chooses the
    /// [copy](Self::safeguard) that precedes it.
    ///
    /// The notes must have the restore first, or a crash would leave the snapshot's state with the side and the doubt
    /// of the old one.
    pub fn begin_restore(
        &mut self,
        notes: &mut NotesView,
        state: LocalState,
        snapshot: SnapshotName,
        purpose: RestorePurpose,
        members: &[NodeId],
    ) -> Verdict {
        let doubt = notes.get().snapshot_doubt(snapshot);
        if doubt.is_reported && purpose != RestorePurpose::CatchUp {
            return Verdict::Abandon;
        }
        let is_requested = purpose == RestorePurpose::RequestedRebuild;
        let replacement = Replacement { snapshot, applied: state.reached, is_requested };
        self.announce(notes, replacement);
        let safeguard = self.choose_safeguard(notes, replacement, doubt, members);
        self.restoring = Some(Restoring { replacement, doubt, safeguard, is_rechecked: false });
        self.consequences.facts_changed = true;
        once_stored(notes)
    }

    /// Step 6, **recheck**: decides whether the state machine may install the snapshot that it has loaded.
    ///
    /// A restore can take hours, so the notes are read again before the old state is given up. If the snapshot's doubt
    /// has grown, the restore starts over, because the state may now need a copy.
    pub fn may_install(&mut self, notes: &mut NotesView) -> Verdict {
        let Some(restoring) = &mut self.restoring else { return Verdict::Proceed };
        if !restoring.is_rechecked {
            restoring.is_rechecked = true;
            notes.sync();
        }
        let Restoring { replacement, doubt, .. } = *restoring;
        if !notes.are_synced() {
            return Verdict::Wait;
        }
        let replaces_a_state = replacement.applied > 0;
        if replaces_a_state && notes.get().snapshot_doubt(replacement.snapshot) > doubt {
            return Verdict::Abandon;
        }
        self.announce(notes, replacement);
        // A crash can bring the old state back. The next start must then know that a report may concern the new one.
        let is_known_corrupt = own_doubt(notes).is_reported && !has_taken_over(notes);
        if replaces_a_state && !is_known_corrupt && !notes.are_corrupt() {
            self.note(notes, Change::Installing { index: replacement.snapshot.index });
        }
        once_stored(notes)
    }

    /// Step 7, **relieve**: gives the state the side and the doubt of the snapshot that has replaced `old`.
    pub fn restored(
        &mut self,
        notes: &mut NotesView,
        old: LocalState,
        snapshot: SnapshotName,
        purpose: RestorePurpose,
    ) {
        let is_requested = purpose == RestorePurpose::RequestedRebuild;
        self.note(notes, Change::Restored { snapshot, is_requested });
        self.note(notes, Change::Installed(Replacement { snapshot, applied: old.applied, is_requested }));
        if self.report.is_none() {
            return;
        }
        // The notes say whether the report has ended, has become a warning, or remains.
        match noted_report(notes) {
            None => self.clear_report(),
            Some(cause) if is_only_a_warning(notes) => self.raise(notes, &cause),
            Some(_) => {}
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

    /// Returns what the replica must do because of the steps since the last call.
    pub fn take_consequences(&mut self) -> Consequences {
        std::mem::take(&mut self.consequences)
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

    /// The copy of the state that must precede the announced restore.
    pub fn safeguard(&self) -> Option<Safeguard> {
        self.restoring?.safeguard
    }

    /// Whether a crash would lose a report or its consequences, if there were no file (I16).
    pub fn needs_file(&self, notes: &NotesView) -> bool {
        // The file would turn a warning back into the application's report.
        let is_open = self.report.as_ref().is_some_and(|cause| !is_the_warning(notes, cause));
        is_open || self.unnoted.is_some() || !notes.are_stored()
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
        if !state.was_recovered && planted!(EmptyStateReplaysADivergence) {
            return false;
        }
        let floor = notes.get().state_floor(notes.own().0);
        // Delivered entries cannot be taken back, and a snapshot must not precede them.
        let index = state.reached.max(state.delivered);
        !state.has_restored && index < floor && !planted!(DiscardedStateReturns)
    }

    /// Whether others can be rebuilt from the state of `node`.
    pub(crate) fn is_source(notes: &NotesView, node: NodeId) -> bool {
        notes.get().report(node.0).is_none()
    }

    /// Whether the state of `peer` should replace this replica's.
    pub(crate) fn prevails(notes: &NotesView, peer: NodeId) -> bool {
        notes.get().state_doubt(peer.0) < own_doubt(notes) && Self::is_source(notes, peer)
    }

    /// Has a leader replace those of the `stored` snapshots that have more doubt than its state.
    pub(crate) fn review_snapshots(&mut self, notes: &mut NotesView, stored: impl Iterator<Item = SnapshotName>) {
        let own = own_doubt(notes);
        let worse = stored.filter(|snapshot| notes.get().snapshot_doubt(*snapshot) > own);
        let Some(index) = worse.map(|snapshot| snapshot.index).max() else { return };
        if index >= notes.get().snapshot_floor {
            self.note(notes, Change::ReplaceSnapshotsBelow(index + 1));
        }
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

    /// Whether there is a report that is more than a warning.
    fn has_full_report(&self, notes: &NotesView) -> bool {
        self.report.is_some() && !is_only_a_warning(notes)
    }

    /// Opens a report, unless there is a full one.
    fn raise(&mut self, notes: &NotesView, cause: &str) {
        if self.has_full_report(notes) {
            return;
        }
        let cause = printable(cause);
        let node = notes.own().0;
        let withholds = if is_the_warning(notes, &cause) { "" } else { "takes no snapshots, and " };
        self.defect = Some(format!(
            "the state is corrupt: {cause}; it {withholds}is rebuilt once a sound node can lead. If there is \
             none, move this state away and restart, or keep it with `bequest group accept {node}`. If the replicas \
             have diverged, run `bequest rebuild {node}` instead"
        ));
        self.report = Some(cause);
        self.has_had_report = true;
        self.consequences = Consequences { facts_changed: true, report_began: true };
    }

    /// Puts this node's snapshots in doubt, whatever becomes of the report itself. Returns the cause if the state is lost.
    fn doubt_own_snapshots(&mut self, notes: &mut NotesView, state: LocalState) -> Option<String> {
        if !notes.are_known() {
            return None;
        }
        let report = self.unnoted.take()?;
        self.consequences.facts_changed = true;
        match report {
            UnnotedReport::OfPresentState => {
                self.note(notes, Change::SnapshotsReported { until: 0 });
                None
            }
            UnnotedReport::OfLostState { cause } => {
                // Only the local log still shows how far that state got.
                self.note(notes, Change::SnapshotsReported { until: state.log_end });
                Some(cause)
            }
        }
    }

    /// Ends a report that an operator has overruled, unless the application has reported again since.
    fn follow_acceptance(&mut self, notes: &mut NotesView, state: LocalState) {
        let is_accepted = notes.get().is_accepted(notes.own().0);
        if is_accepted && self.may_follow_acceptance {
            // Only the accepted report leaves the notes. The later one then takes its place.
            self.note(notes, Change::ReportEnded { index: state.applied });
        } else if is_accepted {
            self.end_report(notes, state);
        } else if notes.are_fresh() && notes.are_synced() {
            self.may_follow_acceptance = false;
        }
    }

    /// Copies a report from the notes to this replica, or the other way. Returns its cause if it was copied.
    fn exchange_report(&mut self, notes: &mut NotesView, state: LocalState) -> Option<String> {
        let noted = noted_report(notes);
        if let Some(cause) = self.report.clone() {
            let is_missing = noted.is_none_or(|noted| noted != cause && is_only_a_warning(notes));
            if !notes.are_known() || !is_missing {
                return None;
            }
            self.note(notes, Change::Reported { cause: cause.clone(), index: state.applied });
            return Some(cause);
        }
        let cause = noted?;
        let has_started_empty = !state.was_recovered && self.restoring.is_none();
        if has_started_empty {
            self.end_report(notes, state);
            return None;
        }
        // A report that a restore causes is certain only once it is stored, because this replica's notes may be outdated.
        notes.stored().report(notes.own().0)?;
        self.raise(notes, &cause);
        Some(cause)
    }

    /// Ends the report here and in the notes.
    fn end_report(&mut self, notes: &mut NotesView, state: LocalState) {
        self.clear_report();
        self.note(notes, Change::ReportEnded { index: state.applied });
    }

    fn clear_report(&mut self) {
        self.has_had_report = true;
        self.report = None;
        self.defect = None;
    }

    fn announce(&mut self, notes: &mut NotesView, replacement: Replacement) {
        if !planted!(RestoreIsNotAnnounced) {
            self.note(notes, Change::Restoring(replacement));
        }
    }

    /// I16: the copy that must precede an announced restore. `incoming` is the doubt of its snapshot.
    fn choose_safeguard(
        &self,
        notes: &NotesView,
        replacement: Replacement,
        incoming: Doubt,
        members: &[NodeId],
    ) -> Option<Safeguard> {
        let own = own_doubt(notes);
        if replacement.applied == 0 {
            return None;
        }
        // An interrupted restore has given a sound state its snapshot's doubt, so less doubt is not always better.
        let may_be_sound = notes.get().still_has_earlier_state(notes.own().0, replacement.applied)
            && !planted!(InterruptedRestoreNeedsNoCopy);
        if (has_taken_over(notes) && incoming >= own) || (may_be_sound && incoming != Doubt::NONE) {
            return Some(Safeguard::Required(replacement.applied));
        }
        // An operator who rebuilds a replica has decided against its state, which may be too corrupt to copy.
        if replacement.is_requested {
            return None;
        }
        if let Some(divergence) = notes.divergence() {
            return Some(Safeguard::Required(divergence.index));
        }
        if self.report.is_some() || incoming < own {
            return Some(Safeguard::Discarded);
        }
        // Members that have restored a snapshot before its author was reported, or whose state was accepted, count as sound.
        let reported_until = notes.get().reported_until();
        let has_reported_peer = members.iter().any(|node| *node != notes.own() && !Self::is_source(notes, *node));
        if replacement.applied <= reported_until || has_reported_peer {
            return Some(Safeguard::Precaution(reported_until));
        }
        None
    }

    fn note(&mut self, notes: &mut NotesView, change: Change) {
        if notes.change(change) {
            self.consequences.facts_changed = true;
        }
    }
}

fn own_doubt(notes: &NotesView) -> Doubt {
    notes.get().state_doubt(notes.own().0)
}

/// The cause of the report that the notes have against this replica's state.
fn noted_report(notes: &NotesView) -> Option<String> {
    notes.get().report(notes.own().0).map(str::to_owned)
}

/// Whether that report stems from a snapshot, and not from this node's application.
fn has_taken_over(notes: &NotesView) -> bool {
    notes.get().has_taken_over(notes.own().0)
}

/// Whether this replica has taken over a snapshot that was recovered, but not reported. Its state is then as good as its
/// peers', so it is published. A report of its own application replaces that warning.
fn is_only_a_warning(notes: &NotesView) -> bool {
    has_taken_over(notes) && !own_doubt(notes).is_reported
}

/// Whether `cause` is the text of that warning, and not a new report.
fn is_the_warning(notes: &NotesView, cause: &str) -> bool {
    is_only_a_warning(notes) && notes.get().report(notes.own().0) == Some(cause)
}

fn once_stored(notes: &NotesView) -> Verdict {
    if notes.has_unstored_origins() { Verdict::Wait } else { Verdict::Proceed }
}

fn printable(cause: &str) -> String {
    format!("{cause:.CAUSE_CHARS_MAX$}").replace(char::is_control, " ")
}
