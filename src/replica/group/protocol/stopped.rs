//! A stopped replica rejects every call (I6), until the next join replaces it.

use super::invariants::{self, CHECKS_ALL};
use super::role::{RoleState, Step, STAY};
use crate::error::{GroupError, ProposeError, ReadError, RebuildError};
use crate::replica::context::Context;
use crate::replica::group::health::status_publisher::RoleStatus;
use crate::replica::group::shared::Shared;
use crate::replica::group::step_end;
use crate::replica::status::ReplicaRole;
use crate::replica::{Effect, GroupEffect, Token};

#[derive(Debug)]
pub(crate) struct Stopped {
    error: GroupError,
}

impl Stopped {
    pub(crate) fn new(error: GroupError) -> Self {
        Self { error }
    }
}

impl RoleState for Stopped {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Stopped
    }

    fn status(&self, _: &Context<'_>) -> RoleStatus<'_> {
        RoleStatus { error: self.error(), ..RoleStatus::new(self.kind()) }
    }

    fn error(&self) -> Option<&GroupError> {
        Some(&self.error)
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        shared.forwarder.writes.abandon_attempts(cx);
        shared.forwarder.writes.reject_unsent(cx, &ProposeError::Stopped(self.error.clone()));
        shared.forwarder.reads.reject_all(cx, &ReadError::Stopped(self.error.clone()));
        shared.rebuild.end(cx, Err(RebuildError::Stopped(self.error.clone())));
        if shared.info.is_identified() {
            shared.detector.end_challenges(&shared.info);
        }
        step_end::make_known(shared, cx, self);
        cx.push(Effect::Group(shared.info.number(), GroupEffect::Stop(self.error.clone())));
    }

    fn absorb_failure(&mut self, _: &GroupError) -> bool {
        true
    }

    fn read(&mut self, _: &mut Shared, _: &mut Context<'_>, _: Token) -> Result<(), ReadError> {
        Err(ReadError::Stopped(self.error.clone()))
    }

    fn process_ready(&mut self, _: &mut Shared, _: &mut Context<'_>) -> Step {
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(shared);
        if CHECKS_ALL {
            // Nothing would ever answer these callers.
            assert!(shared.forwarder.is_idle(), "a stopped replica holds forwarded calls");
            assert!(!shared.rebuild.is_running(), "a stopped replica is being rebuilt");
        }
    }
}
