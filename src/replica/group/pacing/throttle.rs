//! Holds back an observer's reads while the node is short of memory.
//!
//! To the pass, a request that is held back is only slow. Requests keep their order, so the closing check stays last.

use std::collections::VecDeque;

use bequest_recovery::keeper::Urgency;
use bequest_recovery::reader::Ask;

use crate::replica::Now;
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::protocol::state::Protocol;

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    held: VecDeque<Ask>,
    in_flight: u64,
    /// When the pass first had to pause.
    paused_at: Option<Now>,
    retry_at: Option<Now>,
}

impl Throttle {
    pub(crate) fn is_reading(&self) -> bool {
        self.in_flight > 0 || !self.held.is_empty()
    }

    /// The room set aside for the answers in flight.
    pub(crate) fn reserved_bytes(&self, cx: &Context<'_>) -> u64 {
        self.in_flight * cx.config.segment_bytes as u64
    }

    pub(crate) fn retry_at(&self) -> Option<Now> {
        self.retry_at
    }

    pub(crate) fn push(&mut self, asks: Vec<Ask>) {
        self.held.extend(asks);
    }

    pub(crate) fn answered(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Sends as many requests as the budget allows. The pass has read `read_bytes` so far.
    pub(crate) fn release(&mut self, protocol: &Protocol, cx: &mut Context<'_>, read_bytes: u64) {
        self.retry_at = None;
        let group = protocol.info().number();
        let answer_bytes = cx.config.segment_bytes as u64;
        while let Some(ask) = self.held.pop_front() {
            let memory = &cx.calls.memory;
            let reserved = self.reserved_bytes(cx);
            // One request at a time needs no room in advance, so a short tail never waits for other groups.
            let needed = if reserved == 0 { read_bytes } else { read_bytes + reserved + answer_bytes };
            if needed > memory.allowance() && !memory.has_overdraft(group) && !self.precedes_takeover(protocol, cx) {
                self.held.push_front(ask);
                self.paused_at.get_or_insert(cx.now);
                self.retry_at = Some(cx.now + cx.config.election_timeout);
                cx.calls.memory.request_overdraft(group);
                return;
            }
            self.in_flight += 1;
            cx.calls.memory.charge(group, answer_bytes);
            protocol.info().call(cx, Urgency::Normal, RoleCall::Pass(ask.tag), ask.request);
        }
    }

    /// Whether the group may have no leader. This replica can take over only after the pass, so it must not wait (I8).
    fn precedes_takeover(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        let detector = protocol.detector();
        let timeout = protocol.detector().timeout(cx);
        // A node that has just started has not had time to hear a heartbeat.
        let silence = self.paused_at.map(|at| cx.now.since(at).min(detector.silent_for(cx)));
        let is_silent = silence.is_some_and(|silence| silence >= timeout) && !detector.holder_is_unreachable(cx);
        is_silent || detector.holder_is_gone(cx, protocol.ballot().current())
    }
}
