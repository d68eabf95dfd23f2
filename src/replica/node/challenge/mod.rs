//! Liveness probes, or *challenges*, which tell a dead leader from one that is only unreachable.
//!
//! A node that hears nothing from a leader writes a challenge below the leader's registration in ZooKeeper, and the
//! leader's replicas answer there. A partition between the nodes thus causes no failover, while a dead leader gives no
//! answer and is replaced. Safety depends on none of this, because a seal is always safe.
//!
//! Even with fast timers, a follower uses the normal timeouts wherever a delay is to be expected:
//!
//! - before the leader serves;
//! - while the leader uploads a large snapshot with several requests in flight, or with requests that take over 1.5
//!   fast timeouts, because these would delay its answer to a liveness probe;
//! - around a reconnect to ZooKeeper, as long as the leader still sends messages;
//! - while the follower has 8,192 or more unapplied entries, and so could not take over quickly;
//! - during a partition between the nodes, once the leader has answered a liveness probe;
//! - after a leader was deposed within ten election timeouts of taking the ballot.
//!
//! Small snapshots do not suspend the fast timers, because a busy group takes one every second.

mod answering;
mod asking;
mod epoch;
mod predecessor;
mod wait;

use std::time::Duration;

use bequest_recovery::keeper::{Outcome, Request, Urgency};

use crate::replica::context::{ChallengeCall as Call, Context, Owner};
use crate::replica::liveness::Verdict;
use crate::replica::{GroupNumber, NodeId, Now};
use answering::Answering;
pub(super) use answering::Question;
use asking::Asking;
pub(super) use epoch::of_mark as epoch_of_mark;
pub(super) use predecessor::{Fate, Predecessor};

/// A group, a version of its ballot, and the verdict on that ballot's holder.
type Judged = (GroupNumber, i32, Verdict);

/// This node's challenges of its peers, and its answers to theirs.
#[derive(Debug, Default)]
pub(super) struct Challenges {
    pub(super) asking: Asking,
    pub(super) answering: Answering,
}

impl Challenges {
    pub(super) fn forget_peer(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.asking.forget_peer(peer);
        self.answering.forget_peer(cx, peer);
    }

    /// The node has a new connection to ZooKeeper, on which it has no watches.
    pub(super) fn connected(&mut self, cx: &mut Context<'_>) {
        self.asking.connected();
        epoch::connected(cx);
        self.answering.list(cx);
    }

    pub(super) fn changed(&mut self, cx: &mut Context<'_>, path: &str) {
        self.answering.changed(cx, path);
        self.asking.changed(cx, path);
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        if cx.facts.usable() {
            self.answering.tick(cx);
            self.asking.tick(cx);
        }
    }

    pub(super) fn wake_at(&self, poll: Duration) -> Now {
        let poll_at = self.answering.polled_at() + poll;
        self.asking.wake_at().map_or(poll_at, |at| at.min(poll_at))
    }

    /// Takes an outcome. Returns the verdicts that it decides, or a peer's question for this node's replicas.
    pub(super) fn outcome(
        &mut self,
        cx: &mut Context<'_>,
        call: Call,
        outcome: Outcome,
    ) -> (Vec<Judged>, Option<Question>) {
        match call {
            Call::Write { peer, nonce, replace } => self.asking.write_ended(cx, peer, nonce, replace, &outcome),
            Call::Read(peer) => return (self.asking.read_ended(cx, peer, outcome), None),
            Call::LastLook { peer, nonce } => return (self.asking.last_look_ended(cx, peer, nonce, outcome), None),
            Call::List => Answering::listed(cx, outcome),
            Call::Question(peer) => return (Vec::new(), self.answering.question(peer, outcome)),
            Call::Answer { peer, replace } => self.answering.write_ended(cx, peer, replace, &outcome),
            Call::Mark { replace } => epoch::mark_ended(cx, replace, &outcome),
            Call::Watch(_) | Call::Live(_) | Call::Probe | Call::Cleanup | Call::Epoch(_) => {}
        }
        (Vec::new(), None)
    }
}

fn send(cx: &mut Context<'_>, call: Call, request: Request) {
    cx.call(Owner::Challenge(call), Urgency::Urgent, request);
}
