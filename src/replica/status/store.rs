//! What a replica reports about its group's snapshot store.

/// The state of a group's snapshot store, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The store's URL.
    pub url: String,
    /// Why this node's requests to the store are failing. Every replica tests a write from time to time, and a
    /// follower also tests that it can read what the leader has published.
    pub problem: Option<String>,
    /// The progress of this replica's restore, while there is one.
    pub restore: Option<RestoreProgress>,
    /// What a rebirth would read from the store. Only the leader knows it.
    pub contents: Option<StoreContents>,
}

/// How far a restore from the snapshot store has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreProgress {
    /// The bytes that have been passed to the state machine.
    pub done_bytes: u64,
    /// The size of the snapshot and the log that the restore reads.
    pub total_bytes: u64,
    /// What the restore is doing.
    pub phase: RestorePhase,
}

/// A step of a restore from the snapshot store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestorePhase {
    /// The state machine is receiving the snapshot.
    #[default]
    Downloading,
    /// The state machine is verifying the snapshot and putting it in place. No bytes are read meanwhile.
    Installing,
    /// The state machine is applying the log from the store.
    Replaying,
}

impl RestorePhase {
    /// The name in logs and JSON, such as `installing`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Downloading => "downloading",
            Self::Installing => "installing",
            Self::Replaying => "replaying",
        }
    }
}

impl RestoreProgress {
    /// The progress from 0 to 100.
    pub fn percent(&self) -> u64 {
        self.done_bytes.saturating_mul(100).checked_div(self.total_bytes).map_or(0, |percent| percent.min(100))
    }
}

/// The newest snapshot in the store, and the log after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreContents {
    /// The last index that the snapshot covers.
    pub snapshot_index: u64,
    /// The size of the snapshot.
    pub snapshot_bytes: u64,
    /// The size of the log after it that is in the store.
    pub log_bytes: u64,
    /// The size of the older log that the store keeps only for followers in a restore.
    pub held_log_bytes: u64,
}
