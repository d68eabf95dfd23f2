//! Leading: entries into the WAL, acknowledgements into Raft, reads behind the fence.
//!
//! Nothing is acknowledged before ZooKeeper has it: raft-rs commits only with the witnesses, and they speak only when
//! the writer's contiguous prefix grew. A linearizable read waits for a fenced transaction that was *issued after* the
//! read arrived; being leader a moment ago proves nothing.

use std::collections::VecDeque;
use std::time::Duration;

use bequest_recovery::archive::Archive;
use bequest_recovery::ballot::wal_header;
use bequest_recovery::keeper::{Op, Outcome, Reason, Request, Urgency};
use bequest_recovery::path::{GroupPaths, WalName};
use bequest_recovery::planted;
use bequest_recovery::reader::{Ask as WriterAsk, Tail};
use bequest_recovery::record::Uuid;
use bequest_recovery::writer::{Writer, WriterEvent};

use super::archive::Snapshots;
use super::context::Context;
use super::engine::Engine;
use super::event::{Effect, GroupNumber, NodeId, Now, Token};
use super::hand_over::HandOver;
use super::log::Log;
use super::replica::{Ask, Phase, Replica, RETRY};
use super::succession::Won;
use crate::error::{GroupError, ProposeError, ReadError};

/// What an heir needs to seal one group of many.
const SEAL_TIME: Duration = Duration::from_millis(2);
/// Segments sent without waiting for a full one, so that one caller alone never waits for a batch to fill.
const EAGER_SEGMENTS: usize = 3;
/// Requests of all groups beyond which one segment of each is enough: it waits for its turn among them anyway.
const CROWDED: usize = 16;
/// Link beats between two of raft-rs' own heartbeats, which only repeat what may have been lost.
const TICK_BEATS: u32 = 4;
/// For how many times its patience a leader waits while ZooKeeper answers nobody's appends. It stands still for half a second now and then,
/// to collect garbage or for its disk, and no other leader would get on then.
const STILL: u32 = 4;
/// The same of one group's appends, while those of others are answered.
const TURN: u32 = 8;
/// No longer than this, however long that is.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Checks for reads outstanding at once.
const CHECKS_IN_FLIGHT: usize = 4;

/// Whether a leader does not get on, that has moved so long ago, on a node of which any group has.
///
/// Where ZooKeeper answers appends of other groups, this one's wait for their turn behind them: another leader would only
/// make that longer. But not for ever, unless it `stands_in_line`: its turn comes.
fn is_stalled(own: Duration, any: Duration, patience: Duration, stands_in_line: bool) -> bool {
    let limit = |times| (patience * times).min(STALL_MAX).max(patience);
    own.min(any) >= limit(STILL) || (own >= limit(TURN) && !stands_in_line)
}

/// A read that waits.
#[derive(Debug)]
struct Waiting {
    token: Token,
    /// A fenced transaction of this number or later must succeed.
    fence: u64,
    /// What must be applied before.
    index: u64,
}

/// Entries in ZooKeeper are told to followers together, if they are fewer than this, and all of them less than a segment.
const TOLD_TOGETHER: u64 = 64;
/// But no later than this.
const TOLD_AFTER: Duration = Duration::from_millis(10);

/// A leadership, from the stand to its end.
#[derive(Debug)]
pub(super) struct Leader {
    group: GroupNumber,
    pub(super) won: Won,
    pub(super) writer: Writer,
    pub(super) archive: Archive,
    pub(super) snapshots: Snapshots,
    /// An entry of this term is committed.
    pub(super) served: bool,
    reads: VecDeque<Waiting>,
    /// The highest fenced transaction known to have succeeded.
    confirmed: u64,
    checks: usize,
    retry_at: Option<Now>,
    /// When the commit path last moved, or had nothing to do.
    moved: Now,
    ticked: Now,
    /// This term's first entry.
    pub(super) first_own: u64,
    pub(super) hand_over: Option<HandOver>,
    pub(super) asked_to_fetch: Vec<(NodeId, Now)>,
    /// Up to where followers were told what ZooKeeper has, and when.
    told: (u64, Now),
}

impl Leader {
    pub(super) fn new(
        cx: &Context<'_>,
        group: GroupNumber,
        paths: &GroupPaths,
        uuid: Uuid,
        won: Won,
        tail: &Tail,
        engine: &Engine,
    ) -> Self {
        let wal = WalName { term: won.seen.ballot.term, node: won.seen.ballot.node };
        let writer = Writer::new(paths.clone(), uuid, wal, won.seen.version, tail.last, tail.end);
        let header = wal_header(&won.seen.ballot);
        let archive = Archive::new(paths.clone(), uuid, won.seen.version, wal, header, tail);
        let newest = tail.pointer.0.newest.map_or(0, |newest| newest.index);
        let snapshots = Snapshots::new(engine.log().bytes_behind(newest));
        Self {
            group,
            won,
            writer,
            archive,
            snapshots,
            served: false,
            reads: VecDeque::new(),
            confirmed: 0,
            checks: 0,
            retry_at: None,
            moved: cx.now,
            ticked: cx.now,
            first_own: engine.last(),
            hand_over: None,
            asked_to_fetch: Vec::new(),
            told: (0, Now::default()),
        }
    }

    /// Up to where followers are to be told now what ZooKeeper has.
    ///
    /// To tell each entry alone would keep the processors of both nodes busy right when its caller sends the next one. What a
    /// follower is not told yet it reads in ZooKeeper, should it succeed.
    pub(super) fn tell(&mut self, cx: &Context<'_>, log: &Log) -> u64 {
        let (acknowledged, (told, at)) = (self.writer.acknowledged().index, self.told);
        let is_little = || {
            acknowledged - told < TOLD_TOGETHER
                && log.bytes_between(told + 1, acknowledged) < cx.config.segment_bytes as u64
        };
        let waits = self.served && self.hand_over.is_none() && cx.now.since(at) < TOLD_AFTER;
        if acknowledged > told && !(waits && is_little()) {
            self.told = (acknowledged, cx.now);
        }
        self.told.0
    }

    /// Everybody who waits for a read.
    pub(super) fn take_reads(&mut self) -> Vec<Token> {
        std::mem::take(&mut self.reads).into_iter().map(|read| read.token).collect()
    }

    /// Whether there is something to append, or on its way, and none of it was acknowledged for so long.
    pub(super) fn stalled(&self, cx: &Context<'_>, patience: Duration) -> bool {
        let (own, any) = (cx.now.since(self.moved), cx.now.since(cx.facts.appended));
        let stands_in_line = cx.calls.turns.is_waiting(self.group);
        (self.writer.in_flight() > 0 || stands_in_line) && is_stalled(own, any, patience, stands_in_line)
    }

    /// Whether it need not wait for its turn to append. Before it serves it waits for nobody: a node's death may leave a thousand
    /// groups without a leader.
    fn may_begin(&self, cx: &Context<'_>) -> bool {
        !self.served || cx.calls.turns.allow(self.group, cx.config.appends_in_flight)
    }

    /// There is a connection to ZooKeeper again: while there was none, this leadership could not get on.
    pub(super) fn connected(&mut self, cx: &Context<'_>) {
        self.moved = cx.facts.without_outage(cx.now, self.moved);
    }

    /// Whether another segment can be cut, that is full or is not.
    ///
    /// Not while one before it is missing in ZooKeeper: behind that, it would be refused.
    pub(super) fn has_room(&self, cx: &Context<'_>, full: bool) -> bool {
        if self.retry_at.is_some() || self.writer.is_interrupted() {
            return false;
        }
        let in_flight = self.writer.in_flight();
        // Who never pauses must let others pass too.
        if (in_flight == 0 || cx.calls.turns.somebody_waits()) && !self.may_begin(cx) {
            return false;
        }
        // What is left behind full segments would else wait for another turn.
        let crowded = cx.calls.outstanding() > CROWDED && !cx.calls.turns.is_called(self.group);
        let eager = if crowded { 1 } else { EAGER_SEGMENTS };
        in_flight < cx.config.segments_in_flight && (full || in_flight < eager)
    }

    /// Whether nothing is under way that time has a part in.
    fn rests(&self, cx: &Context<'_>) -> bool {
        let archive = self.snapshots.rest(cx.now) && self.archive.idle();
        cx.facts.connected && self.served && self.hand_over.is_none() && archive
    }
}

impl Replica {
    // ---- reads ----------------------------------------------------------------------------------------------------

    pub(super) fn read(&mut self, cx: &mut Context<'_>, token: Token) {
        let other = self.other_leader(cx);
        let error = match (&mut self.phase, &self.engine) {
            (Phase::Stopped(error), _) => ReadError::Stopped(error.clone()),
            (Phase::Leader(leader), Some(_)) if planted!(ReadWithoutFence) && leader.served => {
                cx.push(Effect::Query(self.number, token));
                return;
            }
            (Phase::Leader(leader), Some(engine)) => {
                if leader.reads.len() < cx.config.reads_in_flight {
                    // Everything committed now must be seen, and this term's first entry, which commits all before it.
                    let index = engine.commit().max(leader.first_own);
                    let fence = leader.writer.fences() + u64::from(!planted!(ReadByAnEarlierFence));
                    leader.reads.push_back(Waiting { token, fence, index });
                    return;
                }
                ReadError::Busy { reason: "reads in flight" }
            }
            _ => ReadError::NotLeader { leader: other },
        };
        cx.push(Effect::RefuseRead(token, error));
    }

    // ---- the writer -----------------------------------------------------------------------------------------------

    fn ask_writer(&self, cx: &mut Context<'_>, asks: Vec<WriterAsk>) {
        for ask in asks {
            self.call(cx, Urgency::Shared, Ask::Writer(ask.tag), ask.request);
        }
    }

    pub(super) fn writer_outcome(&mut self, cx: &mut Context<'_>, tag: u64, outcome: Outcome) {
        let Phase::Leader(leader) = &mut self.phase else { return };
        if let Outcome::Unknown(cause) = &outcome {
            let bytes = leader.writer.bytes_in_flight();
            let retry_at = self.append_failures.unanswered(cx.now, cause, bytes, cx.facts.session_timeout);
            leader.retry_at = leader.retry_at.max(Some(retry_at));
        }
        let failed = planted!(UnknownAppendIsFailed) && matches!(outcome, Outcome::Unknown(_));
        let (asks, events) = leader.writer.take(tag, outcome);
        if failed {
            for token in self.tokens.take_all() {
                cx.push(Effect::RefuseProposal(token, ProposeError::Busy { reason: "zookeeper" }));
            }
        }
        self.ask_writer(cx, asks);
        for event in events {
            self.writer_event(cx, event);
        }
    }

    fn writer_event(&mut self, cx: &mut Context<'_>, event: WriterEvent) {
        let Phase::Leader(leader) = &mut self.phase else { return };
        let seen = leader.won.seen.clone();
        match event {
            WriterEvent::Acknowledged { index } => {
                self.append_failures.clear();
                leader.moved = cx.now;
                if let Some(engine) = &mut self.engine {
                    engine.acknowledge(index);
                }
                let position = leader.writer.acknowledged();
                self.know(position);
            }
            WriterEvent::Confirmed { fence } => leader.confirmed = leader.confirmed.max(fence),
            WriterEvent::Fenced => self.fenced(cx),
            WriterEvent::BallotMissing => self.ballot_missing(cx),
            WriterEvent::Conflict { path } => self.stop(cx, GroupError::WalConflict { path }),
            WriterEvent::Vanished { path, index } => {
                let what = "deleted or changed by another hand".to_owned();
                self.stop(cx, GroupError::Damaged { path, index, what });
            }
            WriterEvent::ReadShort { path } => {
                let why = format!("the previous WAL is longer than it was read: path={path}");
                self.resign(cx, seen, &why, None);
            }
            WriterEvent::Refused { path, reason } => {
                let why = format!("append refused by zookeeper: path={path} reason={reason:?}");
                self.append_failures.refused(cx.now, &why, reason);
                self.resign(cx, seen, &why, None);
            }
        }
    }

    /// Sends again what may be missing in ZooKeeper. New segments follow behind it.
    pub(super) fn reissue(&mut self, cx: &mut Context<'_>) {
        let Phase::Leader(leader) = &mut self.phase else { return };
        if leader.retry_at.is_none() && leader.writer.must_reissue() && cx.facts.usable() {
            self.append_failures.retrying();
            let asks = leader.writer.reissue();
            self.ask_writer(cx, asks);
        }
    }

    /// Cuts what raft-rs appended into segments.
    pub(super) fn cut(&mut self, cx: &mut Context<'_>) {
        let (Phase::Leader(leader), Some(engine)) = (&mut self.phase, &self.engine) else { return };
        let mut asks = Vec::new();
        while leader.has_room(cx, true) {
            let (low, last) = (leader.writer.end().index + 1, engine.log().last().index);
            if low > last {
                break;
            }
            let high = engine.log().reach(low, last, cx.config.segment_bytes as u64);
            // While segments are on their way the next one gathers, unless it is full already.
            if !leader.has_room(cx, high < last) {
                break;
            }
            if leader.writer.in_flight() == 0 {
                leader.moved = cx.now;
            }
            let entries = engine.log().range(low, high).map(|(entry, _)| entry.clone()).collect();
            let end = engine.log().position(high).expect("high is in the log");
            asks.push(leader.writer.append(entries, end));
        }
        let ahead = leader.writer.end().index;
        if planted!(AcknowledgedBeforeZooKeeper) && !asks.is_empty() {
            if let Some(engine) = &mut self.engine {
                engine.acknowledge(ahead);
            }
        }
        self.ask_writer(cx, asks);
    }

    /// Puts the group into the line of those that wait for their turn to append, if that is all that keeps it from doing so.
    pub(super) fn line_up(&mut self, cx: &mut Context<'_>) {
        let (Phase::Leader(leader), Some(engine)) = (&mut self.phase, &self.engine) else { return };
        let has_more = !self.gathered.is_empty() || leader.writer.end().index < engine.last();
        let could = has_more && leader.writer.in_flight() == 0 && leader.retry_at.is_none();
        if could && !leader.may_begin(cx) && cx.calls.turns.line_up(self.number) {
            leader.moved = cx.now;
        }
    }

    /// Lets reads through whose fence is confirmed, and asks for confirmation where no append will bring it.
    fn serve_reads(&mut self, cx: &mut Context<'_>) {
        let (Phase::Leader(leader), Some(engine)) = (&mut self.phase, &self.engine) else { return };
        while let Some(read) = leader.reads.front() {
            if planted!(ReadBeforeOwnTerm) && read.fence <= leader.confirmed {
                // Whatever the machine has will do.
            } else if !leader.served || read.fence > leader.confirmed || read.index > engine.handed() {
                break;
            }
            if let Some(read) = leader.reads.pop_front() {
                // The machine's queue is first in, first out: everything handed to it comes before the query.
                cx.effects.push(Effect::Query(self.number, read.token));
            }
        }
        let needed = leader.reads.back().map_or(0, |read| read.fence);
        // An append that turned out to be in the WAL already confirms no fence: nothing that was issued may be left to
        // wait for.
        let unasked = needed > leader.writer.fences() || (leader.writer.in_flight() == 0 && leader.checks == 0);
        let quiet = leader.retry_at.is_none() && cx.facts.usable();
        if needed > leader.confirmed && unasked && leader.checks < CHECKS_IN_FLIGHT && quiet {
            leader.checks += 1;
            let fence = leader.writer.fence();
            let check = Op::Check { path: self.paths.ballot(), version: leader.won.seen.version };
            self.call(cx, Urgency::Shared, Ask::Fence(fence), Request::Multi(vec![check]));
        }
    }

    pub(super) fn fence_outcome(&mut self, cx: &mut Context<'_>, fence: u64, outcome: Outcome) {
        let Phase::Leader(leader) = &mut self.phase else { return };
        leader.checks = leader.checks.saturating_sub(1);
        let seen = leader.won.seen.clone();
        match outcome {
            Outcome::Ok(_) => leader.confirmed = leader.confirmed.max(fence),
            Outcome::Refused(refusal) if refusal.reason == Reason::BadVersion => self.fenced(cx),
            Outcome::Refused(refusal) if refusal.reason == Reason::NoNode => self.ballot_missing(cx),
            Outcome::Refused(refusal) => {
                let why = format!("fence refused by zookeeper: reason={:?}", refusal.reason);
                self.resign(cx, seen, &why, None);
            }
            // Whoever waits needs a transaction issued after its arrival: any later one will do.
            Outcome::Unknown(_) => {
                let later = leader.writer.fences() + 1;
                for read in &mut leader.reads {
                    read.fence = if read.fence > leader.confirmed { read.fence.max(later) } else { read.fence };
                }
                leader.retry_at = leader.retry_at.or(Some(cx.now + RETRY));
            }
        }
    }

    // ---- time -----------------------------------------------------------------------------------------------------

    /// Whether raft-rs' heartbeats would repeat nothing that may have been lost, and nothing else waits for a tick.
    fn leads_quietly(&self, cx: &Context<'_>, leader: &Leader) -> bool {
        let (Some(engine), Some(identity)) = (&self.engine, &self.identity) else { return false };
        // What lies ready in raft-rs is taken when something happens to this replica, at its next tick if nothing else.
        leader.rests(cx)
            && engine.is_quiet()
            && engine.unwritten().is_none()
            && self.applied >= engine.handed()
            && identity.linked(cx).all(|peer| engine.is_up_to_date(peer, leader.writer.acknowledged().index))
    }

    /// When a leader is to be ticked.
    pub(super) fn lead_wake_at(&self, cx: &Context<'_>, leader: &Leader) -> Option<Now> {
        let next = leader.ticked + cx.config.beat * TICK_BEATS;
        let tick = if self.leads_quietly(cx, leader) { self.tell_at } else { Some(next) };
        let tell = (leader.writer.acknowledged().index > leader.told.0).then(|| leader.told.1 + TOLD_AFTER);
        leader.retry_at.into_iter().chain(tick).chain(tell).min()
    }

    pub(super) fn lead_tick(&mut self, cx: &mut Context<'_>) {
        let Phase::Leader(leader) = &mut self.phase else { return };
        if leader.retry_at.is_some_and(|at| cx.now >= at) {
            leader.retry_at = None;
        }
        let (tick, passed) = (cx.config.beat * TICK_BEATS, cx.now.since(leader.ticked));
        if passed >= tick {
            leader.ticked = cx.now;
            if let Some(engine) = &mut self.engine {
                engine.tick();
                // While the whole process was paused, nobody was asked to do anything.
                let passed = passed.min(tick * 2);
                self.disk.look(engine.unwritten(), passed);
                self.applying.look((self.applied < engine.handed()).then_some(self.applied + 1), passed);
            }
        }
        // One heir may have to seal all groups of this node.
        let patience = cx.config.election_timeout * 2 + SEAL_TIME * cx.facts.groups;
        let overdue = leader.hand_over.is_some_and(|hand_over| hand_over.is_overdue(cx.now, patience));
        let seen = leader.won.seen.clone();
        if overdue {
            return self.resign(cx, seen, "handed over, and nobody took it", None);
        }
        if cx.facts.cut_off(cx.now) {
            // Nothing can be acknowledged any more, and somebody else may lead. The ballot shows when ZooKeeper is back.
            return self.resign(cx, seen, "no zookeeper: the session must have expired", None);
        }
        if let Some(why) = self.must_give_way(cx) {
            self.resign(cx, seen, why, None);
        }
    }

    /// Ends a leader's step.
    pub(super) fn lead_settle(&mut self, cx: &mut Context<'_>) {
        let (Phase::Leader(leader), Some(engine)) = (&mut self.phase, &self.engine) else { return };
        if !leader.served && engine.committed_own_term() {
            leader.served = true;
            leader.won.report.stand = cx.now.since(leader.won.stage);
            self.report = leader.won.report;
            self.successions += 1;
            self.trouble = None;
            cx.push(Effect::Leadership(self.number, true));
        }
        self.serve_reads(cx);
        self.archive_settle(cx);
        self.hand_over_settle(cx);
    }

    /// What must not outlive a leadership.
    pub(super) fn end_leading(&mut self, cx: &mut Context<'_>) {
        // Whoever handed over once may have to lead again: the other node may die.
        self.handing_over = false;
        if matches!(self.phase, Phase::Leader(_)) {
            cx.push(Effect::SnapshotAbandon { group: self.number, upload: self.uploads });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_that_wait_behind_those_of_other_groups_are_no_stall_for_a_while() {
        let [patience, still, long] = [150, 4 * 150, 8 * 150].map(Duration::from_millis);
        assert!(is_stalled(still, still, patience, false), "nobody gets on");
        assert!(!is_stalled(still, patience, patience, false), "others do");
        assert!(is_stalled(long, patience, patience, false), "others do, and this one does not");
        assert!(!is_stalled(long, patience, patience, true), "its turn comes");
        assert!(is_stalled(long, still, patience, true), "nobody's does");
        let after_flaps = STALL_MAX * 2;
        assert!(!is_stalled(STALL_MAX, patience, after_flaps, false));
        assert!(is_stalled(after_flaps, patience, after_flaps, false), "patience is the least");
    }

    #[test]
    fn a_zookeeper_that_stands_still_for_a_moment_silences_no_leader() {
        let [patience, pause] = [150, 500].map(Duration::from_millis);
        assert!(!is_stalled(pause, pause, patience, false));
        assert!(!is_stalled(pause, pause, patience, true));
    }
}
