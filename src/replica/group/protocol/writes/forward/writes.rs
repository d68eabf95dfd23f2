//! Proposals that are retried until they commit, and take effect at most once (I5).
//!
//! Each *attempt* is bound to one term and has a number. The leader considers it only in that term, and only in rising
//! order of numbers. The origin learns the result from its own log. It retries a proposal only if the attempt can never
//! commit: the leader has refused it, or the log has moved on to a later attempt or a later term. A new ballot or a
//! broken link proves nothing, because the next leader may adopt the entry.
//!
//! When the WAL is full, writes must wait for a snapshot. Lease renewals and ticks should not, so writes above 4 KiB
//! may not use the last sixteenth of the WAL's bytes.
//!
//! While the leader refuses only large writes, the origin lets its small writes overtake them. This does not break the
//! order of forwarded attempts, because a write gets its attempt number only when it is sent. A write never overtakes a
//! request of its own client session.
//!
//! A snapshot is only certain to free half of the WAL, so a steady stream of small writes could starve a command that
//! needs more. The reserve therefore shrinks as a command approaches half of the WAL limit. A command of that size
//! leaves no reserve, and nothing overtakes it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bequest_recovery::entry::Entry;
use bytes::Bytes;

use super::tag::Tag;
use crate::busy::{Busy, BusyCause};
use crate::command::{Command, SMALL_BYTES_MAX};
use crate::error::{Leader, ProposeError};
use crate::replica::context::{Context, RETRY};
use crate::replica::message::Refused;
use crate::replica::{Answer, Now, Token};

/// The first and the longest wait after the leader has refused a command that is sent in fragments.
const SPLIT_RETRY_MIN: Duration = Duration::from_millis(200);
const SPLIT_RETRY_MAX: Duration = Duration::from_secs(1);
/// A broken connection loses attempts once. This many losses in a row show a link that cannot carry them.
const LOSSES_MAX: u32 = 3;

#[derive(Debug)]
struct Write {
    token: Token,
    data: Bytes,
    deadline: Now,
    /// When the write must leave the leader's backlog. The rest of its time is left for the commit, because a write
    /// that times out during its commit has an unknown result.
    backlog_deadline: Now,
    /// The wait after the next refusal, if the command is sent in fragments.
    split_retry: Duration,
}

impl Write {
    /// Each retry sends the whole command again, so the wait doubles. It shortens again towards the deadline, or the
    /// write would miss room that appears in time.
    fn next_split_retry(&mut self, now: Now) -> Now {
        let wait = self.split_retry.min(self.deadline.since(now) / 4).max(SPLIT_RETRY_MIN);
        self.split_retry = (self.split_retry * 2).min(SPLIT_RETRY_MAX);
        now + wait
    }
}

#[derive(Debug)]
struct Attempt {
    number: u64,
    write: Write,
}

#[derive(Debug, Default)]
pub(crate) struct ForwardedWrites {
    origin: u64,
    last_number: u64,
    /// Writes without an open attempt. They certainly have had no effect.
    unsent: VecDeque<Write>,
    unsent_bytes: usize,
    /// Attempts with an open result, by rising number. All are bound to `term`.
    sent: VecDeque<Attempt>,
    sent_bytes: usize,
    term: u64,
    /// When to suspect that an attempt or a refusal was lost. Any result clears it.
    probe_at: Option<Now>,
    /// Set while the leader is busy: when to try again.
    retry_at: Option<Now>,
    /// The cause of the leader's last refusal, until writes pass again.
    busy: Option<Busy>,
    /// How often attempts have not reached the leader since the last one that did.
    losses: u32,
}

impl ForwardedWrites {
    pub(super) fn new(origin: u64) -> Self {
        Self { origin, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.sent.is_empty()
    }

    pub(crate) fn has_open_attempts(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Whether the waiting proposals keep getting lost, although the leader commits later messages of this origin.
    pub(crate) fn are_getting_lost(&self) -> bool {
        self.losses >= LOSSES_MAX && !self.is_empty()
    }

    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    pub(crate) fn push(
        &mut self,
        cx: &Context<'_>,
        token: Token,
        data: Bytes,
        deadline: Now,
    ) -> Result<(), ProposeError> {
        let count = self.unsent.len() + self.sent.len();
        let bytes = self.unsent_bytes + self.sent_bytes + data.len();
        if count >= cx.config.proposals_in_flight || (count > 0 && bytes > cx.config.proposal_bytes_in_flight) {
            return Err(Busy::ForwardingQueue.into());
        }
        if count == 0 {
            self.losses = 0;
        }
        self.unsent_bytes += data.len();
        let backlog_deadline = cx.now + deadline.since(cx.now) / 4 * 3;
        self.unsent.push_back(Write { token, data, deadline, backlog_deadline, split_retry: SPLIT_RETRY_MIN });
        Ok(())
    }

    /// The size of the next proposal to send.
    pub(crate) fn next_size(&self) -> Option<usize> {
        self.unsent.front().map(|write| write.data.len())
    }

    /// Starts an attempt for the next proposal. An entry of `term` must have been applied, which settled all older ones.
    ///
    /// Also returns the milliseconds for which the attempt may wait in the leader's backlog.
    pub(crate) fn start_attempt(&mut self, cx: &Context<'_>, term: u64) -> Option<(Tag, Bytes, u32)> {
        assert!(self.sent.is_empty() || self.term == term, "attempts in two terms: {} and {term}", self.term);
        let write = self.pop_unsent()?;
        let tag = self.next_tag();
        let data = write.data.clone();
        let wait_ms = write.backlog_deadline.since(cx.now).as_millis().try_into().unwrap_or(u32::MAX);
        self.term = term;
        let overtakes = self.busy == Some(Busy::WalReserve) && data.len() <= SMALL_BYTES_MAX && !self.unsent.is_empty();
        if !overtakes {
            self.retry_at = None;
        }
        self.sent_bytes += data.len();
        self.sent.push_back(Attempt { number: tag.number, write });
        Some((tag, data, wait_ms))
    }

    /// Returns the tag for a no-op if no attempt has had a result for `timeout`. Its entry settles all earlier attempts.
    pub(crate) fn probe_if_due(&mut self, cx: &Context<'_>, timeout: Duration) -> Option<Tag> {
        if self.sent.is_empty() || cx.now < *self.probe_at.get_or_insert(cx.now + timeout) {
            return None;
        }
        self.probe_at = Some(cx.now + timeout);
        Some(self.next_tag())
    }

    pub(super) fn probe_now(&mut self, cx: &Context<'_>) {
        self.probe_at = self.has_open_attempts().then_some(cx.now);
    }

    /// Settles the attempts that `entry` decides, and returns the caller that waits for it, if there is one. Must be
    /// called for every committed entry, in order.
    pub(crate) fn committed(&mut self, entry: &Entry) -> Option<Token> {
        if self.sent.is_empty() {
            return None;
        }
        if entry.term > self.term {
            self.retry_all();
            return None;
        }
        let tag = Tag::decode(&entry.context).filter(|tag| tag.origin == self.origin)?;
        let lost = self.sent.iter().take_while(|attempt| attempt.number < tag.number).count();
        self.retry(0, lost);
        if lost > 0 {
            self.losses = self.losses.saturating_add(1);
        }
        if self.sent.front()?.number != tag.number {
            return None;
        }
        let write = self.sent.pop_front()?.write;
        self.sent_bytes -= write.data.len();
        self.losses = 0;
        if self.retry_at.is_none() {
            self.busy = None;
        }
        Some(write.token)
    }

    /// Handles the leader's refusal of a range of attempts. None of them can commit, so their writes are retried or
    /// rejected.
    pub(crate) fn refused(&mut self, cx: &mut Context<'_>, refused: &Refused) {
        let from = self.sent.partition_point(|attempt| attempt.number < refused.first);
        let to = self.sent.partition_point(|attempt| attempt.number <= refused.last);
        if refused.origin != self.origin || from >= to {
            return;
        }
        self.retry(from, to);
        let busy = if refused.is_capped { Busy::RateCap } else { refused.busy() };
        if matches!(busy, Busy::RateCap | Busy::Standby) {
            // These writes have waited in the leader's backlog for as long as they may.
            for _ in from..to {
                self.reject_next(cx, busy.into());
            }
            return;
        }
        let write = self.unsent.front_mut().expect("the refused writes are unsent again");
        let size = write.data.len();
        match refused.size_limit {
            Some(limit) if size as u64 > limit => {
                self.reject_next(cx, ProposeError::ProposalTooLarge { size, limit: limit as usize });
            }
            // Small writes overtake only for this cause. For any other, a longer wait would hold them up too.
            _ if cx.facts.sizes.is_split(size) && busy == Busy::WalReserve => {
                let until = write.next_split_retry(cx.now);
                self.back_off(until, busy);
            }
            _ if cx.facts.sizes.is_split(size) => self.back_off(cx.now + SPLIT_RETRY_MIN, busy),
            _ => self.back_off(cx.now + RETRY, busy),
        }
    }

    pub(crate) fn back_off(&mut self, until: Now, busy: Busy) {
        self.retry_at = Some(until);
        self.busy = Some(busy);
    }

    /// Selects the next proposal for the leader of `term`. Returns `false` if all must wait for the back-off.
    pub(crate) fn select_next(&mut self, cx: &Context<'_>, term: u64) -> bool {
        self.term != term || self.retry_at.is_none_or(|at| cx.now >= at) || self.overtake()
    }

    /// Moves a small write to the front if the leader refuses only large ones. Returns whether a small write is now
    /// first.
    ///
    /// I5: this reorders no attempts, because unsent writes have no numbers yet. The small write passes no request of
    /// its own session, because its answer could supersede that request.
    pub(crate) fn overtake(&mut self) -> bool {
        if self.busy != Some(Busy::WalReserve) {
            return false;
        }
        let mut passed = BTreeSet::new();
        let small = self.unsent.iter().position(|write| {
            let is_first = match Command::decode(&write.data) {
                Ok(Command::InSession(request, _)) => passed.insert(request.session),
                _ => true,
            };
            is_first && write.data.len() <= SMALL_BYTES_MAX
        });
        let Some(write) = small.and_then(|at| self.unsent.remove(at)) else { return false };
        self.unsent.push_front(write);
        true
    }

    /// Queues all open attempts again. The caller must know that none of them can commit.
    pub(crate) fn retry_all(&mut self) {
        self.retry(0, self.sent.len());
    }

    /// I7: reports the open attempts as unknown, because this node will not see the entries that decide them.
    pub(crate) fn abandon_attempts(&mut self, cx: &mut Context<'_>) {
        self.sent_bytes = 0;
        self.probe_at = None;
        for attempt in self.sent.drain(..) {
            cx.answer(attempt.write.token, Answer::ProposalFailed(ProposeError::Unknown));
        }
    }

    pub(crate) fn reject_next(&mut self, cx: &mut Context<'_>, error: ProposeError) {
        if let Some(write) = self.pop_unsent() {
            cx.answer(write.token, Answer::ProposalFailed(error));
        }
    }

    pub(crate) fn reject_unsent(&mut self, cx: &mut Context<'_>, error: &ProposeError) {
        while !self.unsent.is_empty() {
            self.reject_next(cx, error.clone());
        }
    }

    /// Fails the overdue proposals, and returns the next deadline.
    pub(super) fn expire(&mut self, cx: &mut Context<'_>, leader: Option<Leader>) -> Option<Now> {
        let unsent_error = if self.retry_at.is_some() || self.has_open_attempts() {
            self.busy.filter(|busy| busy.cause() != BusyCause::Overloaded).unwrap_or(Busy::NoRoom).into()
        } else {
            ProposeError::NotLeader { leader }
        };
        let mut keep = |write: &Write, bytes: &mut usize, error: &ProposeError| {
            if cx.now >= write.deadline {
                *bytes -= write.data.len();
                cx.answer(write.token, Answer::ProposalFailed(error.clone()));
            }
            cx.now < write.deadline
        };
        self.sent.retain(|attempt| keep(&attempt.write, &mut self.sent_bytes, &ProposeError::Unknown));
        self.unsent.retain(|write| keep(write, &mut self.unsent_bytes, &unsent_error));
        // These timers must not outlive their calls, or a later call would get a needless probe or the wrong error.
        if self.sent.is_empty() {
            self.probe_at = None;
        }
        if self.unsent.is_empty() {
            self.retry_at = None;
            self.busy = None;
        }
        self.sent.iter().map(|attempt| &attempt.write).chain(&self.unsent).map(|write| write.deadline).min()
    }

    pub(super) fn timers(&self) -> impl Iterator<Item = Now> + use<> {
        [self.probe_at, self.retry_at].into_iter().flatten()
    }

    /// Moves a range of `sent` to the front of `unsent`, in order.
    fn retry(&mut self, from: usize, to: usize) {
        self.probe_at = None;
        for Attempt { write, .. } in self.sent.drain(from..to).rev() {
            self.sent_bytes -= write.data.len();
            self.unsent_bytes += write.data.len();
            self.unsent.push_front(write);
        }
    }

    fn pop_unsent(&mut self) -> Option<Write> {
        let write = self.unsent.pop_front()?;
        self.unsent_bytes -= write.data.len();
        Some(write)
    }

    fn next_tag(&mut self) -> Tag {
        self.last_number += 1;
        Tag { origin: self.origin, number: self.last_number }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::SessionRequest;
    use crate::replica::context::Environment;
    use crate::replica::{Config, Effect, NodeId};

    #[test]
    fn a_busy_leader_is_not_blamed_for_the_timeout_of_a_later_call() {
        let mut env = Environment::new(Config::new(NodeId(2)));
        let mut writes = ForwardedWrites::new(1);
        let cx = &mut env.context();
        writes.back_off(cx.now + RETRY, Busy::NoRoom);
        for token in [1, 2] {
            writes.push(cx, Token(token), Bytes::new(), cx.now).expect("the queue is empty");
            writes.expire(cx, None);
        }
        let [Effect::Answer(_, Answer::ProposalFailed(first)), Effect::Answer(_, Answer::ProposalFailed(second))] =
            &env.effects[..]
        else {
            panic!("{:?}", env.effects)
        };
        assert!(matches!(first, ProposeError::Busy { .. }), "{first}");
        assert_eq!(*second, ProposeError::NotLeader { leader: None });
    }

    #[test]
    fn a_refused_large_command_is_sent_less_often_until_its_deadline_nears() {
        let deadline = Now(Duration::from_secs(10));
        let mut write = Write {
            token: Token(1),
            data: Bytes::new(),
            deadline,
            backlog_deadline: deadline,
            split_retry: SPLIT_RETRY_MIN,
        };
        let mut now = Now::default();
        let mut waits = Vec::new();
        while now < deadline {
            let next = write.next_split_retry(now);
            waits.push(next.since(now).as_millis());
            now = next;
        }
        assert_eq!(waits[..5], [200, 400, 800, 1000, 1000]);
        assert!(waits.len() < 20 && waits.ends_with(&[200, 200, 200]), "{waits:?}");
    }

    #[test]
    fn a_small_request_passes_only_the_large_ones_of_other_sessions() {
        let config = Config { proposals_in_flight: 3, proposal_bytes_in_flight: 1 << 20, ..Config::new(NodeId(2)) };
        let mut env = Environment::new(config);
        let mut writes = ForwardedWrites::new(1);
        let cx = &mut env.context();
        for (sequence, (session, bytes)) in (1..).zip([(1, 5_000), (1, 10), (2, 10)]) {
            let request = SessionRequest { session, sequence, lowest_open: 1 };
            let data = Command::InSession(request, vec![0; bytes].into()).encode();
            writes.push(cx, Token(sequence), data, cx.now + RETRY).expect("there is room");
        }
        writes.back_off(cx.now + RETRY, Busy::WalReserve);
        assert!(writes.overtake());
        assert_eq!(writes.pop_unsent().map(|write| write.token), Some(Token(3)));
        assert!(!writes.overtake());
    }
}
