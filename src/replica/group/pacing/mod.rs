//! Pacing: when background work runs, and how fast writers may go.
//!
//! These files decide when a snapshot, an offload or a compaction of the local log starts, how fast it runs, and how
//! long proposals and reads wait. They may delay work, and refuse a proposal that is in no log yet or a snapshot that
//! is not published yet. They never decide which entries are committed, what a snapshot contains, or which part of the
//! WAL is safe to trim: the protocol does.
//!
//! | File | Responsibility |
//! |---|---|
//! | `snapshot_schedule.rs` | decides when the WAL needs a snapshot, and how far it may grow meanwhile |
//! | `early_snapshot.rs` | asks for a snapshot sooner, once replaying the tail would cost more than a restore |
//! | `snapshot_size.rs` | refuses a snapshot that is too large for ZooKeeper |
//! | `offload_trigger.rs` | decides when the WAL moves to the snapshot store |
//! | `offload_policy.rs` | decides whether an offload includes a snapshot, and how long log extents get |
//! | `state_size.rs` | predicts the size of the next snapshot in the store |
//! | `background_rate.rs` | sets how many requests a background job may have in flight |
//! | `archive_queue.rs` | holds the archive's requests until that rate and the node's rate cap allow them |
//! | `backlog_pace.rs` | decides when proposals may leave the leader's backlog |
//! | `takeover_bound.rs` | slows writers down to the speed of a standby |
//! | `throttle.rs` | holds back an observer's reads while the node is short of memory |
//! | `retention.rs` | keeps trimmed entries in the leader's log for a lagging follower |
//! | `disk_compaction.rs` | decides when the log on disk is compacted, and how far |

pub(super) mod archive_queue;
pub(super) mod background_rate;
pub(super) mod backlog_pace;
pub(super) mod disk_compaction;
pub(super) mod early_snapshot;
pub(super) mod offload_policy;
pub(super) mod offload_trigger;
pub(super) mod retention;
pub(super) mod snapshot_schedule;
pub(super) mod snapshot_size;
pub(super) mod state_size;
mod takeover_bound;
pub(super) mod throttle;
