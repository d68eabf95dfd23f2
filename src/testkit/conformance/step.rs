//! The entries of a conformance check's log, and the calls that the library makes for each.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;

use crate::{MachineError, Stamp, StateMachine};

/// The time of the first stamp, in January 2027.
const FIRST_STAMP: Duration = Duration::from_secs(1_800_000_000);

pub(super) enum Step {
    /// `number` is its position in the caller's list. With a time, it follows a tick.
    Command { number: usize, data: Bytes, now: Option<Duration>, stamp: Option<Stamp> },
    /// A deadline is reached.
    Tick(Duration),
    /// The group's version rises through these.
    Upgrade(RangeInclusive<u32>),
}

/// What replicas compare after an entry.
pub(super) struct Effect {
    pub(super) answer: Option<Bytes>,
    pub(super) digest: Option<u64>,
}

impl Step {
    /// Applies the step as the entry at `index`. The index before it must be unused, because a tick may take it.
    pub(super) fn apply(&self, machine: &mut impl StateMachine, index: u64) -> Result<Effect, MachineError> {
        let mut answer = None;
        match self {
            Self::Command { data, now, stamp, .. } => {
                if let Some(now) = *now {
                    // The tick's call is repeated for the command.
                    machine.advance_time(index - 1, now)?;
                    machine.advance_time(index, now)?;
                }
                if let Some(stamp) = *stamp {
                    machine.set_stamp(stamp);
                }
                answer = Some(machine.try_apply(index, data)?);
            }
            Self::Tick(now) => machine.advance_time(index, *now)?,
            Self::Upgrade(versions) => {
                for version in versions.clone() {
                    machine.upgrade_to(version)?;
                }
            }
        }
        Ok(Effect { answer, digest: machine.state_digest(index) })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command { number, .. } => write!(f, "commands[{number}]"),
            Self::Tick(now) => write!(f, "advance_time({now:?})"),
            Self::Upgrade(versions) => write!(f, "upgrade_to({})", versions.end()),
        }
    }
}

/// Names the position after these steps.
pub(super) fn describe(steps: &[Step]) -> String {
    let count = |is_counted: fn(&&Step) -> bool| steps.iter().filter(is_counted).count();
    let mut position = format!("{} commands", count(|step| matches!(step, Step::Command { .. })));
    if let deadlines @ 1.. = count(|step| matches!(step, Step::Tick(_))) {
        position += &format!(" and {deadlines} deadlines");
    }
    if let Some(upgrade) = steps.iter().rfind(|step| matches!(step, Step::Upgrade(_))) {
        position += &format!(" and {upgrade}");
    }
    position
}

/// The stamp of a step. Every other one is from a node whose clock is behind, so its time goes back.
pub(super) fn stamp(step: usize) -> Stamp {
    let elapsed = Duration::from_millis(1_001) * step as u32;
    let lag = Duration::from_secs(2 * (step as u64 % 2));
    Stamp::new(UNIX_EPOCH + FIRST_STAMP + elapsed - lag, twox_hash::XxHash3_128::oneshot(&step.to_be_bytes()) as u64)
}
