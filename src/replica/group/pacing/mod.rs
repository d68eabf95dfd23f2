//! Pacing: when background work runs, and how fast writers may go.

pub(super) mod archive_queue;
pub(super) mod background_rate;
pub(super) mod backlog;
pub(super) mod disk_compaction;
pub(super) mod early_snapshot;
pub(super) mod late_disk;
pub(super) mod offload_policy;
pub(super) mod offload_trigger;
pub(super) mod retention;
pub(super) mod snapshot_schedule;
pub(super) mod snapshot_size;
pub(super) mod state_size;
pub(super) mod takeover_bound;
pub(super) mod throttle;
