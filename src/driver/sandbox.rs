//! The seam at which the test kit replaces a node's surroundings.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use bequest_recovery::keeper::{Keeper, KeeperEvent};

use crate::node_id::NodeId;

/// Receives a ZooKeeper client's events. It must not block or call the client.
pub(crate) type Sink = Box<dyn Fn(KeeperEvent) + Send + Sync>;

pub(crate) trait Sandbox: Debug + Send + Sync + RefUnwindSafe {
    /// Opens a session on a stand-in for ZooKeeper. Dropping the client closes it.
    fn connect(&self, node: NodeId, sink: Sink) -> Arc<dyn Keeper>;

    /// Whether a peer message gets through.
    fn delivers(&self, from: NodeId, to: NodeId) -> bool;
}
