//! Whether a replica reads the WAL as an observer, or as the holder of the ballot.

use bequest_recovery::keeper::Urgency;

use crate::replica::group::protocol::state::Protocol;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Authority {
    /// Another node may append and trim meanwhile, and the entries read are not known to be committed.
    Observer,
    /// This node has sealed the WALs with this ballot. All their entries count as committed.
    Holder { version: i32, term: u64 },
}

impl Authority {
    pub(super) fn is_holder(self) -> bool {
        self != Self::Observer
    }

    /// A holder's reads share the seal's priority, so that they stay behind it and ahead of everything else.
    pub(super) fn urgency(self) -> Urgency {
        match self {
            Self::Observer => Urgency::Normal,
            Self::Holder { .. } => Urgency::Urgent,
        }
    }

    /// The Raft term to replay in. A holder's campaign raises it to the term of its ballot.
    pub(super) fn replay_term(self, protocol: &Protocol) -> u64 {
        match self {
            Self::Observer => protocol.ballot.current().term,
            Self::Holder { term, .. } => term - 1,
        }
    }
}
