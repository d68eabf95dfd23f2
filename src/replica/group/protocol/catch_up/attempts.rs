//! Bookkeeping over repeated read passes, which distinguishes a race with the leader from real corruption.

use crate::replica::liveness::RESTORE_PROGRESS_MIN;

/// How often an observer must find the same defect before it reports corruption.
const OBSERVER_TRIES: u32 = 10;
/// How often a snapshot is tried before switching to the other one.
const SNAPSHOT_TRIES: u32 = 2;

/// Defects found in the WAL. A concurrent trim moves between passes; corruption stays in one place.
#[derive(Debug, Default)]
pub(super) struct WalDefects {
    path: String,
    index: u64,
    count: u32,
}

impl WalDefects {
    /// Records a defect. Returns whether it has been found often enough to rule out a trim.
    pub(super) fn persists(&mut self, path: &str, index: u64) -> bool {
        if self.path != path || self.index != index {
            *self = Self { path: path.to_owned(), index, count: 0 };
        }
        self.count += 1;
        self.count >= OBSERVER_TRIES
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotChoice {
    Newest,
    Previous,
}

/// Failed attempts to read a snapshot.
#[derive(Debug, Default)]
pub(super) struct SnapshotTries {
    newest: u64,
    count: u32,
    last_path: String,
}

impl SnapshotTries {
    /// Records a failure. Returns the snapshot to try next, or `None` if both are corrupt.
    pub(super) fn failed(&mut self, index: u64, path: &str) -> Option<SnapshotChoice> {
        // A snapshot that was replaced during the read is not corrupt, unless its replacement fails at the same chunk.
        if index > self.newest && path != self.last_path {
            self.count = 0;
        }
        self.newest = self.newest.max(index);
        path.clone_into(&mut self.last_path);
        self.count += 1;
        let order = [SnapshotChoice::Newest, SnapshotChoice::Previous, SnapshotChoice::Newest];
        order.get((self.count / SNAPSHOT_TRIES) as usize).copied()
    }
}

/// How far a pass has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reach {
    pub(super) index: u64,
    pub(super) requests: u64,
}

/// Progress over all passes.
#[derive(Debug, Default)]
pub(super) struct Passes {
    started: u64,
    furthest: Option<Reach>,
    /// The last pass came no further than an earlier one.
    stuck: bool,
}

impl Passes {
    pub(super) fn started(&mut self) {
        self.started += 1;
    }

    pub(super) fn ended(&mut self, reach: Reach) {
        self.stuck = Some(reach) <= self.furthest;
        self.furthest = self.furthest.max(Some(reach));
    }

    /// A counter that changes with progress. Endless restarts do not count, or no other node would take over (I8).
    pub(super) fn progress(&self, current: Reach) -> u64 {
        if self.stuck && Some(current) <= self.furthest {
            return 0;
        }
        (self.started * 1_000_000 + current.requests) % RESTORE_PROGRESS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::SnapshotChoice::{Newest, Previous};
    use super::*;

    #[test]
    fn a_restarted_read_makes_progress_only_beyond_its_earlier_attempts() {
        let moves = |passes: &Passes, index| {
            passes.progress(Reach { index, requests: 5 }) != passes.progress(Reach { index, requests: 6 })
        };
        let restart = |passes: &mut Passes, index, requests| {
            passes.ended(Reach { index, requests });
            passes.started();
        };
        let mut passes = Passes::default();
        passes.started();
        assert!(moves(&passes, 0));
        restart(&mut passes, 100, 90);
        assert!(moves(&passes, 0), "one restart is tolerated");
        restart(&mut passes, 90, 95);
        assert!(!moves(&passes, 0) && !moves(&passes, 100) && moves(&passes, 101));
        restart(&mut passes, 100, 90);
        assert!(!moves(&passes, 0));
        restart(&mut passes, 120, 30);
        assert!(moves(&passes, 0), "further, with fewer requests");
    }

    #[test]
    fn a_snapshot_is_damaged_when_it_and_the_one_before_cannot_be_read_and_not_when_newer_ones_replace_it() {
        let mut tries = SnapshotTries::default();
        for index in 1..100 {
            assert_eq!(tries.failed(index, &index.to_string()), Some(Newest));
        }
        let more: Vec<_> = [99, 50, 50, 99, 99].into_iter().map(|index| tries.failed(index, "old")).collect();
        assert_eq!(more, [Some(Previous), Some(Previous), Some(Newest), Some(Newest), None]);
        // Every new snapshot shares the corrupt chunk.
        let mut tries = SnapshotTries::default();
        assert_eq!((1..).position(|index| tries.failed(index, "chunk").is_none()), Some(5));
    }
}
