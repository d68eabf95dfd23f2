//! Backs up a group of any state machine to a file, and creates a new group from such a file.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use bequest::admin::Admin;
//! use bequest::backup::{BackupJob, RestoreJob};
//!
//! let old = Admin::connect("zk://old1:2181/shop").await?;
//! let backup = BackupJob::new("orders", "orders.backup").run(&old).await?;
//!
//! let new = Admin::connect("zk://new1:2181/shop").await?;
//! RestoreJob::new("orders.backup", backup.epoch + 1).replaces(&old).run(&new).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The restore [retires](crate::Admin::retire) the old group, so that only one of them can serve. To test a backup, use
//! [`RestoreJob::rehearsal`]. To keep every write of a running group, use [`MoveJob`].
//!
//! A backup is self-contained: it includes what the group keeps in a snapshot store. A restored group has a store only if
//! [`RestoreJob::snapshot_store`] names one.
//!
//! No job needs a running node. If ZooKeeper or the store is lost for good, [`RescueJob`] makes a backup from a
//! node's disk.
//!
//! [`Entries`] lists a backup's log, and [`RestoreJob::up_to`] restores only a prefix of it. That recovers an earlier
//! state, or a group whose replicas all fail at one command.
//!
//! With the `etcd` feature, `ImportJob` makes a backup of a running etcd, and a restore also takes the files of `etcdctl
//! snapshot save`.
//!
//! A job replaces an existing file only if that is an earlier backup of the same history. See [`BackupJob::overwrite`].
//!
//! An input or output may be a pipe, such as `/dev/stdout`. The backup then passes through a file without a name in
//! [`std::env::temp_dir`], because a backup may have to start again and a restore verifies its input first.
//!
//! Each job works on a blocking thread of the Tokio runtime, in bounded memory. Dropping its future cancels it.

pub(crate) mod adopt;
mod background;
#[cfg(feature = "etcd")]
mod convert;
mod entries;
mod error;
#[cfg(feature = "etcd")]
mod import;
mod info;
mod input;
mod log_entry;
mod moving;
mod output;
mod paced;
mod pipe;
mod predecessors;
mod progress_log;
mod replace;
pub(crate) mod rescue;
pub(crate) mod restore;
mod save;
mod spool;
mod text;

pub use background::{Progress, Stage};
#[doc(inline)]
pub use bequest_recovery::backup::{FileError, IndexError, RestoreError, Restored, format_indexes};
#[doc(inline)]
pub use bequest_recovery::epoch::{EPOCH_MAX, epoch_of};
#[doc(inline)]
pub use bequest_recovery::export::{Defect, ExportError, StoreError};
pub use entries::{Entries, entry};
pub use error::{BackupError, RescueError};
#[cfg(feature = "etcd")]
pub use import::ImportJob;
pub use info::{BackupInfo, Dropped, Imported, Rescued};
pub use log_entry::{EntryKind, LogEntry};
pub use moving::{MoveJob, Moved};
pub use rescue::RescueJob;
pub use restore::{RestoreJob, verify};
pub use save::BackupJob;

// A restore chooses the first index of an epoch, and the state machines read the epoch from that index.
const _: () = assert!(bequest_recovery::epoch::first_index(1) == 1 << bequest_storage::unstable::EPOCH_SHIFT);
