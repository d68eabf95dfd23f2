//! The version of the service's state machine that the group runs.
//!
//! It is replicated state: a row (a format byte, then a big-endian `u32`) and a field of the snapshot header. Neither
//! exists at version 1, so groups that never rise keep their older formats.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::traits::RowChange;
use crate::error::GroupError;

const KEY: &[u8] = b"version";
const FORMAT: u8 = 1;
/// The version of a group whose log has never raised it.
pub(crate) const FIRST_VERSION: u32 = 1;
/// A rise calls the state machine once for each version on the way.
const VERSION_MAX: u32 = 65_535;

#[derive(Debug)]
pub(super) struct GroupVersion {
    supported: RangeInclusive<u32>,
    current: u32,
    /// Whether the row is current.
    stored: bool,
}

impl GroupVersion {
    /// Removes the version from the rows of a state that was recovered at `applied`.
    pub(super) fn take_from(
        rows: &mut Vec<(Bytes, Bytes)>,
        applied: u64,
        supported: RangeInclusive<u32>,
    ) -> Result<Self, GroupError> {
        if supported.is_empty() || *supported.start() < FIRST_VERSION || *supported.end() > VERSION_MAX {
            let message = format!(
                "invalid supported_versions: {supported:?}; return a range that is not empty, within \
                 {FIRST_VERSION}..={VERSION_MAX}"
            );
            return Err(GroupError::Failed { message });
        }
        let row = rows.extract_if(.., |(key, _)| *key == KEY).last();
        let current = row.map_or(Ok(FIRST_VERSION), |(_, value)| decode(&value))?;
        let version = Self { supported, current, stored: true };
        // A new group gets its version from its second entry.
        if applied > 1 {
            version.require(current, applied)?;
        }
        Ok(version)
    }

    pub(super) fn current(&self) -> u32 {
        self.current
    }

    pub(super) fn supported(&self) -> RangeInclusive<u32> {
        self.supported.clone()
    }

    /// Fails unless the state machine supports `version`, which the group has at `index`.
    pub(super) fn require(&self, version: u32, index: u64) -> Result<(), GroupError> {
        let remedy = match version {
            _ if self.supported.contains(&version) => return Ok(()),
            _ if version > *self.supported.end() => "upgrade the service on this node",
            _ => "run a release of the service that supports it, until the group has a snapshot at a later version",
        };
        let message = format!(
            "unsupported state machine version: version={version} index={index} supported={:?}; {remedy}",
            self.supported
        );
        Err(GroupError::Failed { message })
    }

    pub(super) fn set(&mut self, version: u32) {
        (self.current, self.stored) = (version, false);
    }

    pub(super) fn restored(&mut self, version: u32) {
        (self.current, self.stored) = (version, true);
    }

    pub(super) fn take_change(&mut self) -> Option<RowChange> {
        if std::mem::replace(&mut self.stored, true) {
            return None;
        }
        to_row(self.current).map(|(key, value)| (key, Some(value)))
    }
}

pub(super) fn to_row(version: u32) -> Option<(Bytes, Bytes)> {
    (version > FIRST_VERSION)
        .then(|| (Bytes::from_static(KEY), [&[FORMAT][..], &version.to_be_bytes()].concat().into()))
}

fn decode(value: &[u8]) -> Result<u32, GroupError> {
    let version = value.strip_prefix(&[FORMAT]).and_then(|version| version.try_into().ok());
    version.map(u32::from_be_bytes).filter(|version| *version > FIRST_VERSION).ok_or_else(|| GroupError::Failed {
        message: format!(
            "cannot read the state machine's version row: format={} bytes={}, expected format={FORMAT} bytes=5; run a \
             newer release, or delete the state machine's data to rebuild it",
            value.first().unwrap_or(&0),
            value.len()
        ),
    })
}
