//! Reassembles a large command from its run of [`Part`]s.
//!
//! The buffer is never stored. Commits and snapshots stay before an unfinished run, so a restart replays it whole.

use bytes::{Bytes, BytesMut};

use super::stamp::Stamp;
use crate::command::{Command, Part, SPLIT_COMMAND_BYTES_MAX};

/// The parts of a large command that have been applied so far. A *run* is the consecutive entries of one such command.
#[derive(Debug, Default)]
pub(crate) struct Run {
    count: u32,
    parts: Vec<Bytes>,
    bytes: usize,
}

impl Run {
    /// The number of entries in the unfinished run. They are the last ones that were applied.
    pub(super) fn entries(&self) -> u64 {
        self.parts.len() as u64
    }

    /// Drops an unfinished run. Its leader was replaced, so the remaining parts will never come.
    pub(crate) fn discard(&mut self) {
        if !self.parts.is_empty() {
            *self = Self::default();
        }
    }

    /// Adds a part, and returns the command if that was the last one.
    ///
    /// # Errors
    /// If no leader can have written this part here. Ignoring it could make replicas diverge.
    pub(crate) fn push(
        &mut self,
        Part { number, count, data }: Part,
    ) -> Result<Option<(Command, Option<Stamp>)>, String> {
        if number == 0 && self.parts.is_empty() {
            self.count = count;
        }
        if (u64::from(number), count) != (self.entries(), self.count) {
            return Err(format!("part out of sequence: number={number} count={count} buffered={}", self.entries()));
        }
        self.bytes += data.len();
        if self.bytes > SPLIT_COMMAND_BYTES_MAX {
            return Err(format!("command too large: bytes={} limit={SPLIT_COMMAND_BYTES_MAX}", self.bytes));
        }
        self.parts.push(data);
        if self.entries() < u64::from(count) {
            return Ok(None);
        }
        let Self { parts, bytes, .. } = std::mem::take(self);
        let mut command = BytesMut::with_capacity(bytes);
        for part in parts {
            command.extend_from_slice(&part);
        }
        Command::decode_stamped(&command.freeze()).map(Some).map_err(|error| error.to_string())
    }
}
