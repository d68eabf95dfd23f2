//! Makes known what a step has changed: to the notes, to the peers, and to the node's callers.

use super::health::status_publisher::RoleStatus;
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
    shared.publish_status(cx, role);
}
