//! The limits of a transaction. They decide outcomes, so changing one needs a new version of the state machine.
//!
//! Work is counted in steps of SQLite's virtual machine. One step can copy a whole value, so endless recursion with
//! large values would run for hours. A recursive statement therefore starts with a low limit on values, and pays more
//! for each step if that limit must be raised. Versions 1 and 2 treat every statement that way.

use crate::Settings;
use crate::sql::{Statement, VALUE_BYTES_MAX};

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// Whether the rules of versions 1 and 2 apply. A service without logs of those versions can delete them.
    pub(crate) is_legacy: bool,
    pub(crate) state_bytes: u64,
    /// A transaction that reaches this limit runs again in memory, so it cannot be the whole state limit.
    pub(crate) growth_bytes: u64,
    /// The limit on values in a recursive statement.
    pub(crate) value_bytes: i32,
    steps_base: i64,
}

impl Limits {
    pub(crate) fn new(version: u32, settings: Settings, statements: &[Statement]) -> Self {
        let is_legacy = version < 3;
        let (value_bytes, growth_bytes) = if is_legacy {
            let largest = statements.iter().map(Statement::bytes).max().unwrap_or(0);
            (largest.clamp(1 << 10, VALUE_BYTES_MAX as usize).next_power_of_two() as i32, 64 << 20)
        } else {
            // Below 1,200 bytes, SQLite's check of a row's size depends on which buffers are free.
            (2 << 10, if statements.iter().any(Statement::changes_schema) { 1 << 30 } else { 64 << 20 })
        };
        let state_bytes = settings.state_bytes_max;
        let steps_base = settings.steps_max.into();
        Self { is_legacy, state_bytes, growth_bytes, value_bytes, steps_base }
    }

    pub(crate) fn steps(&self) -> i64 {
        match self.is_legacy {
            true => (self.steps_base / self.value_kib()).max(self.steps_base.min(20_000)),
            false => (5 * self.steps_base).min(1 << 30),
        }
    }

    pub(crate) fn value_kib(&self) -> i64 {
        (self.value_bytes >> 10).into()
    }

    /// Raises the limit on values, or returns false if it is at its maximum.
    pub(crate) fn widen(&mut self) -> bool {
        let before = self.value_bytes;
        self.value_bytes = VALUE_BYTES_MAX.min(before * 4);
        self.value_bytes > before
    }
}
