//! The local log and the raft-rs instance on it. Routes raft-rs' output to the disk, the state machine and the peers.

use std::collections::VecDeque;

use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::planted;
use bequest_recovery::writer::Writer;
use bytes::Bytes;
use raft::eraftpb::MessageType;

use super::apply::ApplyProgress;
use crate::error::GroupError;
use crate::replica::context::Context;
use crate::replica::group::pacing::disk_compaction::{Compaction, DiskCompaction};
use crate::replica::group::protocol::stored::info::GroupInfo;
use crate::replica::group::protocol::writes::forward::Forwarder;
use crate::replica::group::protocol::writes::waiters::Waiters;
use crate::replica::message::{Body, RaftBytes, WalEnd};
use crate::replica::raft::engine::{Engine, Outputs, conf_state};
use crate::replica::raft::log::Log;
use crate::replica::raft::outbox::{LeaderProgress, Outbox};
use crate::replica::raft::validate::encode_raft;
use crate::replica::{
    Apply, Birth, DiskEffect, Effect, Entries, GroupNumber, Known, LocalGroup, MachineEffect, NodeId, Persist,
};

/// How far, beyond the cache, a follower's disk or state machine may lag before it takes no more entries.
pub(crate) const BACKLOG_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug)]
enum State {
    /// The disk has nothing of this group.
    Missing,
    /// The log as the disk has it. It has not been compared with the WAL yet.
    Stored(Box<LocalGroup>),
    /// raft-rs runs on the log. Followers and leaders are always in this state.
    Running(Box<Engine>),
}

/// Who waits for entries from the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fetcher {
    Raft,
    Offload,
}

/// A log that has been taken apart for a replay.
#[derive(Debug)]
pub(crate) struct LogParts {
    pub(crate) log: Log,
    pub(crate) term: u64,
    pub(crate) commit: u64,
    /// The last index given to the state machine.
    pub(crate) delivered: u64,
}

/// What a leader adds to its Raft messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leading<'a> {
    /// The last index that followers may receive.
    pub(crate) released: u64,
    pub(crate) trimmed: u64,
    pub(crate) writer: &'a Writer,
}

#[derive(Debug)]
pub(crate) struct LocalLog {
    group: GroupNumber,
    state: State,
    outbox: Outbox,
    /// The most that this node has seen in ZooKeeper. Seeing less later proves a rollback (I6).
    known: Known,
    known_on_disk: Known,
    last_write: u64,
    /// Who has asked the disk for entries, in the order in which the disk answers.
    fetchers: VecDeque<Fetcher>,
    /// The last answer for [`Self::read_committed`].
    fetched: Vec<Entry>,
    disk_compaction: DiskCompaction,
}

impl LocalLog {
    pub(crate) fn new(group: GroupNumber, local: Option<LocalGroup>) -> Self {
        let known = local.as_ref().map(|local| local.known).unwrap_or_default();
        let state = local.map_or(State::Missing, |local| State::Stored(Box::new(local)));
        Self {
            group,
            state,
            outbox: Outbox::default(),
            known,
            known_on_disk: known,
            last_write: 0,
            fetchers: VecDeque::new(),
            fetched: Vec::new(),
            disk_compaction: DiskCompaction::default(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running().is_some()
    }

    pub(crate) fn running(&self) -> Option<&Engine> {
        let State::Running(engine) = &self.state else { return None };
        Some(engine)
    }

    fn running_mut(&mut self) -> Option<&mut Engine> {
        let State::Running(engine) = &mut self.state else { return None };
        Some(engine)
    }

    /// # Panics
    /// Before the first replay. No replica follows or leads without one.
    pub(crate) fn engine(&self) -> &Engine {
        self.running().expect("the log has been replayed")
    }

    /// # Panics
    /// Like [`Self::engine`].
    pub(crate) fn engine_mut(&mut self) -> &mut Engine {
        self.running_mut().expect("the log has been replayed")
    }

    pub(crate) fn stored(&self) -> Option<&LocalGroup> {
        let State::Stored(local) = &self.state else { return None };
        Some(local)
    }

    pub(crate) fn stored_mut(&mut self) -> Option<&mut LocalGroup> {
        let State::Stored(local) = &mut self.state else { return None };
        Some(local)
    }

    pub(crate) fn term(&self) -> u64 {
        match &self.state {
            State::Missing => 0,
            State::Stored(local) => local.term,
            State::Running(engine) => engine.term(),
        }
    }

    pub(crate) fn last_index(&self) -> u64 {
        match &self.state {
            State::Missing => 0,
            State::Stored(local) => local.entries.last().index,
            State::Running(engine) => engine.last(),
        }
    }

    /// The position up to which the log is known to match the WAL: it is committed, or was seen in ZooKeeper.
    ///
    /// I4: the applied index does not count, because a crash can bring back a different entry at that index.
    pub(crate) fn verified(&self) -> Position {
        let (entries, committed): (&Entries, _) = match &self.state {
            State::Missing => return Position::START,
            State::Stored(local) => {
                let entries = &local.entries;
                (entries, entries.position(local.commit.min(entries.last().index)).unwrap_or(entries.base()))
            }
            State::Running(engine) => {
                let committed = engine.log().position(engine.commit());
                if planted!(PassBehindWhatIsCommitted) {
                    return committed.unwrap_or(engine.log().base());
                }
                let commit = engine.commit();
                (engine.log(), committed.unwrap_or_else(|| panic!("committed outside the log: commit={commit}")))
            }
        };
        let known = self.known.position;
        if known.index > committed.index && entries.position(known.index) == Some(known) { known } else { committed }
    }

    /// The last index that is both applied and persisted.
    pub(crate) fn settled(&self, apply: &ApplyProgress) -> u64 {
        apply.applied().min(self.engine().persisted())
    }

    /// Whether [`Self::process_ready`] has nothing to do.
    pub(crate) fn is_quiet(&self) -> bool {
        self.running().is_none_or(Engine::is_quiet)
    }

    pub(crate) fn known(&self) -> Known {
        self.known
    }

    pub(crate) fn saw_term(&mut self, term: u64) {
        self.known.term = self.known.term.max(term);
    }

    pub(crate) fn saw_in_zookeeper(&mut self, position: Position) {
        if position.index > self.known.position.index {
            self.known.position = position;
        }
    }

    /// The highest position that ZooKeeper is known to have had, whether or not the log holds it.
    pub(crate) fn furthest_seen(&self) -> Position {
        let verified = self.verified();
        if verified.index > self.known.position.index { verified } else { self.known.position }
    }

    /// Like [`Self::saw_in_zookeeper`], but writes to the disk now instead of with the next entries.
    pub(crate) fn record_seen(&mut self, cx: &mut Context<'_>, info: &GroupInfo, position: Position) {
        self.saw_in_zookeeper(position);
        let birth = self.create_if_missing(info);
        self.persist(cx, Persist { birth, ..Persist::default() });
    }

    /// Creates an empty log if there is none, and returns the record that its first write must carry.
    pub(crate) fn create_if_missing(&mut self, info: &GroupInfo) -> Option<Birth> {
        let State::Missing = self.state else { return None };
        let uuid = info.uuid();
        let genesis_czxid = info.czxid();
        let entries = Entries::new(Position::START);
        let local = LocalGroup { uuid, genesis_czxid, term: 0, commit: 0, entries, known: Known::default() };
        self.state = State::Stored(Box::new(local));
        Some(Birth { name: info.name().to_owned(), uuid, genesis_czxid })
    }

    /// Takes the log out for a replay, which must end with [`Self::start`].
    pub(crate) fn take_parts(&mut self, info: &GroupInfo, apply: &ApplyProgress) -> LogParts {
        let (entries, term, commit) = match std::mem::replace(&mut self.state, State::Missing) {
            State::Missing => (Entries::new(Position::START), 0, 0),
            State::Stored(local) => (local.entries, local.term, local.commit),
            State::Running(engine) => {
                let term = engine.term();
                let commit = engine.commit();
                let delivered = engine.delivered();
                let mut log = engine.into_log();
                // Only a leader uses the voters, and a replay precedes every campaign.
                log.set_voters(conf_state(info.voters()));
                return LogParts { log, term, commit, delivered };
            }
        };
        LogParts { log: Log::new(entries, conf_state(info.voters())), term, commit, delivered: apply.baseline() }
    }

    /// Stops raft-rs and keeps its log. Returns the last index given to the state machine, if raft-rs was running.
    pub(crate) fn suspend(&mut self, info: &GroupInfo) -> Option<u64> {
        let engine = self.running_mut()?;
        let term = engine.term();
        let commit = engine.commit();
        let delivered = engine.delivered();
        let entries = std::mem::replace(&mut **engine.log_mut(), Entries::new(Position::START));
        let uuid = info.uuid();
        let genesis_czxid = info.czxid();
        self.state =
            State::Stored(Box::new(LocalGroup { uuid, genesis_czxid, term, commit, entries, known: self.known }));
        Some(delivered)
    }

    pub(crate) fn start(&mut self, engine: Engine) {
        self.state = State::Running(Box::new(engine));
    }

    /// Makes raft-rs a follower, at `term` or above.
    pub(crate) fn step_down(&mut self, term: u64) {
        if let Some(engine) = self.running_mut() {
            engine.follow(term);
        }
    }

    /// Processes everything that raft-rs has ready. Returns the peers that need entries which have been compacted.
    pub(crate) fn process_ready(
        &mut self,
        cx: &mut Context<'_>,
        apply: &ApplyProgress,
        waiters: &mut Waiters,
        forwarder: &mut Forwarder,
    ) -> Result<Vec<NodeId>, GroupError> {
        while let State::Running(engine) = &mut self.state {
            if let Some(outputs) = engine.process_ready(self.last_write + 1) {
                self.dispatch(cx, outputs, waiters, forwarder)?;
                continue;
            }
            let settled = apply.applied().min(engine.persisted());
            let log = engine.log_mut();
            log.shrink(settled, cx.calls.memory.cache_bytes(cx.config.log_cache_bytes));
            let base = log.base().index;
            let last = log.last().index;
            let requests = log.requests.get_mut();
            if let Some(wanted) = requests.fetch.as_mut().filter(|wanted| !wanted.asked) {
                if wanted.low <= base || wanted.high > last + 1 {
                    // The range has been compacted or truncated. An empty answer makes raft-rs ask again.
                    engine.on_fetched(Vec::new());
                    continue;
                }
                wanted.asked = true;
                self.fetchers.push_back(Fetcher::Raft);
                cx.push(Effect::Disk(DiskEffect::Fetch { group: self.group, low: wanted.low, high: wanted.high }));
            }
            return Ok(requests.snapshot_peers.drain(..).map(NodeId).collect());
        }
        Ok(Vec::new())
    }

    fn dispatch(
        &mut self,
        cx: &mut Context<'_>,
        outputs: Outputs,
        waiters: &mut Waiters,
        forwarder: &mut Forwarder,
    ) -> Result<(), GroupError> {
        let Outputs { messages, truncate_from, appended, hard_state, committed } = outputs;
        if let Some(entry) = committed.iter().find(|entry| entry.kind != 0) {
            let what = format!("membership change of kind {}", entry.kind);
            return Err(GroupError::UnknownEntry { index: entry.index, what });
        }
        // I1: every later leader has the entries that were in a WAL. A leader that replaces one shows that ZooKeeper
        // was rolled back. None of these outputs is written then, so the disk keeps the entries that ZooKeeper has
        // lost.
        if let Some(index) = truncate_from.filter(|index| *index <= self.known.position.index) {
            return Err(wal_rolled_back(self.known.position, format!("a leader with another entry at index {index}")));
        }
        let persist = Persist { truncate_from, entries: appended, hard_state, ..Persist::default() };
        if !persist.is_empty() {
            self.persist(cx, persist);
        }
        self.outbox.put(messages);
        if !committed.is_empty() {
            let mut list = Vec::with_capacity(committed.len());
            for entry in committed {
                // Both must see every committed entry, even if the other one has its caller.
                let local_caller = waiters.committed(cx, &entry);
                let forwarding_caller = forwarder.writes.committed(&entry);
                list.push(Apply { token: local_caller.or(forwarding_caller), entry });
            }
            cx.machine(self.group, MachineEffect::Apply(list));
        }
        Ok(())
    }

    /// Numbers a write and sends it to the disk.
    pub(crate) fn persist(&mut self, cx: &mut Context<'_>, mut persist: Persist) {
        if self.known_on_disk != self.known {
            self.known_on_disk = self.known;
            persist.known = Some(self.known);
        }
        if persist.reset.is_some() {
            self.disk_compaction.reset();
            // The log no longer leads to the restored state.
            self.request_flush(cx);
        }
        self.last_write += 1;
        persist.number = self.last_write;
        cx.push(Effect::Disk(DiskEffect::Persist(self.group, Box::new(persist))));
    }

    pub(crate) fn persisted(&mut self, number: u64) {
        if let State::Running(engine) = &mut self.state {
            self.outbox.put(engine.persisted_to(number));
        }
    }

    pub(crate) fn fetched(&mut self, entries: Vec<Entry>) {
        if self.fetchers.pop_front() == Some(Fetcher::Offload) {
            self.fetched = entries;
        } else if let Some(engine) = self.running_mut() {
            engine.on_fetched(entries);
        }
    }

    /// Appends the committed entries `low..=high` to `into`, as far as they are in memory, and fetches the next ones.
    pub(crate) fn read_committed(&mut self, cx: &mut Context<'_>, mut low: u64, high: u64, into: &mut Vec<Entry>) {
        // Committed entries never change, so an answer to an earlier upload serves as well.
        for entry in std::mem::take(&mut self.fetched) {
            if entry.index == low && low <= high {
                into.push(entry);
                low += 1;
            }
        }
        let log = self.engine().log();
        let whole_from = log.whole_from();
        if (whole_from..=high).contains(&low) {
            into.extend(log.range(low, high).map(|(entry, _)| entry.clone()));
        } else if low <= high && !self.fetchers.contains(&Fetcher::Offload) {
            self.fetchers.push_back(Fetcher::Offload);
            cx.push(Effect::Disk(DiskEffect::Fetch { group: self.group, low, high: whole_from.min(high + 1) }));
        }
    }

    /// Drops the entries up to `index`, which must be applied and persisted. Frequent compactions are batched on disk.
    pub(crate) fn compact(
        &mut self,
        cx: &mut Context<'_>,
        info: &GroupInfo,
        apply: &ApplyProgress,
        index: u64,
        is_frequent: bool,
    ) {
        let settled = self.settled(apply);
        let log = self.engine_mut().log_mut();
        if index <= log.base().index {
            return;
        }
        let before = log.bytes();
        let base = log.compact(index);
        let dropped = before - log.bytes();
        let settled = log.position(settled).unwrap_or(base);
        let wal_bytes = info.limits().wal_bytes;
        let due = if is_frequent {
            self.disk_compaction.batch(dropped, base, settled, wal_bytes)
        } else {
            Some(Compaction { base, bytes: dropped })
        };
        let Some(compaction) = due else { return };
        self.request_flush(cx);
        let base = self.disk_compaction.add(compaction, wal_bytes);
        self.compact_disk(cx, base);
    }

    /// The state is durable up to `index`.
    pub(crate) fn flushed(&mut self, cx: &mut Context<'_>, index: u64) {
        let base = self.disk_compaction.flushed(index);
        self.compact_disk(cx, base);
    }

    /// Has the state machine make its state durable, behind the entries that it has been given so far.
    pub(crate) fn request_flush(&self, cx: &mut Context<'_>) {
        cx.machine(self.group, MachineEffect::Flush);
    }

    fn compact_disk(&mut self, cx: &mut Context<'_>, compact: Option<Position>) {
        if compact.is_some() {
            self.persist(cx, Persist { compact, ..Persist::default() });
        }
    }

    pub(crate) fn entries(&self) -> Option<&Entries> {
        match &self.state {
            State::Missing => None,
            State::Stored(local) => Some(&local.entries),
            State::Running(engine) => Some(engine.log()),
        }
    }

    /// Drops the payloads up to `index` from memory. Nothing but a peer may need them again.
    pub(crate) fn evict(&mut self, index: u64) {
        match &mut self.state {
            State::Missing => {}
            State::Stored(local) => local.entries.evict(index),
            State::Running(engine) => engine.log_mut().evict(index),
        }
    }

    pub(crate) fn has_new_messages(&self) -> bool {
        !self.outbox.is_empty()
    }

    pub(crate) fn drop_messages_to(&mut self, peer: NodeId) {
        self.outbox.forget(peer);
    }

    /// Sends the Raft messages that are due.
    pub(crate) fn send_messages(&mut self, cx: &mut Context<'_>, info: &GroupInfo, leading: Option<Leading<'_>>) {
        let State::Running(engine) = &self.state else { return };
        let leads = leading.map(|leading| LeaderProgress {
            term: engine.term(),
            acknowledged: leading.released,
            commit: engine.commit(),
        });
        for message in self.outbox.take(leads) {
            let before = match (message.get_msg_type(), engine.log().position(message.index)) {
                (MessageType::MsgAppend, Some(before)) => before.hash.to_bytes(),
                // The log has been compacted since. To raft-rs, this is a lost message.
                (MessageType::MsgAppend, None) => continue,
                _ => Bytes::new(),
            };
            let Some(encoded) = encode_raft(&message) else { continue };
            let end = leading.map(|leading| WalEnd::new(leading.writer.last_places()));
            let trimmed = leading.map_or(0, |leading| leading.trimmed);
            let bytes = RaftBytes { group: info.uuid().to_bytes(), message: encoded, end, before, trimmed };
            cx.send(NodeId(message.to), Body::Raft(bytes));
        }
    }
}

/// The error for a WAL that no longer holds what this node has `seen` in it.
pub(crate) fn wal_rolled_back(seen: Position, found: String) -> GroupError {
    GroupError::WentBackwards { what: "wal", seen: format!("index {}", seen.index), found }
}
