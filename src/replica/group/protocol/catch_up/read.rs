//! Runs read passes over the WAL until one gives a result that can be trusted.

use bequest_recovery::keeper::{Outcome, SessionNumber};
use bequest_recovery::planted;
use bequest_recovery::reader::{Ask, End, Pass, Reader, Tail};

use super::attempts::{Passes, Reach, SnapshotChoice, SnapshotTries, WalDefects};
use super::authority::Authority;
use super::replay::replay_prefix;
use crate::error::GroupError;
use crate::replica::Now;
use crate::replica::context::{Context, RETRY, RoleCall, Usage};
use crate::replica::group::pacing::throttle::Throttle;
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::log::local_log::wal_rolled_back;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;

/// With more requests than this in flight, no segments are read speculatively.
const READ_AHEAD_REQUESTS_MAX: usize = 1_000;

#[derive(Debug)]
pub(crate) enum Progress {
    Pending,
    /// The WAL has been read and verified.
    Read(Box<Tail>),
    /// The ballot changed during the pass.
    Fenced,
    /// ZooKeeper denied access.
    Denied,
}

#[derive(Debug)]
enum State {
    New,
    Reading(Box<Reader>),
    RetryAt(Now),
    /// Waits for another node's failover, at most until this time.
    Postponed(Now),
}

#[derive(Debug)]
pub(super) struct WalRead {
    authority: Authority,
    state: State,
    /// The ballot's version in the last pass that [`Self::start_pass`] began.
    version: Option<i32>,
    snapshot: SnapshotChoice,
    /// A result contradicted what this node knows, so further passes end with a fenced transaction.
    confirm: bool,
    passes: Passes,
    defects: WalDefects,
    snapshot_tries: SnapshotTries,
    throttle: Throttle,
}

/// Sends the reads that a pass will probably need right behind the seal, which saves round trips.
///
/// A session's requests are served in order, so the answers are valid if that attempt of the seal succeeds.
pub(crate) fn read_ahead(shared: &Shared, cx: &mut Context<'_>, authority: Authority) -> Reader {
    let newest = shared.protocol.ballot.current().wal();
    let places =
        if cx.calls.outstanding() < READ_AHEAD_REQUESTS_MAX { shared.protocol.hints.wal_end(newest) } else { &[] };
    let (reader, asks) = Reader::ahead(plan(shared, authority), newest, places);
    send(&shared.protocol, cx, authority, asks);
    reader
}

impl WalRead {
    pub(super) fn new(authority: Authority) -> Self {
        Self {
            authority,
            state: State::New,
            version: None,
            snapshot: SnapshotChoice::Newest,
            confirm: false,
            passes: Default::default(),
            defects: Default::default(),
            snapshot_tries: Default::default(),
            throttle: Default::default(),
        }
    }

    pub(super) fn start_pass(&mut self, shared: &mut Shared, cx: &mut Context<'_>, opened: Option<SessionNumber>) {
        let previous = self.snapshot == SnapshotChoice::Previous;
        let pass = Pass { previous, certain: self.confirm, ..plan(shared, self.authority) };
        self.version = Some(pass.version);
        let (reader, asks) = Reader::new(pass, opened);
        self.set_state(State::Reading(Box::new(reader)));
        self.passes.started();
        shared.protocol.info.ignore_pending_calls();
        self.send(&shared.protocol, cx, asks);
    }

    /// Sends a pass's requests. An observer holds them back while the node is short of memory. A holder never does,
    /// because a failover waits for them.
    fn send(&mut self, protocol: &Protocol, cx: &mut Context<'_>, asks: Vec<Ask>) {
        if self.authority.is_holder() {
            send(protocol, cx, self.authority, asks);
        } else {
            self.throttle.push(asks);
            self.release_reads(protocol, cx);
        }
    }

    pub(super) fn release_reads(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        self.throttle.release(protocol, cx, self.read_bytes());
    }

    /// When to try again to send the reads that wait for memory.
    pub(super) fn paused_until(&self) -> Option<Now> {
        self.throttle.retry_at()
    }

    pub(super) fn memory(&self, cx: &Context<'_>) -> Usage {
        let bytes = self.read_bytes() + self.throttle.reserved_bytes(cx);
        Usage { bytes, is_reading: self.throttle.is_reading(), ..Usage::default() }
    }

    /// The memory that the current pass holds. A finished pass stays in place during a restore, so this includes the
    /// tail that waits for the restore.
    fn read_bytes(&self) -> u64 {
        let State::Reading(reader) = &self.state else { return 0 };
        reader.memory_bytes()
    }

    pub(super) fn adopt_pass(&mut self, shared: &Shared, mut ahead: Reader, session: SessionNumber) {
        ahead.open(plan(shared, self.authority), session);
        self.set_state(State::Reading(Box::new(ahead)));
    }

    pub(super) fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        tag: u64,
        session: SessionNumber,
        outcome: Outcome,
    ) -> Result<Progress, GroupError> {
        let State::Reading(reader) = &mut self.state else { return Ok(Progress::Pending) };
        // A wide window can overload a slow network, so it is not used again after an interrupted pass.
        if !shared.protocol.hints.pass_was_interrupted() {
            reader.widen(cx.calls.outstanding());
        }
        let (asks, end) = reader.take(tag, session, outcome);
        self.throttle.answered();
        let Some(end) = end else {
            self.send(&shared.protocol, cx, asks);
            return Ok(Progress::Pending);
        };
        self.throttle = Throttle::default();
        self.pass_ended(shared, cx, end)
    }

    /// I6: something missing or corrupt leads to another pass or to an error. It never counts as the end of the log.
    fn pass_ended(&mut self, shared: &mut Shared, cx: &mut Context<'_>, end: End) -> Result<Progress, GroupError> {
        let is_holder = self.authority.is_holder();
        match end {
            End::Done(tail) => match check_not_rolled_back(&shared.protocol, &tail) {
                Ok(()) => return Ok(Progress::Read(tail)),
                // A later holder may have trimmed what seems to be missing.
                Err(_) if is_holder && !self.confirm => {
                    self.confirm = true;
                    self.start_pass(shared, cx, None);
                }
                Err(error) => {
                    shared.protocol.hints.set_missed_segment(tail.last);
                    return Err(error);
                }
            },
            End::Lost => {
                shared.protocol.reread_ballot(cx);
                return Ok(Progress::Fenced);
            }
            End::Again(cause) => {
                shared.protocol.hints.set_pass_interrupted(true);
                self.replay_early(&mut shared.protocol, cx);
                shared.protocol.set_condition(Condition::ReadRestarted(cause.to_string()));
                self.retry_later(cx);
            }
            End::Damaged { path, index, what, snapshot: true } => {
                self.snapshot_failed(shared, cx, path, index, what)?;
            }
            End::Damaged { path, index, what, snapshot: false } => {
                if is_holder || self.defects.persists(&path, index) {
                    return Err(GroupError::Damaged { path, index, what });
                }
                self.retry_later(cx);
            }
            End::Behind { found, next } => {
                shared.protocol.hints.set_missed_segment(next);
                return Err(wal_rolled_back(shared.protocol.log.verified(), format!("index {}", found.index)));
            }
            End::Diverged { index } => {
                return Err(wal_rolled_back(shared.protocol.log.verified(), format!("another entry at index {index}")));
            }
            End::Denied { path } if !is_holder && !shared.protocol.log.is_running() => {
                return Err(GroupError::Denied { path });
            }
            End::Denied { path } => {
                shared.protocol.set_condition(Condition::AccessDenied { path: Some(path) });
                return Ok(Progress::Denied);
            }
        }
        Ok(Progress::Pending)
    }

    /// Schedules another pass, which finds a newer snapshot or falls back to the previous one.
    pub(super) fn snapshot_failed(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        path: String,
        index: u64,
        what: String,
    ) -> Result<(), GroupError> {
        let Shared { protocol, integrity, .. } = shared;
        let Some(next) = self.snapshot_tries.failed(index, &path) else {
            return Err(GroupError::Damaged { path, index, what });
        };
        self.snapshot = next;
        if next == SnapshotChoice::Previous {
            protocol.snapshots.mark_unreadable(index);
            integrity.report_znode(protocol, &path, index);
        }
        protocol.set_condition(Condition::ReadRestarted(format!("{what}: path={path}")));
        self.retry_later(cx);
        Ok(())
    }

    pub(super) fn replay_early(&self, protocol: &mut Protocol, cx: &mut Context<'_>) {
        if let State::Reading(reader) = &self.state {
            replay_prefix(protocol, cx, self.authority, reader.so_far());
        }
    }

    pub(super) fn retry_later(&mut self, cx: &mut Context<'_>) {
        self.set_state(State::RetryAt(cx.now + RETRY + cx.random.up_to(RETRY)));
    }

    pub(super) fn postpone(&mut self, until: Now) {
        self.set_state(State::Postponed(until));
    }

    /// Frees the memory of a finished pass.
    pub(super) fn release(&mut self) {
        self.set_state(State::New);
    }

    pub(super) fn version(&self) -> Option<i32> {
        self.version
    }

    pub(super) fn is_observer(&self) -> bool {
        !self.authority.is_holder()
    }

    pub(super) fn become_observer(&mut self) {
        self.authority = Authority::Observer;
    }

    pub(super) fn is_postponed(&self) -> bool {
        matches!(self.state, State::Postponed(_))
    }

    pub(super) fn retry_at(&self) -> Option<Now> {
        match self.state {
            State::RetryAt(at) | State::Postponed(at) => Some(at),
            State::New | State::Reading(_) => None,
        }
    }

    pub(super) fn progress(&self) -> u64 {
        self.passes.progress(self.reach().unwrap_or_default())
    }

    fn reach(&self) -> Option<Reach> {
        let State::Reading(reader) = &self.state else { return None };
        Some(Reach { index: reader.so_far().last().map_or(0, |(entry, _)| entry.index), requests: reader.progress() })
    }

    fn set_state(&mut self, state: State) {
        if let Some(reach) = self.reach() {
            self.passes.ended(reach);
        }
        self.state = state;
        self.throttle = Throttle::default();
    }
}

/// Describes what a pass has to read.
fn plan(shared: &Shared, authority: Authority) -> Pass {
    let Shared { protocol, .. } = shared;
    let (mut version, sealed) = match authority {
        Authority::Observer => (protocol.ballot.current().version, None),
        Authority::Holder { version, term } => (version, Some(term)),
    };
    if planted!(ReadBeforeSeal) && authority.is_holder() {
        version -= 1;
    }
    Pass {
        paths: protocol.info.paths().clone(),
        uuid: protocol.info.uuid(),
        version,
        term: sealed.unwrap_or(protocol.ballot.current().term),
        sealed,
        committed: protocol.log.verified(),
        restore: must_restore(shared),
        previous: false,
        certain: false,
        accepts_lost_end: false,
    }
}

/// Whether the state cannot be continued from the local log, whatever the WAL holds.
pub(super) fn must_restore(shared: &Shared) -> bool {
    let Shared { protocol, integrity, .. } = shared;
    // The log in memory lacks the payloads of entries that the state has yet to apply.
    let is_behind_log =
        protocol.log.stored().is_some_and(|local| protocol.apply.baseline() + 1 < local.entries.whole_from());
    integrity.must_restore(protocol) || is_behind_log
}

fn send(protocol: &Protocol, cx: &mut Context<'_>, authority: Authority, asks: Vec<Ask>) {
    for ask in asks {
        protocol.info.call(cx, authority.urgency(), RoleCall::Pass(ask.tag), ask.request);
    }
}

/// I6: checks that ZooKeeper still has everything that this node has seen there, committed or applied.
fn check_not_rolled_back(protocol: &Protocol, tail: &Tail) -> Result<(), GroupError> {
    let known = protocol.log.known();
    let term = protocol.ballot.current().term;
    if known.term > term {
        let seen = format!("term {}", known.term);
        let found = format!("term {term}");
        return Err(GroupError::WentBackwards { what: "ballot", seen, found });
    }
    let known = protocol.log.furthest_seen();
    if known.index > tail.end.index {
        return Err(wal_rolled_back(known, format!("index {}", tail.end.index)));
    }
    // The hash at the known index is in the tail, or in a snapshot of exactly that index. A later snapshot lacks it.
    let hash = match known.index.checked_sub(tail.base.index) {
        None => None,
        Some(0) => Some(tail.base.hash),
        Some(offset) => tail.entries.get(offset as usize - 1).map(|(_, hash)| *hash),
    };
    if hash.is_some_and(|hash| hash != known.hash) {
        return Err(wal_rolled_back(known, format!("another entry at index {}", known.index)));
    }
    let applied = protocol.apply.baseline();
    if applied > tail.end.index {
        let seen = format!("index {applied} (applied)");
        let found = format!("index {}", tail.end.index);
        return Err(GroupError::WentBackwards { what: "wal", seen, found });
    }
    Ok(())
}
