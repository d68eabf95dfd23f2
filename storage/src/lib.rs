//! A node's local storage: the Raft log, hard state, identity, and a key-value state machine.
//!
//! A [`Store`] is one directory, which one process at a time may use. All groups of the node share its log, so one
//! atomic write and one sync serve all of them. They also share its RocksDB, which holds their states.
//!
//! The local disk is only a cache of the data in ZooKeeper. Corrupt files are quarantined and reported. They are never
//! repaired or deleted, and the caller recovers their contents from ZooKeeper.
//!
//! ```
//! use bequest_storage::{Base, GroupMeta, HardState, LogBatch, LogEntry, Opened, Options, Store};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let scratch = tempfile::tempdir()?;
//! # let dir = scratch.path().join("data");
//! let (store, opened) = Store::open(&dir, Options::default())?;
//! assert_eq!(opened, Opened::Created);
//!
//! let group = [7; 16];
//! let mut batch = LogBatch::new(group);
//! batch.meta = Some(GroupMeta { uuid: group, name: "orders".into(), genesis_czxid: 12 });
//! batch.entries = vec![LogEntry { index: 1, term: 1, kind: 0, data: "a".into(), context: "".into(), hash: [1; 16] }];
//! batch.hard_state = Some(HardState { term: 1, commit: 0 });
//! store.write(&[batch], false)?;
//! store.sync()?;
//!
//! let log = store.load(group, 1)?.ok_or("the group was just written")?;
//! assert_eq!((log.base, log.slots.len()), (Base::default(), 1));
//! # Ok(())
//! # }
//! ```
//!
//! The crate only stores and returns data. It does not depend on raft-rs, ZooKeeper or the network.
//!
//! # Features
//!
//! `rocksdb` (default) adds the key-value state machine. Without it the crate needs no C++ compiler and no libclang.
//! Each build opens the other's directories, except for the case of [`StorageError::NeedsRocksDb`].

#![forbid(unsafe_code)]

mod directory;
mod error;
mod identity;
mod ids;
#[cfg(feature = "rocksdb")]
mod kv;
mod latch;
mod log;
mod options;
mod record;
mod store;
mod syncing;

pub use error::{Remedy, StorageError};
pub use ids::{GroupMeta, GroupUuid, Identity};
#[cfg(feature = "rocksdb")]
pub use kv::{CHUNK_BYTES_MAX, KEY_BYTES_MAX, Recovered, SCAN_BYTES_MAX, SCAN_PAIRS_MAX, VALUE_BYTES_MAX};
#[cfg(feature = "rocksdb")]
pub use kv::{KvAnswer, KvCommand, KvError, KvMachine, KvOptions, KvPair, KvQuery, KvResponse, KvRestore, KvSnapshot};
#[cfg(feature = "rocksdb")]
pub use kv::{kv_answer, kv_command, kv_query, kv_response};
pub use log::{Base, HardState, Known, LocalLog, LogBatch, LogEntry, LogSlot};
pub use options::Options;
pub use store::{Opened, Store};
pub use syncing::SyncingWriter;

/// What the other crates of bequest need from this one. It may change in any release.
#[doc(hidden)]
pub mod unstable {
    #[cfg(feature = "rocksdb")]
    pub use crate::kv::database::version::newer_rocksdb;
    pub use crate::store::{copy::copy_store, machines};

    /// A restored backup continues at the index `epoch << EPOCH_SHIFT`. Stored data depends on this value.
    ///
    /// `bequest-recovery` does not depend on this crate, and has a copy. `bequest` compiles only if the two agree.
    pub const EPOCH_SHIFT: u32 = 52;
}
