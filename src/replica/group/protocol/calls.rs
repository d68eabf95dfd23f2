//! Connects forwarded calls to the replica: checks them on arrival, and ends those that cannot go on.

use std::time::Duration;

use bytes::Bytes;

use super::role::{RoleEvent, RoleState, STAY, Step};
use super::state::Protocol;
use super::writes::forward::Tag;
use crate::busy::Busy;
use crate::error::{GroupError, ProposeError, ReadError};
use crate::replica::context::Context;
use crate::replica::group::shared::Shared;
use crate::replica::message::{ForwardBody, ReadIndex};
use crate::replica::{Answer, NodeId, Token};

/// The checks of a proposal that do not depend on who leads.
pub(crate) fn check_proposal(
    role: &dyn RoleState,
    protocol: &Protocol,
    cx: &Context<'_>,
    size: usize,
) -> Result<(), ProposeError> {
    protocol.check_size(cx, size)?;
    if let Some(error) = role.error() {
        return Err(ProposeError::Stopped(error.clone()));
    }
    match closing_error(protocol, cx) {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// The error for new writes while the node shuts down or the replica leaves.
fn closing_error(protocol: &Protocol, cx: &Context<'_>) -> Option<ProposeError> {
    if cx.facts.shutting_down {
        return Some(ProposeError::ShuttingDown);
    }
    protocol.is_leaving.then_some(ProposeError::Stopped(GroupError::Left))
}

/// Queues a write until a leader can take it, or refuses it.
pub(crate) fn submit(
    role: &dyn RoleState,
    protocol: &mut Protocol,
    cx: &mut Context<'_>,
    token: Token,
    data: Bytes,
    timeout: Duration,
) {
    let deadline = protocol.forwarder.deadline(cx, timeout);
    let queued = check_proposal(role, protocol, cx, data.len())
        .and_then(|()| protocol.forwarder.writes.push(cx, token, data, deadline));
    if let Err(error) = queued {
        protocol.counters.rejected(&error);
        cx.answer(token, Answer::ProposalFailed(error));
    }
}

/// Queues a read, or refuses it. The read waits for `min_index` if there is one, and is linearizable otherwise.
pub(crate) fn query(
    role: &dyn RoleState,
    protocol: &mut Protocol,
    cx: &mut Context<'_>,
    token: Token,
    min_index: Option<u64>,
    timeout: Duration,
) {
    let deadline = protocol.forwarder.deadline(cx, timeout);
    let queued = match role.error() {
        Some(error) => Err(ReadError::Stopped(error.clone())),
        None => protocol.forwarder.reads.push(cx, token, min_index, deadline),
    };
    if let Err(error) = queued {
        cx.answer(token, Answer::ReadFailed(error));
    }
}

/// Handles a peer's message about forwarded calls, or about the snapshot for a rebuild.
pub(crate) fn message(
    role: &mut dyn RoleState,
    shared: &mut Shared,
    cx: &mut Context<'_>,
    peer: NodeId,
    body: ForwardBody,
) -> Step {
    let Shared { protocol, integrity, .. } = shared;
    let is_member = protocol.info.voters().contains(&peer);
    let event = match body {
        ForwardBody::Refused(refused) => {
            protocol.forwarder.writes.refused(cx, &refused);
            return STAY;
        }
        ForwardBody::ReadReply(ReadIndex { origin, number, index }) => {
            protocol.forwarder.reads.confirm(Tag { origin, number }, index);
            return STAY;
        }
        // Requests of non-members are ignored, because only a member receives the entries that answer them.
        _ if !is_member => return STAY,
        ForwardBody::SnapshotRequest(nonce) => RoleEvent::SnapshotRequest { peer, nonce },
        ForwardBody::SnapshotReply(reply) => RoleEvent::SnapshotReply(peer, reply),
        // I26: the peer would answer from its own state. It may not know of the divergence yet, or run release 0.1.8.
        _ if integrity.distrust(peer).is_some() => return STAY,
        ForwardBody::Attempts(attempts) => RoleEvent::Attempts(peer, attempts),
        ForwardBody::Fragment(fragment) => RoleEvent::Fragment(peer, fragment),
        ForwardBody::ReadRequest(ReadIndex { origin, number, .. }) => {
            RoleEvent::ReadIndexRequest(peer, Tag { origin, number })
        }
    };
    role.handle(shared, cx, event)
}

/// I26: refuses the calls that have not begun, if this replica's state is not of the side that serves.
pub(crate) fn refuse_if_diverged(shared: &mut Shared, cx: &mut Context<'_>) {
    if !shared.integrity.may_answer() {
        shared.protocol.forwarder.writes.reject_unsent(cx, &Busy::Diverged.into());
        shared.protocol.forwarder.reads.reject_all(cx, &Busy::Diverged.into());
    }
}

/// Ends the calls that cannot go on, and has the role pass the others to the leader.
pub(crate) fn dispatch(role: &mut dyn RoleState, shared: &mut Shared, cx: &mut Context<'_>) {
    let Shared { protocol, .. } = shared;
    protocol.forwarder.expire(cx, |cx| protocol.ballot.other_leader(cx));
    if let Some(error) = closing_error(protocol, cx) {
        protocol.forwarder.writes.reject_unsent(cx, &error);
    }
    role.forward(shared, cx);
}
