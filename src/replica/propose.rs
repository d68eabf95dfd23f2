//! Proposals: what is accepted, and when it is given to raft-rs.
//!
//! An entry costs the local log, the peers and ZooKeeper a write each, and so do a thousand that come together. While
//! segments are on their way, proposals are therefore gathered, and become entries when the next segment can be cut.
//!
//! A node that is taking over gathers them too. They go into its first segment, and whoever looks for the next leader is
//! answered as soon as there is one. Should anything come in between, all of them are turned away: nothing was done.

use std::collections::VecDeque;

use bequest_recovery::planted;
use bequest_recovery::segment::ENTRY_BYTES_MAX;
use bytes::{Bytes, BytesMut};

use super::context::Context;
use super::engine::MESSAGE_BYTES;
use super::entries::ENTRY_OVERHEAD;
use super::event::{Effect, Token};
use super::replica::{Phase, Replica};
use crate::command::Command;
use crate::error::ProposeError;

/// Bytes of the largest proposal: an entry's, without what is not its data.
pub const PROPOSAL_BYTES_MAX: usize = ENTRY_BYTES_MAX - 1024;

/// To copy longer commands costs more than to read them where they are.
const SHORT_BYTES_MAX: usize = 4 * 1024;

/// Bytes that a log keeps however many snapshots are made: entries that only move it on.
const SNAPSHOT_LEAVES: u64 = 256;

/// Proposals that were accepted and are no entries yet. Nobody but this replica knows of them.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    list: Vec<(Token, Bytes)>,
    bytes: usize,
}

impl Gathered {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Bytes that their entries will have.
    fn entry_bytes(&self) -> u64 {
        self.bytes as u64 + self.list.len() as u64 * ENTRY_OVERHEAD
    }

    fn push(&mut self, token: Token, data: Bytes) {
        self.bytes += data.len();
        self.list.push((token, data));
    }

    pub(super) fn take(&mut self) -> Vec<(Token, Bytes)> {
        self.bytes = 0;
        std::mem::take(&mut self.list)
    }

    /// Takes all of them, in order, and as many together as have no more than `limit` bytes as entries, but at least one.
    fn take_batches(&mut self, limit: u64) -> impl Iterator<Item = Vec<(Token, Bytes)>> {
        let mut list = self.take().into_iter().peekable();
        std::iter::from_fn(move || {
            let size = |data: &Bytes| data.len() as u64 + ENTRY_OVERHEAD;
            let first = list.next()?;
            let mut bytes = size(&first.1);
            let mut batch = vec![first];
            while let Some(next) = list.next_if(|(_, data)| bytes + size(data) <= limit) {
                bytes += size(&next.1);
                batch.push(next);
            }
            Some(batch)
        })
    }
}

/// Puts short commands behind one another in one piece of memory.
///
/// They came as many small pieces, which their callers' threads have just written. Whoever reads the log from here on (the hash,
/// ZooKeeper's segment, the peers' message, the disk, the machine) reads them one after the other, and they leave it together.
fn together(commands: Vec<Bytes>) -> Vec<Bytes> {
    let is_short = |command: &Bytes| command.len() <= SHORT_BYTES_MAX;
    let bytes = commands.iter().filter(|command| is_short(command)).map(Bytes::len).sum();
    let mut piece = BytesMut::with_capacity(bytes);
    commands.iter().filter(|command| is_short(command)).for_each(|command| piece.extend_from_slice(command));
    let mut piece = piece.freeze();
    let place = |command: Bytes| if is_short(&command) { piece.split_to(command.len()) } else { command };
    commands.into_iter().map(place).collect()
}

/// Callers who wait for entries of this leadership, in the order of the log.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    /// Index and term of the entry, and who waits for it.
    list: VecDeque<(u64, u64, Token)>,
}

impl Tokens {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    fn push(&mut self, index: u64, term: u64, token: Token) {
        if planted!(TokensOutliveLeadership) {
            self.list.retain(|(other, _, _)| *other < index);
        }
        let last = self.list.back().map_or(0, |(last, _, _)| *last);
        assert!(last < index, "two callers for one entry: last={last} index={index}");
        self.list.push_back((index, term, token));
    }

    /// The term and the caller of the entry at `index`, which is committed, as all before it are.
    pub(super) fn take(&mut self, index: u64) -> Option<(u64, Token)> {
        if planted!(TokensOutliveLeadership) {
            self.list.retain(|(other, _, _)| *other >= index);
        }
        let first = self.list.front()?.0;
        assert!(first >= index, "a caller was passed over: first={first} index={index}");
        if first > index {
            return None;
        }
        self.list.pop_front().map(|(_, term, token)| (term, token))
    }

    /// Takes all of them.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Token> {
        std::mem::take(&mut self.list).into_iter().map(|(_, _, token)| token)
    }
}

impl Replica {
    /// Whether that was all: it joined others that wait already, and to end a step would not change that.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, token: Token, data: Bytes) -> bool {
        // Since an earlier step, or this one ends with a look at them anyway.
        let others_wait = !self.gathered.is_empty() && self.tell_at.is_some();
        match self.try_propose(cx, token, data) {
            Ok(()) => {
                self.proposals += 1;
                // A full segment need not wait.
                let is_far_from_full = self.gathered.entry_bytes() < cx.config.segment_bytes as u64 / 2;
                others_wait && is_far_from_full && matches!(self.phase, Phase::Leader(_))
            }
            Err(error) => {
                if matches!(error, ProposeError::Busy { .. }) {
                    self.busy += 1;
                }
                cx.push(Effect::RefuseProposal(token, error));
                false
            }
        }
    }

    fn try_propose(&mut self, cx: &mut Context<'_>, token: Token, data: Bytes) -> Result<(), ProposeError> {
        let size = data.len();
        if size > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::ProposalTooLarge { size, limit: PROPOSAL_BYTES_MAX });
        }
        if let Phase::Stopped(error) = &self.phase {
            return Err(ProposeError::Stopped(error.clone()));
        }
        if cx.facts.shutting_down {
            return Err(ProposeError::ShuttingDown);
        }
        let (true, Some(identity), Some(engine)) = (self.gathers(cx), &self.identity, &self.engine) else {
            return Err(self.not_leader(cx));
        };
        let mut leader = match &mut self.phase {
            Phase::Leader(leader) => Some(leader),
            _ => None,
        };
        if leader.as_ref().is_some_and(|leader| leader.hand_over.is_some()) {
            return Err(ProposeError::Busy { reason: "handing over" });
        }
        if leader.as_ref().is_some_and(|leader| leader.served) && self.append_failures.cause().is_some() {
            return Err(ProposeError::Busy { reason: "appends failing" });
        }
        let limits = &identity.limits;
        let (count, bytes) = (self.gathered.list.len(), self.gathered.bytes);
        if self.outstanding.len() + count >= cx.config.proposals_in_flight {
            return Err(ProposeError::Busy { reason: "proposals in flight" });
        }
        let alone = self.outstanding.is_empty() && count == 0;
        if self.outstanding_bytes + bytes + size > cx.config.proposal_bytes_in_flight && !alone {
            return Err(ProposeError::Busy { reason: "proposal bytes in flight" });
        }
        // Who is taking over may find that the WAL is longer than its own log. It then grows beyond its limit, once, by no
        // more than the bytes in flight.
        let needed = size as u64 + ENTRY_OVERHEAD;
        let room = limits.wal_bytes.saturating_sub(SNAPSHOT_LEAVES);
        if needed > room {
            let limit = room.saturating_sub(ENTRY_OVERHEAD) as usize;
            return Err(ProposeError::ProposalTooLarge { size, limit });
        }
        if engine.log().bytes() + self.gathered.entry_bytes() + needed > limits.wal_bytes {
            if let Some(leader) = &mut leader {
                leader.snapshots.press();
            }
            return Err(ProposeError::Busy { reason: "wal bytes" });
        }
        if let Some(leader) = leader.filter(|leader| leader.archive.segments() >= limits.wal_segments) {
            leader.snapshots.press();
            return Err(ProposeError::Busy { reason: "wal segments" });
        }
        self.gathered.push(token, data);
        Ok(())
    }

    /// Whether proposals are taken: this replica leads, or is about to.
    fn gathers(&self, cx: &Context<'_>) -> bool {
        let goes_well = match &self.phase {
            Phase::Leader(_) => return true,
            Phase::Sealing(sealing) => sealing.goes_well(),
            Phase::Reading(reading) => reading.won().is_some() && reading.goes_well(),
            _ => false,
        };
        goes_well && cx.facts.usable() && !cx.facts.shutting_down && self.ready_to_lead
    }

    fn not_leader(&self, cx: &Context<'_>) -> ProposeError {
        ProposeError::NotLeader { leader: self.other_leader(cx) }
    }

    /// Answers everybody whose proposal is no entry yet: of these it is certain that nothing came.
    pub(super) fn turn_away(&mut self, cx: &mut Context<'_>) {
        let error = self.not_leader(cx);
        for (token, _) in self.gathered.take() {
            cx.push(Effect::RefuseProposal(token, error.clone()));
        }
    }

    /// Makes entries of the proposals gathered, unless they would only wait for the segments before them.
    ///
    /// What is held back here is held back until a segment's outcome, or until it is this group's turn to append: each is
    /// followed by this.
    pub(super) fn admit(&mut self, cx: &mut Context<'_>) {
        if self.gathered.is_empty() {
            return;
        }
        if !self.gathers(cx) {
            return self.turn_away(cx);
        }
        let (Phase::Leader(leader), Some(engine)) = (&mut self.phase, &mut self.engine) else { return };
        let uncut = engine.log().bytes_behind(leader.writer.end().index);
        let full = uncut + self.gathered.entry_bytes() >= cx.config.segment_bytes as u64;
        if !leader.has_room(cx, full) {
            return;
        }
        let term = engine.term();
        // A message goes to a peer when ZooKeeper has all that is in it, so it should not reach over many segments.
        let limit = MESSAGE_BYTES.min(cx.config.segment_bytes as u64);
        for batch in self.gathered.take_batches(limit) {
            let mut index = engine.last();
            let (tokens, commands): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let sizes: Vec<_> = commands.iter().map(Bytes::len).collect();
            if !engine.propose(together(commands)) {
                let refuse = |token| Effect::RefuseProposal(token, ProposeError::Busy { reason: "raft" });
                cx.effects.extend(tokens.into_iter().map(refuse));
                continue;
            }
            for (token, size) in tokens.into_iter().zip(sizes) {
                index += 1;
                self.tokens.push(index, term, token);
                self.outstanding.push_back((index, size));
                self.outstanding_bytes += size;
            }
        }
    }

    /// Appends an entry of the library's own, which only moves the log on. Passes where proposals are refused.
    pub(super) fn propose_internal(&mut self) -> bool {
        self.engine.as_mut().is_some_and(|engine| engine.propose([Command::Internal.encode()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_commands_lie_behind_one_another_and_long_ones_stay_where_they_are() {
        let command = |byte: u8, length: usize| Bytes::from(vec![byte; length]);
        let given = vec![command(1, 5), command(2, SHORT_BYTES_MAX + 1), command(3, SHORT_BYTES_MAX), command(4, 1)];
        let placed = together(given.clone());
        assert_eq!(placed, given);
        assert_eq!(placed[1].as_ptr(), given[1].as_ptr());
        let short = [&placed[0], &placed[2], &placed[3]];
        for pair in short.windows(2) {
            assert_eq!(pair[0].as_ptr_range().end, pair[1].as_ptr());
        }
    }

    #[test]
    fn commands_are_proposed_in_order_and_no_more_together_than_fit_the_limit() {
        let mut gathered = Gathered::default();
        let lengths = [1000, 1, 600, 500, 404, 0, 0];
        for (number, length) in lengths.into_iter().enumerate() {
            gathered.push(Token(number as u64), vec![0; length].into());
        }
        let batches: Vec<Vec<u64>> =
            gathered.take_batches(1000).map(|batch| batch.iter().map(|(token, _)| token.0).collect()).collect();
        assert_eq!(batches, [vec![0], vec![1, 2], vec![3, 4, 5], vec![6]]);
        assert_eq!(gathered.take_batches(1000).count(), 0);
    }

    #[test]
    fn a_caller_is_found_by_its_entry_and_by_no_other() {
        let mut tokens = Tokens::default();
        tokens.push(5, 2, Token(50));
        tokens.push(7, 2, Token(70));
        tokens.push(8, 3, Token(80));
        assert_eq!(tokens.take(4), None);
        assert_eq!(tokens.take(5), Some((2, Token(50))));
        assert_eq!(tokens.take(6), None);
        assert_eq!(tokens.take(7), Some((2, Token(70))));
        assert_eq!(tokens.take_all().collect::<Vec<_>>(), [Token(80)]);
        assert!(tokens.is_empty());
    }
}
