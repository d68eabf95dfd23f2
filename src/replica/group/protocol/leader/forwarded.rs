//! The leader's side of forwarded proposals. `group/protocol/writes/forward/writes.rs` describes the protocol.

use std::collections::BTreeMap;

use bequest_recovery::planted;
use bytes::Bytes;

use crate::busy::Busy;
use crate::command::{Control, Payload};
use crate::error::ProposeError;
use crate::replica::NodeId;
use crate::replica::context::{Context, RETRY};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::writes::backlog::Proposal;
use crate::replica::group::protocol::writes::batch::Caller;
use crate::replica::group::protocol::writes::forward::Tag;
use crate::replica::group::shared::Shared;
use crate::replica::message::{Attempts, ForwardBody, Refused};

/// The highest attempt number of each origin in this term. It needs no disk, because a term has one process.
#[derive(Debug, Default)]
pub(super) struct HighWaterMarks(BTreeMap<u64, u64>);

impl HighWaterMarks {
    /// Raises the origin's mark to the last of the attempts. Returns `false` if the leader must ignore them instead.
    ///
    /// I5: the leader considers each attempt once, only in the attempt's own term, and never after a later one.
    pub(super) fn advance(&mut self, term: u64, attempts: &Attempts) -> bool {
        if attempts.term != term && !planted!(AttemptOfAnyTerm) {
            return false;
        }
        let mark = self.0.entry(attempts.origin).or_default();
        match attempts.first.checked_add(attempts.commands.len() as u64) {
            Some(end) if attempts.first > *mark => {
                *mark = end - 1;
                true
            }
            _ => false,
        }
    }

    /// Refused attempts stay below the mark: their origin retries them under new numbers.
    pub(super) fn refused(&mut self, refused: &Refused) {
        if planted!(RefusalNotCounted) {
            self.0.insert(refused.origin, refused.first - 1);
        }
    }
}

/// Adds a peer's attempts to the batch until `check` fails for a size. Returns the refusal of the rest.
pub(super) fn admit_remote(
    shared: &mut Shared,
    cx: &Context<'_>,
    node: NodeId,
    attempts: Attempts,
    mut check: impl FnMut(&Shared, usize) -> Result<(), Busy>,
) -> Option<Refused> {
    let Attempts { origin, first, commands, waits_ms, .. } = attempts;
    let end = first + commands.len() as u64;
    for (number, data) in (first..end).zip(commands) {
        // No correct peer forwards such a command, and it would stop every replica that applied it.
        if !may_be_forwarded(&data) {
            continue;
        }
        let size = data.len();
        let caller = Caller::Forwarded(Tag { origin, number });
        let wait_ms = waits_ms.get((number - first) as usize).copied();
        let fits =
            shared.protocol.check_size(cx, size).and_then(|()| shared.protocol.check_wal_capacity(size, Tag::BYTES));
        if let Err(ProposeError::ProposalTooLarge { limit, .. }) = fits {
            return Some(Refused { size_limit: Some(limit as u64), ..refusal(origin, number, end - 1, None) });
        }
        if let Err(busy) = check(shared, size + Tag::BYTES) {
            shared.protocol.counters.rejected(&busy.into());
            return Some(refusal(origin, number, end - 1, Some(busy)));
        }
        shared.protocol.accept(cx, Proposal { caller, node, data, wait_ms });
    }
    None
}

/// Moves this node's own forwarded proposals to the batch, as far as `check` allows.
pub(super) fn admit_local(
    shared: &mut Shared,
    cx: &mut Context<'_>,
    term: u64,
    mut check: impl FnMut(&Shared, &Context<'_>, usize) -> Result<(), Busy>,
) {
    while let Some(size) = shared.protocol.forwarder.writes.next_size() {
        if let Err(error) = shared.protocol.check_wal_capacity(size, Tag::BYTES) {
            shared.protocol.forwarder.writes.reject_next(cx, error);
            continue;
        }
        match check(shared, cx, size + Tag::BYTES) {
            Ok(()) => {
                let (tag, data, wait_ms) =
                    shared.protocol.forwarder.writes.start_attempt(cx, term).expect("there is a next proposal");
                let caller = Caller::Forwarded(tag);
                let node = cx.config.node;
                shared.protocol.accept(cx, Proposal { caller, node, data, wait_ms: Some(wait_ms) });
            }
            Err(busy) => {
                shared.protocol.forwarder.writes.back_off(cx.now + RETRY, busy);
                if !shared.protocol.forwarder.writes.overtake() {
                    return;
                }
            }
        }
    }
}

/// Whether a peer may forward `data`, which every replica must be able to apply. Only the leader itself sets the state
/// limit, logs ticks, raises the version and splits commands.
fn may_be_forwarded(data: &Bytes) -> bool {
    match Payload::decode(data) {
        Ok(Payload::Command(_) | Payload::Control(Control::CloseSession(_))) => true,
        Ok(
            Payload::Control(Control::SetStateLimit(_) | Control::Tick(_) | Control::RaiseVersion(_))
            | Payload::Part(_),
        )
        | Err(_) => false,
    }
}

/// Refuses proposals that were in the backlog.
pub(super) fn refuse(protocol: &mut Protocol, cx: &mut Context<'_>, proposals: Vec<Proposal>, busy: Busy) {
    let error = &ProposeError::from(busy);
    let mut ranges = Vec::<(NodeId, Refused)>::new();
    for Proposal { caller, node, .. } in proposals {
        protocol.counters.rejected(error);
        caller.reject(cx, error);
        let Caller::Forwarded(Tag { origin, number }) = caller else { continue };
        match ranges.iter_mut().rfind(|(_, range)| range.origin == origin) {
            // I7: an attempt between two overdue ones may still commit.
            Some((_, range)) if range.last + 1 == number || planted!(RefusalSpansAGap) => range.last = number,
            _ => ranges.push((node, refusal(origin, number, number, Some(busy)))),
        }
    }
    for (node, range) in ranges {
        if node == cx.config.node {
            protocol.forwarder.writes.refused(cx, &range);
        } else {
            protocol.info.forward(cx, node, ForwardBody::Refused(range));
        }
    }
}

fn refusal(origin: u64, first: u64, last: u64, busy: Option<Busy>) -> Refused {
    Refused {
        origin,
        first,
        last,
        size_limit: None,
        is_capped: busy == Some(Busy::RateCap),
        busy: busy.map(Into::into),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Part};

    #[test]
    fn peers_may_forward_only_what_clients_ask_for() {
        assert!(may_be_forwarded(&Command::OpenSession.encode()));
        assert!(may_be_forwarded(&Control::CloseSession(1).encode()));
        assert!(!may_be_forwarded(&Control::SetStateLimit(1).encode()));
        assert!(!may_be_forwarded(&Control::Tick(Default::default()).encode()));
        assert!(!Part::split(&"command".into(), 4).any(|part| may_be_forwarded(&part)));
        assert!(!may_be_forwarded(&Bytes::from_static(&[0xff])));
    }
}
