//! One read pass after the other, until one can be believed, and what its end means.

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::keeper::{Outcome, SessionNumber, Urgency};
use bequest_recovery::planted;
use bequest_recovery::reader::{self, End, Pass, Reader, Tail};

use super::context::Context;
use super::event::Now;
use super::replica::{Ask, Phase, Replica, Seen, RETRY};
use super::succession::Won;
use crate::error::GroupError;

/// Passes an observer makes before it believes that what it misses is missing: trims go on while it reads.
const OBSERVER_TRIES: u32 = 10;
/// Times a successor, or an observer without luck, tries a snapshot before it falls back to the previous one.
const SNAPSHOT_TRIES: u32 = 2;

/// Attempts to read the newest snapshot that was met, or the one before it.
#[derive(Debug, Default)]
struct SnapshotTries {
    newest: u64,
    count: u32,
    /// What could not be read last.
    path: String,
}

impl SnapshotTries {
    /// Counts a failure to read the snapshot of this index. Says whether to try the one before the newest now; `None` where both are
    /// bad.
    fn failed(&mut self, index: u64, path: &str) -> Option<bool> {
        // One that was replaced while it was read is not damaged, however often that happens. But a chunk that the next one has too is.
        if index > self.newest && path != self.path {
            self.count = 0;
        }
        self.newest = self.newest.max(index);
        path.clone_into(&mut self.path);
        self.count += 1;
        (self.count < SNAPSHOT_TRIES * 3).then_some((self.count / SNAPSHOT_TRIES) % 2 == 1)
    }
}

/// A read pass, and whom it is for.
#[derive(Debug)]
pub(super) struct Reading {
    /// `None`: an observer.
    pub(super) won: Option<Won>,
    reader: Option<Reader>,
    pub(super) retry_at: Option<Now>,
    /// Whether it waits for somebody else to lead.
    put_off: bool,
    tries: u32,
    snapshot_tries: SnapshotTries,
    previous: bool,
    /// Something does not fit what this node knows: the next pass is to be certain.
    certain: bool,
    /// What was found damaged last.
    damaged: Option<(String, u64)>,
    passes: Passes,
}

impl Reading {
    pub(super) fn won(&self) -> Option<&Won> {
        self.won.as_ref()
    }

    /// Whether its end is a matter of ZooKeeper's next answers, and not of time.
    pub(super) fn goes_well(&self) -> bool {
        self.retry_at.is_none()
    }

    /// Ends the pass under way; the next one begins at this moment, unless there is a reason to begin it earlier.
    pub(super) fn put_off(&mut self, until: Now) {
        self.end_pass();
        self.put_off = true;
        self.retry_at = Some(until);
    }

    pub(super) fn is_put_off(&self) -> bool {
        self.put_off
    }

    /// What the pass under way has read by now without a gap.
    pub(super) fn so_far(&self) -> &[(Entry, EntryHash)] {
        self.reader.as_ref().map_or(&[], Reader::so_far)
    }

    /// Ends the pass under way, if there is one.
    fn end_pass(&mut self) {
        let reached = self.reached();
        if self.reader.take().is_some() {
            self.passes.ended(reached);
        }
    }

    /// The last entry that the pass under way has read, and its requests and answers so far.
    fn reached(&self) -> (u64, u64) {
        let last = self.so_far().last().map_or(0, |(entry, _)| entry.index);
        (last, self.reader.as_ref().map_or(0, Reader::progress))
    }

    /// A number that moves while it gets on.
    pub(super) fn progress(&self) -> u64 {
        self.passes.progress(self.reached())
    }
}

/// What came of the passes so far.
#[derive(Debug, Default)]
struct Passes {
    begun: u64,
    /// The furthest that one of them came: index of an entry, and requests.
    reached: Option<(u64, u64)>,
    /// Whether the last one came no further than one before it.
    in_vain: bool,
}

impl Passes {
    fn ended(&mut self, reached: (u64, u64)) {
        self.in_vain = self.reached.is_some_and(|before| reached <= before);
        self.reached = self.reached.max(Some(reached));
    }

    /// A number that moves while they get on, of which the one under way has come so far. Beginning anew again and again is no
    /// progress, or nobody else would ever take over.
    fn progress(&self, so_far: (u64, u64)) -> u64 {
        if self.in_vain && Some(so_far) <= self.reached {
            return 0;
        }
        self.begun * 1_000_000 + so_far.1
    }
}

impl Replica {
    /// Reads as an observer: at birth, or because this node fell behind.
    pub(super) fn observe_wals(&mut self, cx: &mut Context<'_>) {
        self.begin_reading(cx, None, None, None);
    }

    /// Reads what is sealed. `opened` is the session on which the seal itself succeeded, `ahead` a pass that was begun
    /// right behind it.
    pub(super) fn read_sealed(
        &mut self,
        cx: &mut Context<'_>,
        won: Won,
        opened: Option<SessionNumber>,
        ahead: Option<Reader>,
    ) {
        self.begin_reading(cx, Some(won), opened, ahead);
    }

    /// Sees to it that a pass may begin behind what is committed; whether the group goes on.
    ///
    /// Peers are not heard while a pass reads, nor from the seal on, and it begins where this log is known to be committed:
    /// whatever came with the very message that led here goes into the log first.
    pub(super) fn settle_log(&mut self, cx: &mut Context<'_>) -> bool {
        if !planted!(PassBehindWhatIsCommitted) {
            self.pump(cx);
        }
        !matches!(self.phase, Phase::Stopped(_))
    }

    fn begin_reading(
        &mut self,
        cx: &mut Context<'_>,
        won: Option<Won>,
        opened: Option<SessionNumber>,
        ahead: Option<Reader>,
    ) {
        if !self.settle_log(cx) {
            return;
        }
        let reading = Reading {
            won,
            reader: None,
            retry_at: None,
            put_off: false,
            tries: 0,
            snapshot_tries: SnapshotTries::default(),
            previous: false,
            certain: false,
            damaged: None,
            passes: Passes::default(),
        };
        let pass = self.pass_of(reading.won().map(|won| &won.seen));
        let (Some(mut ahead), Some(session), Some(pass)) = (ahead, opened, pass) else {
            self.enter(Phase::Reading(Box::new(reading)));
            return self.pass(cx, opened);
        };
        ahead.open(pass, session);
        // Not by `enter`: the answers it waits for are those to what was asked before.
        self.phase = Phase::Reading(Box::new(Reading { reader: Some(ahead), ..reading }));
    }

    /// The position up to which the local log needs no reading, and whether the machine cannot go on from it.
    ///
    /// That is what is committed, and what was once seen in ZooKeeper, if it is still what the log holds there: segments
    /// never change, and no later leadership drops one.
    fn local_reach(&self) -> (Position, bool) {
        match (&self.engine, &self.local) {
            (Some(engine), _) => {
                let (commit, log) = (engine.commit(), engine.log());
                if planted!(PassBehindWhatIsCommitted) {
                    return (log.position(commit).unwrap_or(log.base()), false);
                }
                let Some(reach) = log.position(commit) else {
                    panic!("committed outside the log: commit={commit} base={:?} last={:?}", log.base(), log.last());
                };
                let known = self.known.position;
                let held = known.index > commit && log.position(known.index) == Some(known);
                (if held { known } else { reach }, false)
            }
            (None, Some(local)) => {
                // How far the machine got says nothing about the log: only what the log itself knew to be committed
                // counts, or an entry that a crash brought back would overrule the WAL.
                let reach =
                    self.local_position(local.commit.min(self.local_last().index)).unwrap_or(local.entries.base());
                let known = self.known.position;
                let held = known.index > reach.index && self.local_position(known.index) == Some(known);
                (if held { known } else { reach }, self.machine_applied < local.entries.base().index)
            }
            (None, None) => (Position::START, false),
        }
    }

    /// What a pass of the holder of this ballot, or of an observer, has to read.
    pub(super) fn pass_of(&self, sealed: Option<&Seen>) -> Option<Pass> {
        let (committed, restore) = self.local_reach();
        let (uuid, seen) = (self.uuid()?, self.seen.as_ref()?);
        let version = sealed.map_or(seen.version, |sealed| sealed.version - i32::from(planted!(ReadBeforeSeal)));
        let sealed = sealed.map(|sealed| sealed.ballot.term);
        Some(Pass {
            paths: self.paths.clone(),
            uuid,
            version,
            sealed,
            committed,
            restore,
            previous: false,
            certain: false,
        })
    }

    /// Begins one pass.
    pub(super) fn pass(&mut self, cx: &mut Context<'_>, opened: Option<SessionNumber>) {
        let Phase::Reading(reading) = &self.phase else { return };
        let Some(pass) = self.pass_of(reading.won().map(|won| &won.seen)) else { return };
        self.epoch += 1;
        let Phase::Reading(reading) = &mut self.phase else { return };
        reading.end_pass();
        reading.retry_at = None;
        reading.put_off = false;
        reading.passes.begun += 1;
        let (reader, asks) = Reader::new(Pass { previous: reading.previous, certain: reading.certain, ..pass }, opened);
        reading.reader = Some(reader);
        self.ask_pass(cx, asks);
    }

    /// Asks for what a pass needs; what is sealed, or about to be, as urgently as the seal: behind it, and before
    /// everything else.
    pub(super) fn ask_pass(&self, cx: &mut Context<'_>, asks: Vec<reader::Ask>) {
        let urgency = match &self.phase {
            Phase::Sealing(_) => Urgency::Urgent,
            Phase::Reading(reading) if reading.won.is_some() => Urgency::Urgent,
            _ => Urgency::Normal,
        };
        for ask in asks {
            self.call(cx, urgency, Ask::Pass(ask.tag), ask.request);
        }
    }

    /// Goes on after a pause or an outage.
    pub(super) fn resume(&mut self, cx: &mut Context<'_>) {
        if !cx.facts.usable() {
            return;
        }
        match &mut self.phase {
            Phase::Reading(reading) if reading.retry_at.is_some_and(|at| cx.now >= at) => self.pass(cx, None),
            Phase::Restoring(_) => self.ask_chunks(cx),
            Phase::Sealing(_) => self.seal_resume(cx),
            Phase::Resigning(_) => self.vacate_resume(cx),
            _ => {}
        }
    }

    fn again(&mut self, cx: &mut Context<'_>) {
        let pause = RETRY + cx.random.up_to(RETRY);
        if let Phase::Reading(reading) = &mut self.phase {
            reading.end_pass();
            reading.retry_at = Some(cx.now + pause);
        }
    }

    pub(super) fn pass_outcome(&mut self, cx: &mut Context<'_>, tag: u64, session: SessionNumber, outcome: Outcome) {
        let reading = match &mut self.phase {
            Phase::Reading(reading) => reading,
            // Given up by the client before the seal's outcome was known.
            Phase::Sealing(sealing) => return sealing.ahead = None,
            _ => return,
        };
        let Some(reader) = &mut reading.reader else { return };
        // Segments behind small ones may be large, and so many of those too much for a slow network: that is risked once.
        if !self.was_broken_off {
            reader.widen(cx.calls.outstanding());
        }
        let (asks, end) = reader.take(tag, session, outcome);
        self.ask_pass(cx, asks);
        if let Some(end) = end {
            self.pass_ended(cx, end);
        }
    }

    pub(super) fn pass_ended(&mut self, cx: &mut Context<'_>, end: End) {
        let Phase::Reading(reading) = &mut self.phase else { return };
        let observer = reading.won.is_none();
        match end {
            End::Done(tail) => self.pass_done(cx, tail),
            // For a successor: somebody else sealed. For an observer: look again, under the new ballot.
            End::Lost => {
                self.ballot_asked = false;
                self.look(cx);
                if observer {
                    self.again(cx);
                } else {
                    self.lost(cx);
                }
            }
            End::Again(cause) => {
                self.was_broken_off = true;
                self.take_early(cx);
                self.trouble = Some(format!("reading again: {cause}"));
                self.again(cx);
            }
            End::Damaged { path, index, what, snapshot: true } => {
                // Every pass begins with the fence, so one that is no longer this node's to judge ends as lost.
                if let Some(previous) = reading.snapshot_tries.failed(index, &path) {
                    reading.previous = previous;
                    if previous {
                        self.unreadable = index;
                    }
                    self.trouble = Some(format!("reading again: {what}: path={path}"));
                    self.again(cx);
                } else {
                    self.stop(cx, GroupError::Damaged { path, index, what });
                }
            }
            End::Damaged { path, index, what, snapshot: false } => {
                // A trim that goes on while an observer reads moves from place to place; damage stays where it is.
                let moved = reading.damaged.replace((path.clone(), index)) != Some((path.clone(), index));
                reading.tries = if moved { 1 } else { reading.tries + 1 };
                if observer && reading.tries < OBSERVER_TRIES {
                    self.again(cx);
                } else {
                    self.stop(cx, GroupError::Damaged { path, index, what });
                }
            }
            End::Behind { found } => {
                let (seen, _) = self.local_reach();
                self.stop(cx, went_backwards("wal", seen, format!("index {}", found.index)));
            }
            End::Diverged { index } => {
                let (seen, _) = self.local_reach();
                self.stop(cx, went_backwards("wal", seen, format!("another entry at index {index}")));
            }
            End::Denied { path } if observer && self.engine.is_none() => self.stop(cx, GroupError::Denied { path }),
            End::Denied { path } => {
                self.trouble = Some(format!("access denied by zookeeper: path={path}"));
                match self.take_won() {
                    Some(won) => self.resign(cx, won.seen, "access denied by zookeeper", None),
                    None => self.again(cx),
                }
            }
        }
    }

    /// What a successor has won, when it gives up.
    fn take_won(&mut self) -> Option<Won> {
        match &mut self.phase {
            Phase::Reading(reading) => reading.won.take(),
            Phase::Restoring(restoring) => restoring.reading.won.take(),
            _ => None,
        }
    }

    /// Whether ZooKeeper still shows everything this node knows it to have held.
    fn behind_known(&self, tail: &Tail) -> Option<GroupError> {
        // What is committed was there too, also where the machine has to begin with an older snapshot.
        let (committed, _) = self.local_reach();
        let known = if committed.index > self.known.position.index { committed } else { self.known.position };
        if self.known.term > self.seen.as_ref().map_or(0, |seen| seen.ballot.term) {
            let found = self.seen.as_ref().map_or(0, |seen| seen.ballot.term);
            return Some(GroupError::WentBackwards {
                what: "ballot",
                seen: format!("term {}", self.known.term),
                found: format!("term {found}"),
            });
        }
        if known.index > tail.end.index {
            return Some(went_backwards("wal", known, format!("index {}", tail.end.index)));
        }
        // A snapshot of this very index says what lay there as well; a later one does not.
        let hash = match known.index.checked_sub(tail.base.index)? {
            0 => tail.base.hash,
            behind => tail.entries.get(usize::try_from(behind - 1).ok()?)?.1,
        };
        (hash != known.hash).then(|| went_backwards("wal", known, format!("another entry at index {}", known.index)))
    }

    fn pass_done(&mut self, cx: &mut Context<'_>, tail: Box<Tail>) {
        let error = self.behind_known(&tail).or_else(|| {
            // A durable machine is never ahead of the WAL, unless the WAL went back.
            let applied = self.machine_applied;
            (applied > tail.end.index).then(|| GroupError::WentBackwards {
                what: "wal",
                seen: format!("index {applied} (applied)"),
                found: format!("index {}", tail.end.index),
            })
        });
        if let Some(error) = error {
            return match &mut self.phase {
                // Whoever sealed since may have trimmed what seems not to be there.
                Phase::Reading(reading) if reading.won.is_some() && !reading.certain => {
                    reading.certain = true;
                    self.pass(cx, None);
                }
                _ => self.stop(cx, error),
            };
        }
        let Phase::Reading(reading) = std::mem::replace(&mut self.phase, Phase::Genesis { retry_at: None }) else {
            return;
        };
        let mut reading = *reading;
        if let Some(won) = &mut reading.won {
            won.report.read = cx.now.since(won.stage);
            won.report.entries = tail.entries.len() as u64;
            won.report.bytes = tail.bytes;
            won.stage = cx.now;
        }
        if tail.snapshot.is_some() {
            self.restore(cx, reading, tail);
        } else {
            self.built(cx, reading.won, *tail);
        }
    }
}

pub(super) fn went_backwards(what: &'static str, seen: Position, found: String) -> GroupError {
    GroupError::WentBackwards { what, seen: format!("index {}", seen.index), found }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_begins_anew_gets_on_only_where_it_comes_further_than_before() {
        let mut passes = Passes { begun: 1, ..Passes::default() };
        let moves = |passes: &Passes, last| passes.progress((last, 5)) != passes.progress((last, 6));
        assert!(moves(&passes, 0));
        // Once, anything may happen.
        passes.ended((100, 90));
        passes.begun += 1;
        assert!(moves(&passes, 0));
        passes.ended((90, 95));
        passes.begun += 1;
        assert!(!moves(&passes, 0) && !moves(&passes, 100) && moves(&passes, 101));
        passes.ended((100, 90));
        passes.begun += 1;
        assert!(!moves(&passes, 0));
        // It goes on from there, and needs fewer requests.
        passes.ended((120, 30));
        passes.begun += 1;
        assert!(moves(&passes, 0));
    }

    #[test]
    fn a_snapshot_is_damaged_when_it_and_the_one_before_cannot_be_read_and_not_when_newer_ones_replace_it() {
        let mut tries = SnapshotTries::default();
        for index in 1..100 {
            assert_eq!(tries.failed(index, &index.to_string()), Some(false), "each is another one");
        }
        let more: Vec<_> = [99, 50, 50, 99, 99].into_iter().map(|index| tries.failed(index, "old")).collect();
        assert_eq!(more, [Some(true), Some(true), Some(false), Some(false), None]);
        // A chunk that each new snapshot shares with the one before.
        let mut tries = SnapshotTries::default();
        assert_eq!((1..).position(|index| tries.failed(index, "chunk").is_none()), Some(5));
    }
}
