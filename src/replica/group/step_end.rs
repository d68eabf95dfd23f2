//! Makes known what a step has changed: to the notes, to the peers, and to the node's callers.

use super::health::service;
use super::health::status_publisher::{Observed, RoleStatus};
use super::integrity::upkeep;
use super::shared::Shared;
use crate::replica::context::Context;

/// The notes come first, because the report to the peers and the status both describe them.
pub(super) fn make_known(shared: &mut Shared, cx: &mut Context<'_>, role: RoleStatus<'_>) {
    if cx.facts.sends_reports {
        shared.update_lag(cx, role.kind);
        let readiness = shared.readiness(cx.facts, cx.now, cx.config.node, role.kind);
        upkeep::update_notes(shared, cx, &role, readiness);
        shared.report_to_peers(cx, &role, readiness);
    }
    publish_status(shared, cx, role);
}

/// Judges whether this replica's callers are served, and passes that and all other parts of the status to the
/// publisher.
fn publish_status(shared: &mut Shared, cx: &mut Context<'_>, role: RoleStatus<'_>) {
    let readiness = shared.readiness(cx.facts, cx.now, cx.config.node, role.kind);
    let obstacle = service::judge(shared, cx, role.kind, readiness);
    let observed = Observed {
        role: RoleStatus {
            store_problem: role.store_problem.or(shared.store_probe.problem()),
            snapshot_problem: shared.corruption.defect().or(role.snapshot_problem),
            ..role
        },
        info: &shared.info,
        ballot: &shared.ballot,
        reports: &shared.reports,
        notes: &shared.notes,
        readiness,
        awaits_entries: shared.lag.awaits_entries(),
        engine: shared.log.running(),
        obstacle,
        append_failure: shared.append_failures.cause(),
        wal_bytes: shared.wal_bytes(),
        applied: shared.apply.applied(),
        snapshot: shared.snapshots.newest().index,
    };
    shared.status.publish(cx, &observed);
}
