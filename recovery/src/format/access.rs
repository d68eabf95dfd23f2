//! Whether a cluster is meant to be closed to strangers.

use std::fmt;

use crate::format::record::{Cluster, FORMAT, Uuid};

/// Whom a cluster is meant to admit. Its creation records that, and its operator can change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterAccess {
    /// Beyond loopback, a node serves only with TLS and credentials.
    Closed,
    /// The operator accepts that anyone who reaches the cluster can read and change it.
    Insecure,
}

const CLOSED: u32 = 1;
const INSECURE: u32 = 2;

impl fmt::Display for ClusterAccess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Closed => "closed",
            Self::Insecure => "insecure",
        })
    }
}

impl Cluster {
    /// Returns the record of a cluster with this access.
    pub fn new(uuid: Uuid, access: ClusterAccess) -> Self {
        Self { format: FORMAT, uuid: uuid.to_bytes(), ..Self::default() }.with_access(access)
    }

    pub(crate) fn with_access(self, access: ClusterAccess) -> Self {
        let access = match access {
            ClusterAccess::Closed => CLOSED,
            ClusterAccess::Insecure => INSECURE,
        };
        Self { access, ..self }
    }

    /// Returns `None` for a cluster of release 0.1.8 or earlier, until its operator has chosen. A value from a later
    /// release counts as closed.
    pub fn recorded_access(&self) -> Option<ClusterAccess> {
        match self.access {
            0 => None,
            INSECURE => Some(ClusterAccess::Insecure),
            _ => Some(ClusterAccess::Closed),
        }
    }
}
