//! The record of a group's limits in its local log.

use bequest_recovery::record::Limits;

/// The limits that a rescue needs once ZooKeeper has lost them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct GroupLimits {
    /// The limits that the group was created with. A replay sees this state limit until an entry changes it.
    #[prost(message, required, tag = "1")]
    pub(crate) initial: Limits,
    /// The limits that the node last saw in the ballot.
    #[prost(message, required, tag = "2")]
    pub(crate) current: Limits,
}

impl GroupLimits {
    pub(crate) fn unchanged(limits: Limits) -> Self {
        Self { initial: limits.clone(), current: limits }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn stored_limits_open() {
        let fixture: &[u8] = include_bytes!("fixtures/limits-1.bin");
        let initial = Limits { wal_bytes: 1, wal_segments: 2, state_bytes: 3 };
        let limits = GroupLimits { initial, current: Limits { wal_bytes: 4, wal_segments: 5, state_bytes: 6 } };
        assert_eq!((limits.encode_to_vec(), GroupLimits::decode(fixture)), (fixture.to_vec(), Ok(limits)));
    }
}
