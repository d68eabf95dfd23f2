//! Changes the members, priorities, limits, compression and snapshot store of a group, and retires or deletes it.
//!
//! A change is one compare-and-set that writes a vacant ballot with the new configuration. It fences the leader, so the
//! configuration is constant within a term, and there is no intermediate state to crash in. Every quorum contains
//! ZooKeeper, so the old and the new members need not overlap.
//!
//! These functions await nothing but their [`Transport`], and changes send one request at a time. They need no runtime,
//! so the simulator can poll them. Dropping a future is equivalent to a crash.

mod access;
mod challenge;
mod claims;
mod deletion;
mod error;
mod holds;
mod kind;
mod migration;
mod notes;
mod reconfigure;
mod rules;
mod sample;
pub(crate) mod transport;
mod usage;
mod view;

pub use access::{access, exposed_nodes, seen_access, set_access};
pub use challenge::Challenge;
pub use claims::StoredClaims;
pub use deletion::{change_if_unchanged, name_successor, release_store, reuse_name};
pub use error::{AdminError, limit_remedy};
pub use holds::{hold_versions, inherited_hold};
pub use kind::{StoredKind, replace_kind, stored_kind};
pub use migration::{MoveProgress, move_progress};
pub use notes::{accept_state, hold_version, notes};
pub use reconfigure::{change, check_priorities};
pub use rules::{BadLimit, Change, check_limits, check_limits_with_store};
pub use sample::{Walk, walk_snapshot, walk_wal};
pub use transport::Transport;
pub use usage::{SnapshotInfo, StoredObjects, WalUsage, catalog, last_listed_index, pointer, snapshots, wal_usage};
pub use view::{GroupNames, list_groups};
pub use view::{GroupView, MemberInfo, group_names, members, read, read_unconfirmed};
