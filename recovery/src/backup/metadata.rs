//! What a backup records about its group.

use bytes::Bytes;

use crate::admin::GroupView;
use crate::format::api::is_valid_api;
use crate::format::level::{are_limits, are_members};
use crate::format::path::valid_group_name;
use crate::format::record::{Limits, Uuid};
use crate::genesis::DEFAULT_LIMITS;

/// The identity and configuration of a backup's group.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Metadata {
    /// The group's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The group's UUID.
    #[prost(bytes = "bytes", tag = "2")]
    pub uuid: Bytes,
    /// The group's API label.
    #[prost(string, optional, tag = "3")]
    pub api: Option<String>,
    /// The members, ascending.
    #[prost(uint64, repeated, tag = "4")]
    pub members: Vec<u64>,
    /// The current limits.
    #[prost(message, required, tag = "5")]
    pub limits: Limits,
    /// The limits that the group was created with. A replay sees this state limit until an entry changes it.
    #[prost(message, required, tag = "6")]
    pub initial_limits: Limits,
    /// Whether the state limit has been changed.
    #[prost(bool, tag = "7")]
    pub logs_state_limit: bool,
    /// The term of the last entry.
    #[prost(uint64, tag = "8")]
    pub last_term: u64,
    /// Set if the backup was made from a node's data directory.
    #[prost(message, optional, tag = "9")]
    pub survivor: Option<Survivor>,
    /// The group's snapshot store, for information. The backup does not depend on it.
    #[prost(string, optional, tag = "10")]
    pub snapshot_store: Option<String>,
}

/// The node that a group was rescued from.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Survivor {
    /// The node's id.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The last index that the node knew to be committed.
    #[prost(uint64, tag = "2")]
    pub committed: u64,
}

impl Metadata {
    /// Describes a group that was read from ZooKeeper.
    pub fn of(view: &GroupView, last_term: u64) -> Self {
        Self {
            name: view.name.clone(),
            uuid: view.uuid.to_bytes(),
            api: view.api.clone(),
            members: view.members().to_vec(),
            limits: view.limits(),
            initial_limits: view.genesis.limits.clone().unwrap_or(DEFAULT_LIMITS),
            logs_state_limit: view.ballot.config.as_ref().is_some_and(|config| config.logs_state_limit),
            last_term,
            survivor: None,
            snapshot_store: view.ballot.snapshot_store().map(str::to_owned),
        }
    }

    /// Returns whether a group can be created from it.
    pub fn is_valid(&self) -> bool {
        valid_group_name(&self.name)
            && Uuid::from_slice(&self.uuid).is_some()
            && self.api.as_deref().is_none_or(is_valid_api)
            && are_members(&self.members)
            && are_limits(&self.limits)
            && are_limits(&self.initial_limits)
    }
}
