//! The version of the service's state machine that the group runs.
//!
//! It is replicated state: a row (a format byte, then a big-endian `u32`) and a field of the snapshot header. Neither
//! exists at version 1, so groups that never rise keep their older formats.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::row::{Layout, Row};
use crate::error::GroupError;

pub(super) const VERSION_ROW: Layout = Layout { key: "version", format: &[1], width: 4, min: FIRST_VERSION as u64 + 1 };
/// The version of a group whose log has never raised it.
pub(crate) const FIRST_VERSION: u32 = 1;
/// A rise calls the state machine once for each version on the way.
const VERSION_MAX: u32 = 65_535;

#[derive(Clone, Debug)]
pub(super) struct GroupVersion {
    supported: RangeInclusive<u32>,
    pub(super) row: Row,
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
        let version = Self { supported, row: VERSION_ROW.take_from(rows)? };
        // A new group gets its version from the entry after its first no-op, or after two if it reuses a name.
        if applied > 2 || (applied == 2 && version.current() > FIRST_VERSION) {
            version.require(version.current(), applied)?;
        }
        Ok(version)
    }

    pub(super) fn current(&self) -> u32 {
        self.row.get().map_or(FIRST_VERSION, |version| version as u32)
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
}
