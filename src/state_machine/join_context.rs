//! What a state machine needs to open its files in the node's data directory.

use std::path::{Path, PathBuf};

use bequest_recovery::record::{Limits, Uuid};

/// The group that is being joined, and a directory for its state. See [`Node::join_api`](crate::Node::join_api).
#[derive(Debug)]
pub struct JoinContext {
    pub(crate) name: String,
    pub(crate) uuid: Uuid,
    pub(crate) initial_limits: Limits,
    pub(crate) dir: PathBuf,
}

impl JoinContext {
    /// The group's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The group's UUID, which is the same on every node.
    pub fn uuid(&self) -> Uuid {
        self.uuid
    }

    /// The limit on the state's size until [`set_state_limit`](crate::StateMachine::set_state_limit) is called.
    pub fn initial_state_limit(&self) -> u64 {
        self.initial_limits.state_bytes
    }

    /// An existing directory inside the node's data directory, for this group alone.
    ///
    /// The node erases it after the group is deleted. A new group of the same name gets an empty one.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}
