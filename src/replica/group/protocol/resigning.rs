//! A resigning replica marks its ballot as vacant, so that another node can take over without a timeout.

use std::ops::ControlFlow::Break;

use bequest_recovery::ballot::vacate;
use bequest_recovery::keeper::{Outcome, Reason, Refusal, Request, SessionNumber, Urgency};

use super::invariants::{self, CHECKS_ALL};
use super::role::{RoleState, Step, Timers, Transition, STAY};
use super::stored::ballot::VersionedBallot;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall, RETRY};
use crate::replica::group::health::condition::Condition;
use crate::replica::group::shared::Shared;
use crate::replica::status::ReplicaRole;
use crate::replica::Now;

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
    pub(crate) fn new(shared: &Shared, ballot: &VersionedBallot, served: bool, then: Option<Transition>) -> Self {
        let request = vacate(shared.info.paths(), ballot, ballot.version, served);
        Self { version: ballot.version, request, in_flight: false, retry_at: None, then }
    }

    fn send_if_due(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        if !self.in_flight && cx.facts.usable() && self.retry_at.is_none_or(|at| cx.now >= at) {
            self.in_flight = true;
            self.retry_at = None;
            shared.info.call(cx, Urgency::Urgent, RoleCall::Vacate, self.request.clone());
        }
    }

    fn finish(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if let Some(transition) = self.then.take() {
            return Break(transition);
        }
        shared.detector.back_off_after_resigning(cx);
        shared.reread_ballot(cx);
        Break(Transition::Follow)
    }
}

impl RoleState for Resigning {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Resigning
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.send_if_due(shared, cx);
    }

    fn absorb_failure(&mut self, error: &GroupError) -> bool {
        self.then = Some(Transition::Stop(error.clone()));
        true
    }

    fn timers(&self, _: &Shared, _: &Context<'_>) -> Timers {
        Timers::at(self.retry_at)
    }

    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        self.send_if_due(shared, cx);
        STAY
    }

    fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        _: RoleCall,
        _: SessionNumber,
        outcome: Outcome,
    ) -> Step {
        self.in_flight = false;
        let delay = match outcome {
            // Whether an earlier attempt or another node changed the ballot, this node no longer holds it.
            Outcome::Ok(_) | Outcome::Refused(Refusal { reason: Reason::BadVersion | Reason::NoNode, .. }) => {
                return self.finish(shared, cx);
            }
            Outcome::Unknown(_) => RETRY,
            Outcome::Refused(refusal) => {
                shared.status.set_condition(Condition::VacateRefused(refusal.reason));
                cx.config.poll
            }
        };
        self.retry_at = Some(cx.now + delay);
        STAY
    }

    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if shared.ballot.current().version > self.version {
            return self.finish(shared, cx);
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(shared);
        if CHECKS_ALL {
            // Any newer ballot ends the role.
            assert_eq!(shared.ballot.version(), Some(self.version), "vacates a ballot that is not the newest");
            assert!(!self.in_flight || self.retry_at.is_none(), "a retry is planned for a request in flight");
        }
    }
}
