//! Begins to replace a running replica's state: at an operator's request, or because the state is in doubt.

use std::ops::ControlFlow::Break;

use crate::error::RebuildError;
use crate::replica::context::Context;
use crate::replica::group::protocol::role::{RoleEvent, RoleState, STAY, Step, Transition};
use crate::replica::group::shared::Shared;
use crate::replica::status::{Need, ReplicaRole};
use crate::replica::{Answer, NodeId, Token};

/// Starts a rebuild, or refuses it without any change.
pub(crate) fn rebuild_on_request(
    role: &mut dyn RoleState,
    shared: &mut Shared,
    cx: &mut Context<'_>,
    token: Token,
) -> Step {
    let source = match source(role, shared, cx) {
        Ok(source) => source,
        Err(error) => {
            cx.answer(token, Answer::Rebuilt(Err(error)));
            return STAY;
        }
    };
    shared.integrity.rebuild.begin(cx, Some(token));
    if role.leads() {
        return role.handle(shared, cx, RoleEvent::TransferTo(source));
    }
    Break(Transition::Follow)
}

/// Has a replica whose state is in doubt yield the leadership to a sounder member, and then rebuild from it.
pub(crate) fn replace_corrupt_state(
    role: &mut (dyn RoleState + 'static),
    shared: &mut Shared,
    cx: &mut Context<'_>,
) -> Step {
    if !shared.integrity.corruption.is_in_doubt(&shared.integrity.notes) {
        return STAY;
    }
    if role.kind() == ReplicaRole::Leader {
        let Some(peer) = shared.integrity.better_leader(&shared.protocol, &shared.health, cx) else { return STAY };
        if role.is_steady() && shared.integrity.rebuild.take_transfer_retry(cx.now) {
            role.handle(shared, cx, RoleEvent::TransferTo(peer))?;
        }
        return STAY;
    }
    if shared.integrity.leader_is_reported(&shared.protocol, cx) {
        // The leader's report explains why the last attempt failed, so that failure need not delay the next attempt.
        shared.integrity.rebuild.reset_retry();
    }
    let Ok(leader) = source(role, shared, cx) else { return STAY };
    if shared.protocol.forwarding_term().is_some() {
        shared.integrity.rebuild.transfer_succeeded();
    }
    let helps = shared.integrity.corruption.fails_verification() || shared.integrity.prevails(leader);
    if helps && shared.integrity.may_rebuild_itself() && shared.integrity.rebuild.take_retry(cx.now) {
        shared.integrity.rebuild.begin(cx, None);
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
    if shared.integrity.rebuild.is_running() || shared.protocol.is_leaving() || !role.is_steady() {
        return Err(RebuildError::Busy);
    }
    match role.kind() {
        ReplicaRole::Leader => next_leader(shared, cx),
        ReplicaRole::Follower if shared.integrity.leader_is_reported(&shared.protocol, cx) => Err(RebuildError::NoPeer),
        ReplicaRole::Follower => {
            let leader = shared.protocol.ballot().other_leader(cx).ok_or(RebuildError::NoPeer)?;
            shared
                .health
                .running_peers(&shared.protocol, cx)
                .find(|peer| *peer == leader.node)
                .ok_or(RebuildError::NoPeer)
        }
        _ => Err(RebuildError::Busy),
    }
}

/// The peer that is to lead while this leader is rebuilt.
fn next_leader(shared: &Shared, cx: &Context<'_>) -> Result<NodeId, RebuildError> {
    let repairs = |peer: &NodeId| shared.integrity.notes.get().is_repaired_by(cx.config.node.0, peer.0);
    // A peer that shares this node's state is a source only if no member is known to have another.
    let is_any_peer_enough = !shared.protocol.info().peers(cx.config.node).any(|peer| repairs(&peer));
    let is_source = |peer: &NodeId| shared.integrity.is_source(*peer) && (is_any_peer_enough || repairs(peer));
    let best = shared.protocol.log().engine().most_caught_up(shared.peers_for(cx, Need::Rebuild).filter(is_source));
    if let Some((peer, 1..)) = best {
        return Ok(peer);
    }
    // A node without a report may never join the group.
    let has_joined = |peer: &NodeId| shared.health.has_reported(cx, *peer);
    match shared.peers_for(cx, Need::RebuildLater).filter(has_joined).find(is_source) {
        Some(peer) => Err(RebuildError::PeerCatchingUp { node: peer.0 }),
        None => Err(RebuildError::NoPeer),
    }
}
