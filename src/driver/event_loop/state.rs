//! What the event loop tells the rest of its node about itself.

use crate::error::NodeError;
use crate::wire::handshake::Identity;

/// The lifecycle of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// Not registered yet.
    Starting,
    /// Registered under this identity.
    Registered(Identity),
    /// Shut down as asked for.
    ShutDown,
    /// Cannot go on.
    Failed(NodeError),
}

impl NodeState {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self, Self::ShutDown | Self::Failed(_))
    }
}
