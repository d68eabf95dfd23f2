//! Creates a group at level 2, under a new name or that of a deleted group.

use bytes::Bytes;

use super::deletion::replace_deleted;
use super::error::AdminError;
use super::transport::Transport;
use super::view::{registration, GroupView};
use crate::format::level::Configuration;
use crate::format::record::Uuid;
use crate::genesis::{genesis_record, group_operations};
use crate::zk::keeper::Op;

/// What a group at level 2 is created with.
#[derive(Clone, Debug)]
pub struct NewGroup<'a> {
    /// Its UUID.
    pub uuid: Uuid,
    /// Its API label, if it has one.
    pub api: Option<&'a str>,
    /// Its members, limits, store and compression.
    pub config: Configuration,
}

impl NewGroup<'_> {
    /// The transaction that creates the group under a name that has never been used.
    pub fn transaction(self, name: &str) -> Vec<Op> {
        group_operations(name, self.uuid, self.genesis(), Some(self.config))
    }

    /// Like [`reuse_name`](super::reuse_name).
    ///
    /// # Errors
    /// As for that function.
    pub async fn replace(self, zk: &impl Transport, deleted: &GroupView) -> Result<bool, AdminError> {
        replace_deleted(zk, deleted, self.uuid, self.genesis(), self.config).await
    }

    fn genesis(&self) -> Bytes {
        genesis_record(self.uuid, &self.config.members, self.config.limits.clone(), self.api)
    }
}

/// Returns whether a new group of these members may be compressed: none of them was last started with an older release.
///
/// Safety does not depend on the answer, because an older release stops when it reads the ballot. A registration that
/// cannot be read may be an older release's.
///
/// # Errors
/// If ZooKeeper does not answer.
pub async fn members_read_compressed(zk: &impl Transport, members: &[u64]) -> Result<bool, AdminError> {
    for node in members {
        match registration(zk, *node).await {
            Ok(None) => {}
            Ok(Some(found)) if !found.has_started() || found.abilities.reads_compressed => {}
            Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
            Ok(Some(_)) | Err(_) => return Ok(false),
        }
    }
    Ok(true)
}
