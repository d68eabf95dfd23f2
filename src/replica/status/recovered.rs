//! Counts what a replica has had to recover.

/// The log entries that a replica lacked and did not get from a leader, by their source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredEntries {
    /// Those that it has read from a WAL in ZooKeeper.
    pub wal: u64,
    /// Those that a snapshot in ZooKeeper has replaced.
    pub snapshot: u64,
    /// Those that it has restored from the snapshot store, as a snapshot or as log.
    pub store: u64,
}
