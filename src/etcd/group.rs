//! What sets a group for etcd's API apart from others.

use crate::ops::group_builder::GroupBuilder;

/// The [API label](GroupBuilder::api) of a group that serves etcd's API.
pub const API: &str = "etcd";

/// The smallest `wal_bytes` limit for etcd's largest requests. A proposal may take half of the WAL.
pub const WAL_BYTES_MIN: u64 = 4 << 20;

/// Describes a group for etcd's API, to be passed to [`Admin::create`](crate::Admin::create).
///
/// Its creation fails if the `wal_bytes` limit is below [`WAL_BYTES_MIN`].
pub fn group_builder(name: impl Into<String>, members: &[u64]) -> GroupBuilder {
    let mut group = GroupBuilder::new(name, members).api(API);
    group.wal_bytes_min = WAL_BYTES_MIN;
    group
}
