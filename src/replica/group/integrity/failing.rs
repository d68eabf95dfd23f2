//! A replica that has failed stores the cause in ZooKeeper before it reports its stop, at which a service exits.

use std::ops::ControlFlow::Break;
use std::time::Duration;

use crate::error::GroupError;
use crate::replica::Now;
use crate::replica::context::Context;
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::invariants::{self, CHECKS_ALL};
use crate::replica::group::protocol::role::{RoleState, STAY, Step, Timers, Transition};
use crate::replica::group::shared::Shared;
use crate::replica::status::ReplicaRole;

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Failing {
    error: GroupError,
    deadline: Now,
}

impl Failing {
    pub(crate) fn new(cx: &Context<'_>, error: GroupError) -> Self {
        Self { error, deadline: cx.now + TIMEOUT }
    }
}

impl RoleState for Failing {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Resigning
    }

    fn start(&mut self, shared: &mut Shared, _: &mut Context<'_>) {
        shared.protocol.set_condition(Condition::Failed(self.error.clone()));
    }

    fn absorb_failure(&mut self, _: &GroupError) -> bool {
        true
    }

    fn timers(&self, _: &Shared, _: &Context<'_>) -> Timers {
        Timers::at(Some(self.deadline))
    }

    fn process_ready(&mut self, _: &mut Shared, _: &mut Context<'_>) -> Step {
        STAY
    }

    fn flush(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if shared.integrity.notes.are_stored() || !cx.facts.usable() || cx.now >= self.deadline {
            return Break(Transition::Halt(self.error.clone()));
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(&shared.protocol);
        if CHECKS_ALL {
            // If the failure were not noted yet, the replica's stop would note it, and lead back to this role.
            assert!(shared.integrity.has_failed, "stores a failure that has not been noted");
        }
    }
}
