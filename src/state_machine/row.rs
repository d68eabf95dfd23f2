//! A replicated number that the library keeps in a row of the state machine.

use bytes::Bytes;

use super::traits::RowChange;
use crate::error::GroupError;

/// A row's value is the format, if it has one, and then the number in `width` big-endian bytes.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) key: &'static str,
    pub(super) format: &'static [u8],
    pub(super) width: usize,
    /// A smaller number has no row.
    pub(super) min: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Row {
    layout: &'static Layout,
    number: Option<u64>,
    is_changed: bool,
}

impl Layout {
    pub(super) fn stored(&'static self, number: Option<u64>) -> Row {
        Row { layout: self, number, is_changed: false }
    }

    /// Removes this row from recovered rows.
    pub(super) fn take_from(&'static self, rows: &mut Vec<(Bytes, Bytes)>) -> Result<Row, GroupError> {
        let row = rows.extract_if(.., |(key, _)| *key == self.key).last();
        Ok(self.stored(row.map(|(_, value)| self.decode(&value)).transpose()?))
    }

    fn decode(&self, value: &[u8]) -> Result<u64, GroupError> {
        let Self { key, format, width, min } = *self;
        let bytes = value.strip_prefix(format).filter(|bytes| bytes.len() == width);
        let number = bytes.map(|bytes| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)));
        number.filter(|number| *number >= min).ok_or_else(|| GroupError::Failed {
            message: format!(
                "cannot read the state machine's {key} row: format={:?} bytes={}, expected format={format:?} bytes={}; \
                 run a newer release, or delete the state machine's data to rebuild it",
                value.get(..format.len()).unwrap_or_default(),
                value.len(),
                format.len() + width
            ),
        })
    }
}

impl Row {
    pub(super) fn get(&self) -> Option<u64> {
        self.number
    }

    pub(super) fn set(&mut self, number: u64) {
        self.number = Some(number);
        self.is_changed = true;
    }

    /// Returns the row's key and value, or `None` if the number is unset or too small to have a row.
    pub(super) fn encode(&self) -> Option<(Bytes, Bytes)> {
        let Layout { key, format, width, min } = *self.layout;
        let bytes = self.number.filter(|number| *number >= min)?.to_be_bytes();
        Some((key.into(), [format, &bytes[bytes.len() - width..]].concat().into()))
    }

    /// Returns the row to store, if the number has been set since the last call.
    pub(super) fn take_change(&mut self) -> Option<RowChange> {
        if !self.is_changed {
            return None;
        }
        self.is_changed = false;
        let (key, value) = self.encode()?;
        Some((key, Some(value)))
    }
}
