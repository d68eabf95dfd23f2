//! Errors from leader detection.

use std::time::Duration;

use bequest_recovery::address::AddressError;

/// An error from a [`LeaderDetector`](crate::election::LeaderDetector). A ZooKeeper outage is not an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DetectError {
    /// The ZooKeeper address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The group name is invalid.
    #[error("bad group name: name={name}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// The session timeout is out of range.
    #[error("bad session timeout: given={given:?}; 1 s to 10 min")]
    SessionTimeout {
        /// The timeout.
        given: Duration,
    },
    /// The group does not exist.
    #[error("no such group: name={name}; check the name and the ZooKeeper path, or create it with `bequest init`")]
    NoSuchGroup {
        /// The name.
        name: String,
    },
    /// The group was deleted. A new group of the same name needs a new detector.
    #[error("group was deleted: name={name}")]
    Deleted {
        /// The name.
        name: String,
    },
    /// The group is [retired](crate::Admin::retire).
    #[error("group is retired: name={name}: {cause}; use the address of the group that replaces it")]
    #[non_exhaustive]
    Retired {
        /// The name.
        name: String,
        /// Who has retired it, and which group has replaced it.
        cause: String,
    },
    /// ZooKeeper denies read access.
    #[error("access denied by zookeeper: path={path}; check the ACL, and look for a wrong secret or wrong credentials")]
    Denied {
        /// The znode.
        path: String,
    },
    /// A record is corrupt, or needs a newer release.
    #[error("cannot read record: path={path} {what}")]
    Record {
        /// The znode.
        path: String,
        /// What is wrong with it.
        what: String,
    },
    /// The detector's background task has ended.
    #[error("leader detector stopped: its task has ended; create another detector")]
    ShutDown,
}
