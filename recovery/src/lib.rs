//! The part of `bequest` that lives in ZooKeeper: fencing, the write-ahead log (WAL) and snapshots.
//!
//! **This crate is internal to `bequest`.** Apart from what that crate re-exports, it may change in any release.
//!
//! A leader stores every entry in ZooKeeper before it commits. Any node can therefore take over, or rebuild a group
//! after all local disks are lost.
//!
//! # A group in ZooKeeper
//!
//! 1. [`genesis`] creates the group in one transaction.
//! 2. A candidate takes the [`ballot`] by compare-and-set. Every append checks the ballot's version, so this fences
//!    the previous leader and seals its WAL.
//! 3. The [`reader`] fetches the entries that the candidate lacks and verifies their hash chain. If they have been
//!    trimmed, it selects a snapshot to start from.
//! 4. The new leader's [`writer`] appends segments to its own WAL. Each append also checks the previous segment, so
//!    the stored log has no gaps.
//! 5. The [`archive`] publishes snapshots and deletes the segments that they cover.
//!
//! None of these performs I/O or reads a clock. They return [requests](keeper::Request) and receive
//! [outcomes](keeper::Outcome), so the same code runs against a real ensemble and in the simulator. An outcome is done,
//! refused or unknown. A write with an unknown outcome may still be applied later.
//!
//! # Source layout
//!
//! Each layer depends only on those below it. All public modules are exported at the crate root.
//!
//! | Layer | Modules | Purpose |
//! |---|---|---|
//! | `backup/` | [`backup`] | The backup file, and restoring a group from it |
//! | `export/` | [`export`] | Reading a whole group without a node |
//! | `admin/` | [`admin`] | Membership, limits, upgrade, retirement and deletion |
//! | `snapshot/` | [`archive`] | Snapshot upload and WAL trimming |
//! | `wal/` | [`writer`], [`reader`] | Appending and recovery |
//! | top level | [`genesis`], [`ballot`], [`announcement`] | Bootstrap and fencing transactions |
//! | `store/` | [`store`] | Access to an object store |
//! | `zk/` | [`keeper`], [`address`], [`queue`], [`bundle`], [`model`], `zookeeper` | Access to ZooKeeper |
//! | `format/` | [`path`], [`record`], [`configuration`], [`priority`], [`history`], [`kind`], [`segment`], [`entry`], [`compression`], [`catalog`], [`pack`], [`claims`], [`replicas`], [`notes`] | Names and contents of znodes and objects |
//! | top level | [`backoff`] | Retry delays |
//!
//! # Features
//!
//! `zookeeper` enables the module of that name, the client for a real ensemble. `object-store` enables the client for
//! S3 and shared directories. `kerberos` adds Kerberos authentication to `zookeeper`.

pub mod admin;
pub mod announcement;
pub mod backoff;
pub mod backup;
pub mod ballot;
pub mod export;
mod format;
pub mod genesis;
pub mod planted;
mod snapshot;
pub mod store;
mod wal;
mod zk;

pub use format::{
    access, catalog, claims, compression, configuration, entry, epoch, history, kind, notes, pack, path, priority,
    record, replay, replicas, segment,
};
pub use snapshot::archive;
pub use wal::{reader, writer};
#[cfg(feature = "zookeeper")]
pub use zk::client as zookeeper;
pub use zk::{address, bundle, keeper, model, queue};
