//! A replica whose state is suspect waits for a fresh snapshot from the leader. `group/integrity/rebuild.rs` has all steps.
//!
//! The replica takes no entries meanwhile. The snapshot is therefore ahead of its state, whose index never goes back (I5).
//! The replica still watches the leader, and takes over with its old state if that fails.
//!
//! A state is discarded without an operator only if the notes prefer the leader's, or if a copy of it fails verification
//! now. An earlier fault of a copy may have passed.

use std::ops::ControlFlow::Break;
use std::time::Duration;

use bequest_recovery::planted;

use crate::replica::context::Context;
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::invariants::{self, CHECKS_ALL};
use crate::replica::group::protocol::leader_watch;
use crate::replica::group::protocol::role::{RoleEvent, RoleState, STAY, Step, Timers, Transition, by_default};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;
use crate::replica::message::{ForwardBody, FreshSnapshot};
use crate::replica::status::ReplicaRole;
use crate::replica::{MachineEffect, MachineEvent, NodeId, Now};

/// The request is repeated, because a message may be lost and a new leader does not know of it.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Rebuilding {
    /// Distinguishes the answers to this request from those to an earlier one.
    nonce: u64,
    request_at: Now,
    /// Why the leader's snapshot does not advance.
    problem: Option<String>,
    /// The copy of this replica's own state that is being verified. Its chunks are dropped.
    check: Option<u64>,
}

impl Rebuilding {
    pub(crate) fn new(cx: &mut Context<'_>) -> Self {
        Self { nonce: cx.random.next(), request_at: cx.now, problem: None, check: None }
    }

    /// Like [`new`](Self::new), but keeps a state that is sound, unless an operator or a report speaks against it.
    pub(crate) fn checked(shared: &mut Shared, cx: &mut Context<'_>) -> Self {
        let Shared { protocol, integrity, .. } = shared;
        let is_outranked =
            protocol.ballot().other_leader(cx).is_some_and(|leader| integrity.is_outranked_by(leader.node));
        let is_at_risk = protocol.apply().applied() > 0 && !integrity.rebuild.is_requested() && !is_outranked;
        if !is_at_risk || planted!(RebuildNeedsNoEvidence) {
            return Self::new(cx);
        }
        let upload = protocol.snapshots_mut().next_upload_id();
        cx.machine(protocol.info().number(), MachineEffect::SnapshotTake { upload, credit: 1, compresses: false });
        Self { check: Some(upload), ..Self::new(cx) }
    }

    fn request(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        let Shared { protocol, integrity, .. } = shared;
        self.request_at = cx.now + REQUEST_INTERVAL;
        if self.check.is_some() {
            integrity.rebuild.progressed(cx);
        } else if let Some(leader) = protocol.ballot().other_leader(cx) {
            protocol.info().forward(cx, leader.node, ForwardBody::SnapshotRequest(self.nonce));
        }
    }
}

fn give_up(shared: &mut Shared, cx: &mut Context<'_>, cause: &str) -> Step {
    shared.integrity.rebuild.interrupt(cx, cause);
    shared.protocol.clear_condition();
    Break(Transition::Follow)
}

impl RoleState for Rebuilding {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Starting
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        shared.protocol.set_condition(Condition::Rebuilding);
        shared.integrity.rebuild.progressed(cx);
        self.request(shared, cx);
    }

    fn leave(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if let Some(upload) = self.check.take() {
            cx.machine(shared.protocol.info().number(), MachineEffect::SnapshotAbandon { upload });
        }
    }

    fn timers(&self, shared: &Shared, cx: &Context<'_>) -> Timers {
        leader_watch::timers(&shared.protocol, cx, Some(self.request_at))
    }

    fn is_blocked(&self, _: &Protocol, _: &Context<'_>) -> bool {
        false
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(shared, cx)?,
            RoleEvent::BallotChanged => self.check_leader(shared, cx)?,
            RoleEvent::CheckLeader => self.check_leader(shared, cx)?,
            RoleEvent::SnapshotReply(peer, reply) => self.snapshot_reply(shared, cx, peer, reply)?,
            RoleEvent::Machine(event) => self.machine_event(shared, cx, event)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(&shared.protocol);
        if CHECKS_ALL {
            // Otherwise no timeout would end the wait (I8).
            assert!(shared.integrity.rebuild.is_running(), "waits for the snapshot of a rebuild that has ended");
        }
    }
}

// The handlers of events.
impl Rebuilding {
    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        self.check_leader(shared, cx)?;
        if shared.integrity.leader_is_reported(&shared.protocol, cx) {
            return give_up(shared, cx, "the leader's state is corrupt");
        }
        if shared.integrity.rebuild.is_overdue(cx) {
            let silent = "the leader does not answer the request for a snapshot";
            return give_up(shared, cx, self.problem.as_deref().unwrap_or(silent));
        }
        if cx.now >= self.request_at {
            self.request(shared, cx);
        }
        STAY
    }

    fn check_leader(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        leader_watch::check(shared, cx)
    }

    fn snapshot_reply(&mut self, shared: &mut Shared, cx: &Context<'_>, peer: NodeId, reply: FreshSnapshot) -> Step {
        if reply.nonce != self.nonce && !planted!(AnySnapshotIsFresh) {
            return STAY;
        }
        self.problem = reply.problem.map(|problem| format!("node {} cannot publish a snapshot: {problem}", peer.0));
        if self.problem.is_none() {
            shared.integrity.rebuild.progressed(cx);
        }
        let Some(index) = reply.index else { return STAY };
        shared.integrity.rebuild.published(index);
        Break(Transition::CatchUp)
    }

    fn machine_event(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: MachineEvent) -> Step {
        match event {
            MachineEvent::SnapshotChunk { upload, .. } if self.check == Some(upload) => {
                cx.machine(shared.protocol.info().number(), MachineEffect::SnapshotCredit { upload, credit: 1 });
            }
            MachineEvent::SnapshotEnd { upload } | MachineEvent::SnapshotFailed { upload, .. }
                if self.check == Some(upload) =>
            {
                self.check = None;
                if !shared.integrity.rebuild.has_evidence() {
                    return give_up(shared, cx, "the state is not known to be corrupt");
                }
                self.request(shared, cx);
            }
            _ => {}
        }
        STAY
    }
}
