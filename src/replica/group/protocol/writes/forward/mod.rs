//! Calls that work on every node and outlast failovers. This is the side of the *origin*, the node with the caller.
//!
//! The state is shared between roles, because a call may start on a follower and end on the leader. A follower sends the
//! calls over its link, and a leader takes them directly.

mod reads;
mod tag;
mod writes;

use std::time::Duration;

use bequest_recovery::planted;

use crate::error::{Leader, ProposeError, ReadError};
use crate::replica::context::Context;
use crate::replica::{GroupNumber, Now};
use reads::ForwardedReads;
pub(crate) use tag::Tag;
use writes::ForwardedWrites;

#[derive(Debug)]
pub(crate) struct Forwarder {
    pub(crate) writes: ForwardedWrites,
    pub(crate) reads: ForwardedReads,
    /// No call has an earlier deadline than this.
    next_deadline: Option<Now>,
}

impl Forwarder {
    /// `nonce` is the random nonce of this process. With the group's number, it identifies this replica among all that
    /// ever existed.
    pub(crate) fn new(nonce: u64, group: GroupNumber) -> Self {
        let origin = if planted!(RejoinKeepsItsTags) { nonce } else { nonce ^ (u64::from(group.0) << 32) };
        Self { writes: ForwardedWrites::new(origin), reads: ForwardedReads::new(origin), next_deadline: None }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }

    /// Returns the deadline for a new call, and schedules a timer for it.
    pub(crate) fn deadline(&mut self, cx: &Context<'_>, timeout: Duration) -> Now {
        let deadline = cx.now + timeout;
        self.next_deadline = Some(self.next_deadline.map_or(deadline, |next| next.min(deadline)));
        deadline
    }

    /// Fails the calls whose deadline has passed.
    pub(crate) fn expire(&mut self, cx: &mut Context<'_>, leader: impl FnOnce(&Context<'_>) -> Option<Leader>) {
        if self.next_deadline.is_some_and(|next| cx.now >= next) {
            let leader = leader(cx);
            let next = [self.writes.expire(cx, leader.clone()), self.reads.expire(cx, leader)];
            self.next_deadline = next.into_iter().flatten().min();
        }
    }

    /// Sends the callers that can still go elsewhere to `leader`.
    pub(crate) fn redirect(&mut self, cx: &mut Context<'_>, leader: Option<Leader>) {
        self.writes.reject_unsent(cx, &ProposeError::NotLeader { leader: leader.clone() });
        self.reads.reject_unconfirmed(cx, &ReadError::NotLeader { leader });
    }

    /// Messages to the leader may have been lost or ignored. Makes probes and repetitions due now, instead of after
    /// their timeout.
    pub(crate) fn repeat_now(&mut self, cx: &Context<'_>) {
        self.writes.probe_now(cx);
        self.reads.repeat_now(cx);
    }

    /// The time of the next timer. A retry whose time has passed is left out: it waits for a leader, whose arrival is
    /// an event.
    pub(crate) fn wake_at(&self, cx: &Context<'_>) -> Option<Now> {
        if self.is_idle() {
            return None;
        }
        let retries = self.writes.timers().chain(self.reads.timer()).filter(|at| *at > cx.now);
        retries.chain(self.next_deadline).min()
    }
}
