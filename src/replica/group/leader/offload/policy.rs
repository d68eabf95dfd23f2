//! Decides when a group with a store needs a snapshot, rather than only more log.

use bequest_recovery::catalog::{total_bytes, Catalog, LOGS_MAX};

use crate::replica::event::ENTRY_OVERHEAD;

/// A snapshot is due when the log since the last one reaches this share of the state's size. Each byte written is then
/// uploaded at most 1 + 1/0.75 times.
const LOG_SHARE: f64 = 0.75;
/// A snapshot is also due after this many log extents. Two such intervals and their uploads fit a catalog.
const LOGS_PER_SNAPSHOT_MAX: usize = LOGS_MAX * 3 / 8;

/// Whether a snapshot is due. `unpacked_bytes` is the size of the log after the catalog's end.
pub(super) fn snapshot_is_due(catalog: &Catalog, unpacked_bytes: u64) -> bool {
    // The first snapshot has no fallback.
    let [older, newer] = catalog.snapshots[..] else { return true };
    let entries = catalog.end().index - newer.end.index;
    let log_bytes = catalog.log_bytes() as f64 + entries as f64 * ENTRY_OVERHEAD as f64 + unpacked_bytes as f64;
    // The state is assumed to grow with the log as it did between the last two snapshots.
    let between = total_bytes(catalog.route(&older).iter().filter(|log| log.after < newer.end.index));
    let growth = (newer.bytes.saturating_sub(older.bytes) as f64 / between.max(1) as f64).min(1.0);
    let state_bytes = newer.bytes as f64 + growth * log_bytes;
    log_bytes >= LOG_SHARE * state_bytes || catalog.route(&newer).len() >= LOGS_PER_SNAPSHOT_MAX
}

#[cfg(test)]
mod tests {
    use bequest_recovery::catalog::Extent;
    use bequest_recovery::entry::Position;
    use bequest_recovery::pack::UploadId;

    use super::*;

    const STEP: u64 = 85 << 20;

    /// Writes `steps` log extents. Returns the bytes uploaded per byte written, and the longest catalog.
    fn run(steps: u64, state_bytes: impl Fn(u64) -> u64) -> (f64, usize) {
        let extent = |bytes, after, index| {
            let end = Position { index, ..Position::START };
            Extent { upload: UploadId::default(), packs: 1, bytes, after, end }
        };
        let (mut catalog, mut uploaded, mut longest) = (Catalog::new(extent(state_bytes(0), 0, 1)), 0, 0);
        for step in 1..=steps {
            let is_due = snapshot_is_due(&catalog, STEP);
            catalog.logs.push(extent(STEP, step, step + 1));
            uploaded += STEP;
            if is_due {
                catalog.add_snapshot(extent(state_bytes(step), 0, step + 1), |_| true);
                uploaded += state_bytes(step);
            }
            longest = longest.max(catalog.logs.len());
        }
        (uploaded as f64 / (steps * STEP) as f64, longest)
    }

    #[test]
    fn uploads_stay_below_two_and_a_half_bytes_per_byte_written() {
        let (steady, _) = run(10_000, |_| 8 << 30);
        assert!((2.2..2.4).contains(&steady), "{steady}");
        for steps in 10..1_200 {
            let (growing, _) = run(steps, |step| step * STEP);
            assert!(growing < 2.5, "steps={steps} {growing}");
        }
    }

    #[test]
    fn the_catalog_of_a_huge_state_stays_within_its_limit() {
        let (_, longest) = run(10_000, |_| 1 << 40);
        assert!(longest <= LOGS_MAX, "{longest}");
    }
}
