//! Group commit: proposals wait here until the next segment can be sent.
//!
//! A thousand entries together cost the disk, the peers and ZooKeeper one write each, just as a single entry does.
//! A candidate batches too, so that its first segment already answers callers.

use bequest_recovery::segment::ENTRY_BYTES_MAX;
use bytes::Bytes;

use super::forward::Tag;
use crate::error::ProposeError;
use crate::replica::context::Context;
use crate::replica::event::{Effect, Token, ENTRY_OVERHEAD};

/// The size of the largest proposal, in bytes. It leaves room for the entry's other fields.
pub const PROPOSAL_BYTES_MAX: usize = ENTRY_BYTES_MAX - 1024;

/// The part of the WAL that snapshots cannot free, because they need internal entries.
const WAL_RESERVED_BYTES: u64 = 256;

pub(crate) const WAL_FULL: ProposeError = ProposeError::Busy { reason: "wal bytes" };

/// Proposals that are in the log but not yet applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlight {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// How a proposal's caller gets its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// From this leader.
    Local(Token),
    /// From its origin, which finds the tag in the log. If the proposal is dropped, the log shows that too.
    Forwarded(Tag),
}

impl Caller {
    pub(crate) fn context_bytes(self) -> usize {
        match self {
            Self::Local(_) => 0,
            Self::Forwarded(_) => Tag::BYTES,
        }
    }

    pub(crate) fn reject(self, cx: &mut Context<'_>, error: &ProposeError) {
        if let Self::Local(token) = self {
            cx.push(Effect::RefuseProposal(token, error.clone()));
        }
    }
}

/// Accepted proposals that are not in any log yet.
#[derive(Debug, Default)]
pub(crate) struct ProposalBatch {
    list: Vec<(Caller, Bytes)>,
    bytes: usize,
}

impl ProposalBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// The size that the proposals will have as entries.
    pub(crate) fn entry_bytes(&self) -> u64 {
        self.bytes as u64 + self.list.len() as u64 * ENTRY_OVERHEAD
    }

    pub(crate) fn check_in_flight(&self, cx: &Context<'_>, logged: InFlight, size: usize) -> Result<(), ProposeError> {
        let count = logged.count + self.list.len();
        if count >= cx.config.proposals_in_flight {
            return Err(ProposeError::Busy { reason: "proposals in flight" });
        }
        if count > 0 && logged.bytes + self.bytes + size > cx.config.proposal_bytes_in_flight {
            return Err(ProposeError::Busy { reason: "proposal bytes in flight" });
        }
        Ok(())
    }

    /// `used` comes from the local log. A candidate's may be shorter than the WAL, which then exceeds `limit` once, by
    /// no more than the bytes in flight.
    pub(super) fn check_wal_room(&self, used: u64, limit: u64, size: usize) -> Result<(), ProposeError> {
        let (needed, room) = (size as u64 + ENTRY_OVERHEAD, limit.saturating_sub(WAL_RESERVED_BYTES));
        if needed > room {
            return Err(ProposeError::ProposalTooLarge { size, limit: room.saturating_sub(ENTRY_OVERHEAD) as usize });
        }
        if used + self.entry_bytes() + needed > limit {
            return Err(WAL_FULL);
        }
        Ok(())
    }

    pub(crate) fn push(&mut self, caller: Caller, data: Bytes) {
        self.bytes += data.len() + caller.context_bytes();
        self.list.push((caller, data));
    }

    pub(super) fn reject(&mut self, cx: &mut Context<'_>, error: &ProposeError) {
        for (caller, _) in std::mem::take(self).list {
            caller.reject(cx, error);
        }
    }

    /// Takes all proposals in order, in runs of at most `limit` bytes. A larger proposal is a run by itself.
    pub(crate) fn take_runs(&mut self, limit: u64) -> impl Iterator<Item = Vec<(Caller, Bytes)>> {
        let mut list = std::mem::take(self).list.into_iter().peekable();
        std::iter::from_fn(move || {
            let size = |(caller, data): &(Caller, Bytes)| (data.len() + caller.context_bytes()) as u64 + ENTRY_OVERHEAD;
            let first = list.next()?;
            let mut bytes = size(&first);
            let mut run = vec![first];
            while let Some(next) = list.next_if(|next| bytes + size(next) <= limit) {
                bytes += size(&next);
                run.push(next);
            }
            Some(run)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_proposed_in_order_and_no_more_together_than_fit_the_limit() {
        let mut batch = ProposalBatch::default();
        for (number, length) in [1000, 1, 600, 500, 404, 0, 0].into_iter().enumerate() {
            batch.push(Caller::Local(Token(number as u64)), vec![0; length].into());
        }
        let runs: Vec<Vec<usize>> =
            batch.take_runs(1000).map(|run| run.iter().map(|(_, data)| data.len()).collect()).collect();
        assert_eq!(runs, [vec![1000], vec![1, 600], vec![500, 404, 0], vec![0]]);
        assert_eq!(batch.take_runs(1000).count(), 0);
    }
}
