//! The state that the event loop publishes to the rest of the node.

use crate::error::NodeError;
use crate::wire::handshake::Identity;

/// The lifecycle of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// Not registered yet.
    Starting,
    /// Registered under this identity.
    Registered(Identity),
    /// Shut down on request.
    ShutDown,
    /// Stopped by an error.
    Failed(NodeError),
}

impl NodeState {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self, Self::ShutDown | Self::Failed(_))
    }
}
