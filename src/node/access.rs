//! Compares a node's protection with the access that its cluster has recorded.

use std::net::SocketAddr;

use bequest_recovery::admin::{self, AdminError};

use super::builder::NodeBuilder;
use super::running::Node;
use crate::security::ClusterAccess;

/// Why `bequest serve` must not run a node.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// Strangers could use the client port.
    #[error(
        "the cluster is closed, and the client port lacks TLS or credentials: address={0}. Pass the cluster's \
         --secret-file, without --admit-anonymous; or run `bequest access insecure` to admit everybody"
    )]
    ClientPort(SocketAddr),
    /// Strangers could change the znodes that the node creates.
    #[error(
        "the cluster is closed, and this node has no identity for ZooKeeper. Pass the cluster's --secret-file or \
         --zk-credentials; or run `bequest access insecure` to admit everybody"
    )]
    ZooKeeper,
    /// The cluster's record cannot be read.
    #[error(transparent)]
    Unread(#[from] AdminError),
}

/// Declares that strangers can use the client port at `address`, which the caller serves itself.
pub fn with_exposed_port(mut builder: NodeBuilder, address: Option<SocketAddr>) -> NodeBuilder {
    builder.settings.exposed_port = address;
    builder
}

/// Checks that a node is protected, or need not be. A protected one costs no request.
///
/// # Errors
/// If strangers could use the node, and its cluster is closed.
pub async fn check_access(node: &Node) -> Result<(), AccessError> {
    let refusal = match node.parts.settings.exposed_port {
        Some(address) => AccessError::ClientPort(address),
        None if node.parts.is_anonymous_on_network => AccessError::ZooKeeper,
        None => return Ok(()),
    };
    match admin::access(&node.parts.requester).await? {
        Some(ClusterAccess::Closed) => Err(refusal),
        _ => Ok(()),
    }
}
