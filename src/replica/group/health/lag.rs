//! Estimates how long this replica would need to apply all that is committed, and thus to take over.
//!
//! It only compares indexes over time, so it covers every cause: a slow state machine, disk or link.

use std::time::Duration;

use crate::replica::Now;

/// A replica that applies each entry within this time has no lag. It is also the shortest sample of its speed.
pub(crate) const SAMPLE: Duration = Duration::from_millis(500);
/// A replica that would need this long is no standby.
const TAKEOVER_MAX: Duration = Duration::from_secs(5);
/// One short stall makes a poor sample, so the replica must also have been behind for this long.
const BEHIND_MIN: Duration = Duration::from_secs(3);
/// The time after which the driver reports a state machine as silent.
const SILENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Now,
    applied: u64,
    commit: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// Set while there is something to apply.
    sample: Option<Sample>,
    check_at: Option<Now>,
    behind_since: Now,
    estimate: Duration,
    is_excessive: bool,
    /// The replica has applied something during its last sample.
    is_moving: bool,
    /// This replica's own commit index at the last check.
    received: u64,
    /// The replica has applied all that it had received by the last check.
    awaits_entries: bool,
    /// For how long the state machine has not returned from a call, which may be a query.
    silence: Duration,
}

impl Lag {
    /// Updates the estimate. `received` is this replica's own commit index, and `commit` the highest that it knows of.
    pub(crate) fn update(&mut self, now: Now, applied: u64, received: u64, commit: u64) {
        let is_behind = applied < commit;
        let next = is_behind.then_some(Sample { at: now, applied, commit });
        let keeps_up = |sample: Sample| applied >= sample.commit && now.since(sample.at) < SAMPLE;
        let sample = match self.sample {
            Some(sample) if is_behind && !keeps_up(sample) => sample,
            // The replica has caught up, keeps up, or has only just fallen behind. Start again without any lag.
            _ => {
                let check_at = is_behind.then_some(now + SAMPLE);
                let silence = self.silence;
                *self = Self { sample: next, check_at, behind_since: now, received, silence, ..Self::default() };
                return;
            }
        };
        if self.check_at.is_some_and(|at| now < at) {
            return;
        }
        let elapsed = now.since(sample.at);
        let progress = applied.saturating_sub(sample.applied);
        self.is_moving = progress > 0;
        self.awaits_entries = applied >= self.received;
        self.received = received;
        if self.is_moving {
            let millis = elapsed.as_millis() * u128::from(commit - applied) / u128::from(progress);
            self.sample = next;
            self.estimate = Duration::from_millis(millis.min(u32::MAX.into()) as u64);
        } else {
            self.estimate = self.estimate.max(elapsed);
        }
        self.is_excessive = self.estimate >= TAKEOVER_MAX && now.since(self.behind_since) >= BEHIND_MIN;
        self.check_at = Some(now + SAMPLE);
    }

    pub(crate) fn set_silent(&mut self, is_silent: bool) {
        self.silence = if is_silent { self.silence + SILENCE } else { Duration::ZERO };
    }

    /// The estimated takeover time. It is zero for a replica that keeps up, and at least the length of the hang for one
    /// that hangs.
    pub(crate) fn takeover_time(&self) -> Duration {
        self.estimate.max(self.silence)
    }

    /// Whether the takeover time is too long for a standby.
    pub(crate) fn is_excessive(&self) -> bool {
        self.is_excessive || self.silence >= TAKEOVER_MAX
    }

    /// Whether the replica is behind because entries do not reach it, and not because it applies them slowly.
    pub(crate) fn awaits_entries(&self) -> bool {
        self.awaits_entries && self.silence.is_zero()
    }

    /// Whether the replica is slow, rather than hung.
    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving
    }

    /// Whether the replica has applied nothing during its last sample, although it is behind.
    pub(crate) fn is_stuck(&self) -> bool {
        !self.is_moving && !self.estimate.is_zero()
    }

    pub(crate) fn check_at(&self) -> Option<Now> {
        self.check_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `indexes` gives the applied and the commit index at each tenth of a second.
    fn after(tenths: u64, indexes: impl Fn(u64) -> (u64, u64)) -> (u64, bool) {
        let mut lag = Lag::default();
        for tenth in 0..=tenths {
            let (applied, commit) = indexes(tenth);
            lag.update(Now(Duration::from_millis(100 * tenth)), applied, commit, commit);
        }
        (lag.takeover_time().as_secs(), lag.is_excessive())
    }

    #[test]
    fn the_estimate_is_the_backlog_at_the_recent_speed() {
        assert_eq!(after(100, |tenth| (tenth * 9_000, (tenth + 2) * 9_000)), (0, false), "busy, but keeps up");
        assert_eq!(after(100, |tenth| (tenth * 2, tenth * 6 + 1)), (19, true), "slower than the leader");
        assert_eq!(after(10, |tenth| (tenth * 2, 1_000)), (49, false), "too early to tell");
        assert_eq!(after(70, |_| (0, 1)), (7, true), "hung");
        assert_eq!(after(71, |tenth| (u64::from(tenth > 70), 1)), (0, false), "resumed");
    }

    #[test]
    fn a_replica_awaits_entries_only_while_it_applies_what_arrives() {
        let awaits_entries = |indexes: fn(u64) -> (u64, u64)| {
            let mut lag = Lag::default();
            for tenth in 0..=70 {
                let (applied, received) = indexes(tenth);
                lag.update(Now(Duration::from_millis(100 * tenth)), applied, received, 10_000);
            }
            assert!(lag.is_excessive());
            lag.awaits_entries()
        };
        assert!(awaits_entries(|_| (5, 5)), "nothing arrives");
        assert!(awaits_entries(|tenth| (tenth, tenth + 1)), "a slow link");
        assert!(!awaits_entries(|tenth| (tenth, tenth * 3)), "a slow state machine");
        assert!(!awaits_entries(|tenth| (5, 5 + tenth.min(1))), "a hung state machine");
    }
}
