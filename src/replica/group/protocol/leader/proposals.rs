//! Turns batched proposals into entries, and tracks them until they are applied.

use std::collections::VecDeque;

use bequest_recovery::planted;
use bytes::{Bytes, BytesMut};

use crate::busy::Busy;
use crate::command::{Command, Control};
use crate::error::ProposeError;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::group::protocol::writes::batch::{Caller, InFlight};
use crate::replica::group::protocol::writes::waiters::Waiters;
use crate::replica::raft::engine::MESSAGE_BYTES;

/// Copying a longer command costs more than reading it in place.
const SHORT_BYTES_MAX: usize = 4 * 1024;

#[derive(Clone, Copy, Debug)]
struct Unapplied {
    index: u64,
    bytes: usize,
    /// The entry is a part of a split command, and not the last part.
    is_part: bool,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    waiters: Waiters,
    unapplied: VecDeque<Unapplied>,
    unapplied_bytes: usize,
    /// How many parts of an incomplete split command the state machine has buffered.
    buffered_parts: u64,
}

impl Proposals {
    pub(super) fn waiters(&mut self) -> &mut Waiters {
        &mut self.waiters
    }

    pub(super) fn in_flight(&self) -> InFlight {
        InFlight { count: self.unapplied.len(), bytes: self.unapplied_bytes }
    }

    /// Whether everything that was accepted is committed.
    pub(super) fn are_drained(&self, protocol: &Protocol) -> bool {
        self.waiters.is_empty()
            && !protocol.forwarder.writes.has_open_attempts()
            && protocol.batch.is_empty()
            && protocol.log.engine().commit() >= protocol.log.last_index()
    }

    /// Gives the batch to raft-rs.
    pub(super) fn submit_batch(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        let engine = protocol.log.engine_mut();
        // Each slice becomes one peer message, which waits until ZooKeeper has all of it. It should not span many segments.
        for slice in protocol.batch.take_slices(MESSAGE_BYTES.min(cx.config.segment_bytes as u64)) {
            let first = engine.last() + 1;
            let (callers, commands): (Vec<_>, Vec<_>) = slice.into_iter().unzip();
            let sizes: Vec<_> = commands.iter().map(Bytes::len).collect();
            if !engine.propose_with_contexts(pack(commands).into_iter().zip(contexts(&callers))) {
                for caller in &callers {
                    caller.reject(cx, &Busy::Raft.into());
                }
                continue;
            }
            for ((caller, bytes), index) in callers.into_iter().zip(sizes).zip(first..) {
                if let Caller::Local(token) = caller {
                    self.waiters.push(index, engine.term(), token);
                }
                self.unapplied.push_back(Unapplied { index, bytes, is_part: caller == Caller::Part });
                self.unapplied_bytes += bytes;
            }
        }
    }

    pub(super) fn applied(&mut self, index: u64) {
        while let Some(first) = self.unapplied.front().filter(|first| first.index <= index) {
            self.unapplied_bytes -= first.bytes;
            self.buffered_parts = if first.is_part { self.buffered_parts + 1 } else { 0 };
            self.unapplied.pop_front();
        }
    }

    /// The lowest index that a snapshot taken now could have. It precedes the parts of an incomplete split command.
    pub(super) fn snapshot_index(&self, protocol: &Protocol) -> u64 {
        protocol.apply.applied() - self.buffered_parts
    }

    /// I7: the next leader may or may not adopt an uncommitted entry, so its outcome is unknown.
    pub(super) fn abandon(&mut self, cx: &mut Context<'_>) {
        if planted!(TokensOutliveLeadership) {
            return;
        }
        self.waiters.fail_all(cx, &ProposeError::Unknown);
    }
}

/// Appends an entry that only advances the log. No limit applies to it.
pub(crate) fn propose_no_op(protocol: &mut Protocol) {
    protocol.log.engine_mut().propose([Command::Internal.encode()]);
}

/// Appends the ballot's state limit, if that has ever been changed. It must precede the term's first command.
///
/// The state machine enforces the limit as it applies entries, so every replay must see the change at the same index.
/// Repeating it in each term is simpler than finding out whether an earlier leader's entry survived.
pub(super) fn propose_state_limit(protocol: &mut Protocol, ballot: &VersionedBallot) {
    if let Some(bytes) = ballot.logged_state_limit() {
        protocol.log.engine_mut().propose([Control::SetStateLimit(bytes).encode()]);
    }
}

/// Returns the context of each caller's entry, all in one allocation.
fn contexts(callers: &[Caller]) -> impl Iterator<Item = Bytes> + '_ {
    let mut buffer = BytesMut::with_capacity(callers.iter().map(|caller| caller.context_bytes()).sum());
    callers.iter().map(move |caller| match caller {
        Caller::Local(_) | Caller::Part | Caller::Nobody => Bytes::new(),
        Caller::Forwarded(tag) => {
            tag.encode(&mut buffer);
            buffer.split().freeze()
        }
    })
}

/// Copies short commands into one allocation. The hash, the segment, the peer message, the disk and the state machine
/// all read them in sequence, and they are freed together.
fn pack(commands: Vec<Bytes>) -> Vec<Bytes> {
    let is_short = |command: &Bytes| command.len() <= SHORT_BYTES_MAX;
    let bytes = commands.iter().filter(|command| is_short(command)).map(Bytes::len).sum();
    let mut buffer = BytesMut::with_capacity(bytes);
    for command in commands.iter().filter(|command| is_short(command)) {
        buffer.extend_from_slice(command);
    }
    let mut buffer = buffer.freeze();
    let place = |command: Bytes| if is_short(&command) { buffer.split_to(command.len()) } else { command };
    commands.into_iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_commands_lie_behind_one_another_and_long_ones_stay_where_they_are() {
        let command = |byte: u8, length: usize| Bytes::from(vec![byte; length]);
        let given = vec![command(1, 5), command(2, SHORT_BYTES_MAX + 1), command(3, SHORT_BYTES_MAX), command(4, 1)];
        let placed = pack(given.clone());
        assert_eq!(placed, given);
        assert_eq!(placed[1].as_ptr(), given[1].as_ptr());
        let short = [&placed[0], &placed[2], &placed[3]];
        for pair in short.windows(2) {
            assert_eq!(pair[0].as_ptr_range().end, pair[1].as_ptr());
        }
    }
}
