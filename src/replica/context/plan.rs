//! How a replica asks for its next tick.

use std::time::Duration;

use crate::replica::Now;

/// A single timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Again {
    At(Now),
    /// Fires when the core has not been stepped for this long.
    Idle(Duration),
}

/// When to tick a replica. Once it is due, it is ticked in every step until it has a new plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Due at `at`, or when the core has not been stepped for `idle`.
    Tick { at: Now, idle: Option<Duration> },
    /// The replica is blocked. From the time `from` on, it is ticked in the steps that deliver an event to it. From the
    /// time `timer_at` on, it is ticked in any step, even without an event. If `wakes` is set, the core keeps waking
    /// up meanwhile.
    Rest { from: Now, timer_at: Option<Now>, wakes: bool },
}
