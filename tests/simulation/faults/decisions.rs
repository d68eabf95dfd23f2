//! Decisions to hurt: each has a name, and a run can be told which of them are allowed.
//!
//! A name is a part, its occasion, and what would happen: `faults/17/kill`, `n1.3/link-n2/40/dropped`. It says the same
//! in every run of a seed whatever else is allowed, as far as the parts do the same.

use std::collections::BTreeSet;
use std::fmt;

use rand::Rng;

use crate::environment::rng::{Component, ProcessInstance, SimRng, StreamId};
use crate::environment::world::{Pid, World};
use crate::faults::mix::{Delay, Micros};

/// A decision's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    stream_id: StreamId,
    ordinal: u64,
    /// What happens.
    pub what: &'static str,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.stream_id, self.ordinal, self.what)
    }
}

/// Which decisions may come true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    #[default]
    All,
    /// All but these.
    Without(BTreeSet<String>),
    /// None but these.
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

/// A decision that came true.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedFault {
    pub at: Micros,
    pub name: Name,
    /// Whom it hurt, where the name does not tell.
    pub victim: String,
}

/// What was decided in a run.
#[derive(Debug, Default)]
pub struct Decisions {
    pub allowed: Allowed,
    /// In order.
    pub injected: Vec<InjectedFault>,
}

// Of so many delays, one is ten times as long.
const SLOW: (u32, u32) = (1, 50);

impl World {
    /// A part's next occasion to draw.
    pub fn rng(&mut self, stream_id: StreamId) -> SimRng {
        self.rng_streams.rng(stream_id)
    }

    /// The same for a part of a process, if it lives.
    pub fn rng_of(&mut self, pid: Pid, component: Component) -> Option<SimRng> {
        let instance = self.processes.get(&pid)?.instance;
        Some(self.rng_streams.rng(StreamId::Process(instance, component)))
    }

    /// The next life at a place.
    pub fn next_instance(&mut self, place: crate::environment::world::Place) -> ProcessInstance {
        let count = self.start_counts.entry(place).or_default();
        *count += 1;
        ProcessInstance { place, count: *count }
    }

    /// Whether what was drawn comes true: it may have been ruled out.
    pub fn try_inject(&mut self, rng: &SimRng, what: &'static str, victim: impl FnOnce() -> String) -> bool {
        let name = Name { stream_id: rng.stream_id, ordinal: rng.ordinal, what };
        let allowed = self.decisions.allowed.allows(name);
        if allowed {
            self.decisions.injected.push(InjectedFault { at: self.now, name, victim: victim() });
        }
        allowed
    }

    /// Decides whether something happens that happens so many times in 10,000. Nothing bad does once the faults are over.
    pub fn draw_fault(&mut self, rng: &mut SimRng, what: &'static str, in_10_000: u32) -> bool {
        let drawn = !self.healing && rng.random_ratio(in_10_000, 10_000);
        drawn && self.try_inject(rng, what, String::new)
    }

    /// How long something of the world takes.
    pub fn draw_latency(&mut self, rng: &mut SimRng, delay: Delay) -> Micros {
        let drawn = rng.random_range(delay.min..=delay.max);
        let slow = !self.healing && rng.random_ratio(SLOW.0, SLOW.1);
        if slow && self.try_inject(rng, "slow", String::new) {
            drawn * 10
        } else {
            drawn
        }
    }

    /// How long something takes that nobody is hurt by: a pause between two operations, or between two faults.
    pub fn draw_duration(&self, rng: &mut SimRng, delay: Delay) -> Micros {
        let drawn = rng.random_range(delay.min..=delay.max);
        if !self.healing && rng.random_ratio(SLOW.0, SLOW.1) {
            drawn * 10
        } else {
            drawn
        }
    }
}
