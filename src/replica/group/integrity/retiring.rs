//! A replica that has found ZooKeeper rolled back retires its group before it stops (I6).
//!
//! Its peers may have no evidence of the rollback, and would serve a history that lacks acknowledged writes. The
//! retirement is an ordinary change of the configuration, so it fences any leader, and no node seals after it.

use std::ops::ControlFlow::Break;

use bequest_recovery::configuration::Configuration;
use bequest_recovery::history::Cause;
use bequest_recovery::keeper::{Op, Outcome, Reason, Refusal, Reply, Request, Stat, Urgency};
use bequest_recovery::planted;
use bequest_recovery::record::{self, Ballot};
use bytes::Bytes;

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
pub(crate) struct Retiring {
    error: GroupError,
    cause: Cause,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    RetryAt(Now),
    /// A transaction asks for the segment that the read pass has missed. The ensemble's leader decides transactions, so this
    /// does not depend on the node's own server.
    Checking,
    /// The ensemble has that segment. If the node's server still lacks it, that server is damaged, and nothing was rolled
    /// back.
    Comparing,
    Reading,
    /// A transaction on the version that was read is in flight.
    Writing,
}

impl Retiring {
    /// Returns the role for a replica that stops with `error`, if that is its own evidence of a rollback.
    pub(crate) fn after(protocol: &Protocol, cx: &Context<'_>, error: &GroupError) -> Option<Self> {
        if !protocol.info().is_identified() || planted!(RollbackIsKeptSecret) {
            return None;
        }
        let cause = Cause::Rollback(error.rollback(cx.config.node.0)?);
        Some(Self { error: error.clone(), cause, stage: Stage::RetryAt(cx.now) })
    }

    fn begin_if_due(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        if !cx.facts.usable() || !matches!(self.stage, Stage::RetryAt(at) if cx.now >= at) {
            return;
        }
        match protocol.missed_segment() {
            Some(path) => {
                self.send(protocol, cx, Stage::Checking, Request::Multi(vec![Op::Check { path, version: 0 }]));
            }
            None => self.read_ballot(protocol, cx),
        }
    }

    fn read_ballot(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let read = Request::Get { path: protocol.info().paths().ballot(), watch: false };
        self.send(protocol, cx, Stage::Reading, read);
    }

    fn send(&mut self, protocol: &Protocol, cx: &mut Context<'_>, stage: Stage, request: Request) {
        self.stage = stage;
        protocol.info().call(cx, Urgency::Urgent, RoleCall::Retire, request);
    }

    fn outcome(&mut self, protocol: &Protocol, cx: &mut Context<'_>, outcome: Outcome) -> Step {
        match (self.stage, outcome) {
            (Stage::Checking, Outcome::Ok(_)) if let Some(path) = protocol.missed_segment() => {
                self.send(protocol, cx, Stage::Comparing, Request::Exists { path, watch: false });
            }
            // Either no server has the segment, or it has been written since the read pass.
            (Stage::Checking, Outcome::Refused(_)) | (Stage::Comparing, Outcome::Ok(Reply::Stat(Some(_)))) => {
                self.read_ballot(protocol, cx);
            }
            (Stage::Reading, Outcome::Ok(Reply::Data(Some((bytes, stat))))) => {
                let Some(op) = self.operation(protocol, cx, &bytes, stat) else { return self.halt() };
                self.send(protocol, cx, Stage::Writing, Request::Multi(vec![op]));
            }
            (_, Outcome::Unknown(_) | Outcome::Refused(Refusal { op: 0, reason: Reason::BadVersion })) => {
                self.stage = Stage::RetryAt(cx.now + RETRY);
            }
            // The group is retired, only this node's server is damaged, the ballot is gone, or ZooKeeper refuses this node.
            (_, Outcome::Ok(_) | Outcome::Refused(_)) => return self.halt(),
        }
        STAY
    }

    /// Returns the operation that succeeds only if the group is retired afterwards, or `None` if it is not to be retired.
    fn operation(&self, protocol: &Protocol, cx: &Context<'_>, bytes: &Bytes, stat: Stat) -> Option<Op> {
        let info = protocol.info();
        let ballot = record::open::<Ballot>(bytes, Some(info.uuid())).ok().filter(|ballot| !ballot.is_deleted())?;
        let path = info.paths().ballot();
        if self.cause.is_recorded_in(&ballot) {
            return Some(Op::Check { path, version: stat.version });
        }
        let members = Vec::from_iter(info.voters().iter().map(|node| node.0));
        let mut config = ballot.config.clone().unwrap_or_else(|| Configuration::new(&members, info.limits().clone()));
        self.cause.record_in(&mut config);
        let data = record::seal(&ballot.changed(config, cx.config.nonce));
        Some(Op::Set { path, data, version: stat.version })
    }

    fn halt(&self) -> Step {
        Break(Transition::Halt(self.error.clone()))
    }
}

impl RoleState for Retiring {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Starting
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        shared.protocol.set_condition(Condition::Failed(self.error.clone()));
        self.begin_if_due(&shared.protocol, cx);
    }

    fn absorb_failure(&mut self, _: &GroupError) -> bool {
        true
    }

    fn timers(&self, _: &Shared, _: &Context<'_>) -> Timers {
        match self.stage {
            Stage::RetryAt(at) => Timers::at(Some(at)),
            _ => Timers::default(),
        }
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.begin_if_due(&shared.protocol, cx),
            RoleEvent::Outcome { outcome, .. } => self.outcome(&shared.protocol, cx, outcome)?,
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
