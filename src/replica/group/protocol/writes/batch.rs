//! Group commit: proposals wait here until the next segment can be sent.
//!
//! A thousand entries together cost the disk, the peers and ZooKeeper one write each, just as a single entry does.
//! A candidate batches too, so that its first segment already answers callers.

use bytes::Bytes;

use super::forward::Tag;
use crate::busy::Busy;
use crate::command::{Part, SMALL_BYTES_MAX};
use crate::error::ProposeError;
use crate::replica::context::Context;
use crate::replica::context::sizes::Sizes;
use crate::replica::{Answer, ENTRY_MEMORY, ENTRY_OVERHEAD, Token};

/// The part of the WAL that snapshots cannot free, because they need internal entries.
const WAL_RESERVED_BYTES: u64 = 256;
/// The WAL limit divided by this number is reserved for small writes, such as lease renewals.
const SMALL_WRITES_DIVISOR: u64 = 16;

/// Returns the size of the largest encoded command that a group accepts on every node, in bytes.
pub fn proposal_bytes_max(wal_bytes: u64) -> usize {
    Sizes::default().proposal_bytes_max(wal_bytes).min(wal_capacity(wal_bytes, Tag::BYTES))
}

/// The largest encoded command that fits a trimmed WAL, beside an entry context of the given size.
pub(crate) fn wal_capacity(wal_bytes: u64, context_bytes: usize) -> usize {
    let room = wal_bytes.saturating_sub(WAL_RESERVED_BYTES + ENTRY_OVERHEAD + context_bytes as u64);
    room.try_into().unwrap_or(usize::MAX)
}

/// Accepted proposals outside the batch: in the backlog, or in the log but not yet applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlight {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl InFlight {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }

    /// The memory that the proposals take as entries.
    pub(crate) fn memory_bytes(self) -> u64 {
        self.bytes as u64 + self.count as u64 * ENTRY_MEMORY
    }
}

/// How a proposal's caller gets its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// This leader answers the caller.
    Local(Token),
    /// The origin answers the caller when it finds the tag in the log. If the proposal is dropped, the log shows that
    /// too.
    Forwarded(Tag),
    /// A later entry answers the caller. This entry is a part of a split command, and not the last part.
    Part,
    /// There is no caller: the entry is a tick, or raises the version.
    Nobody,
}

impl Caller {
    pub(crate) fn context_bytes(self) -> usize {
        match self {
            Self::Local(_) | Self::Part | Self::Nobody => 0,
            Self::Forwarded(_) => Tag::BYTES,
        }
    }

    pub(crate) fn reject(self, cx: &mut Context<'_>, error: &ProposeError) {
        if let Self::Local(token) = self {
            cx.answer(token, Answer::ProposalFailed(error.clone()));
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

    pub(crate) fn size(&self) -> InFlight {
        InFlight { count: self.list.len(), bytes: self.bytes }
    }

    /// Checks that one more proposal of `size` bytes is within the limits on proposals in flight. `logged` counts those
    /// outside the batch.
    pub(crate) fn check_in_flight(&self, cx: &Context<'_>, logged: InFlight, size: usize) -> Result<(), Busy> {
        let count = logged.count + self.list.len();
        if count >= cx.config.proposals_in_flight {
            return Err(Busy::Proposals);
        }
        if count > 0 && logged.bytes + self.bytes + size > cx.config.proposal_bytes_in_flight {
            return Err(Busy::ProposalBytes);
        }
        let needed = (logged.bytes + self.bytes + size) as u64 + (count as u64 + 1) * ENTRY_MEMORY;
        if count > 0 && needed > cx.calls.memory.allowance() {
            return Err(Busy::LogMemory);
        }
        Ok(())
    }

    /// Checks that the WAL has room for the batch and one more proposal of `size` bytes.
    ///
    /// `used` is measured on the local log. A candidate's log may be shorter than the WAL, which then exceeds `limit`
    /// once, by no more than the bytes in flight.
    pub(crate) fn check_wal_room(&self, used: u64, limit: u64, size: usize) -> Result<(), Busy> {
        let needed = size as u64 + ENTRY_OVERHEAD;
        // Two snapshots trim the whole WAL, so one of them frees half of it, however many small writes arrive. A command
        // that needs more could starve: it leaves no reserve, and is not overtaken.
        let is_large = size > SMALL_BYTES_MAX + Tag::BYTES;
        let reserve = if is_large { (limit / 2).saturating_sub(needed).min(limit / SMALL_WRITES_DIVISOR) } else { 0 };
        if used + self.entry_bytes() + needed + reserve > limit {
            return Err(if reserve > 0 { Busy::WalReserve } else { Busy::WalBytes });
        }
        Ok(())
    }

    /// Adds a proposal, and splits it into consecutive parts if it is large. The batch is logged whole, so nothing
    /// comes between the parts.
    pub(crate) fn push(&mut self, sizes: Sizes, caller: Caller, data: Bytes) {
        if !sizes.is_split(data.len()) {
            self.push_entry(caller, data);
            return;
        }
        let mut parts = Part::split(&data, sizes.part_bytes());
        while let Some(part) = parts.next() {
            self.push_entry(if parts.len() == 0 { caller } else { Caller::Part }, part);
        }
    }

    /// Puts a tick before all proposals.
    pub(crate) fn prepend_tick(&mut self, data: Bytes) {
        self.bytes += data.len();
        self.list.insert(0, (Caller::Nobody, data));
    }

    fn push_entry(&mut self, caller: Caller, data: Bytes) {
        self.bytes += data.len() + caller.context_bytes();
        self.list.push((caller, data));
    }

    pub(crate) fn reject(&mut self, cx: &mut Context<'_>, error: &ProposeError) {
        for (caller, _) in std::mem::take(self).list {
            caller.reject(cx, error);
        }
    }

    /// Takes all proposals in order, in slices of at most `limit` bytes. A larger proposal is a slice by itself.
    pub(crate) fn take_slices(&mut self, limit: u64) -> impl Iterator<Item = Vec<(Caller, Bytes)>> + use<> {
        let mut list = std::mem::take(self).list.into_iter().peekable();
        std::iter::from_fn(move || {
            let size = |(caller, data): &(Caller, Bytes)| (data.len() + caller.context_bytes()) as u64 + ENTRY_OVERHEAD;
            let first = list.next()?;
            let mut bytes = size(&first);
            let mut slice = vec![first];
            while let Some(next) = list.next_if(|next| bytes + size(next) <= limit) {
                bytes += size(&next);
                slice.push(next);
            }
            Some(slice)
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
            batch.push(Sizes::default(), Caller::Local(Token(number as u64)), vec![0; length].into());
        }
        let slices: Vec<Vec<usize>> =
            batch.take_slices(1000).map(|slice| slice.iter().map(|(_, data)| data.len()).collect()).collect();
        assert_eq!(slices, [vec![1000], vec![1, 600], vec![500, 404, 0], vec![0]]);
        assert_eq!(batch.take_slices(1000).count(), 0);
    }
}
