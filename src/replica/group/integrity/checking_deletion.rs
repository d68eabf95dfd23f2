//! A replica that finds its data missing or replaced asks whether the group was deleted, before it reports corruption.
//!
//! A deletion removes the group's data, and a reuse of its name also replaces the anchor and the genesis. A replica can
//! notice any of that before it has read the ballot, which has the tombstone.

use std::ops::ControlFlow::Break;

use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request, SessionNumber, Urgency};
use bequest_recovery::planted;
use bequest_recovery::record::{self, Ballot, Uuid};

use crate::error::GroupError;
use crate::replica::Now;
use crate::replica::context::{Context, RETRY, RoleCall};
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::invariants;
use crate::replica::group::protocol::role::{RoleEvent, RoleState, STAY, Step, Timers, Transition, by_default};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::status::ReplicaRole;

#[derive(Debug)]
pub(crate) struct CheckingDeletion {
    uuid: Uuid,
    /// The cause of the stop if the group has no tombstone.
    error: GroupError,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    RetryAt(Now),
    /// A server may lag, so a transaction precedes the read. Whether its check passes does not matter.
    Syncing,
    Reading(SessionNumber),
}

impl CheckingDeletion {
    /// The group whose deletion would explain the error, or `None` if the replica should stop without checking.
    pub(crate) fn suspected_group(protocol: &Protocol, error: &GroupError) -> Option<Uuid> {
        if planted!(DeletionIsDamage) {
            return None;
        }
        match error {
            GroupError::OtherGroup { local, .. } => Some(*local),
            GroupError::Damaged { .. } | GroupError::ObjectUnreadable { .. } if protocol.info().is_identified() => {
                Some(protocol.info().uuid())
            }
            _ => None,
        }
    }

    pub(crate) fn new(cx: &Context<'_>, uuid: Uuid, error: GroupError) -> Self {
        Self { uuid, error, stage: Stage::RetryAt(cx.now) }
    }

    fn sync_if_due(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        if cx.facts.usable() && matches!(self.stage, Stage::RetryAt(at) if cx.now >= at) {
            self.stage = Stage::Syncing;
            let check = Op::Check { path: protocol.info().paths().ballot(), version: 0 };
            protocol.info().call(cx, Urgency::Normal, RoleCall::Tombstone, Request::Multi(vec![check]));
        }
    }

    /// The error to stop with: `Deleted` if the ballot has the group's tombstone, and the original error otherwise.
    fn cause(&self, protocol: &Protocol, ballot: &Outcome) -> GroupError {
        let Outcome::Ok(Reply::Data(Some((bytes, _)))) = ballot else { return self.error.clone() };
        if record::open::<Ballot>(bytes, None).is_ok_and(|ballot| ballot.has_tombstone(self.uuid)) {
            return GroupError::Deleted { name: protocol.info().name().to_owned(), uuid: self.uuid };
        }
        self.error.clone()
    }
}

impl RoleState for CheckingDeletion {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Starting
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        shared.protocol.set_condition(Condition::CheckingDeletion);
        self.sync_if_due(&shared.protocol, cx);
    }

    fn absorb_failure(&mut self, _: &GroupError) -> bool {
        true
    }

    fn timers(&self, _: &Shared, _: &Context<'_>) -> Timers {
        match self.stage {
            Stage::RetryAt(at) => Timers::at(Some(at)),
            Stage::Syncing | Stage::Reading(_) => Timers::default(),
        }
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(&mut shared.protocol, cx)?,
            RoleEvent::Outcome { session, outcome, .. } => self.outcome(&mut shared.protocol, cx, session, outcome)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn process_ready(&mut self, _: &mut Shared, _: &mut Context<'_>) -> Step {
        STAY
    }

    fn flush(&mut self, _: &mut Shared, _: &mut Context<'_>) -> Step {
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(&shared.protocol);
    }
}

// The handlers of events.
impl CheckingDeletion {
    fn tick(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Step {
        self.sync_if_due(protocol, cx);
        STAY
    }

    fn outcome(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Step {
        match (self.stage, &outcome) {
            // As in a read pass, denied access is a configuration error at startup. A replica that has run waits for
            // access.
            (_, Outcome::Refused(Refusal { reason: Reason::NoAuth, .. })) => {
                if !protocol.log().is_running() {
                    return Break(Transition::Halt(GroupError::Denied { path: protocol.info().paths().ballot() }));
                }
                self.stage = Stage::RetryAt(cx.now + cx.config.poll);
            }
            (Stage::Syncing, Outcome::Ok(_) | Outcome::Refused(_)) => {
                self.stage = Stage::Reading(session);
                let read = Request::Get { path: protocol.info().paths().ballot(), watch: false };
                protocol.info().call(cx, Urgency::Normal, RoleCall::Tombstone, read);
            }
            (Stage::Reading(synced), Outcome::Ok(_) | Outcome::Refused(_)) if synced == session => {
                return Break(Transition::Halt(self.cause(protocol, &outcome)));
            }
            _ => self.stage = Stage::RetryAt(cx.now + RETRY),
        }
        STAY
    }
}
