//! Describes a cluster's groups from ZooKeeper alone.

use bequest_recovery::admin::{self, SnapshotInfo, WalUsage};

use crate::ops::admin::{Admin, AdminError, GroupInfo, MemberInfo};

/// A group as ZooKeeper shows it. Its parts are read one after another, so they can differ slightly under load.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// Its identity, limits and ballot holder.
    pub group: GroupInfo,
    /// The ballot's term.
    pub term: u64,
    /// Its members, sorted by id.
    pub members: Vec<MemberInfo>,
    /// The size of its WAL.
    pub wal: WalUsage,
    /// Its newest snapshot and the one before it, as far as they exist.
    pub snapshots: Vec<SnapshotInfo>,
}

impl Inspection {
    /// Returns the ballot's holder if it has a ZooKeeper session. After a crash, it has one until that expires.
    pub fn leader(&self) -> Option<u64> {
        self.members.iter().find(|member| member.is_leader && member.is_live).map(|member| member.node)
    }
}

/// Describes one group. No node has to be running. The data is not verified;
/// [`doctor`](crate::monitor::doctor()) does that.
///
/// # Errors
/// If the group does not exist, has been deleted or cannot be read.
pub async fn inspect(admin: &Admin, name: &str) -> Result<Inspection, AdminError> {
    let (group, members) = (admin.group(name).await?, admin.members(name).await?);
    let zk = admin.connection.operation();
    let view = admin::read(&zk, name).await?;
    let (wal, snapshots) = (admin::wal_usage(&zk, &view).await?, admin::snapshots(&zk, &view).await?);
    Ok(Inspection { group, term: view.ballot.term, members, wal, snapshots })
}

/// Describes every group that has not been deleted, sorted by name. A corrupt group does not hide the others.
///
/// # Errors
/// If the cluster does not exist, or ZooKeeper refuses or does not answer.
pub async fn inspect_all(admin: &Admin) -> Result<Vec<(String, Result<Inspection, AdminError>)>, AdminError> {
    let mut groups = Vec::new();
    for name in admin::group_names(&admin.connection.operation()).await? {
        match inspect(admin, &name).await {
            Err(AdminError::Deleted { .. }) => {}
            Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
            result => groups.push((name, result)),
        }
    }
    Ok(groups)
}
