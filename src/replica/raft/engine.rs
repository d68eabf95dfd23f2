//! The adapter around raft-rs's `RawNode`, which makes its calls in the required order.
//!
//! The adapter serves raft-rs's reads from memory, and returns the rest of the work to the replica: messages to send,
//! and entries to persist and to apply. Seven virtual voters, the witnesses, represent ZooKeeper. A group has at most
//! seven nodes, so every majority includes a witness, and no commit or election can happen without ZooKeeper.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry as RaftEntry, Message, MessageType};
use raft::{Config as RaftConfig, ProgressState, RawNode, StateRole};

use super::log::{Log, from_raft};
use crate::replica::{Entries, NodeId};

/// The number of witnesses in every group, whatever its size.
const WITNESSES: u64 = 7;
/// The maximum number of nodes in a group. The nodes alone must never be a majority.
pub const NODES_MAX: usize = bequest_recovery::configuration::MEMBERS_MAX;
/// The bit that distinguishes a witness's Raft ID from a node's.
const WITNESS_BIT: u64 = 1 << 63;
const LAST_WITNESS: u64 = WITNESS_BIT | WITNESSES;

const _: () = assert!(NODES_MAX as u64 <= WITNESSES);

/// The maximum size of the entries in one message to a peer, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES: u64 = 1 << 20;
/// The maximum number of unacknowledged append messages per peer.
const MESSAGES_IN_FLIGHT: usize = 64;

pub(crate) fn is_witness(id: u64) -> bool {
    id & WITNESS_BIT != 0
}

fn witnesses() -> impl Iterator<Item = u64> {
    (1..=WITNESSES).map(|number| WITNESS_BIT | number)
}

/// Returns the Raft voters of a group: these nodes and the witnesses.
pub(crate) fn conf_state(nodes: &[NodeId]) -> ConfState {
    let mut state = ConfState::default();
    state.set_voters(nodes.iter().map(|node| node.0).chain(witnesses()).collect());
    state
}

/// The work that one `Ready` of raft-rs leaves to the replica.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    /// Messages for peers that need not wait for the disk.
    pub(crate) messages: Vec<Message>,
    /// The index from which to truncate the local log, before adding `appended`.
    pub(crate) truncate_from: Option<u64>,
    /// New entries of the local log.
    pub(crate) appended: Vec<(Entry, EntryHash)>,
    /// The term and commit index to persist. Set if there are new entries, or the term has changed.
    pub(crate) hard_state: Option<(u64, u64)>,
    /// Committed entries to be applied.
    pub(crate) committed: Vec<Entry>,
}

/// A `Ready` that waits for a write to the local log.
#[derive(Debug)]
struct Unpersisted {
    /// The number of the disk write.
    write: u64,
    /// The number of the `Ready`.
    ready: u64,
    /// The last index that is on disk once all earlier writes have completed.
    after: u64,
    /// The last index that is on disk once this write has completed too.
    last: u64,
    /// The messages that may be sent only after this write.
    messages: Vec<Message>,
}

/// The raft-rs instance of one replica.
#[derive(Debug)]
pub(crate) struct Engine {
    node: NodeId,
    raw: Raw,
    unpersisted: VecDeque<Unpersisted>,
    /// The highest index that has been returned for applying.
    delivered: u64,
    /// The term last written to disk.
    term_written: u64,
}

/// A `RawNode` that implements `Debug`.
struct Raw(RawNode<Log>);

impl Deref for Raw {
    type Target = RawNode<Log>;

    fn deref(&self) -> &RawNode<Log> {
        &self.0
    }
}

impl DerefMut for Raw {
    fn deref_mut(&mut self) -> &mut RawNode<Log> {
        &mut self.0
    }
}

impl std::fmt::Debug for Raw {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.0.raft;
        write!(f, "Raft {{ state: {:?}, term: {}, log: {:?} }}", raft.state, raft.term, raft.raft_log.store.last())
    }
}

impl Engine {
    /// Creates a follower at `term`. Its log is committed up to `commit`, and has been passed to the state machine up
    /// to `delivered`.
    ///
    /// # Panics
    /// Unless `base <= delivered <= commit <= last`, which the caller must have checked.
    pub(crate) fn new(node: NodeId, mut log: Log, term: u64, commit: u64, delivered: u64) -> Self {
        let base = log.base().index;
        let last = log.last().index;
        assert!(
            base <= delivered && delivered <= commit && commit <= last,
            "indexes out of order: base={base} handed={delivered} commit={commit} last={last}"
        );
        log.set_hard_state(term, commit);
        let config = RaftConfig {
            id: node.0,
            applied: delivered,
            // Only leaders are ticked, so the election timer never fires. The ballot replaces elections.
            election_tick: 10,
            heartbeat_tick: 1,
            check_quorum: false,
            pre_vote: false,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES_IN_FLIGHT,
            // A starting node may have hundreds of thousands of entries to apply, so split them into batches.
            max_committed_size_per_ready: MESSAGE_BYTES,
            ..RaftConfig::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        // This fails only for an invalid configuration, and ours is constant.
        let raft = RawNode::new(&config, log, &logger).unwrap_or_else(|error| panic!("raft configuration: {error}"));
        Self { node, raw: Raw(raft), unpersisted: VecDeque::new(), delivered, term_written: term }
    }

    /// Returns the log, so that another engine can be built on it.
    pub(crate) fn into_log(self) -> Log {
        // `RawNode` cannot be destructured, so swap the log out.
        let Raw(mut raft) = self.raw;
        std::mem::replace(raft.mut_store(), Log::new(Entries::new(Position::START), ConfState::default()))
    }

    pub(crate) fn log(&self) -> &Log {
        self.raw.store()
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        self.raw.mut_store()
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The highest index that is in the local log on disk.
    pub(crate) fn persisted(&self) -> u64 {
        let reported = self.raw.raft.raft_log.persisted;
        self.unpersisted.front().map_or(reported, |oldest| reported.min(oldest.after))
    }

    /// Lets a leader apply its committed entries up to `index` before its disk has them. raft-rs applies only what is
    /// reported as persisted, so this reports those writes to it. [`Self::persisted`] still waits for the disk.
    ///
    /// That breaks the contract of `on_persist_ready`, whose other effect is to count this node's copy towards a commit.
    /// This is safe because every quorum needs witnesses, which acknowledge only what ZooKeeper has (I1). The messages
    /// that wait for these writes stay in `unpersisted`, and a restart takes the missing entries from ZooKeeper.
    pub(crate) fn apply_ahead_of_disk(&mut self, index: u64) {
        if !self.is_leader() {
            return;
        }
        if let Some(write) = self.unpersisted.iter().rfind(|write| write.last <= index) {
            self.raw.on_persist_ready(write.ready);
        }
    }

    /// The highest index that has been delivered for applying. The state machine may not have reached it.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// The highest index that a witness has acknowledged to this leader, or 0 if there is none yet.
    pub(crate) fn witnessed(&self) -> u64 {
        let witnesses = self.raw.raft.prs().iter().filter(|(id, _)| is_witness(**id));
        witnesses.map(|(_, progress)| progress.matched).max().unwrap_or(0)
    }

    pub(crate) fn last(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether an entry of the current term is committed.
    pub(crate) fn committed_own_term(&self) -> bool {
        self.is_leader() && self.raw.raft.commit_to_current_term()
    }

    /// Passes a validated message to raft-rs.
    pub(crate) fn step(&mut self, message: Message) {
        // Errors concern only unknown senders and local message types, which validation has already dropped.
        let _ = self.raw.step(message);
    }

    /// Appends commands to the leader's log, all or none. Returns `false` if raft-rs refuses them for now.
    ///
    /// raft-rs sends one message per call, so pass no more than fits into one message to a peer.
    pub(crate) fn propose(&mut self, commands: impl IntoIterator<Item = Bytes>) -> bool {
        self.propose_with_contexts(commands.into_iter().map(|data| (data, Bytes::new())))
    }

    /// Like [`Self::propose`], with a context for each command.
    pub(crate) fn propose_with_contexts(&mut self, commands: impl Iterator<Item = (Bytes, Bytes)>) -> bool {
        let mut message = Message { from: self.node.0, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message
            .set_entries(commands.map(|(data, context)| RaftEntry { data, context, ..RaftEntry::default() }).collect());
        self.raw.step(message).is_ok()
    }

    /// Advances a leader's heartbeat timer. Other roles are never ticked, so raft-rs never starts an election.
    pub(crate) fn tick(&mut self) {
        if self.is_leader() {
            self.raw.tick();
        }
    }

    /// Becomes a follower at `term`, or at the current term if that is higher.
    pub(crate) fn follow(&mut self, term: u64) {
        let term = term.max(self.term());
        self.raw.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Campaigns at `term`, and casts the witnesses' votes. Returns whether this node is now the leader.
    ///
    /// W2: these votes represent ZooKeeper. The caller must hold the ballot of exactly this term, and the log must
    /// contain every sealed WAL. Only one node can hold that ballot, so the term has at most one leader.
    pub(crate) fn campaign(&mut self, term: u64) -> bool {
        assert!(
            self.term() + 1 == term,
            "campaign must be for the term after raft-rs's: raft={} ballot={term}",
            self.term()
        );
        assert!(!self.raw.has_ready(), "campaign with an unprocessed Ready");
        if self.raw.campaign().is_err() || self.term() != term {
            return false;
        }
        for witness in witnesses() {
            if self.is_leader() {
                break;
            }
            let mut vote = self.witness_message(witness, MessageType::MsgRequestVoteResponse);
            vote.term = term;
            self.step(vote);
        }
        self.is_leader()
    }

    /// Makes the witnesses acknowledge all entries up to `index`.
    ///
    /// W1: ZooKeeper must have acknowledged all those entries in this tenure. The witnesses and one node are a
    /// majority, so this call can commit them.
    pub(crate) fn acknowledge(&mut self, index: u64) {
        assert!(
            self.is_leader() && index <= self.last(),
            "witness acknowledgement needs a leader and an index within the log: index={index}"
        );
        for witness in witnesses() {
            // All witnesses acknowledge the same index, so raft-rs need count only once, on the last one's message. For
            // the others, updating their progress is enough, once a first message has put them into `Replicate`.
            if let Some(progress) = self.raw.raft.mut_prs().get_mut(witness)
                && progress.state == ProgressState::Replicate
                && witness != LAST_WITNESS
            {
                progress.maybe_update(index);
                continue;
            }
            let mut response = self.witness_message(witness, MessageType::MsgAppendResponse);
            response.index = index;
            self.step(response);
            // Nothing is ever sent to a witness, so keep raft-rs from building such messages.
            self.raw.raft.adjust_max_inflight_msgs(witness, 0);
        }
    }

    fn witness_message(&self, witness: u64, kind: MessageType) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.from = witness;
        message.to = self.node.0;
        message.term = self.term();
        message
    }

    /// Appends entries that were read from the leader's WAL after `prev`, as if the leader had sent them.
    pub(crate) fn adopt(&mut self, leader: NodeId, term: u64, prev: Position, entries: &[Entry]) {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        message.from = leader.0;
        message.to = self.node.0;
        message.term = term;
        message.index = prev.index;
        message.log_term = prev.term;
        message.set_entries(entries.iter().map(super::log::to_raft).collect());
        self.step(message);
    }

    /// Advances the commit index to `index`, which must be in the log and known to be committed.
    pub(crate) fn learn_commit(&mut self, leader: NodeId, index: u64) {
        assert!(index <= self.last(), "committed beyond the log: index={index}");
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgHeartbeat);
        message.from = leader.0;
        message.to = self.node.0;
        message.term = self.term();
        message.commit = index;
        self.step(message);
    }

    /// Forgets what a peer has acknowledged, because its new incarnation may have lost those entries.
    pub(crate) fn reset_progress(&mut self, peer: NodeId) {
        if !self.is_leader() {
            return;
        }
        let last = self.last();
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(peer.0) else { return };
        progress.matched = 0;
        progress.committed_index = 0;
        progress.pending_request_snapshot = 0;
        progress.become_probe();
        progress.pending_snapshot = 0;
        progress.next_idx = last + 1;
        progress.recent_active = true;
        raft.send_append(peer.0);
    }

    /// Whether the peer has acknowledged all entries up to `released`, and the commit index, so that nothing needs
    /// resending.
    pub(crate) fn is_up_to_date(&self, peer: NodeId, released: u64) -> bool {
        let progress = self.raw.raft.prs().get(peer.0);
        progress.is_some_and(|progress| progress.matched >= released && progress.committed_index >= self.commit())
    }

    /// The last index that the peer has acknowledged to this leader, or 0 if there is none yet.
    pub(crate) fn matched(&self, peer: NodeId) -> u64 {
        self.raw.raft.prs().get(peer.0).map_or(0, |progress| progress.matched)
    }

    /// Returns the follower among `peers` with the longest log, and its last index.
    ///
    /// Entries in flight count too if they fit into one message and raft-rs is streaming to that follower, because it
    /// will have them in a moment.
    pub(crate) fn most_caught_up(&self, peers: impl Iterator<Item = NodeId>) -> Option<(NodeId, u64)> {
        let progress = self.raw.raft.prs();
        let reached = peers.filter_map(|peer| {
            let progress = progress.get(peer.0)?;
            let matched = progress.matched;
            let sent = progress.next_idx - 1;
            let keeps_up = progress.state == ProgressState::Replicate
                && matched >= self.log().base().index
                && self.log().bytes_between(matched + 1, sent) <= MESSAGE_BYTES;
            Some((peer, if keeps_up { sent.max(matched) } else { matched }))
        });
        reached.max_by_key(|(_, index)| *index)
    }

    /// Processes the pending `Ready` of raft-rs, if there is one.
    ///
    /// `write` is the number of the disk write that will hold its entries. It is unused if there is nothing to write.
    pub(crate) fn process_ready(&mut self, write: u64) -> Option<Outputs> {
        let raw = &mut *self.raw;
        if !raw.has_ready() {
            return None;
        }
        let mut outputs = Outputs::default();
        let mut ready = raw.ready();
        assert!(ready.snapshot().is_empty(), "raft-rs was given a snapshot");
        assert!(ready.read_states().is_empty(), "raft-rs was asked to read");
        outputs.messages = ready.take_messages();
        let entries = ready.take_entries();
        let after = entries.first().map_or(raw.store().last().index, |first| first.index - 1);
        if let Some(first) = entries.first() {
            let last = raw.store().last().index;
            outputs.truncate_from = (first.index <= last).then_some(first.index);
            outputs.appended = raw.mut_store().append(entries.into_iter().map(from_raft));
        }
        let state = raw.raft.hard_state();
        // The commit index alone is not worth a write: after a restart, the node catches up from ZooKeeper.
        if !outputs.appended.is_empty() || state.term != self.term_written {
            outputs.hard_state = Some((state.term, state.commit));
            self.term_written = state.term;
        }
        let committed = ready.take_committed_entries();
        outputs.committed.reserve_exact(committed.len());
        for entry in committed {
            assert!(
                entry.index == self.delivered + 1,
                "applied out of order: last={} next={}",
                self.delivered,
                entry.index
            );
            self.delivered = entry.index;
            outputs.committed.push(from_raft(entry));
        }
        let number = ready.number();
        let messages = ready.take_persisted_messages();
        raw.advance_append_async(ready);
        let writes = !outputs.appended.is_empty() || outputs.hard_state.is_some();
        if writes || !self.unpersisted.is_empty() {
            // A `Ready` without a write still waits for earlier writes, because `on_persist_ready` covers all lower
            // numbers.
            let write = if writes { write } else { self.unpersisted.back().map_or(write, |last| last.write) };
            let last = raw.store().last().index;
            self.unpersisted.push_back(Unpersisted { write, ready: number, after, last, messages });
        } else {
            raw.on_persist_ready(number);
            outputs.messages.extend(messages);
        }
        raw.advance_apply_to(self.delivered);
        Some(outputs)
    }

    /// Whether raft-rs has no `Ready`, and has made no new request for entries or a snapshot.
    pub(crate) fn is_quiet(&self) -> bool {
        let requests = self.log().requests.borrow();
        let fetches = requests.fetch.as_ref().is_some_and(|wanted| !wanted.asked);
        !fetches && requests.snapshot_peers.is_empty() && !self.raw.has_ready()
    }

    /// The number of the oldest pending write to the local log.
    pub(crate) fn unwritten(&self) -> Option<u64> {
        self.unpersisted.front().map(|first| first.write)
    }

    /// Reports that all writes up to number `write` are in the local log. Returns the messages that waited for them.
    pub(crate) fn persisted_to(&mut self, write: u64) -> Vec<Message> {
        let mut messages = Vec::new();
        while self.unpersisted.front().is_some_and(|first| first.write <= write) {
            if let Some(done) = self.unpersisted.pop_front() {
                self.raw.on_persist_ready(done.ready);
                messages.extend(done.messages);
            }
        }
        messages
    }

    /// Delivers payloads that were fetched from disk, so that raft-rs retries the sends that needed them.
    pub(crate) fn on_fetched(&mut self, entries: Vec<Entry>) {
        for context in self.log_mut().fetched(entries) {
            self.raw.on_entries_fetched(context);
        }
        self.log_mut().drop_fetched();
    }
}
