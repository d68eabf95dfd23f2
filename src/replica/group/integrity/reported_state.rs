//! Keeps a report that this replica's state is corrupt in step with the notes. `trust.rs` draws the consequences.
//!
//! The application can see faults that no check of a copy finds, so its report needs no confirmation. The report ends
//! when a snapshot with less doubt replaces the state, with a start on an empty state, or when an operator accepts the state.
//! If the replica has taken the fault over from a snapshot, only a snapshot without doubt ends its report. The same holds
//! if a crash has undone a restore, because the report may concern the restored state and not the one that is back.
//!
//! However it ends, the report's file stays until the notes have put this node's snapshots in doubt (I16).

use bequest_recovery::planted;
use bequest_recovery::unstable::Trust;

use super::notes::Change;
use super::rebuild::UnnotedReport;
use crate::replica::context::Context;
use crate::replica::event::NodeId;
use crate::replica::group::health::peer_reports::CAUSE_CHARS_MAX;
use crate::replica::group::shared::Shared;

/// Takes the application's report against the present state.
pub(crate) fn received(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    shared.rebuild.unnoted_report.get_or_insert(UnnotedReport::OfPresentState);
    report(shared, cx, cause);
}

/// Takes a report from before the join. An empty state is not the reported one, but that one's snapshots remain.
pub(crate) fn found(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    if shared.apply.was_recovered() {
        received(shared, cx, cause);
    } else if !planted!(EmptyStartDropsTheReport) {
        shared.rebuild.has_had_report = true;
        shared.rebuild.unnoted_report = Some(UnnotedReport::OfLostState { cause: printable(cause) });
    }
}

/// Whether a crash would lose a report or its consequences, if there were no file.
pub(crate) fn needs_file(shared: &Shared, own: NodeId) -> bool {
    // The file would turn a warning back into the application's report.
    let is_open = shared.rebuild.report().is_some_and(|cause| !is_the_warning(shared, own, cause));
    is_open || shared.rebuild.unnoted_report.is_some() || !shared.notes.are_stored()
}

/// Whether a corruption report or its end has yet to reach ZooKeeper, and can. The peers learn of a report only
/// there. Without its end, the next join would hold the report against the rebuilt state.
pub(crate) fn awaits_storage(shared: &Shared, cx: &Context<'_>) -> bool {
    shared.rebuild.has_had_report && !shared.notes.are_stored() && cx.facts.usable()
}

fn printable(cause: &str) -> String {
    format!("{cause:.CAUSE_CHARS_MAX$}").replace(char::is_control, " ")
}

/// Takes a report. A repetition counts only if an operator has accepted the state, which the notes may not show yet.
fn report(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    if shared.rebuild.report().is_some() && !is_only_a_warning(shared, cx.config.node) {
        shared.rebuild.is_report_repeated = true;
        return shared.notes.refresh();
    }
    let cause = printable(cause);
    let node = cx.config.node.0;
    let is_warning = is_the_warning(shared, cx.config.node, &cause);
    let withholds = if is_warning { "" } else { "takes no snapshots, and " };
    let status = format!(
        "the state is corrupt: {cause}; it {withholds}is rebuilt once a sound node can lead. If there is \
         none, move this state away and restart, or keep it with `bequest group accept {node}`. If the replicas \
         have diverged, run `bequest rebuild {node}` instead"
    );
    shared.rebuild.reported(cause, status);
    cx.add_details(shared.info.number(), false);
}

/// Makes the replica and the notes agree. Returns the cause if the report was new to either.
pub(crate) fn reconcile(shared: &mut Shared, cx: &mut Context<'_>) -> Option<String> {
    let of_lost_state = doubt_snapshots(shared, cx);
    let of_present_state = reconcile_present_state(shared, cx);
    let has_state_from_disk = shared.apply.was_recovered() && shared.rebuild.restoring.is_none();
    if has_state_from_disk && shared.rebuild.report().is_some() {
        shared.note(cx, Change::Started { applied: shared.apply.applied().max(shared.apply.baseline()) });
    }
    of_present_state.or(of_lost_state)
}

/// Puts this node's snapshots in doubt, whatever becomes of the report itself. Returns the cause if the state is lost.
fn doubt_snapshots(shared: &mut Shared, cx: &mut Context<'_>) -> Option<String> {
    if !shared.notes.are_known(cx) {
        return None;
    }
    let report = shared.rebuild.unnoted_report.take()?;
    cx.add_details(shared.info.number(), false);
    match report {
        UnnotedReport::OfPresentState => {
            shared.note(cx, Change::SnapshotsReported { until: 0 });
            None
        }
        UnnotedReport::OfLostState { cause } => {
            // Only the local log still shows how far that state got.
            shared.note(cx, Change::SnapshotsReported { until: shared.log.last_index() });
            Some(cause)
        }
    }
}

fn reconcile_present_state(shared: &mut Shared, cx: &mut Context<'_>) -> Option<String> {
    let node = cx.config.node.0;
    let index = shared.apply.applied();
    match (shared.notes.get().is_accepted(node), shared.rebuild.is_report_repeated) {
        (true, true) => shared.note(cx, Change::ReportEnded { index }),
        (true, false) => end(shared, cx),
        (false, _) => shared.rebuild.is_report_repeated &= !shared.notes.are_fresh(),
    }
    let starts_empty = !shared.apply.was_recovered() && shared.rebuild.restoring.is_none();
    match (shared.notes.get().report(node), shared.rebuild.report()) {
        (Some(_), None) if starts_empty => end(shared, cx),
        // A report that a restore causes is certain only once it is stored, because this replica's notes may be outdated.
        (Some(cause), None) if shared.notes.stored().report(node).is_some() => {
            let cause = cause.to_owned();
            report(shared, cx, &cause);
            return Some(cause);
        }
        (noted, Some(cause))
            if shared.notes.are_known(cx)
                && noted.is_none_or(|noted| noted != cause && is_only_a_warning(shared, cx.config.node)) =>
        {
            let cause = cause.to_owned();
            shared.note(cx, Change::Reported { cause: cause.clone(), index });
            return Some(cause);
        }
        _ => {}
    }
    None
}

/// A snapshot has replaced the reported state. The notes say whether the report has ended, or has become a warning.
pub(crate) fn restored(shared: &mut Shared, cx: &mut Context<'_>) {
    match shared.notes.get().report(cx.config.node.0).map(str::to_owned) {
        None => shared.rebuild.end_report(),
        Some(cause) if is_only_a_warning(shared, cx.config.node) => report(shared, cx, &cause),
        Some(_) => {}
    }
}

/// Whether this replica has taken over a snapshot that was recovered, but not reported. Its state is then as good as its
/// peers', so it is published. A report of its own application replaces that warning.
fn is_only_a_warning(shared: &Shared, own: NodeId) -> bool {
    let notes = shared.notes.get();
    notes.has_taken_over(own.0) && !notes.state_doubt(own.0).is_reported
}

/// Whether `cause` is the text of that warning, and not a new report.
fn is_the_warning(shared: &Shared, own: NodeId, cause: &str) -> bool {
    is_only_a_warning(shared, own) && shared.notes.get().report(own.0) == Some(cause)
}

fn end(shared: &mut Shared, cx: &mut Context<'_>) {
    shared.rebuild.end_report();
    shared.note(cx, Change::ReportEnded { index: shared.apply.applied() });
}
