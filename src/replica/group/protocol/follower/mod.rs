//! A follower replicates the leader's log and watches for its failure.

mod forward;
mod tail;

use std::ops::ControlFlow::Break;

use bequest_recovery::entry::EntryHash;
use bequest_recovery::keeper::{Outcome, Reply, Request, Urgency};
use bequest_recovery::reader::Place;
use bequest_recovery::record::{self, Pointer};
use raft::eraftpb::{Entry, Message, MessageType};

use super::invariants::{self, CHECKS_ALL};
use super::log::local_log::BACKLOG_BYTES_MAX;
use super::role::{RoleEvent, RoleState, RoleStatus, STAY, Step, Timers, Transition, by_default};
use super::state::Protocol;
use super::{leader_watch, peers};
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::health::PublishedProbe;
use crate::replica::group::shared::Shared;
use crate::replica::message::RaftBytes;
use crate::replica::raft::validate::is_of_another_history;
use crate::replica::status::{ReplicaRole, StoreStatus};
use crate::replica::{ENTRY_MEMORY, NodeId, Now};
use tail::WalTail;

#[derive(Debug)]
pub(crate) struct Follower {
    tail: WalTail,
    published: PublishedProbe,
}

impl Follower {
    /// `next` is the place of the next segment in the WAL, if it is known.
    pub(crate) fn new(next: Option<Place>) -> Self {
        Self { tail: WalTail::new(next), published: PublishedProbe::default() }
    }
}

impl RoleState for Follower {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Follower
    }

    fn status(&self, _: &Context<'_>) -> RoleStatus<'_> {
        RoleStatus {
            store_problem: self.published.problem(),
            unreadable_object: self.published.unreadable(),
            ..RoleStatus::new(self.kind())
        }
    }

    fn store_status(&self) -> StoreStatus {
        StoreStatus { problem: self.published.problem().map(str::to_owned), ..StoreStatus::default() }
    }

    fn is_steady(&self) -> bool {
        true
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        peers::greet_all(&shared.protocol, cx);
    }

    fn timers(&self, shared: &Shared, cx: &Context<'_>) -> Timers {
        leader_watch::timers(&shared.protocol, cx, self.tail.retry_at())
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(shared, cx)?,
            RoleEvent::Connected => self.connected(shared, cx)?,
            RoleEvent::Outcome { call, outcome, .. } => self.outcome(&mut shared.protocol, cx, call, outcome)?,
            RoleEvent::StoreReply { reply, .. } => self.published.store_reply(&shared.protocol, cx, reply),
            RoleEvent::ZnodeChanged(path) => self.znode_changed(&mut shared.protocol, cx, path),
            RoleEvent::Poll => read_pointer(&shared.protocol, cx),
            RoleEvent::BallotChanged => self.ballot_changed(shared, cx)?,
            RoleEvent::CheckLeader => self.check_leader(shared, cx)?,
            // If the leader is alive but unreachable, tailing the WAL starts now rather than at the next timer.
            RoleEvent::ChallengeEnded => self.tick(shared, cx)?,
            RoleEvent::BecameEligible => self.became_eligible(shared, cx)?,
            RoleEvent::RaftMessage(peer, bytes) => self.raft_message(&mut shared.protocol, cx, peer, bytes)?,
            RoleEvent::AskedToCatchUp => return Break(Transition::CatchUp),
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn forward(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        forward::send(&mut shared.protocol, cx);
    }

    fn flush(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        shared.protocol.serve_forwarded_reads(cx);
        shared.protocol.compact_if_caught_up(cx);
        shared.protocol.log.send_messages(cx, &shared.protocol.info, None);
        self.published.advance(shared, cx);
        if shared.health.append_failed_at().is_some_and(|at| other_leader_served_since(&shared.protocol, cx, at)) {
            shared.health.wal_progressed();
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        let Shared { protocol, .. } = shared;
        invariants::check_passive(protocol);
        if CHECKS_ALL {
            assert!(protocol.ballot.get().is_some(), "follows without having read the ballot");
            assert!(protocol.log.is_running(), "follows without having replayed the WAL");
            invariants::check_log_order(protocol);
        }
    }
}

// The handlers of events.
impl Follower {
    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        self.check_leader(shared, cx)?;
        self.tail.tick(&shared.protocol, cx)
    }

    fn connected(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        shared.protocol.read_ballot(cx);
        read_pointer(&shared.protocol, cx);
        self.became_eligible(shared, cx)
    }

    fn outcome(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, call: RoleCall, outcome: Outcome) -> Step {
        if call == RoleCall::Pointer {
            let before = protocol.snapshots.newest();
            pointer_outcome(protocol, cx, outcome);
            if protocol.snapshots.newest() != before {
                protocol.apply.clear_work();
            }
            return STAY;
        }
        if call == RoleCall::Published {
            self.published.outcome(protocol, cx, outcome);
            return STAY;
        }
        self.tail.outcome(protocol, cx, call, outcome)
    }

    fn znode_changed(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, path: &str) {
        if path == protocol.info.paths().pointer() {
            read_pointer(protocol, cx);
        } else {
            self.tail.znode_changed(protocol, cx, path);
        }
    }

    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        self.tail.forget_place();
        // A vacated ballot is taken at once, before its previous holder wants it back.
        self.check_leader(shared, cx)
    }

    fn check_leader(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        leader_watch::check(shared, cx)
    }

    /// Checks the leader at once if it is known to be dead, because a dead leader causes no further event. A leader
    /// that is only silent keeps its timeout.
    fn became_eligible(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if shared.protocol.detector.holder_is_gone(cx, shared.protocol.ballot.current()) {
            self.check_leader(shared, cx)?;
        }
        STAY
    }

    fn raft_message(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, peer: NodeId, bytes: &RaftBytes) -> Step {
        let Ok(mut message) = peers::validate(protocol, cx, peer, bytes) else { return STAY };
        let engine = protocol.log.engine();
        if message.get_msg_type() == MessageType::MsgAppend && message.term >= engine.term() {
            let Some(before) = EntryHash::from_slice(&bytes.before) else { return STAY };
            // I4: only ZooKeeper can decide which of two histories is the right one.
            if is_of_another_history(&message, before, engine) {
                return Break(Transition::CatchUp);
            }
        }
        shed_entries_if_full(protocol, cx, &mut message);
        let ballot = protocol.ballot.current();
        let commit = engine.commit();
        let is_from_holder = message.term == ballot.term && peer.0 == ballot.node;
        protocol.log.engine_mut().step(message);
        if is_from_holder {
            protocol.snapshots.leader_trimmed(bytes.trimmed);
            if let Some(end) = &bytes.end {
                protocol.hints.set_wal_end(end.places(ballot.wal()));
            }
            // A leader without ZooKeeper still sends messages, so only a commit proves that it works.
            if protocol.log.engine().commit() > commit {
                protocol.detector.heard(cx, &protocol.info);
            }
        }
        STAY
    }
}

/// Whether another node holds the ballot and has shown since `moment` that it serves, or currently answers liveness
/// probes as the leader.
fn other_leader_served_since(protocol: &Protocol, cx: &Context<'_>, moment: Now) -> bool {
    let was_heard = protocol.detector.silent_for(cx) < cx.now.since(moment) && !protocol.awaits_new_leader(cx);
    protocol.ballot.other_leader(cx).is_some() && (was_heard || protocol.detector.holder_is_unreachable(cx))
}

/// Drops a message's entries while the disk or the state machine is too far behind, or the node is short of memory. The
/// leader sends them again.
///
/// The commit index stays in the message, or the backlog would never shrink. Entries that replace conflicting ones are
/// kept, because they free memory.
fn shed_entries_if_full(protocol: &Protocol, cx: &mut Context<'_>, message: &mut Message) {
    let log = protocol.log.engine().log();
    let conflicts = |entry: &Entry| log.position(entry.index).is_some_and(|position| position.term != entry.term);
    let is_full = log.resident_bytes() > cx.config.log_cache_bytes.saturating_add(BACKLOG_BYTES_MAX);
    let group = protocol.info.number();
    let last = protocol.log.last_index();
    let memory = &mut cx.calls.memory;
    let room = memory.allowance().saturating_sub(memory.held_by(group));
    // A follower without a backlog takes one entry whatever the other groups hold, so it always makes progress.
    let guaranteed = if protocol.log.settled(&protocol.apply) >= last { last + 1 } else { last };
    let mut fitting = 0;
    let mut bytes = 0;
    if !is_full {
        for entry in &message.entries {
            let size =
                if entry.index > last { (entry.data.len() + entry.context.len()) as u64 + ENTRY_MEMORY } else { 0 };
            if entry.index > guaranteed && bytes + size > room {
                break;
            }
            fitting += 1;
            bytes += size;
        }
    }
    memory.charge(group, bytes);
    if fitting < message.entries.len() && !message.entries.iter().any(conflicts) {
        message.entries.truncate(fitting);
    }
}

fn read_pointer(protocol: &Protocol, cx: &mut Context<'_>) {
    if cx.facts.usable() {
        let request = Request::Get { path: protocol.info.paths().pointer(), watch: true };
        protocol.info.call(cx, Urgency::Normal, RoleCall::Pointer, request);
    }
}

fn pointer_outcome(protocol: &mut Protocol, cx: &mut Context<'_>, outcome: Outcome) {
    let Outcome::Ok(Reply::Data(Some((bytes, stat)))) = outcome else { return };
    let Ok(pointer) = record::open::<Pointer>(&bytes, Some(protocol.info.uuid())) else { return };
    protocol.snapshots.observe(pointer, stat.version);
    // Everything in a snapshot is committed. A follower without a link to the leader has no other way to learn that.
    let newest = protocol.snapshots.newest();
    let ballot = protocol.ballot.current();
    let engine = protocol.log.engine_mut();
    let is_in_log = engine.log().position(newest.index).is_some_and(|position| position.term == newest.term);
    if is_in_log && newest.index > engine.commit() && engine.term() <= ballot.term {
        engine.learn_commit(NodeId(ballot.node), newest.index);
    }
    protocol.compact(cx);
}
