//! The store's limits. They decide the effect of commands, so changing one needs a new command format.

use std::time::Duration;

/// Comparisons or operations in one list of a transaction. A nested transaction has what its parents left over.
pub const OPERATIONS_MAX: usize = 128;
/// Comparisons and operations in a transaction and all that it nests.
pub const NESTED_OPERATIONS_MAX: usize = 16_384;
/// Levels of transactions, the outermost included.
pub const NESTING_MAX: usize = 16;
/// Size of the keys and values in the answer to a command. Every replica builds it while it applies the command.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Leases that exist at one time.
pub const LEASES_MAX: usize = 100_000;
/// Leases in one [`Command::LeaseRenew`](super::Command::LeaseRenew).
pub const RENEWALS_MAX: usize = 10_000;

/// Keys that one command may visit. Each 64 bytes of a value that it reads count as one more. A read may also visit
/// every key once.
pub(super) const WORK_MAX: usize = 1 << 24;
/// Size of the values that one request copies with `ignore_value`. A tiny request could otherwise copy the whole state.
pub(super) const KEPT_BYTES_MAX: usize = 8 << 20;
pub(super) const ALARMS_MAX: usize = 64;
pub(super) const TTL_SECONDS_MIN: i64 = 2;
pub(super) const TTL_SECONDS_MAX: i64 = 9_000_000_000;
/// Added to the size of each version of a key. It ties the memory of the index to the state limit.
pub(super) const VERSION_OVERHEAD_BYTES: u64 = 128;
/// Superseded versions may take the state limit divided by this. Snapshots carry them into ZooKeeper's heap.
const HISTORY_DIVISOR: u64 = 8;
/// Each superseded version stays in the index, so an eighth of a limit of 100 GiB would exhaust a node's memory. Only
/// groups with a snapshot store reach this bound.
const HISTORY_BYTES_MAX: u64 = 256 << 20;
/// Longest pause of lease grants after a restored backup. Kubernetes has leases of an hour, and needs one to start.
pub(super) const GRANT_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The size that superseded versions may take under a state limit.
pub(super) fn history_bytes_max(state_bytes_max: u64) -> u64 {
    (state_bytes_max / HISTORY_DIVISOR).min(HISTORY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_an_eighth_of_any_limit_without_a_snapshot_store_and_bounded_above() {
        assert_eq!([8, 1 << 30, 100 << 30, 1 << 40].map(history_bytes_max), [1, 128 << 20, 256 << 20, 256 << 20]);
    }
}
