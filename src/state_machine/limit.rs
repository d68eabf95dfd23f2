//! The state limit, as last set by a log entry.
//!
//! A state machine decides in `apply` whether the state is full, so a replay must see the same limit at the same index.
//! The limit is therefore replicated state: a row (one big-endian `u64`) and a field of the snapshot header.

use bytes::Bytes;

use super::traits::RowChange;
use crate::error::GroupError;

const KEY: &[u8] = b"state_limit";

#[derive(Debug)]
pub(super) struct StateLimit {
    bytes: Option<u64>,
    /// Whether the row is current.
    stored: bool,
    /// Whether the state machine knows the limit.
    announced: bool,
}

impl StateLimit {
    pub(super) fn stored(bytes: Option<u64>) -> Self {
        Self { bytes, stored: true, announced: false }
    }

    /// Removes the limit from recovered rows.
    pub(super) fn take_from(rows: &mut Vec<(Bytes, Bytes)>) -> Result<Self, GroupError> {
        let row = rows.extract_if(.., |(key, _)| *key == KEY).last();
        row.map(|(_, value)| decode(&value)).transpose().map(Self::stored)
    }

    pub(super) fn get(&self) -> Option<u64> {
        self.bytes
    }

    pub(super) fn set(&mut self, bytes: u64) {
        if self.bytes != Some(bytes) {
            *self = Self { bytes: Some(bytes), stored: false, announced: false };
        }
    }

    pub(super) fn to_row(&self) -> Option<(Bytes, Bytes)> {
        self.bytes.map(|bytes| (Bytes::from_static(KEY), Bytes::copy_from_slice(&bytes.to_be_bytes())))
    }

    pub(super) fn take_change(&mut self) -> Option<RowChange> {
        if std::mem::replace(&mut self.stored, true) {
            return None;
        }
        self.to_row().map(|(key, value)| (key, Some(value)))
    }

    pub(super) fn take_unannounced(&mut self) -> Option<u64> {
        let announced = std::mem::replace(&mut self.announced, true);
        self.bytes.filter(|_| !announced)
    }
}

fn decode(value: &[u8]) -> Result<u64, GroupError> {
    value.try_into().map(u64::from_be_bytes).map_err(|_| GroupError::Failed {
        message: format!(
            "cannot read the state machine's limit row: bytes={}, expected 8; delete the state machine's data to rebuild it",
            value.len()
        ),
    })
}
