//! The wall-clock time and the random seed that are stored with a command.

use std::time::{Duration, SystemTime};

use twox_hash::XxHash3_128;

/// A wall-clock time and a random seed that belong to one command, and are the same on every replica and in every replay.
///
/// See [`StateMachine::set_stamp`](crate::StateMachine::set_stamp).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stamp {
    /// When the command was proposed, by the clock of the node that proposed it. A later command can have an earlier
    /// time, so use [group time](crate::StateMachine::advance_time) for timeouts.
    pub time: SystemTime,
    /// A seed for a random number generator. It is stored in the log, so do not derive secrets from it.
    pub seed: u64,
}

impl Stamp {
    /// Creates a stamp, for example to test a state machine.
    pub fn new(time: SystemTime, seed: u64) -> Self {
        Self { time, seed }
    }

    /// The stamp of a command whose proposer did not use stamps.
    pub(super) fn fallback(index: u64) -> Self {
        Self::from_unix_nanos(0, XxHash3_128::oneshot(&index.to_le_bytes()) as u64)
    }

    pub(crate) fn from_unix_nanos(nanos: u64, seed: u64) -> Self {
        Self { time: SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos), seed }
    }

    /// The time as it is stored, limited to the years 1970 to 2554.
    pub(crate) fn unix_nanos(self) -> u64 {
        let since = self.time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    }
}
