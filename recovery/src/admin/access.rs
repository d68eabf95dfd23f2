//! Reads and changes the record of whom a cluster admits.

use super::error::AdminError;
use super::transport::{Transport, children, get, transact};
use super::view::{registration, require_cluster, unreadable};
use crate::format::access::ClusterAccess;
use crate::format::path::{self, NODES, ROOT};
use crate::format::record::{self, Cluster};
use crate::zk::keeper::Op;

const NODE_DIGITS: usize = 20;

/// Returns the cluster's recorded access. A lagging server may show an earlier value, or no cluster.
///
/// # Errors
/// If the cluster's record is missing or cannot be read.
pub async fn seen_access(zk: &impl Transport) -> Result<Option<ClusterAccess>, AdminError> {
    Ok(read(zk).await?.0.recorded_access())
}

/// Returns the cluster's recorded access.
///
/// # Errors
/// If the cluster does not exist, or its record cannot be read.
pub async fn access(zk: &impl Transport) -> Result<Option<ClusterAccess>, AdminError> {
    require_cluster(zk).await?;
    seen_access(zk).await
}

/// Records `access`, and returns whether that is a change.
///
/// This is one compare-and-set, which fences nobody. A node that starts meanwhile may miss it, and serve exposed. That is
/// no worse than before, and [`exposed_nodes`] shows it.
///
/// # Errors
/// If the cluster is to be closed while a running node is exposed. That node could not start again.
pub async fn set_access(zk: &impl Transport, access: ClusterAccess) -> Result<bool, AdminError> {
    let mut is_changed = false;
    loop {
        require_cluster(zk).await?;
        let (cluster, version) = read(zk).await?;
        if cluster.recorded_access() == Some(access) {
            return Ok(is_changed);
        }
        if access == ClusterAccess::Closed {
            let nodes = exposed_nodes(zk).await?;
            if !nodes.is_empty() {
                return Err(AdminError::NodesExposed { nodes });
            }
        }
        let data = record::seal(&cluster.with_access(access));
        // After a conflict, this call's own attempt may have won, so the loop reads the record again.
        is_changed = true;
        if transact(zk, &[Op::Set { path: ROOT.to_owned(), data, version }]).await?.is_ok() {
            return Ok(true);
        }
    }
}

/// Returns the running nodes that strangers could use, in ascending order. Those of release 0.1.8 count, because they
/// have no peer key and do not say.
///
/// # Errors
/// If a registration cannot be read.
pub async fn exposed_nodes(zk: &impl Transport) -> Result<Vec<u64>, AdminError> {
    let mut exposed = Vec::new();
    for node in children(zk, NODES).await?.iter().filter_map(|name| path::number(name, NODE_DIGITS)) {
        if get(zk, &path::live(node)).await?.is_none() {
            continue;
        }
        if registration(zk, node).await?.is_some_and(|(found, _)| found.is_exposed || found.peer_key.is_empty()) {
            exposed.push(node);
        }
    }
    Ok(exposed)
}

/// Reads the cluster's record and its version.
pub(super) async fn read(zk: &impl Transport) -> Result<(Cluster, i32), AdminError> {
    let found = get(zk, ROOT).await?.filter(|(data, _)| !data.is_empty());
    let (data, stat) = found.ok_or(AdminError::NoSuchCluster)?;
    Ok((record::open(&data, None).map_err(unreadable(ROOT.to_owned()))?, stat.version))
}
