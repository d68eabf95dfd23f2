//! Reads that this node's state machine answers in any role.
//!
//! For a linearizable read, the origin asks the leader for a *read index*: its commit index, confirmed by a fenced
//! transaction. The query runs once that index is applied locally. Reads share requests, but only those sent after their
//! own arrival (I5).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bequest_recovery::planted;

use super::tag::Tag;
use crate::busy::Busy;
use crate::error::{Leader, ReadError};
use crate::replica::context::Context;
use crate::replica::{Answer, GroupNumber, MachineEffect, Now, Token};

const REQUESTS_IN_FLIGHT_MAX: u64 = 4;

#[derive(Debug)]
struct Unconfirmed {
    token: Token,
    deadline: Now,
    /// The number of the first request whose answer is valid for this read.
    request: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ForwardedReads {
    origin: u64,
    /// In order of arrival.
    unconfirmed: VecDeque<Unconfirmed>,
    /// The deadlines of the reads that wait for an index to be applied.
    confirmed: BTreeMap<(u64, Token), Now>,
    last_sent: u64,
    last_answered: u64,
    /// The term of the leader that got the last request.
    term: u64,
    repeat_at: Now,
}

impl ForwardedReads {
    pub(super) fn new(origin: u64) -> Self {
        Self { origin, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unconfirmed.is_empty() && self.confirmed.is_empty()
    }

    pub(crate) fn push(
        &mut self,
        cx: &Context<'_>,
        token: Token,
        min_index: Option<u64>,
        deadline: Now,
    ) -> Result<(), ReadError> {
        if self.unconfirmed.len() + self.confirmed.len() >= cx.config.reads_in_flight {
            return Err(Busy::Reads.into());
        }
        if let Some(index) = min_index {
            self.confirmed.insert((index, token), deadline);
            return Ok(());
        }
        let mut request = self.last_sent + 1;
        if planted!(ReadSharesAnEarlierRequest) && self.last_sent > self.last_answered {
            request = self.last_sent;
        }
        self.unconfirmed.push_back(Unconfirmed { token, deadline, request });
        Ok(())
    }

    /// Returns a request for the leader of `term`, if new reads need one or the last one seems lost.
    pub(crate) fn request_if_due(&mut self, cx: &Context<'_>, term: u64, timeout: Duration) -> Option<Tag> {
        let has_new = self.unconfirmed.back()?.request > self.last_sent;
        let has_room = self.last_sent - self.last_answered < REQUESTS_IN_FLIGHT_MAX;
        let is_due = (has_new && has_room) || term != self.term || cx.now >= self.repeat_at;
        if !is_due {
            return None;
        }
        self.last_sent += 1;
        self.term = term;
        self.repeat_at = cx.now + timeout;
        Some(Tag { origin: self.origin, number: self.last_sent })
    }

    pub(super) fn repeat_now(&mut self, cx: &Context<'_>) {
        self.repeat_at = cx.now;
    }

    /// Records a leader's read index for `request`. The index stays valid even if that leader has been deposed since.
    pub(crate) fn confirm(&mut self, request: Tag, index: u64) {
        if request.origin != self.origin || request.number > self.last_sent {
            return;
        }
        self.last_answered = self.last_answered.max(request.number);
        let count = self.unconfirmed.partition_point(|read| read.request <= request.number);
        self.confirmed.extend(self.unconfirmed.drain(..count).map(|read| ((index, read.token), read.deadline)));
    }

    /// Queues the queries whose index the state machine has received.
    pub(crate) fn serve(&mut self, cx: &mut Context<'_>, group: GroupNumber, delivered: u64) {
        while let Some(first) = self.confirmed.first_entry() {
            let (index, token) = *first.key();
            if index > delivered && !planted!(ReadIndexNotAwaited) {
                break;
            }
            first.remove();
            cx.machine(group, MachineEffect::Query(token));
        }
    }

    pub(super) fn reject_unconfirmed(&mut self, cx: &mut Context<'_>, error: &ReadError) {
        for read in self.unconfirmed.drain(..) {
            cx.answer(read.token, Answer::ReadFailed(error.clone()));
        }
    }

    pub(crate) fn reject_all(&mut self, cx: &mut Context<'_>, error: &ReadError) {
        self.reject_unconfirmed(cx, error);
        for (_, token) in std::mem::take(&mut self.confirmed).into_keys() {
            cx.answer(token, Answer::ReadFailed(error.clone()));
        }
    }

    /// Fails the overdue reads, and returns the next deadline.
    pub(super) fn expire(&mut self, cx: &mut Context<'_>, leader: Option<Leader>) -> Option<Now> {
        let no_answer = match cx.calls.cap.reached() {
            Some(_) if leader.is_none() => Busy::RateCap.into(),
            _ => ReadError::NotLeader { leader },
        };
        let mut keep = |token, deadline, error: &ReadError| {
            if cx.now >= deadline {
                cx.answer(token, Answer::ReadFailed(error.clone()));
            }
            cx.now < deadline
        };
        let lagging = Busy::NotApplied.into();
        self.unconfirmed.retain(|read| keep(read.token, read.deadline, &no_answer));
        self.confirmed.retain(|(_, token), deadline| keep(*token, *deadline, &lagging));
        self.unconfirmed.iter().map(|read| read.deadline).chain(self.confirmed.values().copied()).min()
    }

    /// When to repeat the request, if a read waits for its answer.
    pub(super) fn timer(&self) -> Option<Now> {
        (!self.unconfirmed.is_empty()).then_some(self.repeat_at)
    }
}
