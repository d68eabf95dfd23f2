//! A group's limits, and the ZooKeeper heap that they need.

use anyhow::{Result, ensure};
use bequest::Limits;
use bequest::admin::Admin;
use bequest::etcd::WAL_BYTES_MIN;
use bequest::limits::HeapTooSmall;
use bequest::unstable::quota_report;

use crate::logging::print;
use crate::options::{LimitOptions, format_size};

/// Two snapshots of a larger state noticeably lengthen ZooKeeper's elections.
const STORE_ADVISED_BYTES: u64 = 64 << 20;

/// Where a group's snapshots are. This decides its default limits and what they cost ZooKeeper.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Snapshots {
    InZooKeeper,
    InStore,
}

impl Snapshots {
    pub(crate) fn of(store: Option<&str>) -> Self {
        match store {
            Some(_) => Self::InStore,
            None => Self::InZooKeeper,
        }
    }

    pub(crate) fn default_limits(self) -> Limits {
        match self {
            Self::InZooKeeper => bequest::limits::default_limits(),
            Self::InStore => bequest::limits::default_limits_with_store(),
        }
    }

    pub(crate) fn heap_mib(self, limits: &Limits) -> u64 {
        self.heap_bytes(limits).div_ceil(1 << 20)
    }

    fn heap_bytes(self, limits: &Limits) -> u64 {
        match self {
            Self::InZooKeeper => bequest::limits::zookeeper_heap_bytes(limits),
            Self::InStore => bequest::limits::zookeeper_heap_bytes_with_store(limits),
        }
    }

    /// Replaces those of `limits` that depend on the heap.
    fn fit(self, limits: &Limits, heap_bytes: u64) -> Result<Limits, HeapTooSmall> {
        match self {
            Self::InZooKeeper => bequest::limits::limits_for_zookeeper_heap(heap_bytes),
            Self::InStore => bequest::limits::limits_for_zookeeper_heap_with_store(heap_bytes)
                .map(|derived| Limits { state_bytes: limits.state_bytes, ..derived }),
        }
    }
}

/// Takes each limit from its flag, else from the heap size, else from `fallback`.
pub(crate) fn choose(options: &LimitOptions, fallback: Limits, snapshots: Snapshots) -> Result<Limits> {
    let base = match options.zk_heap {
        Some(heap) => snapshots.fit(&fallback, heap)?,
        None => fallback,
    };
    let limits = given_or(options, &base);
    if let Some(heap) = options.zk_heap {
        let is_state_too_large = snapshots == Snapshots::InZooKeeper && limits.state_bytes > base.state_bytes;
        ensure!(
            snapshots.heap_bytes(&limits) <= heap,
            "limits do not fit in --zk-heap {}: {} need {} MiB; raise the heap or lower a limit. These fit: {}{}",
            format_size(heap),
            as_flags(&limits),
            snapshots.heap_mib(&limits),
            as_flags(&base),
            if is_state_too_large { ". In a group with a --snapshot-store, the state needs no heap" } else { "" }
        );
    }
    Ok(limits)
}

pub(crate) fn given_or(options: &LimitOptions, base: &Limits) -> Limits {
    Limits {
        wal_bytes: options.wal_bytes.unwrap_or(base.wal_bytes),
        wal_segments: options.wal_segments.unwrap_or(base.wal_segments),
        state_bytes: options.state_bytes.unwrap_or(base.state_bytes),
    }
}

pub(crate) fn check_for_etcd(limits: &Limits) -> Result<()> {
    ensure!(
        limits.wal_bytes >= WAL_BYTES_MIN,
        "the WAL is too small for etcd's requests of 1.5 MiB: --wal-bytes {}; set at least {}, and raise --zk-heap if \
         that does not fit",
        format_size(limits.wal_bytes),
        format_size(WAL_BYTES_MIN)
    );
    Ok(())
}

pub(crate) fn as_flags(limits: &Limits) -> String {
    let state = format_size(limits.state_bytes);
    let wal = format_size(limits.wal_bytes);
    format!("--state-bytes {state} --wal-bytes {wal} --wal-segments {}", limits.wal_segments)
}

pub(crate) fn report(limits: &Limits, snapshots: Snapshots) {
    let heap = snapshots.heap_mib(limits);
    print(&format!("limits: {}", as_flags(limits)));
    print(&format!("ZooKeeper heap: every server needs {heap} MiB for this group (-Xmx{heap}m)"));
    if snapshots == Snapshots::InZooKeeper && limits.state_bytes > STORE_ADVISED_BYTES {
        print(&format!(
            "Use --snapshot-store or `bequest group store` if the state will exceed {}. ZooKeeper's \
             elections grow with its data: see \
             docs/reference/performance.md#losing-a-site.",
            format_size(STORE_ADVISED_BYTES)
        ));
    }
}

/// Prints how a group that needs `group_mib` of heap fits beside the others. Returns the heap for all, in MiB.
///
/// The caller's change is durable, so a failed read does not fail the command.
pub(crate) async fn report_cluster(admin: &Admin, group: &str, group_mib: u64, options: &LimitOptions) -> u64 {
    let total = admin.zookeeper_heap_bytes().await.map(|bytes| bytes >> 20).unwrap_or_else(|error| {
        print(&format!("The heap for the other groups is unknown: {error}"));
        group_mib
    });
    if total > group_mib {
        print(&format!("ZooKeeper heap for the whole cluster: {total} MiB (-Xmx{total}m)"));
        if let Some(heap) = options.zk_heap.filter(|heap| heap >> 20 < total) {
            let heap = format_size(heap);
            print(&format!(
                "That exceeds --zk-heap {heap}. Raise the heap, or lower limits with `bequest group limits`."
            ));
        }
    }
    for line in quota_report(admin, group).await.unwrap_or_else(|error| vec![format!("not checked: {error}")]) {
        print(&format!("ZooKeeper quota: {line}"));
    }
    total
}
