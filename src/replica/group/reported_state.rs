//! Tracks the application's report that this replica's state is corrupt (I15).
//!
//! The application can see faults that no check of a copy finds, so its report needs no confirmation. While the report
//! lasts, the state is not published and no replica rebuilds from it. The report ends with a rebuild from a member
//! without one, with a start on an empty state, or when an operator accepts the state.

use bequest_recovery::unstable::{is_corruption_accepted, reported_corruption};

use super::shared::{Change, Shared, CAUSE_CHARS_MAX};
use crate::replica::context::Context;
use crate::replica::event::NodeId;

/// Takes a report. A repetition counts only if an operator has accepted the state, which the notes may not show yet.
pub(super) fn report(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) {
    if shared.rebuild.report().is_some() {
        shared.rebuild.is_report_repeated = true;
        return shared.notes.refresh();
    }
    let (cause, node) = (format!("{cause:.CAUSE_CHARS_MAX$}").replace(char::is_control, " "), cx.config.node.0);
    let status = format!(
        "the state is corrupt: {cause}; it takes no snapshots, and is rebuilt once a sound node can lead. If there is \
         none, move this state away and restart, or keep it with `bequest group accept {node}`. If the replicas \
         have diverged, run `bequest rebuild {node}` instead"
    );
    shared.rebuild.reported(cx, cause, status);
    cx.add_details(shared.info.number(), false);
}

/// Makes the replica and the notes agree. Returns the cause if that has added the report to the notes.
pub(super) fn reconcile(shared: &mut Shared, cx: &mut Context<'_>) -> Option<String> {
    let node = cx.config.node.0;
    match (is_corruption_accepted(shared.notes.get(), node), shared.rebuild.is_report_repeated) {
        (true, true) => shared.note(cx, Change::ReportEnded { snapshot: None }),
        (true, false) => end(shared, cx, None),
        (false, _) => shared.rebuild.is_report_repeated &= !shared.notes.are_fresh(),
    }
    match (reported_corruption(shared.notes.get(), node), shared.rebuild.report()) {
        (Some(_), None) if !shared.apply.was_recovered() => end(shared, cx, None),
        (Some((cause, _)), None) => {
            let cause = cause.to_owned();
            report(shared, cx, &cause);
        }
        (None, Some(cause)) if shared.notes.are_known(cx) => {
            let cause = cause.to_owned();
            shared.note(cx, Change::Reported { cause: cause.clone(), index: shared.apply.applied() });
            return Some(cause);
        }
        _ => {}
    }
    None
}

/// A rebuild has installed the snapshot of this index. The leader may have been reported since it took that snapshot.
pub(super) fn rebuilt(shared: &mut Shared, cx: &mut Context<'_>, index: u64) {
    if !leader_is_reported(shared, cx) {
        end(shared, cx, Some(index));
    }
}

/// A snapshot has replaced a state that had fallen behind. If only a reported peer can have taken it, it may carry that
/// peer's fault, and must not pass for the sound state.
pub(super) fn overtaken(shared: &mut Shared, cx: &mut Context<'_>, index: u64) {
    let report_of = |peer: NodeId| reported_corruption(shared.notes.get(), peer.0).map(|(_, reported_at)| reported_at);
    if shared.info.peers(cx.config.node).map(report_of).min().flatten() >= Some(index) {
        report(shared, cx, "it may have a fault of the reported peer whose snapshot it restored; the former state is saved in `diverged`");
    }
}

fn end(shared: &mut Shared, cx: &mut Context<'_>, snapshot: Option<u64>) {
    shared.rebuild.end_report();
    shared.note(cx, Change::ReportEnded { snapshot });
}

/// Whether another node leads, and is no source for a rebuild.
pub(super) fn leader_is_reported(shared: &Shared, cx: &Context<'_>) -> bool {
    let leader = shared.ballot.other_leader(cx);
    leader.is_some_and(|leader| reported_corruption(shared.notes.get(), leader.node.0).is_some())
}

/// The highest index at which another member has been reported.
pub(super) fn of_peers(shared: &Shared, own: NodeId) -> Option<u64> {
    let peers = shared.info.is_identified().then(|| shared.info.peers(own))?;
    peers.filter_map(|peer| reported_corruption(shared.notes.get(), peer.0)).map(|(_, index)| index).max()
}
