//! Merges consecutive Raft messages to the same peer.
//!
//! raft-rs builds a message to every peer for each batch of proposals and for each commit, and answers each of them.
//! This module merges those of one step of the core. That is safe, because to the peer it looks as if the leader had
//! received all proposals at once, and the network had lost all responses but the last.

use raft::eraftpb::{Entry, Message, MessageType};

use super::engine::MESSAGE_BYTES;
use crate::replica::ENTRY_OVERHEAD;

/// Merges messages where possible, preserving the order for each peer.
pub(crate) fn merged(messages: Vec<Message>) -> Vec<Message> {
    let mut list: Vec<(Message, u64)> = Vec::with_capacity(messages.len());
    for mut message in messages {
        let size = |entry: &Entry| (entry.data.len() + entry.context.len()) as u64 + ENTRY_OVERHEAD;
        let bytes = message.entries.iter().map(size).sum();
        // Merge only with the last message to the same peer, so that nothing is reordered.
        let last = list.iter_mut().rev().find(|(before, _)| before.to == message.to);
        let is_merged = match last {
            Some(last) => absorb(last, &mut message, bytes),
            None => false,
        };
        if !is_merged {
            list.push((message, bytes));
        }
    }
    list.into_iter().map(|(message, _)| message).collect()
}

/// Merges `next` into `last`, if one message can express both. Returns whether it did.
fn absorb((last, last_bytes): &mut (Message, u64), next: &mut Message, next_bytes: u64) -> bool {
    let kind = last.get_msg_type();
    if kind != next.get_msg_type() || last.term != next.term || last.from != next.from {
        return false;
    }
    match kind {
        MessageType::MsgAppend => {
            let end = last.entries.last().map_or((last.index, last.log_term), |entry| (entry.index, entry.term));
            if end != (next.index, next.log_term) || *last_bytes + next_bytes > MESSAGE_BYTES {
                return false;
            }
            last.entries.extend(next.take_entries());
            *last_bytes += next_bytes;
        }
        // An acknowledgement covers all earlier entries too.
        MessageType::MsgAppendResponse if !last.reject && !next.reject => last.index = last.index.max(next.index),
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
            if last.context.is_empty() && next.context.is_empty() => {}
        _ => return false,
    }
    last.commit = last.commit.max(next.commit);
    true
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;

    use super::*;

    fn message(kind: MessageType, to: u64, index: u64, commit: u64) -> Message {
        let mut message = Message { to, from: 1, term: 3, index, commit, ..Message::default() };
        message.set_msg_type(kind);
        message
    }

    /// An append of entries of term 3 after `index`, each with `bytes` of data.
    fn append(to: u64, index: u64, entries: u64, bytes: usize) -> Message {
        let mut message = message(MessageType::MsgAppend, to, index, index);
        message.log_term = 3;
        let entry = |index| Entry { index, term: 3, data: vec![7; bytes].into(), ..Entry::default() };
        message.set_entries((index + 1..=index + entries).map(entry).collect());
        message
    }

    /// The receiver, previous index, last index and commit index of each merged message.
    fn shapes(messages: Vec<Message>) -> Vec<(u64, u64, u64, u64)> {
        let shape = |message: Message| {
            (
                message.to,
                message.index,
                message.entries.last().map_or(message.index, |entry| entry.index),
                message.commit,
            )
        };
        merged(messages).into_iter().map(shape).collect()
    }

    #[test]
    fn appends_that_follow_each_other_are_one_for_each_peer() {
        let list =
            vec![append(2, 5, 1, 9), append(3, 5, 1, 9), append(2, 6, 2, 9), append(3, 6, 2, 9), append(2, 8, 0, 9)];
        assert_eq!(shapes(list), [(2, 5, 8, 8), (3, 5, 8, 6)]);
    }

    #[test]
    fn appends_with_a_gap_between_or_of_other_terms_stay_apart_and_in_order() {
        let mut other_term = append(2, 6, 1, 9);
        other_term.term = 4;
        let mut other_log = append(2, 7, 1, 9);
        other_log.log_term = 2;
        let list = vec![append(2, 5, 1, 9), append(2, 4, 1, 9), append(2, 5, 1, 9), other_term, other_log];
        assert_eq!(shapes(list), [(2, 5, 6, 5), (2, 4, 6, 5), (2, 6, 7, 6), (2, 7, 8, 7)]);
    }

    #[test]
    fn one_message_has_no_more_bytes_than_raft_puts_into_one() {
        let half = (MESSAGE_BYTES / 2 - ENTRY_OVERHEAD) as usize;
        let list = vec![append(2, 5, 1, half), append(2, 6, 1, half), append(2, 7, 1, 1)];
        assert_eq!(shapes(list), [(2, 5, 7, 6), (2, 7, 8, 7)]);
        // Tiny entries, whose size is mostly overhead.
        let many = (0..4_000).map(|message| append(2, (1 << 60) + message * 100, 100, 2)).collect();
        let sizes: Vec<_> = merged(many).iter().map(|message| u64::from(message.compute_size())).collect();
        assert!(sizes.len() > 10 && sizes.iter().all(|size| *size <= MESSAGE_BYTES + 100), "{sizes:?}");
    }

    #[test]
    fn acknowledgements_merge_into_the_highest_but_a_rejection_is_kept() {
        let answer = |index, commit| message(MessageType::MsgAppendResponse, 2, index, commit);
        let mut rejection = answer(9, 0);
        rejection.reject = true;
        let list = vec![answer(7, 5), answer(6, 6), rejection, answer(8, 6)];
        assert_eq!(shapes(list), [(2, 7, 7, 6), (2, 9, 9, 0), (2, 8, 8, 6)]);
        let beats = vec![message(MessageType::MsgHeartbeat, 2, 0, 5), message(MessageType::MsgHeartbeat, 2, 0, 6)];
        assert_eq!(shapes(beats), [(2, 0, 0, 6)]);
    }
}
