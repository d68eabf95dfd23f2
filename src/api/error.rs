//! Errors from opening a node, joining a group and transferring leadership.

use std::time::Duration;

use crate::config::ConfigError;
use crate::error::{GroupError, NodeError};

/// Why a node was not opened. Whatever was begun has been ended again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A value of the configuration makes no sense.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] bequest_storage::StorageError),
    /// The peer port cannot be listened on.
    #[error("cannot listen for peers: address={address} cause={source}; stop what uses it, or choose another")]
    Listen {
        /// The address.
        address: String,
        /// The system's answer.
        source: std::io::Error,
    },
    /// ZooKeeper hangs up on requests of the size this node needs.
    #[error(
        "zookeeper takes no request of bytes={bytes}: raise jute.maxbuffer to at least {} on all of its servers",
        bequest_recovery::zookeeper::FRAME_BYTES_MAX
    )]
    RequestTooLarge {
        /// The size that was tried.
        bytes: usize,
    },
    /// The node may not run.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The system refused a thread.
    #[error("cannot start a thread: cause={0}")]
    Thread(std::io::Error),
}

/// Why a group was not joined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The group is refused on this node; see the reason.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The node has ended.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The node was shut down.
    #[error("node is shut down")]
    ShutDown,
    /// The group was joined before on this node: use that handle. If that join failed, open the node anew.
    #[error("group was joined before: name={name}")]
    AlreadyJoined {
        /// The name.
        name: String,
    },
    /// The name cannot name a group.
    #[error("bad group name: name={name}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// The system refused a thread.
    #[error("cannot start a thread: {message}")]
    Thread {
        /// The system's words.
        message: String,
    },
}

/// Why a leadership was not handed over. Nothing is lost either way.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandOverError {
    /// This node does not lead.
    #[error("not leader: nothing to hand over")]
    NotLeader,
    /// It still leads: the node does not get on, and will give the leadership up as soon as it does.
    #[error("still leading after {0:?}")]
    StillLeading(Duration),
    /// The node has ended.
    #[error("node is shut down")]
    ShutDown,
}
