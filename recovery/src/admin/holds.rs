//! Holds the version of all groups of an API label, including those that are created later.

use futures::{StreamExt, stream};

use super::access::read as read_cluster;
use super::error::AdminError;
use super::notes::{check_hold, hold_version};
use super::transport::{Transport, transact};
use super::view::{list_groups, read, require_cluster};
use crate::format::path::ROOT;
use crate::format::record::{self, is_valid_api};
use crate::genesis::InheritedHold;
use crate::zk::keeper::Op;

/// Bounds the size of the cluster's record.
const LABELS_MAX: usize = 256;
const GROUPS_AT_ONCE: usize = 32;

/// Reads the hold for a new group of this API label.
///
/// # Errors
/// If the cluster does not exist, or its record cannot be read.
pub async fn inherited_hold(zk: &impl Transport, api: Option<&str>) -> Result<InheritedHold, AdminError> {
    let (cluster, record_version) = match read_cluster(zk).await {
        // A lagging server may not show the cluster yet.
        Err(AdminError::NoSuchCluster) => {
            require_cluster(zk).await?;
            read_cluster(zk).await?
        }
        found => found?,
    };
    Ok(InheritedHold { hold: cluster.version_hold(api), record_version })
}

/// Sets or ends the hold of the groups with the label `api`, or else of all groups. Returns whether that is a change.
///
/// The hold for new groups is recorded first, so none can slip between the two steps. After a crash between them, the
/// existing groups have their old holds, and the call can be repeated.
///
/// # Errors
/// If an argument is invalid, or a group cannot be changed. The other groups are changed all the same.
pub async fn hold_versions(zk: &impl Transport, api: Option<&str>, hold: Option<u32>) -> Result<bool, AdminError> {
    check_hold(hold)?;
    if let Some(api) = api.filter(|api| !is_valid_api(api)) {
        return Err(AdminError::Api { api: api.to_owned() });
    }
    let mut result = Ok(record_hold(zk, api, hold).await?);
    let hold_group = |name: String| async move {
        if api.is_some() && read(zk, &name).await?.genesis.api.as_deref() != api {
            return Ok(false);
        }
        hold_version(zk, &name, hold).await
    };
    let names = stream::iter(list_groups(zk).await?.existing);
    let mut outcomes = names.map(hold_group).buffered(GROUPS_AT_ONCE);
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(false) | Err(AdminError::Deleted { .. }) => {}
            Ok(true) => result = result.and(Ok(true)),
            Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
            Err(error) => result = result.and(Err(error)),
        }
    }
    result
}

async fn record_hold(zk: &impl Transport, api: Option<&str>, hold: Option<u32>) -> Result<bool, AdminError> {
    let mut has_tried = false;
    loop {
        require_cluster(zk).await?;
        let (before, version) = read_cluster(zk).await?;
        let mut cluster = before.clone();
        cluster.set_version_hold(api, hold);
        if cluster == before {
            return Ok(has_tried);
        }
        if cluster.version_holds.len() > LABELS_MAX {
            let given = cluster.version_holds.len() as u64;
            return Err(AdminError::Limit { what: "held_labels", given, min: 0, max: LABELS_MAX as u64 });
        }
        has_tried = true;
        if transact(zk, &[Op::Set { path: ROOT.to_owned(), data: record::seal(&cluster), version }]).await?.is_ok() {
            return Ok(true);
        }
    }
}
