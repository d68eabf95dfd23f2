//! The speed of a leader's background work: snapshots, their read-back, trimming, and uploads to the store.
//!
//! Callers' requests wait behind background requests, in ZooKeeper and for the processors and disks. A job therefore
//! sends one request at a time and pauses after each, so that the callers' queue drains in between.
//!
//! The WAL grows meanwhile, so each job has a *room*: the growth that it may let happen. It is on schedule if it will
//! end within half of the room.
//!
//! | The job's progress | Requests in flight |
//! |---|---|
//! | On schedule | One, and a pause after it |
//! | Late | One without pauses, then more |
//! | No further than the used share of the room | As many as at full speed |
//!
//! The last row is why a sudden load meets no full WAL because of this rule. The share of the work that remains is at
//! most the share of the room that remains, so the rest fits at any load at which the whole job would have fitted. No
//! rate is estimated.
//!
//! A snapshot runs at full speed in these cases:
//!
//! - Somebody waits for it: the WAL is nearly full, a floor requires it, or another group waits for its turn to upload.
//! - None of the node's groups has sent an append or a read check for a second, so it delays nobody.
//! - The WAL's growth had already made it due when the leader was elected. Otherwise, repeated failovers could cut
//!   every attempt short.
//! - It is for the store, and slow commands have made it due.
//! - It has turned out a quarter larger than expected, so its schedule is wrong.
//!
//! Log packs also go to the store at full speed, because the WAL cannot be trimmed before they are there.

use std::time::Duration;

use crate::replica::Now;

/// The share of its room within which a job should end.
const TARGET: f64 = 0.5;
/// A pause is this many times as long as the request before it.
const PAUSE_FACTOR: u32 = 3;
/// A request that took longer has met a stall, which says nothing about its cost.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Time uses up the room too, because a snapshot holds a view of the state while it runs.
const TIME_MIN: Duration = Duration::from_secs(60);
/// A large job gets the time that it needs at this rate.
const BYTES_PER_SECOND_MIN: f64 = (8 << 20) as f64;
/// Lateness is compared with at least this share of the work, or a job would begin at full speed.
const PROGRESS_MIN: f64 = 1.0 / 16.0;
/// A job that has outgrown its expected size by this factor has no usable schedule.
const OVERRUN: f64 = 1.25;

/// An amount of WAL, in both units in which it is limited.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WalSize {
    pub(crate) bytes: u64,
    pub(crate) segments: u64,
}

impl WalSize {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_add(other.bytes), segments: self.segments.saturating_add(other.segments) }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(other.bytes), segments: self.segments.saturating_sub(other.segments) }
    }

    pub(crate) fn min(self, other: Self) -> Self {
        Self { bytes: self.bytes.min(other.bytes), segments: self.segments.min(other.segments) }
    }

    /// Rounds up. The fraction must not exceed one.
    pub(crate) fn scaled(self, numerator: u64, denominator: u64) -> Self {
        let scale =
            |amount: u64| amount / denominator * numerator + (amount % denominator * numerator).div_ceil(denominator);
        Self { bytes: scale(self.bytes), segments: scale(self.segments) }
    }
}

/// What decides the speed in one step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    pub(crate) now: Now,
    /// All that this leader has appended.
    pub(crate) appended: WalSize,
    /// Somebody waits for the work, or the node has no callers that it could delay.
    pub(crate) is_hurried: bool,
    /// Proposals wait for their append, which should go first.
    pub(crate) has_waiting_proposals: bool,
}

/// The schedule of one job. The default runs at full speed.
#[derive(Debug, Default)]
pub(crate) struct BackgroundRate {
    started: Demand,
    room: Option<WalSize>,
    /// The bytes that the job is expected to move. Without that estimate, it pauses until its room is used up.
    work: Option<f64>,
    done: f64,
    resume_at: Now,
}

impl BackgroundRate {
    pub(crate) fn new(started: Demand, room: WalSize, work: Option<u64>) -> Self {
        Self { started, room: Some(room), work: work.map(|bytes| bytes.max(1) as f64), ..Self::default() }
    }

    /// The pause after a request that took this long.
    pub(crate) fn pause(took: Duration) -> Duration {
        (took * PAUSE_FACTOR).min(PAUSE_MAX)
    }

    /// How many requests may be in flight now, where full speed has `max`.
    pub(crate) fn window(&self, demand: Demand, max: usize) -> usize {
        let used = self.used(demand);
        let work = self.work.unwrap_or(f64::INFINITY);
        if demand.is_hurried || used >= 1.0 || self.done > work * OVERRUN {
            return max;
        }
        let late = self.due(demand) - self.done;
        if late <= 0.0 {
            let is_paused = demand.now < self.resume_at || demand.has_waiting_proposals;
            return if is_paused { 0 } else { 1 };
        }
        // Each further request in flight adds less speed and as much delay, so the window grows slowly at first.
        let share = (late / self.done.max(work * PROGRESS_MIN)).min(1.0);
        1 + ((max - 1) as f64 * share * share) as usize
    }

    /// A request has moved `bytes`.
    pub(crate) fn completed(&mut self, now: Now, took: Duration, bytes: u64) {
        self.done += bytes as f64;
        self.resume_at = now + Self::pause(took);
    }

    /// Removes `bytes` that needed no request from the expected work. If they counted as progress instead, a state
    /// whose changes come last would leave all its requests to the end of the room.
    pub(crate) fn skipped(&mut self, bytes: u64) {
        self.work = self.work.map(|work| (work - bytes as f64).max(1.0));
    }

    /// The WAL has grown while the job had nothing to send. No speed would have saved that room, so the job is not late.
    pub(crate) fn lose_room(&mut self, growth: WalSize) {
        self.room = self.room.map(|room| room.minus(growth));
        self.started.appended = self.started.appended.plus(growth);
    }

    /// The end of the current pause, or `None` if the job does not pause.
    pub(crate) fn wake_at(&self, now: Now) -> Option<Now> {
        (self.resume_at > now).then_some(self.resume_at)
    }

    /// The work that is on schedule now.
    fn due(&self, demand: Demand) -> f64 {
        self.work.unwrap_or(0.0) * self.used(demand) / TARGET
    }

    /// The share of the room that is used up.
    fn used(&self, demand: Demand) -> f64 {
        let Some(room) = self.room else { return 1.0 };
        let grown = demand.appended.minus(self.started.appended);
        let share = |grown: u64, room: u64| if room == 0 { 1.0 } else { grown as f64 / room as f64 };
        let seconds = TIME_MIN.as_secs_f64().max(self.work.unwrap_or(0.0) / BYTES_PER_SECOND_MIN);
        let time = demand.now.since(self.started.now).as_secs_f64() / seconds;
        time.max(share(grown.bytes, room.bytes)).max(share(grown.segments, room.segments))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const ROOM: WalSize = WalSize { bytes: 64 * MIB, segments: u64::MAX };
    const MAX: usize = 8;
    /// A request moves 1 MiB in this time, however many are in flight. Full speed is thus eight times that of one.
    const REQUEST: Duration = Duration::from_millis(20);

    /// Runs a job of `[free, costly]` MiB, of which the first part needs no requests, under a load in bytes per
    /// millisecond. Returns the growth of the WAL in MiB, the milliseconds and the widest window.
    fn run(mut rate: BackgroundRate, [free, mut left]: [u64; 2], load: impl Fn(u64) -> u64) -> (u64, u64, usize) {
        let mut demand = Demand::default();
        let mut in_flight = Vec::<Now>::new();
        let mut widest = 0;
        rate.skipped(free * MIB);
        for millis in 0.. {
            demand.now = Now(Duration::from_millis(millis));
            demand.appended.bytes += load(millis);
            while in_flight.first().is_some_and(|sent| demand.now.since(*sent) >= REQUEST) {
                in_flight.remove(0);
                rate.completed(demand.now, REQUEST, MIB);
            }
            while left > 0 && in_flight.len() < rate.window(demand, MAX) {
                in_flight.push(demand.now);
                left -= 1;
            }
            widest = widest.max(in_flight.len());
            if left == 0 && in_flight.is_empty() {
                return (demand.appended.bytes / MIB, millis, widest);
            }
        }
        unreachable!("the job ends")
    }

    fn job(mebibytes: u64) -> BackgroundRate {
        BackgroundRate::new(Demand::default(), ROOM, Some(mebibytes * MIB))
    }

    #[test]
    fn a_light_load_leaves_one_request_at_a_time_with_pauses() {
        let (_, millis, widest) = run(job(100), [0, 100], |_| 100);
        assert_eq!((widest, millis / 100), (1, 79));
    }

    #[test]
    fn a_heavier_load_shortens_the_pauses_to_end_within_half_of_the_room() {
        let (grown, _, widest) = run(job(400), [0, 400], |_| 2 << 10);
        assert_eq!((widest, grown), (1, 31));
    }

    #[test]
    fn unchanged_chunks_and_the_growth_while_they_are_read_make_a_job_neither_early_nor_late() {
        assert_eq!(run(job(4_000), [3_600, 400], |_| 2 << 10), run(job(400), [0, 400], |_| 2 << 10));
        let mut rate = job(400);
        let appended = WalSize { bytes: 32 * MIB, segments: 1 };
        assert_eq!(rate.window(Demand { appended, ..Demand::default() }, MAX), MAX);
        rate.lose_room(appended);
        assert_eq!(rate.window(Demand { appended, ..Demand::default() }, MAX), 1);
    }

    #[test]
    fn a_jump_of_the_load_at_any_time_fits_the_room_if_it_does_at_full_speed() {
        let heavy = 60 << 10;
        for parts in [[0, 400], [3_600, 400]] {
            assert!((58..64).contains(&run(BackgroundRate::default(), parts, |_| heavy).0));
            for jump_at in (0..20_000).step_by(250) {
                let load = |at| if at < jump_at { heavy / 30 } else { heavy };
                let (grown, ..) = run(job(parts.iter().sum()), parts, load);
                assert!(grown < 64, "parts={parts:?} jump_at={jump_at} grown={grown}");
            }
        }
    }

    #[test]
    fn a_job_that_outgrows_its_estimate_ends_at_full_speed() {
        let (_, millis, widest) = run(job(8), [0, 400], |_| 100);
        assert!(widest == MAX && millis < 2_000, "{widest} {millis}");
    }

    #[test]
    fn a_job_ends_in_time_without_any_load() {
        let (_, millis, _) = run(job(450), [0, 450], |_| 0);
        assert!((29_000..30_100).contains(&millis), "{millis}");
    }

    #[test]
    fn a_job_that_is_on_schedule_lets_waiting_proposals_go_first_unless_it_is_awaited() {
        let waiting = Demand { has_waiting_proposals: true, ..Demand::default() };
        let windows = [Demand::default(), waiting, Demand { is_hurried: true, ..waiting }];
        assert_eq!(windows.map(|demand| job(1).window(demand, MAX)), [1, 0, MAX]);
    }
}
