//! A resigning replica marks its ballot as vacant, so that another node can take over without a timeout.

use std::ops::ControlFlow::Break;

use bequest_recovery::ballot::vacate;
use bequest_recovery::keeper::{Outcome, Reason, Refusal, Request, Urgency};

use super::condition::Condition;
use super::invariants::{self, CHECKS_ALL};
use super::role::{RoleEvent, RoleState, STAY, Step, Timers, Transition, by_default};
use super::state::Protocol;
use super::stored::ballot::VersionedBallot;
use crate::error::GroupError;
use crate::replica::Now;
use crate::replica::context::{Context, RETRY, RoleCall};
use crate::replica::group::shared::Shared;
use crate::replica::status::ReplicaRole;

#[derive(Debug)]
pub(crate) struct Resigning {
    /// The version of the ballot that is being vacated.
    version: i32,
    request: Request,
    in_flight: bool,
    retry_at: Option<Now>,
    /// What happens instead of following.
    then: Option<Transition>,
}

impl Resigning {
    /// `served` says whether anything was committed under the ballot.
    pub(crate) fn new(protocol: &Protocol, ballot: &VersionedBallot, served: bool, then: Option<Transition>) -> Self {
        let request = vacate(protocol.info.paths(), ballot, ballot.version, served);
        Self { version: ballot.version, request, in_flight: false, retry_at: None, then }
    }

    fn send_if_due(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        if !self.in_flight && cx.facts.usable() && self.retry_at.is_none_or(|at| cx.now >= at) {
            self.in_flight = true;
            self.retry_at = None;
            protocol.info.call(cx, Urgency::Urgent, RoleCall::Vacate, self.request.clone());
        }
    }

    fn finish(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Step {
        if let Some(transition) = self.then.take() {
            return Break(transition);
        }
        protocol.detector.back_off_after_resigning(cx);
        protocol.reread_ballot(cx);
        Break(Transition::Follow)
    }
}

impl RoleState for Resigning {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Resigning
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.send_if_due(&shared.protocol, cx);
    }

    fn absorb_failure(&mut self, error: &GroupError) -> bool {
        self.then = Some(Transition::Stop(error.clone()));
        true
    }

    fn timers(&self, _: &Shared, _: &Context<'_>) -> Timers {
        Timers::at(self.retry_at)
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        let Shared { protocol, .. } = shared;
        match event {
            RoleEvent::Tick => self.tick(protocol, cx)?,
            RoleEvent::Outcome { outcome, .. } => self.outcome(protocol, cx, outcome)?,
            RoleEvent::BallotChanged => self.ballot_changed(protocol, cx)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(&shared.protocol);
        if CHECKS_ALL {
            // Any newer ballot ends the role.
            assert_eq!(shared.protocol.ballot.version(), Some(self.version), "vacates a ballot that is not the newest");
            assert!(!self.in_flight || self.retry_at.is_none(), "a retry is planned for a request in flight");
        }
    }
}

// The handlers of events.
impl Resigning {
    fn tick(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Step {
        self.send_if_due(protocol, cx);
        STAY
    }

    fn outcome(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, outcome: Outcome) -> Step {
        self.in_flight = false;
        let delay = match outcome {
            // Whether an earlier attempt or another node changed the ballot, this node no longer holds it.
            Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion | Reason::NoNode, .. }) => {
                return self.finish(protocol, cx);
            }
            Outcome::Unknown(_) => RETRY,
            Outcome::Refused(refusal) => {
                protocol.set_condition(Condition::VacateRefused(refusal.reason));
                cx.config.poll
            }
        };
        self.retry_at = Some(cx.now + delay);
        STAY
    }

    fn ballot_changed(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Step {
        if protocol.ballot.current().version > self.version {
            return self.finish(protocol, cx);
        }
        STAY
    }
}
