//! Detects a disk or state machine that hangs without an error.
//!
//! A leader in that condition sooner or later answers no caller, yet looks alive to ZooKeeper and its peers. It
//! has to resign (I8).

use std::time::Duration;

use crate::replica::context::Context;
use crate::replica::group::protocol::condition::Stall;
use crate::replica::group::protocol::log::apply::ApplyProgress;
use crate::replica::raft::engine::Engine;

/// Far longer than a write takes on a disk that is only busy, which the other node may share.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer still, because the other node has the same commands to apply.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The local conditions for leading, in a form that can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fitness {
    ready_to_lead: bool,
    is_replaying: bool,
    disk_overdue: bool,
    apply_overdue: bool,
}

#[derive(Debug)]
pub(crate) struct Watchdog {
    disk: Timer,
    apply: Timer,
}

impl Default for Watchdog {
    fn default() -> Self {
        Self { disk: Timer::new(DISK_TIMEOUT), apply: Timer::new(APPLY_TIMEOUT) }
    }
}

impl Watchdog {
    /// Accounts for time that this node has spent as the leader.
    pub(crate) fn advance(&mut self, engine: &Engine, apply: &ApplyProgress, elapsed: Duration) {
        self.disk.advance(engine.unwritten(), elapsed);
        let oldest_unapplied = (apply.applied() < engine.delivered()).then_some(apply.applied() + 1);
        self.apply.advance(oldest_unapplied, elapsed);
    }

    /// Records that the disk has completed all writes up to `number`. Returns whether this ends a stall.
    pub(crate) fn write_completed(&mut self, number: u64) -> bool {
        self.disk.completed(number)
    }

    /// Records that the state machine has applied all entries up to `index`. Returns whether this ends a stall.
    pub(crate) fn apply_completed(&mut self, index: u64) -> bool {
        self.apply.completed(index)
    }

    /// Whether a write has been pending from one tick of the leader to the next.
    pub(crate) fn is_disk_late(&self) -> bool {
        !self.disk.waited.is_zero()
    }

    /// The component that hangs, if any.
    pub(crate) fn stall(&self, cx: &Context<'_>) -> Option<Stall> {
        // A disk that completes other groups' writes is only busy.
        if self.disk.is_overdue() && cx.now.since(cx.facts.disk_written_at) >= DISK_TIMEOUT {
            return Some(Stall::Disk);
        }
        self.apply.is_overdue().then_some(Stall::StateMachine)
    }

    pub(crate) fn fitness(&self, apply: &ApplyProgress) -> Fitness {
        Fitness {
            ready_to_lead: apply.ready_to_lead(),
            is_replaying: apply.is_replaying(),
            disk_overdue: self.disk.is_overdue(),
            apply_overdue: self.apply.is_overdue(),
        }
    }
}

/// Times one job at a time out of a numbered sequence.
#[derive(Debug)]
struct Timer {
    timeout: Duration,
    job: Option<u64>,
    waited: Duration,
}

impl Timer {
    fn new(timeout: Duration) -> Self {
        Self { timeout, job: None, waited: Duration::ZERO }
    }

    fn advance(&mut self, oldest: Option<u64>, elapsed: Duration) {
        match self.job {
            Some(_) => self.waited += elapsed,
            None => self.job = oldest,
        }
    }

    /// All jobs up to `number` are complete. Returns whether one of them was overdue.
    fn completed(&mut self, number: u64) -> bool {
        if self.job.is_none_or(|job| job > number) {
            return false;
        }
        let was_overdue = self.is_overdue();
        self.job = None;
        self.waited = Duration::ZERO;
        was_overdue
    }

    fn is_overdue(&self) -> bool {
        self.waited >= self.timeout
    }
}
