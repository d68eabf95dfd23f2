//! Connects forwarded calls to the replica: checks them on arrival, and ends those that cannot go on.

use std::time::Duration;

use bytes::Bytes;

use super::role::{RoleState, Step, STAY};
use super::writes::forward::Tag;
use crate::error::{GroupError, ProposeError, ReadError};
use crate::replica::context::Context;
use crate::replica::group::shared::Shared;
use crate::replica::message::{ForwardBody, ReadIndex};
use crate::replica::{Answer, NodeId, Token};

/// The checks of a proposal that do not depend on who leads.
pub(crate) fn check_proposal(
    role: &dyn RoleState,
    shared: &Shared,
    cx: &Context<'_>,
    size: usize,
) -> Result<(), ProposeError> {
    shared.check_size(cx, size)?;
    if let Some(error) = role.error() {
        return Err(ProposeError::Stopped(error.clone()));
    }
    match closing_error(shared, cx) {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// The error for new writes while the node shuts down or the replica leaves.
fn closing_error(shared: &Shared, cx: &Context<'_>) -> Option<ProposeError> {
    if cx.facts.shutting_down {
        return Some(ProposeError::ShuttingDown);
    }
    shared.is_leaving.then_some(ProposeError::Stopped(GroupError::Left))
}

/// Queues a write until a leader can take it, or refuses it.
pub(crate) fn submit(
    role: &dyn RoleState,
    shared: &mut Shared,
    cx: &mut Context<'_>,
    token: Token,
    data: Bytes,
    timeout: Duration,
) {
    let deadline = shared.forwarder.deadline(cx, timeout);
    let queued = check_proposal(role, shared, cx, data.len())
        .and_then(|()| shared.forwarder.writes.push(cx, token, data, deadline));
    if let Err(error) = queued {
        shared.status.count_rejection(&error);
        cx.answer(token, Answer::ProposalFailed(error));
    }
}

/// Queues a read, or refuses it. The read waits for `min_index` if there is one, and is linearizable otherwise.
pub(crate) fn query(
    role: &dyn RoleState,
    shared: &mut Shared,
    cx: &mut Context<'_>,
    token: Token,
    min_index: Option<u64>,
    timeout: Duration,
) {
    let deadline = shared.forwarder.deadline(cx, timeout);
    let queued = match role.error() {
        Some(error) => Err(ReadError::Stopped(error.clone())),
        None => shared.forwarder.reads.push(cx, token, min_index, deadline),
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
    let is_member = shared.info.voters().contains(&peer);
    match body {
        ForwardBody::Refused(refused) => shared.forwarder.writes.refused(cx, &refused),
        ForwardBody::ReadReply(ReadIndex { origin, number, index }) => {
            shared.forwarder.reads.confirm(Tag { origin, number }, index);
        }
        // Requests of non-members are ignored, because only a member receives the entries that answer them.
        ForwardBody::Attempts(_) | ForwardBody::Fragment(_) | ForwardBody::ReadRequest(_) if !is_member => {}
        ForwardBody::SnapshotRequest(_) | ForwardBody::SnapshotReply(_) if !is_member => {}
        ForwardBody::SnapshotRequest(nonce) => role.snapshot_request(shared, cx, peer, nonce),
        ForwardBody::SnapshotReply(reply) => role.snapshot_reply(shared, cx, peer, reply)?,
        ForwardBody::Attempts(attempts) => role.peer_attempts(shared, cx, peer, attempts),
        ForwardBody::Fragment(fragment) => role.peer_fragment(shared, cx, peer, fragment),
        ForwardBody::ReadRequest(ReadIndex { origin, number, .. }) => {
            role.read_index_request(shared, cx, peer, Tag { origin, number });
        }
    }
    STAY
}

/// Ends the calls that cannot go on, and has the role pass the others to the leader.
pub(crate) fn dispatch(role: &mut dyn RoleState, shared: &mut Shared, cx: &mut Context<'_>) {
    shared.forwarder.expire(cx, |cx| shared.ballot.other_leader(cx));
    if let Some(error) = closing_error(shared, cx) {
        shared.forwarder.writes.reject_unsent(cx, &error);
    }
    role.forward(shared, cx);
}
