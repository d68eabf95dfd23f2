//! The candidate drives a [`Failover`] from the seal to the campaign, and handles what can go wrong on the way.

use std::ops::ControlFlow::Break;

use bequest_recovery::ballot::{SealRefused, seal_refused};
use bequest_recovery::keeper::{Outcome, Refusal, SessionNumber};
use bequest_recovery::planted;
use bequest_recovery::reader::{Reader, Tail};
use bequest_recovery::store;

use super::catch_up::{self, CatchUp, Progress};
use super::condition::Condition;
use super::detector::Cause;
use super::failover::Failover;
use super::invariants::{self, CHECKS_ALL};
use super::role::{RoleEvent, RoleState, STAY, Step, Timers, Transition, by_default, or_await_repair, or_fail};
use super::state::Protocol;
use super::stored::ballot::VersionedBallot;
use crate::error::{GroupError, NodeError};
use crate::replica::context::{Context, RETRY, RoleCall, StorePurpose, Usage};
use crate::replica::group::shared::Shared;
use crate::replica::liveness::{AWAITS_STATE_MACHINE, Claim};
use crate::replica::status::{ReplicaRole, StoreStatus};
use crate::replica::{Effect, MachineEvent, NodeEffect, Now};

#[derive(Debug)]
pub(crate) struct Candidate {
    failover: Failover,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The seal is in flight. The reads in `ahead` were sent behind it, and count only if this very attempt wins.
    Sealing { ahead: Option<Box<Reader>> },
    /// The seal's outcome is unknown. The candidate sends the seal again at this time.
    Retrying(Now),
    /// ZooKeeper has refused the seal, because the ballot's version has changed. The ballot's nonce will show whether
    /// an earlier attempt of this very seal changed it.
    CheckingWinner,
    /// This node holds the ballot.
    Reading(Box<CatchUp>),
}

impl Candidate {
    pub(crate) fn new(shared: &mut Shared, cx: &mut Context<'_>, cause: Cause) -> Self {
        Self { failover: Failover::seal(shared, cx, cause), stage: Stage::Sealing { ahead: None } }
    }

    fn seal_outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        session: SessionNumber,
        outcome: Outcome,
        ahead: Option<Reader>,
    ) -> Step {
        match outcome {
            Outcome::Ok(_) => self.won(shared, cx, Some(session), ahead),
            Outcome::Refused(refusal) => self.seal_refused(shared, cx, refusal),
            Outcome::Unknown(_) => {
                self.stage = Stage::Retrying(cx.now + RETRY);
                STAY
            }
        }
    }

    fn seal_refused(&mut self, shared: &mut Shared, cx: &mut Context<'_>, refusal: Refusal) -> Step {
        let Shared { protocol, health, .. } = shared;
        let ballot = self.failover.ballot();
        match seal_refused(protocol.info.paths(), ballot.wal(), refusal) {
            SealRefused::Moved => {
                self.stage = Stage::CheckingWinner;
                protocol.reread_ballot(cx);
                STAY
            }
            SealRefused::Superseded => {
                let id = ballot.node;
                let incarnation = ballot.incarnation;
                let error = NodeError::Superseded { id, incarnation, newer: incarnation + 1, address: String::new() };
                cx.push(Effect::Node(NodeEffect::Stop(error)));
                STAY
            }
            SealRefused::BallotMissing => Break(Transition::Fail(protocol.info.ballot_missing())),
            SealRefused::Wal { path } => {
                let what = "the WAL of a term that was never won exists, or its parent is gone".to_owned();
                Break(Transition::Fail(GroupError::Damaged { path, index: 0, what }))
            }
            SealRefused::Other { path, reason } => {
                health.append_refused(cx.now, &Condition::SealRefused { path, reason }.to_string(), reason);
                Break(Transition::Follow)
            }
        }
    }

    /// The seal has succeeded, so the read begins. See [`Failover::read`] for `session` and `ahead`.
    fn won(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        session: Option<SessionNumber>,
        ahead: Option<Reader>,
    ) -> Step {
        let catch_up = or_fail(self.failover.read(shared, cx, session, ahead))?;
        self.stage = Stage::Reading(Box::new(catch_up));
        shared.protocol.observe_ballot(cx, self.failover.ballot().clone());
        // An even newer ballot may have been seen while the outcome was unknown.
        self.ballot_changed(shared, cx)?;
        self.resign_if_stopping(&shared.protocol, cx)
    }

    /// Acts on a stop that was requested during a seal or an installation, which cannot be cancelled.
    fn resign_if_stopping(&mut self, protocol: &Protocol, cx: &Context<'_>) -> Step {
        if cx.facts.shutting_down || protocol.is_leaving {
            self.give_up_leadership()?;
        }
        STAY
    }

    /// Another node has taken the ballot.
    fn lost(&mut self, protocol: &mut Protocol) -> Step {
        if let Stage::Reading(catch_up) = &mut self.stage {
            if catch_up.outlives_ballot() {
                return Break(Transition::FinishRestore(Box::new(catch_up.take_as_observer())));
            }
            if !catch_up.is_restoring() {
                protocol.hints.set_pass_interrupted(true);
            }
        }
        Break(Transition::Deposed)
    }

    fn replay_and_campaign(&mut self, shared: &mut Shared, cx: &mut Context<'_>, mut tail: Box<Tail>) -> Step {
        if let Err(error) = self.failover.replay(shared, cx, &mut tail) {
            return Break(Transition::Stop(error));
        }
        if !self.failover.campaign(&mut shared.protocol, cx) {
            return Break(Transition::Resign(Condition::Ineligible));
        }
        Break(Transition::Lead(Box::new(self.failover.clone()), tail))
    }

    /// The running catch-up. There is one exactly while this candidate knows that it holds the ballot.
    fn catch_up(&self) -> Option<&CatchUp> {
        match &self.stage {
            Stage::Reading(catch_up) => Some(catch_up),
            Stage::Sealing { .. } | Stage::Retrying(_) | Stage::CheckingWinner => None,
        }
    }
}

impl RoleState for Candidate {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Candidate
    }

    fn store_status(&self) -> StoreStatus {
        self.catch_up().map(CatchUp::store_status).unwrap_or_default()
    }

    fn held_ballot(&self) -> Option<&VersionedBallot> {
        match self.stage {
            Stage::Reading(_) => Some(self.failover.ballot()),
            Stage::Sealing { .. } | Stage::Retrying(_) | Stage::CheckingWinner => None,
        }
    }

    fn claim(&self, _: &Protocol, _: &Context<'_>) -> Option<Claim> {
        self.catch_up().map(|catch_up| Claim::Candidate { progress: catch_up.progress() })
    }

    /// While the state machine works on a restore, the answer says so, because a peer with a worse state must not take
    /// the ballot then. The heartbeats still stop, so that no peer postpones its own restore for a state machine that
    /// hangs.
    fn answer(&self, protocol: &Protocol, cx: &Context<'_>) -> Option<Claim> {
        let catch_up = self.catch_up()?;
        if catch_up.awaits_state_machine() && !planted!(InstallingIsNoProgress) {
            return Some(Claim::Candidate { progress: AWAITS_STATE_MACHINE + catch_up.progress() });
        }
        self.claim(protocol, cx)
    }

    fn memory(&self, cx: &Context<'_>) -> Usage {
        self.catch_up().map(|catch_up| catch_up.memory(cx)).unwrap_or_default()
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if planted!(ReadBeforeSeal) {
            let catch_up = self.failover.read(shared, cx, cx.facts.session, None);
            self.stage = Stage::Reading(Box::new(catch_up.expect("the log was drained before the seal")));
            return;
        }
        self.failover.send_seal(&shared.protocol, cx);
        let ahead = catch_up::read_ahead(shared, cx, self.failover.authority());
        self.stage = Stage::Sealing { ahead: Some(Box::new(ahead)) };
    }

    fn leave(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Stage::Reading(catch_up) = &mut self.stage {
            catch_up.cancel_restore(&mut shared.protocol, cx);
        }
    }

    fn timers(&self, _: &Shared, cx: &Context<'_>) -> Timers {
        match &self.stage {
            Stage::Sealing { .. } | Stage::CheckingWinner => Timers::default(),
            Stage::Retrying(at) => Timers::at(Some(*at)),
            Stage::Reading(catch_up) => Timers { at: catch_up.retry_at(cx), idle: catch_up.idle_timeout(cx) },
        }
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(shared, cx)?,
            RoleEvent::Outcome { call, session, outcome } => self.outcome(shared, cx, call, session, outcome)?,
            RoleEvent::StoreReply { purpose, reply } => self.store_reply(shared, cx, purpose, reply)?,
            RoleEvent::BallotChanged => self.ballot_changed(shared, cx)?,
            RoleEvent::BallotReadEnded => self.ballot_read_ended(cx),
            RoleEvent::GiveUpLeadership => self.give_up_leadership()?,
            RoleEvent::Machine(event) => self.machine_event(shared, cx, event)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    /// Proposals wait for the first segment, as long as nothing but ZooKeeper's next answer delays it.
    fn accepts_proposals(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let on_fast_path = match &self.stage {
            Stage::Sealing { .. } => true,
            Stage::Retrying(_) | Stage::CheckingWinner => false,
            Stage::Reading(catch_up) => !catch_up.is_restoring() && catch_up.retry_at(cx).is_none(),
        };
        on_fast_path && cx.facts.usable() && protocol.may_lead(cx) && protocol.log.is_running()
    }

    fn prepare(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Stage::Reading(catch_up) = &mut self.stage {
            catch_up.install_if_loaded(shared, cx);
            catch_up.replay_early(&mut shared.protocol, cx);
        }
    }

    fn process_ready(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if self.catch_up().is_some_and(CatchUp::blocks_apply) {
            return STAY;
        }
        or_fail(shared.protocol.process_ready(cx))
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_not_leading(&shared.protocol);
        if CHECKS_ALL {
            // I2: the candidate gives up when it sees a newer ballot, and reads only once its seal has won.
            let own = self.failover.ballot().version;
            let seen = shared.protocol.ballot.current().version;
            match self.catch_up() {
                Some(catch_up) => {
                    assert_eq!(seen, own, "reads under a ballot that is not the newest");
                    assert!(!catch_up.is_observer(), "holds the ballot, but reads as an observer");
                }
                None => assert!(seen < own, "still seals, although the ballot has changed: own={own} seen={seen}"),
            }
        }
    }
}

// The handlers of events.
impl Candidate {
    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        match &mut self.stage {
            Stage::Retrying(at) if cx.now >= *at && cx.facts.usable() => {
                self.stage = Stage::Sealing { ahead: None };
                self.failover.send_seal(&shared.protocol, cx);
            }
            Stage::Reading(catch_up) => catch_up.tick(shared, cx),
            _ => {}
        }
        STAY
    }

    fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Step {
        match &mut self.stage {
            Stage::Sealing { ahead } => {
                // Outcomes arrive in order, so a read that ends before the seal must have failed. In that case the
                // read-ahead is dropped.
                let ahead = ahead.take().map(|reader| *reader);
                if call == RoleCall::Seal {
                    self.seal_outcome(shared, cx, session, outcome, ahead)?;
                }
                STAY
            }
            Stage::Retrying(_) | Stage::CheckingWinner => STAY,
            Stage::Reading(catch_up) => {
                match or_await_repair(catch_up.outcome(shared, cx, call, session, outcome), shared)? {
                    Progress::Pending => STAY,
                    Progress::Fenced => self.lost(&mut shared.protocol),
                    Progress::Denied => Break(Transition::Resign(Condition::AccessDenied { path: None })),
                    Progress::Read(tail) => {
                        self.failover.read_ended(cx, &tail);
                        match or_await_repair(catch_up.restore_if_needed(shared, cx, tail), shared)? {
                            Some(tail) => self.replay_and_campaign(shared, cx, tail),
                            None => STAY,
                        }
                    }
                }
            }
        }
    }

    fn store_reply(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        purpose: StorePurpose,
        reply: store::Reply,
    ) -> Step {
        let Stage::Reading(catch_up) = &mut self.stage else { return STAY };
        let Some(tail) = or_fail(catch_up.store_reply(shared, cx, purpose, reply))? else { return STAY };
        self.replay_and_campaign(shared, cx, tail)
    }

    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        let ours = self.failover.ballot();
        let seen = shared.protocol.ballot.current();
        if seen.version > ours.version {
            self.lost(&mut shared.protocol)
        } else if seen.version < ours.version || self.held_ballot().is_some() {
            STAY
        } else if seen.nonce == ours.nonce || planted!(AnyBallotIsOwn) {
            // An earlier attempt of the seal has won. The plain read that showed this cannot open the pass, because its
            // session may lag (I1).
            self.won(shared, cx, None, None)
        } else {
            self.lost(&mut shared.protocol)
        }
    }

    /// If the read has not shown who won, the candidate repeats its seal.
    fn ballot_read_ended(&mut self, cx: &Context<'_>) {
        if matches!(self.stage, Stage::CheckingWinner) {
            self.stage = Stage::Retrying(cx.now + RETRY);
        }
    }

    fn give_up_leadership(&mut self) -> Step {
        if self.catch_up().is_some_and(CatchUp::is_cancellable) {
            return Break(Transition::Resign(Condition::HandedOver));
        }
        STAY
    }

    fn machine_event(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: MachineEvent) -> Step {
        let Stage::Reading(catch_up) = &mut self.stage else { return STAY };
        match or_fail(catch_up.machine_event(shared, cx, event))? {
            Some(tail) => self.replay_and_campaign(shared, cx, tail),
            None => self.resign_if_stopping(&shared.protocol, cx),
        }
    }
}
