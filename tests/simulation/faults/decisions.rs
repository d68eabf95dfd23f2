//! Decisions to inject a fault. Each has a name, so that a run can be repeated with only some of them.
//!
//! A name consists of a random stream, the number of the draw from it, and the fault: `faults/17/kill` or
//! `n1.3/link-n2/40/dropped`. It means the same in every run of a seed, whatever else is allowed, as long as the
//! stream's owner behaves the same.

use std::collections::BTreeSet;
use std::fmt;

use rand::RngExt;

use crate::environment::rng::{Component, ProcessInstance, SimRng, StreamId};
use crate::environment::world::{Pid, World};
use crate::faults::mix::{Delay, Micros};

/// Identifies a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    stream_id: StreamId,
    ordinal: u64,
    /// The kind of fault.
    pub what: &'static str,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.stream_id, self.ordinal, self.what)
    }
}

/// Which faults may be injected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    #[default]
    All,
    /// All except those with these names.
    Without(BTreeSet<String>),
    /// Only those with these names.
    Only(BTreeSet<String>),
}

impl Allowed {
    fn allows(&self, name: Name) -> bool {
        match self {
            Self::All => true,
            Self::Without(names) => !names.contains(&name.to_string()),
            Self::Only(names) => names.contains(&name.to_string()),
        }
    }
}

/// A fault that was drawn and allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedFault {
    pub at: Micros,
    pub name: Name,
    /// What the fault hit, if its name does not say.
    pub victim: String,
}

/// The faults that a run allows, and those that it has injected.
#[derive(Debug, Default)]
pub struct Decisions {
    pub allowed: Allowed,
    /// In order of injection.
    pub injected: Vec<InjectedFault>,
}

// The share of delays that are ten times as long, as numerator and denominator.
const SLOW: (u32, u32) = (1, 50);

impl World {
    /// Returns the next generator of a stream.
    pub fn rng(&mut self, stream_id: StreamId) -> SimRng {
        self.rng_streams.rng(stream_id)
    }

    /// Returns the next generator of a process's component, or `None` if the process is dead.
    pub fn rng_of(&mut self, pid: Pid, component: Component) -> Option<SimRng> {
        let instance = self.processes.get(&pid)?.instance;
        Some(self.rng_streams.rng(StreamId::Process(instance, component)))
    }

    /// Numbers the next process that starts at a place.
    pub fn next_instance(&mut self, place: crate::environment::world::Place) -> ProcessInstance {
        let count = self.start_counts.entry(place).or_default();
        *count += 1;
        ProcessInstance { place, count: *count }
    }

    /// Returns whether a drawn fault is allowed, and records it if so. The caller then injects it.
    pub fn try_inject(&mut self, rng: &SimRng, what: &'static str, victim: impl FnOnce() -> String) -> bool {
        let name = Name { stream_id: rng.stream_id, ordinal: rng.ordinal, what };
        let allowed = self.decisions.allowed.allows(name);
        if allowed {
            self.decisions.injected.push(InjectedFault { at: self.now, name, victim: victim() });
        }
        allowed
    }

    /// Draws a fault with a probability of `in_10_000` in 10,000, and returns whether to inject it. Healing ends all
    /// such faults.
    pub fn draw_fault(&mut self, rng: &mut SimRng, what: &'static str, in_10_000: u32) -> bool {
        let drawn = !self.healing && rng.random_ratio(in_10_000, 10_000);
        drawn && self.try_inject(rng, what, String::new)
    }

    /// Draws the latency of an operation. An unusually long one counts as a fault, so that shrinking can remove it.
    pub fn draw_latency(&mut self, rng: &mut SimRng, delay: Delay) -> Micros {
        let drawn = rng.random_range(delay.min..=delay.max);
        let slow = !self.healing && rng.random_ratio(SLOW.0, SLOW.1);
        if slow && self.try_inject(rng, "slow", String::new) { drawn * 10 } else { drawn }
    }

    /// Draws a duration that is never a fault itself, such as the pause between two operations or two faults.
    pub fn draw_duration(&self, rng: &mut SimRng, delay: Delay) -> Micros {
        let drawn = rng.random_range(delay.min..=delay.max);
        if !self.healing && rng.random_ratio(SLOW.0, SLOW.1) { drawn * 10 } else { drawn }
    }
}
