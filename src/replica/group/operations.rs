//! What an operator can ask of one replica: to leave its group, or to rebuild its state.
//!
//! A replica that has left is stopped. The next join replaces it with a new one under a new group number, so late
//! replies and forwarding tags of the old one match nothing. To its peers and to ZooKeeper, that is a node that was
//! silent for a while: the local log still has everything that the old replica acknowledged.

use std::ops::ControlFlow::Break;

use super::integrity::{self_repair, trust};
use super::protocol::role::{RoleState, Step, Transition, STAY};
use super::protocol::transitions::CurrentRole;
use super::shared::Shared;
use crate::error::{GroupError, RebuildError};
use crate::replica::context::Context;
use crate::replica::status::{Need, ReplicaRole};
use crate::replica::{Answer, NodeId, Token};

/// Stops a replica that is leaving, once it holds no ballot, knows the outcome of its forwarded writes, and has stored
/// any corruption report or its end. The driver limits the wait.
pub(super) fn finish_leaving(role: &dyn RoleState, shared: &Shared, cx: &Context<'_>) -> Step {
    let is_drained = !role.may_hold_ballot() && !shared.forwarder.writes.has_open_attempts();
    if shared.is_leaving && is_drained && !trust::awaits_storage(shared, cx) {
        return Break(Transition::Fail(GroupError::Left));
    }
    STAY
}

/// Stops a replica without waiting for anything. Its ballot may stay behind, as after a crash.
pub(super) fn abort(role: &mut CurrentRole, shared: &mut Shared, cx: &mut Context<'_>) {
    // A leader answers its callers, and sends one attempt to vacate the ballot.
    role.advance(shared, cx, Break(Transition::Fail(GroupError::Left)));
    if role.error().is_none() {
        role.advance(shared, cx, Break(Transition::Stop(GroupError::Left)));
    }
}

/// Starts a rebuild, or refuses it without any change.
pub(super) fn rebuild(role: &mut dyn RoleState, shared: &mut Shared, cx: &mut Context<'_>, token: Token) -> Step {
    let source = match source(role, shared, cx) {
        Ok(source) => source,
        Err(error) => {
            cx.answer(token, Answer::Rebuilt(Err(error)));
            return STAY;
        }
    };
    shared.rebuild.begin(cx, Some(token));
    if role.leads() {
        role.transfer_to(shared, cx, source);
        return STAY;
    }
    Break(Transition::Follow)
}

/// Has a replica whose state is in doubt yield the leadership to a sounder member, and then rebuild from it.
pub(super) fn replace_corrupt_state(
    role: &mut (dyn RoleState + 'static),
    shared: &mut Shared,
    cx: &mut Context<'_>,
) -> Step {
    if !cx.facts.sends_reports || !shared.corruption.is_in_doubt(&shared.notes) {
        return STAY;
    }
    if role.kind() == ReplicaRole::Leader {
        let Some(peer) = trust::better_leader(shared, cx) else { return STAY };
        if role.is_steady() && shared.rebuild.take_transfer_retry(cx.now) {
            role.transfer_to(shared, cx, peer);
        }
        return STAY;
    }
    if trust::leader_is_reported(shared, cx) {
        // The leader's report explains why the last attempt failed, so that failure need not delay the next attempt.
        shared.rebuild.reset_retry();
    }
    let Ok(leader) = source(role, shared, cx) else { return STAY };
    if shared.forwarding_term().is_some() {
        shared.rebuild.transfer_succeeded();
    }
    let helps = shared.corruption.fails_verification() || trust::prevails(shared, leader);
    if helps && self_repair::is_allowed(shared, cx) && shared.rebuild.take_retry(cx.now) {
        shared.rebuild.begin(cx, None);
        return Break(Transition::Follow);
    }
    STAY
}

/// The peer that leads, or that is to take over.
fn source(role: &dyn RoleState, shared: &Shared, cx: &Context<'_>) -> Result<NodeId, RebuildError> {
    if let Some(error) = role.error() {
        return Err(RebuildError::Stopped(error.clone()));
    }
    if cx.facts.shutting_down {
        return Err(RebuildError::ShuttingDown);
    }
    if shared.rebuild.is_running() || shared.is_leaving || !role.is_steady() {
        return Err(RebuildError::Busy);
    }
    match role.kind() {
        ReplicaRole::Leader => next_leader(shared, cx),
        ReplicaRole::Follower if trust::leader_is_reported(shared, cx) => Err(RebuildError::NoPeer),
        ReplicaRole::Follower => {
            let leader = shared.ballot.other_leader(cx).ok_or(RebuildError::NoPeer)?;
            shared.running_peers(cx).find(|peer| *peer == leader.node).ok_or(RebuildError::NoPeer)
        }
        _ => Err(RebuildError::Busy),
    }
}

/// The peer that is to lead while this leader is rebuilt.
fn next_leader(shared: &Shared, cx: &Context<'_>) -> Result<NodeId, RebuildError> {
    let repairs = |peer: &NodeId| shared.notes.get().is_repaired_by(cx.config.node.0, peer.0);
    // A peer that shares this node's state is a source only if no member is known to have another.
    let is_any_peer_enough = !shared.info.peers(cx.config.node).any(|peer| repairs(&peer));
    let is_source = |peer: &NodeId| trust::is_source(shared, *peer) && (is_any_peer_enough || repairs(peer));
    let best = shared.log.engine().most_caught_up(shared.peers_for(cx, Need::Rebuild).filter(is_source));
    if let Some((peer, 1..)) = best {
        return Ok(peer);
    }
    // A node without a report may never join the group.
    let has_joined = |peer: &NodeId| shared.reports.has_reported(cx.facts, *peer);
    match shared.peers_for(cx, Need::RebuildLater).filter(has_joined).find(is_source) {
        Some(peer) => Err(RebuildError::PeerCatchingUp { node: peer.0 }),
        None => Err(RebuildError::NoPeer),
    }
}
