//! The callers between which a group's capacity is shared.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only servers have connections"))]
pub(crate) enum Flow {
    /// A [`Client`](crate::Client) and its clones.
    Handle(u64),
    Session(u64),
    LeaderOnly,
    /// A connection to the node's other routes.
    Http(u64),
    /// A connection to etcd's API.
    Connection(u64),
    /// The lease renewals of a connection.
    Renewals(u64),
}

tokio::task_local! {
    /// The connection whose request this task serves.
    pub(crate) static CONNECTION: u64;
}

impl Flow {
    pub(crate) fn unique_number() -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_add(1, Relaxed)
    }

    /// A handler of the node's port calls for its connection, whichever handle it uses.
    pub(super) fn of_task(self) -> Self {
        match self {
            Self::Connection(_) | Self::Renewals(_) => self,
            _ => CONNECTION.try_with(|number| Self::Http(*number)).unwrap_or(self),
        }
    }

    /// The most that may wait ahead of a call. The node pays for the memory of connections, and other callers for theirs.
    pub(super) fn queue_bytes_max(self) -> usize {
        match self {
            Self::Http(_) => 256 << 20,
            // Below the request memory of etcd's server, which would refuse quiet and busy connections alike.
            Self::Connection(_) => 112 << 20,
            _ => usize::MAX,
        }
    }
}
