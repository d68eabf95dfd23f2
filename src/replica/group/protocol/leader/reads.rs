//! Linearizable reads (I5).
//!
//! Having been the leader a moment ago proves nothing. A read waits until a fenced transaction that was sent *after* its
//! arrival has succeeded. An append serves as one; otherwise all waiting reads share one check of the ballot.

use std::collections::VecDeque;

use bequest_recovery::keeper::{Outcome, Reason};
use bequest_recovery::planted;

use super::append::Appender;
use super::exit::Exit;
use crate::busy::Busy;
use crate::error::ReadError;
use crate::replica::context::{Context, Lane};
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::writes::forward::Tag;
use crate::replica::message::{ForwardBody, ReadIndex};
use crate::replica::{Answer, MachineEffect, NodeId, Token};

const CHECKS_IN_FLIGHT_MAX: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    /// A caller whose query runs on the leader's state machine.
    Local(Token),
    /// A node that wants the read index, and repeats its request if it gets none. It may be the leader's own node.
    Origin(NodeId, Tag),
}

#[derive(Debug)]
struct Read {
    reader: Reader,
    /// The fenced transaction of this number, or a later one, must succeed.
    fence: u64,
    /// The state machine must have received this index.
    index: u64,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: VecDeque<Read>,
    checks_in_flight: usize,
}

impl Reads {
    pub(super) fn push(
        &mut self,
        cx: &Context<'_>,
        appender: &Appender,
        reader: Reader,
        index: u64,
    ) -> Result<(), ReadError> {
        if self.waiting.len() >= cx.config.reads_in_flight {
            return Err(Busy::Reads.into());
        }
        let mut fence = appender.next_fence();
        if planted!(ReadByAnEarlierFence) {
            fence -= 1;
        }
        self.waiting.push_back(Read { reader, fence, index });
        Ok(())
    }

    /// Releases the confirmed reads, and sends a check if no transaction in flight will confirm the others.
    pub(super) fn serve(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, appender: &mut Appender) {
        while let Some(read) = self.waiting.front().filter(|read| appender.is_confirmed(read.fence)) {
            if read.index > protocol.log.engine().delivered() && !planted!(ReadBeforeOwnTerm) {
                break;
            }
            match read.reader {
                // The state machine's queue is ordered, so the query runs after those entries.
                Reader::Local(token) => cx.machine(protocol.info.number(), MachineEffect::Query(token)),
                Reader::Origin(node, request) if node == cx.config.node => {
                    protocol.forwarder.reads.confirm(request, read.index);
                }
                Reader::Origin(peer, Tag { origin, number }) => {
                    protocol.info.forward(
                        cx,
                        peer,
                        ForwardBody::ReadReply(ReadIndex { origin, number, index: read.index }),
                    );
                }
            }
            self.waiting.pop_front();
        }
        let Some(last) = self.waiting.back().filter(|last| !appender.is_confirmed(last.fence)) else { return };
        // A repeated append that finds its segment already there confirms nothing.
        let nothing_in_flight = appender.writer().in_flight() == 0 && self.checks_in_flight == 0;
        let needs_check = last.fence >= appender.next_fence() || nothing_in_flight;
        let has_room = self.checks_in_flight < CHECKS_IN_FLIGHT_MAX && appender.can_send(cx);
        if needs_check && has_room && cx.calls.cap.take_turn(protocol.info.number(), Lane::Checks) {
            self.checks_in_flight += 1;
            appender.send_fence(protocol, cx);
        }
    }

    pub(super) fn fence_outcome(
        &mut self,
        protocol: &Protocol,
        cx: &Context<'_>,
        appender: &mut Appender,
        fence: u64,
        outcome: Outcome,
    ) -> Result<(), Exit> {
        self.checks_in_flight = self.checks_in_flight.saturating_sub(1);
        match outcome {
            Outcome::Ok(_) => appender.confirm(fence),
            Outcome::Refused(refusal) => {
                return Err(match refusal.reason {
                    Reason::BadVersion => Exit::Fenced,
                    Reason::NoNode => Exit::Fail(protocol.info.ballot_missing()),
                    reason => Exit::Resign(Condition::FenceRefused(reason)),
                });
            }
            // The check proves nothing, so the unconfirmed reads wait for the next fenced transaction instead.
            Outcome::Unknown(_) => {
                for read in self.waiting.iter_mut().filter(|read| !appender.is_confirmed(read.fence)) {
                    read.fence = appender.next_fence();
                }
                appender.pause(cx);
            }
        }
        Ok(())
    }

    pub(super) fn reject(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        let error = ReadError::NotLeader { leader: protocol.ballot.other_leader(cx) };
        for read in self.waiting.drain(..) {
            if let Reader::Local(token) = read.reader {
                cx.answer(token, Answer::ReadFailed(error.clone()));
            }
        }
    }
}
