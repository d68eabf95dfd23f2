//! Measures the time that this leader adds to the group time.
//!
//! Each tick holds time that has passed since the previous one, and a term's clock starts after the term's first commit.
//! The ticks in the log thus cover disjoint intervals in order, and group time cannot run faster than real time (I9).
//! Time in which clients could not have renewed a lease is dropped, which only makes leases last longer.
//!
//! In each term, the interval between timer ticks starts short and doubles, so that even a short term logs half of its
//! time. While the leader refuses proposals, it logs no ticks by timer.

use std::time::Duration;

use bequest_recovery::planted;

use crate::replica::{Now, TICK_INTERVAL};

/// The shortest interval between timer ticks. Deadlines that are closer together share a tick.
const TICK_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The clock stops when logged entries have made no progress for this long: ZooKeeper or the state machine is stalled.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// The rest of a longer interval is dropped: the process was paused, or the group was idle without a deadline.
const TICK_MAX: Duration = TICK_INTERVAL.saturating_add(STALL_TIMEOUT);

#[derive(Debug)]
pub(super) struct Clock {
    /// The term's first entry. The clock runs once the state machine has applied it.
    first_index: u64,
    applied: u64,
    /// The last entry that was logged with a tick.
    logged: u64,
    /// When an entry was last applied, or was logged while none was outstanding.
    progressed_at: Now,
    measured_at: Now,
    /// Time that has been measured but not yet logged.
    pending: Duration,
    /// The time of ticks that are due and wait for the rate cap. [`TICK_MAX`] does not apply to it.
    delayed: Duration,
    /// The sum of this term's ticks.
    total: Duration,
}

impl Clock {
    pub(super) fn new(first_index: u64) -> Self {
        Self {
            first_index,
            applied: 0,
            logged: first_index,
            progressed_at: Now::default(),
            measured_at: Now::default(),
            pending: Duration::ZERO,
            delayed: Duration::ZERO,
            total: Duration::ZERO,
        }
    }

    /// Returns the next tick, which the entries up to `last_index` follow.
    ///
    /// I9: the proposals of those entries must have arrived by `now`. Time before `now` is then never counted against
    /// their deadlines.
    pub(super) fn tick(&mut self, now: Now, last_index: u64) -> Duration {
        // The mutant logs the measurement of an earlier step, and the rest with the next tick.
        if !planted!(TickSampledEarly) || self.pending.is_zero() {
            self.measure(now);
        }
        if !self.is_waiting() {
            self.progressed_at = now;
        }
        self.logged = last_index;
        let tick = std::mem::take(&mut self.pending) + std::mem::take(&mut self.delayed);
        self.total += tick;
        tick
    }

    /// Keeps the clock running while a tick waits for the rate cap.
    pub(super) fn delay(&mut self, now: Now) {
        self.measure(now);
        self.delayed += std::mem::take(&mut self.pending);
    }

    /// Whether a tick is due and waits for the rate cap.
    pub(super) fn is_delayed(&self) -> bool {
        !self.delayed.is_zero()
    }

    /// Drops the pending time, because proposals are being refused.
    pub(super) fn skip(&mut self, now: Now) {
        self.measured_at = now;
        self.pending = Default::default();
        self.delayed = Default::default();
    }

    pub(super) fn applied(&mut self, now: Now, index: u64) {
        if index > self.applied {
            self.measure(now);
            self.applied = index;
            self.progressed_at = now;
        }
    }

    /// When a tick is due if no proposal brings one. `remaining` is the time to the state machine's next deadline.
    pub(super) fn due_at(&self, remaining: Option<Duration>) -> Option<Now> {
        // `remaining` is out of date until the last tick has been applied.
        if self.is_waiting() {
            return None;
        }
        let remaining = remaining?;
        // The interval starts short and doubles, so that even a short term logs half of its time.
        let interval = if planted!(FirstTickWaits) { TICK_INTERVAL } else { self.total.min(TICK_INTERVAL) };
        Some(self.measured_at + remaining.min(interval).max(TICK_INTERVAL_MIN).saturating_sub(self.pending))
    }

    /// Whether the state machine has yet to apply entries that this clock knows to be logged.
    fn is_waiting(&self) -> bool {
        self.applied < self.logged
    }

    fn measure(&mut self, now: Now) {
        if planted!(OutageCounts) && self.applied >= self.first_index {
            self.pending += now.since(self.measured_at);
        } else if self.applied >= self.first_index || planted!(ClockRunsBeforeTheTerm) {
            let until = if self.is_waiting() { now.min(self.progressed_at + STALL_TIMEOUT) } else { now };
            self.pending = (self.pending + until.since(self.measured_at)).min(TICK_MAX);
        }
        self.measured_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(millis: u64) -> Now {
        Now(ms(millis))
    }

    fn started_at(millis: u64) -> Clock {
        let mut clock = Clock::new(1);
        clock.applied(at(millis), 1);
        clock
    }

    #[test]
    fn a_failover_and_the_replay_after_it_do_not_count() {
        let mut clock = Clock::new(10);
        clock.applied(at(1000), 5);
        assert_eq!((clock.due_at(Some(ms(1))), clock.tick(at(1100), 12)), (None, ms(0)));
        clock.applied(at(1200), 12);
        assert_eq!(clock.tick(at(1230), 13), ms(30));
    }

    #[test]
    fn the_interval_doubles_up_to_its_limit_and_ends_at_a_deadline() {
        let mut clock = started_at(0);
        let mut ticks = Vec::new();
        for index in 2..11 {
            let due = clock.due_at(Some(TICK_INTERVAL)).expect("there is a deadline");
            ticks.push(clock.tick(due, index).as_millis());
            assert_eq!(clock.due_at(Some(TICK_INTERVAL)), None, "one timer tick at a time");
            clock.applied(due + ms(3), index);
        }
        assert_eq!(ticks, [10, 10, 20, 40, 80, 160, 320, 500, 500]);
        assert_eq!(
            [Some(ms(70)), Some(ms(0)), None].map(|remaining| clock.due_at(remaining)),
            [Some(at(1710)), Some(at(1650)), None]
        );
    }

    #[test]
    fn a_pause_a_stall_and_refusals_cost_a_bounded_time() {
        let mut clock = started_at(0);
        assert_eq!(clock.tick(at(60_000), 2), TICK_MAX);
        assert_eq!(clock.tick(at(70_000), 3), STALL_TIMEOUT);
        assert_eq!(clock.tick(at(80_000), 4), ms(0), "further proposals do not restart the clock");
        clock.applied(at(90_000), 4);
        assert_eq!(clock.tick(at(90_005), 5), ms(5));
        clock.applied(at(90_006), 5);
        clock.skip(at(90_500));
        assert_eq!(clock.tick(at(90_507), 6), ms(7));
    }

    #[test]
    fn a_backlog_that_moves_loses_no_time() {
        let mut clock = started_at(0);
        clock.tick(at(0), 100);
        for step in 1..50 {
            clock.applied(at(step * 100), step + 1);
            assert_eq!(clock.tick(at(step * 100), 100 + step), ms(100));
        }
    }
}
