//! Begins to replace a running replica's state: at an operator's request, or because it is in doubt or was not chosen.

use std::ops::ControlFlow::Break;

use bequest_recovery::notes::RestorePurpose;

use super::divergence::SideTracker;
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
    SideTracker::rebuild_requested(&mut shared.integrity.notes, source, shared.protocol.info().voters());
    shared.integrity.rebuild.begin(cx, RestorePurpose::RequestedRebuild, Some(token));
    if role.leads() {
        return role.handle(shared, cx, RoleEvent::TransferTo(source));
    }
    Break(Transition::Follow)
}

/// Has a replica whose state is in doubt, or not of the side that serves, yield the leadership. It is then rebuilt from a
/// leader whose state is better.
pub(crate) fn yield_to_better_state(
    role: &mut (dyn RoleState + 'static),
    shared: &mut Shared,
    cx: &mut Context<'_>,
) -> Step {
    let is_outside_side = shared.integrity.distrust(cx.config.node).is_some();
    if !is_outside_side && !shared.integrity.corruption.is_in_doubt(&shared.integrity.notes) {
        return STAY;
    }
    if is_outside_side && role.held_ballot().is_some() {
        return role.handle(shared, cx, RoleEvent::GiveUpLeadership);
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
    let Ok(leader) = check_role(role, shared, cx).and_then(|()| working_leader(shared, cx)) else { return STAY };
    if shared.protocol.forwarding_term().is_some() {
        shared.integrity.rebuild.transfer_succeeded();
    }
    let purpose = if shared.integrity.is_outranked_by(leader) {
        RestorePurpose::AutomaticRebuild
    } else if shared.integrity.corruption.fails_verification() && shared.integrity.may_rebuild_itself() {
        RestorePurpose::Repair
    } else {
        return STAY;
    };
    if !shared.integrity.rebuild.take_retry(cx.now) {
        return STAY;
    }
    shared.integrity.rebuild.begin(cx, purpose, None);
    Break(Transition::Follow)
}

/// The peer that leads, or that is to take over.
fn source(role: &dyn RoleState, shared: &Shared, cx: &Context<'_>) -> Result<NodeId, RebuildError> {
    check_role(role, shared, cx)?;
    if role.kind() == ReplicaRole::Leader {
        return next_leader(shared, cx);
    }
    // If the state that served is lost, nobody leads until the operator has chosen another.
    let chosen = || shared.peers_for(cx, Need::Rebuild).find(|peer| is_chosen_by_rebuild(shared, cx, *peer));
    working_leader(shared, cx).or_else(|error| chosen().ok_or(error))
}

/// Checks that the replica is a settled leader or follower.
fn check_role(role: &dyn RoleState, shared: &Shared, cx: &Context<'_>) -> Result<(), RebuildError> {
    if let Some(error) = role.error() {
        return Err(RebuildError::Stopped(error.clone()));
    }
    if cx.facts.shutting_down {
        return Err(RebuildError::ShuttingDown);
    }
    let is_settled = role.is_steady() && matches!(role.kind(), ReplicaRole::Leader | ReplicaRole::Follower);
    if shared.integrity.rebuild.is_running() || shared.protocol.is_leaving() || !is_settled {
        return Err(RebuildError::Busy);
    }
    Ok(())
}

/// The peer that leads, unless it has stopped or is reported.
fn working_leader(shared: &Shared, cx: &Context<'_>) -> Result<NodeId, RebuildError> {
    let leader = shared.protocol.ballot().other_leader(cx).ok_or(RebuildError::NoPeer)?.node;
    let is_running = shared.health.running_peers(&shared.protocol, cx).any(|peer| peer == leader);
    if !is_running || !shared.integrity.is_source(leader) {
        return Err(RebuildError::NoPeer);
    }
    Ok(leader)
}

/// The peer that is to lead while this leader is rebuilt.
fn next_leader(shared: &Shared, cx: &Context<'_>) -> Result<NodeId, RebuildError> {
    let peers = || shared.protocol.info().peers(cx.config.node);
    let is_chosen = |peer: NodeId| is_chosen_by_rebuild(shared, cx, peer);
    // A peer that shares this node's state is a source only if no member is known to have another.
    let makes_choice = peers().any(is_chosen);
    let may_lead =
        |peer: NodeId| if makes_choice { is_chosen(peer) } else { shared.integrity.distrust(peer).is_none() };
    if shared.integrity.divergence().is_some() && !peers().any(may_lead) {
        let cause =
            "no other member is known to have the right state, so run `bequest group accept ID` for one that does";
        return Err(RebuildError::Interrupted { cause: cause.to_owned() });
    }
    let is_source = |peer: &NodeId| shared.integrity.is_source(*peer) && may_lead(*peer);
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

fn is_chosen_by_rebuild(shared: &Shared, cx: &Context<'_>, source: NodeId) -> bool {
    let members = Vec::from_iter(shared.protocol.info().voters().iter().map(|node| node.0));
    shared.integrity.notes.get().is_chosen_by_rebuild(source.0, cx.config.node.0, &members)
}
