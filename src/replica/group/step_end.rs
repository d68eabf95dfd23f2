//! Makes known what a step has changed: to the notes, to the peers, and to the node's callers.

use super::health::service;
use super::health::status_publisher::{News, Observed, RoleStatus};
use super::health::status_update;
use super::integrity::upkeep;
use super::protocol::role::RoleState;
use super::shared::Shared;
use crate::replica::context::{Context, Refresh};
use crate::replica::status::StatusUpdate;
use crate::replica::{Effect, GroupEffect};

/// The notes come first, because the report to the peers and the status both describe them.
pub(super) fn make_known(shared: &mut Shared, cx: &mut Context<'_>, state: &dyn RoleState) {
    let role = state.status(cx);
    if cx.facts.sends_reports {
        shared.update_lag(cx, role.kind);
        let readiness = shared.readiness(cx.facts, cx.now, cx.config.node, role.kind);
        upkeep::update_notes(shared, cx, &role, readiness);
        shared.report_to_peers(cx, &role, readiness);
    }
    let Some(news) = publish_status(shared, cx, role) else { return };
    let group = shared.info.number();
    let update = status_update::describe(shared, cx, state, news == News::Condition);
    cx.push(Effect::Group(group, GroupEffect::Status(Box::new(StatusUpdate { is_news: true, ..update }))));
    cx.refresh(group, Refresh::Safekeeping);
}

/// Judges whether this replica's callers are served, and passes that and all other parts of the status to the
/// publisher.
fn publish_status(shared: &mut Shared, cx: &mut Context<'_>, role: RoleStatus<'_>) -> Option<News> {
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
    shared.status.publish(cx, &observed)
}
