//! Checks group time against the simulation's clock (I9) and between replicas (I4).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::environment::world::Pid;
use crate::faults::mix::Micros;

/// In a mix with time, every command grants a lease that is named by its value and lasts this long.
pub fn ttl(value: u64) -> Duration {
    Duration::from_millis([0, 2_000, 15, 120, 600][value as usize % 5])
}

/// One call of `advance_time`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advance {
    pub index: u64,
    pub now: Duration,
    pub expired: Vec<u64>,
}

/// The group time that one group's state machines have seen.
#[derive(Debug, Default)]
pub struct Timeline {
    advances: BTreeMap<u64, Advance>,
    /// When each value was first proposed.
    proposed: BTreeMap<u64, Micros>,
    /// The most that a command's proposal was ahead of its group time. Group time must stay this far behind the world.
    lag: Duration,
}

impl Timeline {
    pub fn proposed(&mut self, value: u64, at: Micros) {
        self.proposed.entry(value).or_insert(at);
    }

    /// The latest group time that any machine has seen.
    pub fn now(&self) -> Duration {
        self.advances.last_key_value().map_or(Duration::ZERO, |(_, advance)| advance.now)
    }

    pub fn has_expired(&self, value: u64) -> bool {
        self.advances.values().any(|advance| advance.expired.contains(&value))
    }

    /// A command was applied. From here on, a lease of any length that it granted must not expire early.
    pub fn record_applied(&mut self, index: u64, value: u64) {
        let granted = self.advances.get(&index).map_or(Duration::ZERO, |advance| advance.now);
        self.lag = self.lag.max(Duration::from_micros(self.proposed[&value]).saturating_sub(granted));
    }

    /// Returns how many leases have expired for the first time.
    pub fn advanced(&mut self, pid: Pid, at: Micros, advance: Advance) -> usize {
        if let Some(before) = self.advances.get(&advance.index) {
            assert_eq!(*before, advance, "I4: {pid:?} has another group time or other leases");
            return 0;
        }
        assert!(advance.now >= self.now(), "I9: group time went back from {:?}: {advance:?}", self.now());
        let early = (advance.now + self.lag).saturating_sub(Duration::from_micros(at));
        assert!(early.is_zero(), "I9: a lease would expire {early:?} early: {advance:?}");
        let expired = advance.expired.len();
        self.advances.insert(advance.index, advance);
        expired
    }
}
