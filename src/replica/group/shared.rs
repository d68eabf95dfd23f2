//! The state that outlives roles, by its owners.

use super::health::Health;
use super::integrity::Integrity;
use super::protocol::role::RoleState;
use super::protocol::state::Protocol;
use crate::replica::context::Context;
use crate::replica::status::{Need, Status};
use crate::replica::{Join, NodeId};

/// Each part's fields are private to its folder. Code that needs only the protocol receives only that.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) protocol: Protocol,
    pub(super) integrity: Integrity,
    pub(super) health: Health,
}

impl Shared {
    pub(super) fn new(cx: &mut Context<'_>, mut join: Join) -> Self {
        let report = join.report.take();
        let health = Health::new(Status::starting(join.uuid, join.limits.clone()), join.is_candidate);
        let protocol = Protocol::new(cx, join);
        let mut integrity = Integrity::new(cx.config.node);
        if let Some(cause) = report {
            integrity.report_found(&protocol, &health, &cause);
        }
        Self { protocol, integrity, health }
    }

    /// The peers that meet the need.
    pub(super) fn peers_for<'a>(&'a self, cx: &'a Context<'_>, need: Need) -> impl Iterator<Item = NodeId> + 'a {
        self.health.peers_for(&self.protocol, &self.integrity, cx, need)
    }

    /// Those of the `chosen` peers that meet the need, and have the highest priority among them.
    pub(super) fn best_peers_for(&self, cx: &Context<'_>, need: Need, chosen: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let mut peers = Vec::from_iter(self.peers_for(cx, need).filter(chosen));
        let highest = peers.iter().map(|peer| self.protocol.priority(*peer)).max();
        peers.retain(|peer| Some(self.protocol.priority(*peer)) == highest);
        peers
    }

    /// Makes known what a step has changed: to the notes, to the peers, and to the node's callers.
    ///
    /// The notes come first, because the report to the peers and the status both describe them.
    pub(super) fn make_known(&mut self, cx: &mut Context<'_>, state: &dyn RoleState) {
        let Self { protocol, integrity, health } = self;
        let role = state.status(cx);
        health.update_lag(protocol, cx, role.kind);
        let readiness = health.readiness(protocol, integrity, cx, role.kind);
        integrity.update_notes(protocol, health, cx, &role, state.held_ballot(), readiness);
        health.report_to_peers(protocol, integrity, cx, &role, readiness);
        health.publish_status(protocol, integrity, cx, state, role);
    }
}
