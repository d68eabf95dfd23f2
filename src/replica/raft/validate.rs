//! Checks Raft messages against the local log and the ballot.
//!
//! raft-rs panics on messages that no correct peer sends. Dropping a message costs its sender only a retry.

use bequest_recovery::entry::EntryHash;
use bequest_recovery::planted;
use bequest_recovery::segment::ENTRY_BYTES_MAX;
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::engine::{Engine, is_witness};
use super::log::from_raft;
use crate::replica::NodeId;

/// Decodes a Raft message without copying its payloads. Returns `None` if it is malformed.
pub(crate) fn decode_raft(bytes: &Bytes) -> Option<Message> {
    Message::parse_from_carllerche_bytes(bytes).ok()
}

/// Encodes a Raft message. The `None` of an encoding error does not occur in practice.
pub(crate) fn encode_raft(message: &Message) -> Option<Bytes> {
    message.write_to_bytes().ok().map(Bytes::from)
}

/// The term and the holder of the newest known ballot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub(crate) term: u64,
    pub(crate) node: u64,
}

/// What to do with an incoming message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// Pass it to raft-rs.
    Step,
    /// Drop it.
    Drop,
    /// Drop it, and tell the sender this log's last index. The sender believes that this log is longer.
    Short,
    /// Drop it, and have the sender read the WAL. The sender has acknowledged or committed entries beyond this leader's
    /// log.
    Long,
    /// Drop it, and read the ballot again. The message has a term that this node has not seen there.
    Ahead,
}

/// Decides whether a message from `peer` may be passed to this engine.
pub(crate) fn judge(message: &Message, peer: NodeId, own: NodeId, engine: &Engine, holder: Holder) -> Judgement {
    let is_misaddressed = message.from != peer.0 || message.to != own.0;
    let uses_unsupported_fields = !message.context.is_empty() || message.request_snapshot != 0;
    if is_misaddressed || uses_unsupported_fields {
        return Judgement::Drop;
    }
    // Terms come only from the ballot, never from a peer.
    if message.term > holder.term && !planted!(TermsFromPeers) {
        return Judgement::Ahead;
    }
    // W1: a peer states its own ID in the handshake, and must not be able to acknowledge entries as a witness.
    if is_witness(message.from) {
        return Judgement::Drop;
    }
    let last = engine.last();
    let fits = match message.get_msg_type() {
        MessageType::MsgAppend => from_leader(message, holder) && entries_fit(message),
        // raft-rs panics on a commit index beyond the log. The leader does not know yet that this incarnation has less.
        MessageType::MsgHeartbeat if message.commit > last && from_leader(message, holder) => return Judgement::Short,
        MessageType::MsgHeartbeat => from_leader(message, holder),
        // A leader begins with everything that was ever committed, unless ZooKeeper was rolled back.
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
            if message.term == engine.term()
                && (message.commit > last || (message.index > last && !message.reject)) =>
        {
            return Judgement::Long;
        }
        // raft-rs never sends a hint beyond the rejected index, and would resume from such a hint unchecked.
        MessageType::MsgAppendResponse => message.index <= last && message.reject_hint <= message.index,
        MessageType::MsgHeartbeatResponse => message.commit <= last,
        // Votes come from ZooKeeper and snapshots from storage. Reads and transfers have their own messages.
        _ => false,
    };
    if fits { Judgement::Step } else { Judgement::Drop }
}

/// Whether a valid append contradicts the hashes of entries that this log already has. `before` is the hash of the
/// sender's log at the message's index.
///
/// raft-rs compares only index and term. After a rollback of ZooKeeper, a term may have been used twice, with different
/// entries. raft-rs would keep the entries that it has, and append the other history's later entries to them.
pub(crate) fn is_of_another_history(append: &Message, before: EntryHash, engine: &Engine) -> bool {
    // Use `delivered`, not the commit index: raft-rs may have committed new entries where this log still has the
    // old ones.
    let log = engine.log();
    let delivered = engine.delivered();
    let differs = |index, term, hash| {
        // An uncommitted entry of another term may be replaced.
        let held = log.position(index).filter(|held| held.term == term || index <= delivered);
        held.is_some_and(|held| held.hash != hash)
    };
    if differs(append.index, append.log_term, before) {
        return true;
    }
    let mut hash = before;
    for entry in append.entries.iter().take_while(|entry| entry.index <= log.last().index) {
        hash = hash.next(&from_raft(entry.clone()));
        if differs(entry.index, entry.term, hash) {
            return true;
        }
    }
    false
}

/// Whether the sender may lead in the message's term: it holds the newest ballot, or the term is an earlier one.
fn from_leader(message: &Message, holder: Holder) -> bool {
    message.term > 0 && (message.term < holder.term || message.from == holder.node)
}

/// Whether an append is well-formed: its entries are ordinary ones within the size limit, their indexes follow the
/// message's without a gap, and their terms never fall and never exceed the message's.
fn entries_fit(message: &Message) -> bool {
    let Some(end) = message.index.checked_add(message.entries.len() as u64) else { return false };
    if end == u64::MAX || message.log_term > message.term || (message.index == 0) != (message.log_term == 0) {
        return false;
    }
    let mut previous_term = message.log_term;
    for (at, entry) in message.entries.iter().enumerate() {
        let term_fits = entry.term >= previous_term && entry.term <= message.term && entry.term > 0;
        let index_fits = entry.index == message.index + 1 + at as u64;
        let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
        let size_fits = entry.data.len() + entry.context.len() <= ENTRY_BYTES_MAX;
        if !(term_fits && index_fits && is_normal && size_fits) {
            return false;
        }
        previous_term = entry.term;
    }
    true
}

#[cfg(test)]
mod tests {
    use bequest_recovery::entry::Position;

    use super::*;
    use crate::replica::Entries;
    use crate::replica::raft::engine::conf_state;
    use crate::replica::raft::log::Log;

    /// RUSTSEC-2024-0437 is a stack overflow on nested groups. `deny.toml` relies on this version refusing them.
    #[test]
    fn nested_groups_are_refused_without_recursion() {
        // The tags of the unknown field 100, as varints.
        const START: [u8; 2] = [0xa3, 0x06];
        const END: [u8; 2] = [0xa4, 0x06];
        let nested = |depth: usize| Bytes::from([START.repeat(depth), END.repeat(depth)].concat());
        assert!(decode_raft(&nested(1)).is_some());
        assert!(decode_raft(&nested(2)).is_none());
        assert!(decode_raft(&nested(1 << 22)).is_none());
    }

    #[test]
    fn a_peer_with_the_id_of_a_witness_acknowledges_nothing() {
        let own = NodeId(1);
        let peer = NodeId(2);
        let voters = conf_state(&[own, peer]);
        let engine = Engine::new(own, Log::new(Entries::new(Position::START), voters.clone()), 1, 0, 0);
        for from in voters.voters.into_iter().filter(|id| *id != own.0) {
            let mut response = Message { from, to: own.0, term: 1, ..Message::default() };
            response.set_msg_type(MessageType::MsgAppendResponse);
            let judgement = judge(&response, NodeId(from), own, &engine, Holder { term: 1, node: own.0 });
            assert_eq!(judgement, if from == peer.0 { Judgement::Step } else { Judgement::Drop }, "from={from}");
        }
    }
}
