//! Errors from opening a node and joining a group.

use bequest_recovery::kind::GroupKind;

use super::listen::remedy;
use super::settings::ConfigError;
use crate::error::{GroupError, NodeError};
use crate::ops::bootstrap::{BootstrapError, api_name};

/// An error from [`NodeBuilder::open`](crate::NodeBuilder::open). Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] bequest_storage::StorageError),
    /// The peer port cannot be listened on.
    #[error("cannot listen for peers: address={address} cause={source}; {}", remedy(.source))]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// ZooKeeper closes the connection on requests of the size that this node needs.
    #[error(
        "zookeeper takes no request of bytes={bytes}: raise jute.maxbuffer to at least {} on all of its servers",
        bequest_recovery::zookeeper::FRAME_BYTES_MAX
    )]
    RequestTooLarge {
        /// The size that was tried.
        bytes: usize,
    },
    /// The node cannot register in the cluster.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The system refused a thread.
    #[error("cannot start a thread: cause={0}")]
    Thread(std::io::Error),
    /// An earlier release read the ZooKeeper address as a different path, and a cluster may exist there.
    #[error(transparent)]
    AmbiguousAddress(BootstrapError),
    /// The HTTP port cannot be listened on.
    #[error("cannot listen for HTTP: address={address} cause={source}; {}", remedy(.source))]
    #[non_exhaustive]
    HttpListen {
        /// The address.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The service's HTTP routes are invalid, or overlap with the built-in ones.
    #[error(
        "cannot add the service's HTTP routes: {cause}; change the route, or replace a built-in one by returning \
         `own.fallback_service(routes)` from the closure of `HttpPort::routes`"
    )]
    #[non_exhaustive]
    HttpRoutes {
        /// axum's description of the problem.
        cause: String,
    },
}

/// An error from [`Node::join`](crate::Node::join), [`Node::leave`](crate::Node::leave) or [`Hosted::get`](crate::admin::Hosted::get).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The group cannot run on this node.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The node has ended.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The node was shut down.
    #[error("node is shut down")]
    ShutDown,
    /// The group is running on this node, or another call is joining or leaving it.
    #[error("group was joined before: name={name}; use that handle, or leave the group first")]
    AlreadyJoined {
        /// The name.
        name: String,
    },
    /// This node has never started a replica of the group that it is to leave.
    #[error("group was never joined: name={name}; check the name")]
    #[non_exhaustive]
    NotJoined {
        /// The name.
        name: String,
    },
    /// The group name is invalid.
    #[error("bad group name: name={name:?}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// The text cannot be an API label.
    #[error("bad API label: api={api:?}; 1 to 64 letters, digits, _ - . and no dot first")]
    #[non_exhaustive]
    Api {
        /// The label.
        api: String,
    },
    /// The replica of a [hosted](crate::Node::host) group has not started in time. Its join goes on.
    #[error("group is still starting on this node: name={name}; try again later, or use another node")]
    #[non_exhaustive]
    Starting {
        /// The name.
        name: String,
    },
    /// The system refused a thread.
    #[error("cannot start a thread: {message}")]
    Thread {
        /// The operating system's error.
        message: String,
    },
    /// The group's [API label](crate::admin::GroupBuilder::api) is not that of this state machine.
    #[error(
        "group has another API: name={name} given={} found={}; join it with its own state machine, or check the group's name",
        api_name(.given.as_deref()),
        api_name(.found.as_deref())
    )]
    #[non_exhaustive]
    OtherApi {
        /// The name.
        name: String,
        /// The label of the state machine.
        given: Option<String>,
        /// The label of the group.
        found: Option<String>,
    },
    /// The group has no API label, and its [kind](crate::Admin::kind) is not that of this state machine.
    #[error(
        "group runs another kind of state machine: name={name} given={given} found={found}; join it with its own state \
         machine, or check the group's name. If the wrong one has joined it first, run `bequest group kind {given} \
         --group {name}`"
    )]
    #[non_exhaustive]
    OtherKind {
        /// The name.
        name: String,
        /// The kind of the state machine.
        given: GroupKind,
        /// The kind of the group.
        found: GroupKind,
    },
}

impl JoinError {
    /// Whether no node has a group of this name that the caller could use.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::Name { .. }
                | Self::OtherApi { .. }
                | Self::Group(GroupError::NoSuchGroup { .. } | GroupError::Deleted { .. })
        )
    }

    /// The message for a remote client.
    pub(crate) fn for_clients(&self) -> String {
        match self {
            // An operator's remedies would mislead a client that has only asked for a name.
            Self::Group(GroupError::NoSuchGroup { .. } | GroupError::Deleted { .. }) => {
                "no such group; check the name, or create it".to_owned()
            }
            Self::Group(cause) => cause.clone().for_clients().to_string(),
            error => error.to_string(),
        }
    }
}
