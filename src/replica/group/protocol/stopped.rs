//! A stopped replica rejects every call (I6), until the next join replaces it.

use super::invariants::{self, CHECKS_ALL};
use super::role::{RoleState, RoleStatus, STAY, Step};
use super::state::Protocol;
use crate::error::{GroupError, ProposeError, ReadError};
use crate::replica::context::Context;
use crate::replica::group::shared::Shared;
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
        shared.protocol.forwarder.writes.abandon_attempts(cx);
        shared.protocol.forwarder.writes.reject_unsent(cx, &ProposeError::Stopped(self.error.clone()));
        shared.protocol.forwarder.reads.reject_all(cx, &ReadError::Stopped(self.error.clone()));
        shared.integrity.replica_stopped(cx, &self.error);
        if shared.protocol.info.is_identified() {
            shared.protocol.detector.end_challenges(&shared.protocol.info);
        }
        shared.make_known(cx, self);
        cx.push(Effect::Group(shared.protocol.info.number(), GroupEffect::Stop(self.error.clone())));
    }

    fn absorb_failure(&mut self, _: &GroupError) -> bool {
        true
    }

    fn read(&mut self, _: &mut Protocol, _: &mut Context<'_>, _: Token) -> Result<(), ReadError> {
        Err(ReadError::Stopped(self.error.clone()))
    }

    fn process_ready(&mut self, _: &mut Shared, _: &mut Context<'_>) -> Step {
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        let Shared { protocol, integrity, .. } = shared;
        invariants::check_passive(protocol);
        if CHECKS_ALL {
            // Nothing would ever answer these callers.
            assert!(protocol.forwarder.is_idle(), "a stopped replica holds forwarded calls");
            assert!(!integrity.is_rebuilding(), "a stopped replica is being rebuilt");
        }
    }
}
