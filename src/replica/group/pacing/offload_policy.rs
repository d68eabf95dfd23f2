//! Decides when a group with a store needs a snapshot, rather than only more log, and how long log extents get.
//!
//! Long extents keep the catalog short, but a restore must read an extent from its start. The leader therefore adds
//! packs to its own last log extent, up to a length that grows with the number of extents in the catalog.

use bequest_recovery::catalog::{Catalog, Extent, LOGS_MAX, total_bytes};

use crate::replica::ENTRY_OVERHEAD;

/// A snapshot is due when the log since the last one reaches this share of the state's size. While that size is constant,
/// each byte written is uploaded 1 + 1/0.75 times.
const LOG_SHARE: f64 = 0.75;
/// The log may grow by this share of that interval while the snapshot is uploaded.
const UPLOAD_SHARE: f64 = 0.5;
/// A snapshot is also due after this many log extents. Two such intervals and their uploads fit a catalog.
/// With the default WAL limit, this comes first for a state of over 176 GiB.
const LOGS_PER_SNAPSHOT_MAX: usize = LOGS_MAX * 3 / 8;
/// A snapshot is also due after `LOGS_PER_SNAPSHOT_MAX` log packs, if they outnumber the last snapshot's packs by this
/// factor. Only small packs reach that number.
const PACK_RATIO_MAX: usize = 8;
/// A log extent is closed at the WAL limit divided by this.
const EXTENT_DIVISOR: u64 = 3;

/// Whether the catalog's last extent may take more packs.
///
/// Long extents keep the catalog short, but a lagging follower reads one from its start. So they grow with their number.
pub(crate) fn has_room(catalog: &Catalog, last: &Extent, wal_bytes: u64) -> bool {
    last.bytes < wal_bytes / EXTENT_DIVISOR && (last.packs as usize) < catalog.logs.len()
}

/// Whether a rebirth would read much more than a new snapshot of `expected_bytes`, because the state has shrunk.
pub(crate) fn has_shrunk(catalog: &Catalog, expected_bytes: u64) -> bool {
    expected_bytes < catalog.snapshot().bytes && catalog.bytes() as f64 >= (1.0 + LOG_SHARE) * expected_bytes as f64
}

/// What the schedule depends on, apart from the catalog.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Policy {
    /// The size that the state machine reports, or 0.
    pub(crate) reported_bytes: u64,
    /// The operator's bound on the log after the newest snapshot.
    pub(crate) replay_limit: Option<u64>,
}

impl Policy {
    /// The state's size. An engine that reports its live bytes can have much larger files, and those are what is uploaded.
    pub(crate) fn state_bytes(self, catalog: &Catalog) -> u64 {
        catalog.snapshot().bytes.max(self.reported_bytes)
    }

    /// Whether a snapshot is due. `unpacked_bytes` is the size of the log after the catalog's end.
    pub(crate) fn snapshot_is_due(self, catalog: &Catalog, unpacked_bytes: u64) -> bool {
        self.is_due_after(catalog, catalog.route(catalog.snapshot()), unpacked_bytes)
    }

    /// Whether the replay limit alone makes a snapshot due. That holds without a further write.
    pub(crate) fn nears_replay_limit(self, catalog: &Catalog, unpacked_bytes: u64) -> bool {
        log_bytes(catalog, catalog.route(catalog.snapshot()), unpacked_bytes) >= self.interval(f64::INFINITY)
    }

    /// How far the log may grow during a snapshot that begins now.
    pub(crate) fn snapshot_room(self, catalog: &Catalog, unpacked_bytes: u64) -> u64 {
        let planned = self.interval(self.state_bytes(catalog) as f64) * UPLOAD_SHARE;
        let log_bytes = log_bytes(catalog, catalog.route(catalog.snapshot()), unpacked_bytes);
        planned.min(self.limit() - log_bytes) as u64
    }

    /// Whether snapshots keep being cut short, as the leader of `term` can tell from the catalog.
    ///
    /// One failover during a snapshot is normal. This takes two earlier leaders that each left a due snapshot
    /// unpublished, or a catalog that is nearly full.
    pub(crate) fn snapshot_is_overdue(self, catalog: &Catalog, term: u64, logs_max: usize) -> bool {
        let logs = catalog.route(catalog.snapshot());
        let before = |term: u64| &logs[..logs.partition_point(|log| log.upload.term < term)];
        let until_last_leader = before(term).last().map_or(&[][..], |last| before(last.upload.term));
        let was_due = !until_last_leader.is_empty() && self.is_due_after(catalog, until_last_leader, 0);
        was_due || logs.len() >= logs_max / 4 * 3
    }

    /// The size of the log at which a snapshot begins. The replay limit must also cover what is written during the
    /// upload.
    fn interval(self, state_bytes: f64) -> f64 {
        (LOG_SHARE * state_bytes).min(self.limit() / (1.0 + UPLOAD_SHARE))
    }

    fn limit(self) -> f64 {
        self.replay_limit.map_or(f64::INFINITY, |limit| limit as f64)
    }

    /// Whether a snapshot was due after these first extents of the log that follows the newest one.
    fn is_due_after(self, catalog: &Catalog, logs: &[Extent], unpacked_bytes: u64) -> bool {
        // The first snapshot has no fallback.
        let [older, newer] = catalog.snapshots[..] else { return true };
        let log_bytes = log_bytes(catalog, logs, unpacked_bytes);
        // A reported size can be far above that of a snapshot, as for data that compresses. So it counts only as far as
        // the snapshots themselves have been growing.
        let between = total_bytes(catalog.route(&older).iter().filter(|log| log.after < newer.end.index));
        let growth = (newer.bytes.saturating_sub(older.bytes) as f64 / between.max(1) as f64).min(1.0);
        let state_bytes = (newer.bytes as f64 + growth * log_bytes).min(self.state_bytes(catalog) as f64);
        let packs: usize = logs.iter().map(|log| log.packs as usize).sum();
        log_bytes >= self.interval(state_bytes)
            || logs.len() >= LOGS_PER_SNAPSHOT_MAX
            || packs >= LOGS_PER_SNAPSHOT_MAX.max(PACK_RATIO_MAX * newer.packs as usize)
    }
}

/// The size of these first extents after the newest snapshot, and of the log after them, as the WAL limit counts it.
fn log_bytes(catalog: &Catalog, logs: &[Extent], unpacked_bytes: u64) -> f64 {
    let entries = logs.last().map_or(0, |last| last.end.index - catalog.snapshot().end.index);
    total_bytes(logs) as f64 + entries as f64 * ENTRY_OVERHEAD as f64 + unpacked_bytes as f64
}

#[cfg(test)]
mod tests {
    use bequest_recovery::entry::Position;
    use bequest_recovery::pack::{PACK_BYTES, UploadId};

    use super::*;

    const STEP: u64 = 86 << 20;

    /// Offloads `bytes` in each step. Returns the bytes uploaded per byte written, and the longest catalog.
    fn run(steps: u64, bytes: u64, state_bytes: impl Fn(u64) -> u64) -> (f64, usize) {
        let extent = |bytes: u64, after, index| {
            let end = Position { index, ..Position::START };
            Extent { upload: UploadId::default(), packs: bytes.div_ceil(PACK_BYTES) as u32, bytes, after, end }
        };
        let mut catalog = Catalog::new(extent(state_bytes(0), 0, 1));
        let mut uploaded = 0;
        let mut longest = 0;
        for step in 1..=steps {
            let is_due =
                Policy { reported_bytes: state_bytes(step), replay_limit: None }.snapshot_is_due(&catalog, bytes);
            let is_open =
                |last: &Extent| last.after >= catalog.snapshot().end.index && has_room(&catalog, last, 256 << 20);
            let is_open = catalog.logs.last().is_some_and(is_open);
            let mut log = extent(bytes, step, step + 1);
            if is_open {
                let last = catalog.logs.pop().expect("an extent is open");
                log = Extent { packs: last.packs + log.packs, bytes: last.bytes + bytes, after: last.after, ..log };
            }
            catalog.logs.push(log);
            uploaded += bytes;
            if is_due {
                catalog.add_snapshot(extent(state_bytes(step), 0, step + 1), |_| true);
                uploaded += state_bytes(step);
            }
            longest = longest.max(catalog.logs.len());
        }
        (uploaded as f64 / (steps * bytes) as f64, longest)
    }

    #[test]
    fn uploads_stay_below_two_and_a_half_bytes_per_byte_written() {
        let (steady, _) = run(10_000, STEP, |_| 8 << 30);
        assert!((2.2..2.4).contains(&steady), "{steady}");
        for steps in 10..1_200 {
            let (growing, _) = run(steps, STEP, |step| step * STEP);
            assert!(growing < 2.5, "steps={steps} {growing}");
        }
    }

    #[test]
    fn small_offloads_cause_no_further_snapshots_of_a_large_state() {
        // This includes the second snapshot, which is due at once.
        let (uploaded, longest) = run(26_000, 6 << 20, |_| 100 << 30);
        assert!(uploaded < 3.0 && longest < LOGS_MAX / 2, "{uploaded} {longest}");
        let (_, longest) = run(20_000, 100 << 10, |_| 2 << 30);
        assert!(longest < 150, "a trickle makes the manifest large: {longest}");
    }

    /// Two snapshots of 100 MiB, and after them a log extent of 40 MiB from each of these terms.
    fn catalog_with_logs(terms: &[u64]) -> Catalog {
        let extent = |term, mib: u64, after, index| {
            let upload = UploadId { term, ..UploadId::default() };
            Extent { upload, packs: 9, bytes: mib << 20, after, end: Position { index, ..Position::START } }
        };
        let mut catalog = Catalog::new(extent(1, 100, 0, 1));
        catalog.logs.push(extent(1, 75, 1, 2));
        catalog.add_snapshot(extent(1, 100, 0, 2), |_| true);
        catalog.logs.extend(terms.iter().zip(2..).map(|(term, after)| extent(*term, 40, after, after + 1)));
        catalog
    }

    #[test]
    fn a_snapshot_is_overdue_once_two_leaders_have_left_it_unpublished() {
        let is_overdue =
            |terms: &[u64], term| Policy::default().snapshot_is_overdue(&catalog_with_logs(terms), term, LOGS_MAX);
        assert!(!is_overdue(&[1, 1, 1, 1, 1], 1), "one leader reports its own failures");
        assert!(!is_overdue(&[1, 1, 1, 2, 2], 2), "one failover is normal");
        assert!(!is_overdue(&[1, 2, 2], 3), "it was not due in term 1");
        assert!(is_overdue(&[1, 1, 2], 3));
        assert!(is_overdue(&[1, 2, 3, 4], 4));
    }

    #[test]
    fn a_state_has_shrunk_if_a_rebirth_would_read_much_more_than_it() {
        assert!(has_shrunk(&catalog_with_logs(&[]), 50 << 20));
        assert!(!has_shrunk(&catalog_with_logs(&[]), 70 << 20));
        assert!(has_shrunk(&catalog_with_logs(&[1]), 70 << 20));
        assert!(!has_shrunk(&catalog_with_logs(&[1, 1, 1]), 100 << 20));
    }

    #[test]
    fn the_catalog_of_a_huge_state_stays_within_its_limit() {
        let (_, longest) = run(10_000, STEP, |_| 1 << 40);
        assert!(longest <= LOGS_MAX, "{longest}");
    }
}
