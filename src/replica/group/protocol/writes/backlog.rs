//! Proposals that wait for the rate cap or the takeover bound, in order of arrival. Without either, there are none.
//!
//! They are in no log, so each can still be refused with a definite error (I7). They leave in order, because the
//! commit of a forwarded attempt tells its origin that no earlier one will commit (I5).

use std::collections::VecDeque;
use std::time::Duration;

use bequest_recovery::planted;
use bytes::Bytes;

use super::batch::{Caller, InFlight};
use crate::replica::{NodeId, Now};

/// How long a proposal waits if its caller has not said.
const WAIT_DEFAULT: Duration = Duration::from_secs(2);
/// The shortest interval between two searches for overdue proposals.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(crate) struct Proposal {
    pub(crate) caller: Caller,
    /// The node with the caller.
    pub(crate) node: NodeId,
    pub(crate) data: Bytes,
    /// How long it may wait in the backlog.
    pub(crate) wait_ms: Option<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The proposals, each with its deadline.
    proposals: VecDeque<(Proposal, Now)>,
    bytes: usize,
    next_expiry: Option<Now>,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    pub(crate) fn size(&self) -> InFlight {
        InFlight { count: self.proposals.len(), bytes: self.bytes }
    }

    pub(crate) fn push(&mut self, now: Now, proposal: Proposal) {
        let wait = proposal.wait_ms.map_or(WAIT_DEFAULT, |millis| Duration::from_millis(millis.into()));
        // Even a proposal that may not wait gets its chance in the current step.
        let deadline = now + wait.max(EXPIRY_INTERVAL);
        self.next_expiry = Some(self.next_expiry.map_or(deadline, |next| next.min(deadline)));
        self.bytes += proposal.data.len();
        self.proposals.push_back((proposal, deadline));
    }

    /// The size that the next proposal will have in the batch.
    pub(crate) fn next_size(&self) -> Option<usize> {
        self.proposals.front().map(|(proposal, _)| proposal.data.len() + proposal.caller.context_bytes())
    }

    pub(crate) fn pop(&mut self) -> Option<Proposal> {
        let next = if planted!(BacklogOutOfOrder) { self.proposals.pop_back() } else { self.proposals.pop_front() };
        let (proposal, _) = next?;
        self.bytes -= proposal.data.len();
        if self.proposals.is_empty() {
            self.next_expiry = None;
        }
        Some(proposal)
    }

    pub(crate) fn next_expiry(&self) -> Option<Now> {
        self.next_expiry
    }

    pub(crate) fn take_overdue(&mut self, now: Now) -> Vec<Proposal> {
        if self.next_expiry.is_none_or(|next| now < next) {
            return Vec::new();
        }
        let mut overdue = Vec::new();
        self.proposals.retain(|(proposal, deadline)| {
            if now >= *deadline {
                self.bytes -= proposal.data.len();
                overdue.push(proposal.clone());
            }
            now < *deadline
        });
        self.next_expiry = self.proposals.iter().map(|(_, deadline)| (now + EXPIRY_INTERVAL).max(*deadline)).min();
        overdue
    }
}
