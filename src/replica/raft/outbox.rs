//! Holds outgoing Raft messages until they may be sent.
//!
//! A follower's copy of an entry commits nothing, and a candidate reads whatever its log lacks from ZooKeeper. A leader
//! therefore sends entries only once ZooKeeper has them, in the message that also reports them as committed. That takes
//! one message and one response instead of two, and none while a caller waits for ZooKeeper. A small batch waits
//! briefly for more entries (`group/protocol/leader/replication.rs`).

use bequest_recovery::planted;
use raft::eraftpb::{Message, MessageType};

use super::engine::is_witness;
use super::merge::merged;
use crate::replica::NodeId;

/// The outgoing Raft messages of one replica, in order.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The messages of the current step.
    list: Vec<Message>,
    /// A leader's appends from earlier steps that may not be sent yet, and the appends queued behind them.
    held: Vec<Message>,
}

impl Outbox {
    pub(crate) fn put(&mut self, messages: Vec<Message>) {
        // Votes come from ZooKeeper, and the witnesses' acknowledgements are generated locally. Neither needs a
        // message.
        let is_for_peer =
            |message: &Message| !is_witness(message.to) && message.get_msg_type() != MessageType::MsgRequestVote;
        self.list.extend(messages.into_iter().filter(is_for_peer));
    }

    /// Whether no message has been added since the last [`Self::take`].
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Drops all messages to this peer.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.list.retain(|message| message.to != peer.0);
        self.held.retain(|message| message.to != peer.0);
    }

    /// Takes the messages that may be sent now.
    ///
    /// A leader holds back each append with an entry beyond `acknowledged`, and later appends to the same peer. The
    /// appends that it sends carry its current commit index.
    pub(crate) fn take(&mut self, leads: Option<LeaderProgress>) -> Vec<Message> {
        let list = std::mem::take(&mut self.list);
        let held = std::mem::take(&mut self.held);
        let mut sendable = Vec::with_capacity(held.len() + list.len());
        for mut message in held.into_iter().chain(list) {
            if message.get_msg_type() == MessageType::MsgAppend {
                // Appends end with the tenure that built them, even if a disk write has delayed them into a later one.
                let Some(leader) = leads.filter(|leader| leader.term == message.term) else { continue };
                let last = message.entries.last().map_or(message.index, |entry| entry.index);
                let is_early = last > leader.acknowledged && !planted!(ToldBeforeZooKeeper);
                if is_early || self.held.iter().any(|held| held.to == message.to) {
                    self.hold(message);
                    continue;
                }
                // Use the commit index that the message would have if it were built now. The receiver commits no
                // further than the message's last entry.
                message.commit = message.commit.max(leader.commit);
            }
            sendable.push(message);
        }
        merged(sendable)
    }

    /// Holds an append back. It supersedes the held appends to the same peer that begin at its index or later.
    fn hold(&mut self, append: Message) {
        // raft-rs repeats an append to a peer that does not answer, and the peer cannot answer one that is held back.
        // Keep the first copy: if longer ones kept replacing it, it might never be sent.
        let is_copy = |held: &Message| held.to == append.to && held.index == append.index && !held.entries.is_empty();
        let first_copy = self.held.iter().position(is_copy);
        if first_copy.is_some_and(|first| self.held[first].entries.len() >= append.entries.len()) {
            return;
        }
        let mut position = 0;
        self.held.retain(|held| {
            let is_first_copy = first_copy == Some(position);
            position += 1;
            let is_superseded = held.to == append.to && held.index >= append.index;
            is_first_copy || !is_superseded
        });
        self.held.push(append);
    }
}

/// A leader's term and progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderProgress {
    pub(crate) term: u64,
    /// The last index that followers may receive, because ZooKeeper has it.
    pub(crate) acknowledged: u64,
    pub(crate) commit: u64,
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    fn append(to: u64, index: u64, entries: u64) -> Message {
        let mut message = Message { to, from: 1, term: 3, index, log_term: 3, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(
            (index + 1..=index + entries).map(|index| Entry { index, term: 3, ..Entry::default() }).collect(),
        );
        message
    }

    /// The receiver, previous index, entry count and commit index of each message that may be sent.
    fn sendable(outbox: &mut Outbox, acknowledged: u64) -> Vec<(u64, u64, usize, u64)> {
        let sendable = outbox.take(Some(LeaderProgress { term: 3, acknowledged, commit: acknowledged }));
        sendable.into_iter().map(|message| (message.to, message.index, message.entries.len(), message.commit)).collect()
    }

    #[test]
    fn entries_are_sent_with_their_commit_once_zookeeper_has_them() {
        let mut outbox = Outbox::default();
        outbox.put(vec![append(2, 5, 2), append(3, 5, 2), append(2, 7, 1)]);
        assert_eq!(sendable(&mut outbox, 6), []);
        assert_eq!(sendable(&mut outbox, 7), [(2, 5, 2, 7), (3, 5, 2, 7)]);
        // An empty append announces the commit. It waits behind the held appends to the same peer.
        outbox.put(vec![append(2, 8, 0), append(3, 7, 0)]);
        assert_eq!(sendable(&mut outbox, 7), [(3, 7, 0, 7)]);
        assert_eq!(sendable(&mut outbox, 8), [(2, 7, 1, 8)]);
    }

    #[test]
    fn heartbeats_pass_held_appends_and_a_new_incarnation_gets_none_of_those() {
        let mut outbox = Outbox::default();
        let mut beat = append(2, 0, 0);
        beat.set_msg_type(MessageType::MsgHeartbeat);
        outbox.put(vec![append(2, 5, 1), append(3, 5, 1), beat]);
        assert_eq!(sendable(&mut outbox, 5), [(2, 0, 0, 0)]);
        outbox.forget(NodeId(2));
        assert_eq!(sendable(&mut outbox, 6), [(3, 5, 1, 6)]);
    }

    #[test]
    fn appends_are_dropped_when_the_tenure_ends() {
        let mut outbox = Outbox::default();
        outbox.put(vec![append(2, 5, 1)]);
        assert_eq!(sendable(&mut outbox, 5), []);
        let mut answer = append(3, 9, 0);
        answer.set_msg_type(MessageType::MsgAppendResponse);
        outbox.put(vec![append(3, 9, 1), answer]);
        let kinds: Vec<_> = outbox.take(None).iter().map(Message::get_msg_type).collect();
        assert_eq!(kinds, [MessageType::MsgAppendResponse]);
        // Nor is it sent in a later tenure, whose commit index is higher.
        let mut late = append(2, 5, 1);
        late.term = 2;
        outbox.put(vec![late]);
        assert_eq!(sendable(&mut outbox, 9), []);
    }

    #[test]
    fn a_repeated_append_is_held_once() {
        let mut outbox = Outbox::default();
        for _ in 0..100 {
            outbox.put(vec![append(2, 5, 3), append(3, 5, 3)]);
            assert_eq!(sendable(&mut outbox, 5), []);
        }
        assert_eq!(outbox.held.len(), 2);
        assert_eq!(sendable(&mut outbox, 8), [(2, 5, 3, 8), (3, 5, 3, 8)]);
    }

    #[test]
    fn a_longer_repeat_does_not_delay_a_held_append() {
        let mut outbox = Outbox::default();
        for more in 1..100 {
            outbox.put(vec![append(2, 5, more)]);
            assert_eq!(sendable(&mut outbox, 5), []);
        }
        assert_eq!(sendable(&mut outbox, 6), [(2, 5, 1, 6)]);
        assert_eq!(sendable(&mut outbox, 104), [(2, 5, 99, 104)]);
    }

    #[test]
    fn nothing_is_sent_to_witnesses() {
        let mut outbox = Outbox::default();
        outbox.put(vec![append(1 << 63 | 1, 5, 1)]);
        assert!(outbox.is_empty());
    }
}
