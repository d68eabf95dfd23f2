//! The only place where a replica changes its role.
//!
//! ```text
//!            CaughtUp              Seal                Lead
//! Starting ────────────► Follower ──────► Candidate ─────────► Leader
//!          ◄────────────  ▲    ▲           │     │              │  │
//!            CatchUp      │    └─ Deposed ─┴─────│──────────────┘  │
//!                         │                      ▼ Resign, Fail    │
//!                         └───── Follow ──── Resigning ◄───────────┘
//!                                                │ Stop
//!                                                ▼
//!                                             Stopped
//! ```
//!
//! In a cold start, `Starting` can seal directly. A role that holds no ballot stops without resigning. If stored
//! data is unreadable, `Starting` and `Candidate` go to `AwaitingRepair`, which returns to `Starting` or stops. During
//! a rebuild, `Rebuilding` takes the place of `Follower`, and leads to `Starting`. `Failing` precedes `Stopped` while
//! the cause is stored, and `CheckingDeletion` precedes both if a deletion of the group could be that cause. `Retiring`
//! precedes `Stopped` if the cause is a rollback of ZooKeeper.
//!
//! These transitions are rarer:
//!
//! - A candidate that finds unreadable data resigns, and then enters AwaitingRepair.
//! - A candidate that is deposed before it has ever caught up, or during a restore that it must finish, returns to
//!   Starting.
//! - A starting replica enters Rebuilding if it cannot restore a snapshot, or if its state is suspect.
//! - A rebuilding replica returns to Follower if the rebuild fails, and seals with its old state if the leader dies.
//! - A follower resigns if the ballot names its own process, which happens when one of its seals took effect late.

use std::ops::ControlFlow::Break;
use std::ops::{Deref, DerefMut};

use bequest_recovery::planted;

use super::candidate::Candidate;
use super::condition::Condition;
use super::follower::Follower;
use super::leader::Leader;
use super::resigning::Resigning;
use super::role::{RoleEvent, RoleState, STAY, Step, Transition, or_fail};
use super::starting::Starting;
use super::stopped::Stopped;
use super::stored::ballot::VersionedBallot;
use crate::replica::context::Context;
use crate::replica::group::integrity::{AwaitingRepair, CheckingDeletion, Failing, Rebuilding, Retiring};
use crate::replica::group::shared::Shared;
use crate::replica::status::ReplicaRole;

/// A replica's current role.
#[derive(Debug)]
pub(crate) struct CurrentRole(Box<dyn RoleState>);

impl CurrentRole {
    pub(crate) fn new() -> Self {
        Self(Box::new(Starting::new()))
    }

    /// Whether the replica holds the ballot, or is taking or vacating it.
    pub(crate) fn may_hold_ballot(&self) -> bool {
        matches!(self.kind(), ReplicaRole::Candidate | ReplicaRole::Leader | ReplicaRole::Resigning)
    }

    /// Passes an event to the role, and carries out the transition that it returns.
    pub(crate) fn deliver(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) {
        let step = self.handle(shared, cx, event);
        self.advance(shared, cx, step);
    }

    /// Carries out the transition that a handler has returned, and those that follow from it.
    pub(crate) fn advance(&mut self, shared: &mut Shared, cx: &mut Context<'_>, mut step: Step) {
        while let Break(transition) = step {
            step = self.transition(shared, cx, transition);
        }
    }

    fn transition(&mut self, shared: &mut Shared, cx: &mut Context<'_>, transition: Transition) -> Step {
        match transition {
            Transition::CatchUp => {
                or_fail(shared.protocol.drain_before_pass(cx))?;
                self.enter(Starting::catching_up(), shared, cx);
            }
            Transition::CaughtUp(place) => {
                shared.protocol.apply.set_replay_end(shared.protocol.log.verified().index);
                self.enter(Follower::new(Some(place)), shared, cx);
                shared.protocol.read_ballot(cx);
                // The ballot may be vacant, or name this node's previous incarnation.
                self.handle(shared, cx, RoleEvent::CheckLeader)?;
            }
            Transition::Seal(cause) => {
                // I8: a leader with the old state is better than no leader. The rebuild ends here, or this node's own
                // snapshots would complete it.
                if !planted!(RebuildSurvivesItsSeal) {
                    shared.integrity.interrupt_rebuild(cx, "no other member leads, so this node takes over");
                }
                // I26: the old leader may have stored a divergence just before it failed.
                shared.integrity.refresh_notes();
                or_fail(shared.protocol.drain_before_pass(cx))?;
                self.leave(shared, cx);
                self.enter(Candidate::new(shared, cx, cause), shared, cx);
            }
            Transition::Lead(failover, tail) => self.enter(Leader::new(shared, cx, *failover, &tail), shared, cx),
            Transition::Deposed => {
                shared.protocol.detector.back_off_after_loss(cx);
                self.follow(shared, cx);
                // The target of a leadership transfer does not back off.
                if shared.protocol.detector.is_transfer_target(shared.protocol.ballot.current()) {
                    self.handle(shared, cx, RoleEvent::CheckLeader)?;
                }
            }
            Transition::FinishRestore(catch_up) => {
                shared.protocol.detector.back_off_after_loss(cx);
                // The restore continues as it is, with its requests in flight.
                self.0 = Box::new(Starting::CatchingUp(catch_up));
            }
            Transition::Follow => self.follow(shared, cx),
            Transition::Rebuild => {
                self.leave(shared, cx);
                self.enter(Rebuilding::new(cx), shared, cx);
            }
            Transition::CheckState => self.enter(Rebuilding::checked(shared, cx), shared, cx),
            Transition::Resign(why) => self.resign(shared, cx, why, None),
            Transition::AwaitRepair(error) if self.held_ballot().is_some() => {
                self.resign(shared, cx, Condition::Failed(error.clone()), Some(Transition::AwaitRepair(error)));
            }
            Transition::AwaitRepair(error) => {
                shared.integrity.interrupt_rebuild(cx, &error.to_string());
                self.enter(AwaitingRepair::new(error), shared, cx);
            }
            Transition::Fail(error) if self.absorb_failure(&error) => {}
            // The ballot is not vacated first, because that would invite a peer to serve.
            Transition::Fail(error) if self.held_ballot().is_some() && error.rollback(cx.config.node.0).is_some() => {
                self.step_down(shared, cx, Condition::Failed(error.clone()));
                return Break(Transition::Stop(error));
            }
            Transition::Fail(error) if self.held_ballot().is_some() => {
                let why = match CheckingDeletion::suspected_group(&shared.protocol, &error) {
                    Some(_) => Condition::CheckingDeletion,
                    None => Condition::Failed(error.clone()),
                };
                self.resign(shared, cx, why, Some(Transition::Stop(error)));
            }
            Transition::Fail(error) | Transition::Stop(error) => {
                shared.protocol.reject_batch(cx);
                if let Some(retiring) = Retiring::after(&shared.protocol, cx, &error) {
                    self.enter(retiring, shared, cx);
                } else if let Some(uuid) = CheckingDeletion::suspected_group(&shared.protocol, &error) {
                    self.enter(CheckingDeletion::new(cx, uuid, error), shared, cx);
                } else {
                    return Break(Transition::Halt(error));
                }
            }
            Transition::Halt(error) => {
                shared.protocol.reject_batch(cx);
                if shared.integrity.note_stop(&shared.protocol, &shared.health, &error) {
                    self.enter(Failing::new(cx, error), shared, cx);
                } else {
                    self.enter(Stopped::new(error), shared, cx);
                }
            }
        }
        STAY
    }

    /// Enters the role of a replica that does not hold the ballot, which is usually `Follower`.
    fn follow(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        self.leave(shared, cx);
        shared.protocol.reject_batch(cx);
        if !shared.protocol.log.is_running() {
            self.enter(Starting::catching_up(), shared, cx);
        } else if shared.integrity.is_rebuilding() {
            self.enter(Rebuilding::checked(shared, cx), shared, cx);
        } else {
            self.enter(Follower::new(None), shared, cx);
        }
    }

    /// Stops leading, and vacates the ballot. Afterwards the replica takes the transition `then`, or else follows.
    fn resign(&mut self, shared: &mut Shared, cx: &mut Context<'_>, why: Condition, then: Option<Transition>) {
        let served = self.kind() == ReplicaRole::Leader;
        let ballot = self.step_down(shared, cx, why);
        self.enter(Resigning::new(&shared.protocol, &ballot, served, then), shared, cx);
    }

    /// Stops leading, and returns the ballot that still names this node. The caller must enter another role.
    fn step_down(&mut self, shared: &mut Shared, cx: &mut Context<'_>, why: Condition) -> VersionedBallot {
        // A follower resigns when it finds its own name in the ballot, after a seal that took effect late.
        let ballot = self.held_ballot().unwrap_or(shared.protocol.ballot.current()).clone();
        shared.protocol.set_condition(why);
        shared.protocol.log.step_down(ballot.term);
        self.leave(shared, cx);
        shared.protocol.reject_batch(cx);
        ballot
    }

    /// Replaces the role. The outcomes of the old role's requests will be ignored.
    fn enter(&mut self, role: impl RoleState + 'static, shared: &mut Shared, cx: &mut Context<'_>) {
        shared.protocol.info.ignore_pending_calls();
        cx.calls.packs.release(shared.protocol.info.number());
        self.0 = Box::new(role);
        self.start(shared, cx);
    }
}

impl Deref for CurrentRole {
    type Target = dyn RoleState;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl DerefMut for CurrentRole {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut *self.0
    }
}
