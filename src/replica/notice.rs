//! What a leader has done and why, for the driver to count and log.
#![allow(missing_docs, reason = "the reference of metrics defines each cause")]
#![cfg_attr(not(feature = "node-lite"), allow(dead_code, reason = "only the driver reads notices"))]

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub enum Notice {
    /// A snapshot of the state has been published.
    Snapshot { cause: SnapshotCause, index: u64, bytes: u64, took: Duration },
    /// The snapshot store is full, and the leader has given this up to make room.
    StoreFull(Relief),
    /// A leader that served has lost or given up its leadership.
    StepDown { cause: StepDownCause, term: u64 },
}

/// What a leader gives up to make room in a full snapshot store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relief {
    /// What it keeps for restores and backups.
    Readers,
    /// The upload of the WAL. A snapshot replaces it.
    Log,
    /// The older snapshot.
    Fallback,
}

impl Relief {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Readers => "held_log_dropped",
            Self::Log => "log_skipped",
            Self::Fallback => "fallback_dropped",
        }
    }
}

/// Declares causes with their metric labels, which are stable. `docs/reference/metrics.md` defines each one.
macro_rules! causes {
    ($name:ident { $($variant:ident => $label:literal,)* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($variant,)* }

        impl $name {
            pub(crate) const LABELS: &[&str] = &[$($label,)*];

            pub(crate) fn label(self) -> &'static str {
                Self::LABELS[self as usize]
            }
        }
    };
}

causes!(SnapshotCause {
    Rebuild => "rebuild",
    Outdated => "outdated",
    Offload => "offload",
    Repair => "repair",
    WalFull => "wal_full",
    WalGrowth => "wal_growth",
    Early => "early",
});

causes!(StepDownCause {
    Requested => "requested",
    Shutdown => "shutdown",
    Withdrawn => "withdrawn",
    Placement => "placement",
    Rebuild => "rebuild",
    Corrupt => "corrupt",
    Slow => "slow",
    SnapshotFailing => "snapshot_failing",
    StoreUnavailable => "store_unavailable",
    DiskStalled => "disk_stalled",
    StateMachineStalled => "state_machine_stalled",
    ZooKeeperUnreachable => "zookeeper_unreachable",
    ZooKeeperRefused => "zookeeper_refused",
    Deposed => "deposed",
    Stopped => "stopped",
});

/// Returns the first cause whose condition holds.
pub(super) fn first_cause<C, const N: usize>(causes: [(bool, C); N]) -> Option<C> {
    causes.into_iter().find_map(|(holds, cause)| holds.then_some(cause))
}
