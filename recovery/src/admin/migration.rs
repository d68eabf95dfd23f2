//! Observes a group's move to a snapshot store. The leader does the work; these are plain reads, which may lag.

use super::error::AdminError;
use super::transport::{Transport, get};
use super::view::{ATTEMPTS_MAX, GroupView};
use crate::format::record::{self, Manifest, Pointer, SnapshotName};

/// Where the snapshots of a group with a store are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MoveProgress {
    /// The group has no snapshot yet. Its leader uploads the first one to the store.
    NoSnapshot,
    /// The newest snapshot is still in ZooKeeper.
    #[non_exhaustive]
    Pending {
        /// Its size.
        zookeeper_bytes: u64,
    },
    /// The newest snapshot is in the store. ZooKeeper keeps the previous one as a fallback.
    #[non_exhaustive]
    Stored {
        /// The size of the previous one.
        zookeeper_bytes: u64,
    },
    /// All snapshots are in the store.
    Complete,
}

impl MoveProgress {
    /// The size of the newest snapshot that is still in ZooKeeper, or 0.
    pub fn zookeeper_bytes(self) -> u64 {
        match self {
            Self::Pending { zookeeper_bytes } | Self::Stored { zookeeper_bytes } => zookeeper_bytes,
            Self::NoSnapshot | Self::Complete => 0,
        }
    }
}

/// Returns where a group's newest and previous snapshots are.
///
/// # Errors
/// If the pointer or a manifest is missing or corrupt, or ZooKeeper refuses or does not answer.
pub async fn move_progress(zk: &impl Transport, view: &GroupView) -> Result<MoveProgress, AdminError> {
    view.require_usable()?;
    for _ in 1..ATTEMPTS_MAX {
        match read_progress(zk, view).await {
            // The leader has published again since the pointer was read, and deleted a manifest.
            Err(AdminError::Inconsistent { .. }) => {}
            result => return result,
        }
    }
    read_progress(zk, view).await
}

async fn read_progress(zk: &impl Transport, view: &GroupView) -> Result<MoveProgress, AdminError> {
    let path = view.paths().pointer();
    let Some((bytes, _)) = get(zk, &path).await? else { return Err(AdminError::Inconsistent { path }) };
    let Pointer { newest, previous, .. } =
        record::open(&bytes, Some(view.uuid)).map_err(|error| AdminError::Record { path, error })?;
    let Some(newest) = newest else { return Ok(MoveProgress::NoSnapshot) };
    if let Some(zookeeper_bytes) = size_in_zookeeper(zk, view, newest).await? {
        return Ok(MoveProgress::Pending { zookeeper_bytes });
    }
    let Some(previous) = previous else { return Ok(MoveProgress::Complete) };
    let size = size_in_zookeeper(zk, view, previous).await?;
    Ok(size.map_or(MoveProgress::Complete, |zookeeper_bytes| MoveProgress::Stored { zookeeper_bytes }))
}

/// Returns the size of a snapshot that is in ZooKeeper, or `None` for a snapshot in the store.
async fn size_in_zookeeper(
    zk: &impl Transport,
    view: &GroupView,
    name: SnapshotName,
) -> Result<Option<u64>, AdminError> {
    let path = view.paths().manifest(name.index, name.term);
    let Some((bytes, _)) = get(zk, &path).await? else { return Err(AdminError::Inconsistent { path }) };
    let manifest =
        record::open::<Manifest>(&bytes, Some(view.uuid)).map_err(|error| AdminError::Record { path, error })?;
    Ok(manifest.catalog().is_none().then_some(manifest.bytes))
}
