//! Lists the cluster's groups after a command has not found its own.

use std::time::Duration;

use anyhow::{Error, anyhow};
use bequest::GroupError;
use bequest::admin::{Admin, AdminError};
use bequest::election::DetectError;
use bequest::security::ClusterAddress;

use crate::all_groups::admin_error;

const TIMEOUT: Duration = Duration::from_secs(10);
const NAMES_MAX: usize = 20;

/// Adds the names of the cluster's groups to an error about a missing group. Returns `error` unchanged if it has
/// another cause, or if no group can be listed.
pub(crate) fn explain(error: Error, cluster: Option<ClusterAddress>) -> Error {
    let is_missing = matches!(admin_error(&error), Some(AdminError::NoSuchGroup { .. }))
        || matches!(error.downcast_ref(), Some(DetectError::NoSuchGroup { .. }))
        || matches!(error.downcast_ref(), Some(GroupError::NoSuchGroup { .. }));
    if !is_missing {
        return error;
    }
    let Some(mut names) = cluster.and_then(names) else { return error };
    if names.len() > NAMES_MAX {
        let others = names.split_off(NAMES_MAX).len();
        names.push(format!("and {others} more (see `bequest group list`)"));
    }
    anyhow!("{error:#}. Groups that --group can select: {}", names.join(", "))
}

fn names(cluster: ClusterAddress) -> Option<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let list = async { Admin::connect(cluster).await?.group_names().await };
    let names = runtime.block_on(async { tokio::time::timeout(TIMEOUT, list).await });
    names.ok()?.ok().filter(|names| !names.is_empty())
}
