//! A replica leaves its group.
//!
//! A replica that has left is stopped. The next join replaces it with a new one under a new group number, so late
//! replies and forwarding tags of the old one match nothing. To its peers and to ZooKeeper, that is a node that was
//! silent for a while: the local log still has everything that the old replica acknowledged.

use std::ops::ControlFlow::Break;

use super::role::{STAY, Step, Transition};
use super::transitions::CurrentRole;
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::group::shared::Shared;

/// Stops a replica that is leaving, once it holds no ballot, knows the outcome of its forwarded writes, and has stored
/// any corruption report or its end. The driver limits the wait.
pub(super) fn finish(role: &CurrentRole, shared: &Shared, cx: &Context<'_>) -> Step {
    let Shared { protocol, integrity, .. } = shared;
    let is_drained = !role.may_hold_ballot() && !protocol.forwarder.writes.has_open_attempts();
    if protocol.is_leaving && is_drained && !integrity.awaits_storage(cx) {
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
