//! How a replica that could take over watches the leader.

use std::ops::ControlFlow::Break;

use super::condition::Condition;
use super::detector::{Cause, Decision};
use super::failover::Failover;
use super::role::{STAY, Step, Timers, Transition};
use super::state::Protocol;
use crate::replica::Now;
use crate::replica::context::Context;
use crate::replica::context::plan::Again;
use crate::replica::group::shared::Shared;

/// Acts on the decision of [`Failover::detect`].
pub(crate) fn check(shared: &mut Shared, cx: &Context<'_>) -> Step {
    match Failover::detect(shared, cx) {
        Decision::Wait => STAY,
        Decision::Challenge(holder) => {
            shared.protocol.detector.challenge(cx, &shared.protocol.info, holder, shared.protocol.ballot.current());
            STAY
        }
        // Only a read pass shows whether this replica needs a restore too. Two replicas that both need one must not
        // depose each other.
        Decision::Seal(Cause::HolderRestores)
            if !shared.protocol.hints.has_caught_up_under(shared.protocol.ballot.current().version) =>
        {
            Break(Transition::CatchUp)
        }
        Decision::Seal(cause) => Break(Transition::Seal(cause)),
        Decision::Vacate => Break(Transition::Resign(Condition::LateSeal)),
    }
}

/// When to [`check`] again, or `other` if that is earlier.
pub(crate) fn timers(protocol: &Protocol, cx: &Context<'_>, other: Option<Now>) -> Timers {
    match protocol.detector.next_check(cx, protocol.ballot.current()) {
        Again::At(check) => Timers::at(Some(other.map_or(check, |at| at.min(check)))),
        Again::Idle(timeout) => Timers { at: other, idle: Some(timeout) },
    }
}
