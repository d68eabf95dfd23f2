//! The records and goals of `store`.

use serde::Serialize;

use super::SMALL_STATE_BYTES;
use super::contents::Written;
use super::usage::Usage;
use crate::options::size_in_words;
use crate::report::Bound::AtMost;
use crate::report::{Axis, MIB, Measure, Report, median};

const NODE_MIB_MAX: f64 = 1536.0;
const DOWNLOADS_MAX: f64 = 2.0;
const UPLOADS_MAX: f64 = 2.5;
const FAILOVERS_MAX: f64 = 1.5;
/// Rebirth counts as linear if a byte of a large state takes at most so many times as long as one of the next smaller.
const LINEAR_MAX: f64 = 1.25;

/// The fill and the overwrites.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Writes {
    pub(super) fill: Written,
    pub(super) overwrite: Written,
    /// From the last write until both nodes were idle.
    pub(super) settle_seconds: f64,
    /// To the store, by both nodes, until they were idle.
    pub(super) uploaded_bytes: u64,
    /// Proposals that the nodes rejected as `Busy`.
    pub(super) busy: u64,
    /// Changes of the term. No fault was injected, so each was needless.
    pub(super) failovers: u64,
}

impl Writes {
    fn uploaded_per_byte(&self) -> f64 {
        self.uploaded_bytes as f64 / (self.fill.bytes + self.overwrite.bytes) as f64
    }
}

/// One rebirth, and the bare downloads before it.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Reborn {
    /// The newest snapshot, the log after it, and ZooKeeper's WAL tail.
    pub(super) bytes: u64,
    /// From the start of the process to the first acknowledged write.
    pub(super) seconds: f64,
    /// From then until the follower had caught up.
    pub(super) follower_seconds: f64,
    /// The bare download that discards the objects, and the one that syncs them to disk.
    pub(super) download_seconds: f64,
    pub(super) copy_seconds: f64,
}

/// Everything that was measured for one state.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) state_bytes: u64,
    pub(super) keys: u64,
    pub(super) writes: Writes,
    pub(super) failover_ms: Vec<f64>,
    pub(super) reborn: Vec<Reborn>,
    /// On the leader and on the follower.
    pub(super) verified_keys: [u64; 2],
    /// VmHWM of every node process, in the order of their ends.
    pub(super) node_peaks_mib: Vec<u64>,
    pub(super) usage: Usage,
    pub(super) seconds: f64,
}

impl Row {
    fn is_small(&self) -> bool {
        self.state_bytes <= SMALL_STATE_BYTES
    }

    fn rebirths(&self, figure: impl Fn(&Reborn) -> f64) -> Vec<f64> {
        self.reborn.iter().map(figure).collect()
    }

    fn node_peak_mib(&self) -> f64 {
        self.node_peaks_mib.iter().copied().max().unwrap_or(0) as f64
    }
}

const MEASURES: [Measure<Row>; 15] = [
    ("keys", "", |row| row.keys as f64),
    ("keys verified on the leader", "", |row| row.verified_keys[0] as f64),
    ("keys verified on the follower", "", |row| row.verified_keys[1] as f64),
    ("fill", "MiB/s", |row| row.writes.fill.bytes as f64 / MIB / row.writes.fill.seconds),
    ("overwrite", "MiB/s", |row| row.writes.overwrite.bytes as f64 / MIB / row.writes.overwrite.seconds),
    ("slowest write", "s", |row| row.writes.fill.longest_seconds.max(row.writes.overwrite.longest_seconds)),
    ("busy rejections", "", |row| row.writes.busy as f64),
    ("needless failovers", "", |row| row.writes.failovers as f64),
    ("last write until idle", "s", |row| row.writes.settle_seconds),
    ("bytes uploaded per byte written", "", |row| row.writes.uploaded_per_byte()),
    ("peak rss of any node process", "MiB", Row::node_peak_mib),
    ("ZooKeeper's peak data", "MiB", |row| row.usage.zookeeper_data_bytes as f64 / MIB),
    ("ZooKeeper's peak rss", "MiB", |row| row.usage.zookeeper_resident_mib as f64),
    ("peak disk use", "MiB", |row| row.usage.disk_bytes as f64 / MIB),
    ("duration", "s", |row| row.seconds),
];

const REBIRTH_TIMES: [Measure<Reborn>; 4] = [
    ("rebirth", "s", |one| one.seconds),
    ("bare download", "s", |one| one.download_seconds),
    ("bare download to disk", "s", |one| one.copy_seconds),
    ("then the follower", "s", |one| one.follower_seconds),
];

/// `rows` ascend by size.
pub(super) fn record(rows: &[Row], report: &mut Report) {
    for row in rows {
        let mut records = report.row("States in a store", size_in_words(row.state_bytes), "");
        records.measures(std::slice::from_ref(row), &MEASURES);
        records.samples("failover", "ms", row.failover_ms.iter().copied());
        records.samples("fetched by a rebirth", "MiB", row.rebirths(|one| one.bytes as f64 / MIB));
        records.measures(&row.reborn, &REBIRTH_TIMES);
        let (axis, size) = (Axis::Logarithmic("MiB of state"), row.state_bytes as f64 / MIB);
        for (line, _, time) in REBIRTH_TIMES {
            report.plot("rebirth, s", axis, line, [(size, median(row.rebirths(time)))]);
        }
        report.plot("peak memory, MiB", axis, "any node", [(size, row.node_peak_mib())]);
        report.plot("peak memory, MiB", axis, "ZooKeeper", [(size, row.usage.zookeeper_resident_mib as f64)]);
    }
    compare(rows, report);
    report.detail("measurements", rows);
}

/// Fixed costs dominate a small state, so it is only the baseline for failover.
fn compare(rows: &[Row], report: &mut Report) {
    let baseline = rows.iter().find(|row| row.is_small()).map_or(f64::NAN, |row| median(row.failover_ms.clone()));
    let mut smaller = None::<&Row>;
    for row in rows.iter().filter(|row| !row.is_small()) {
        let mut add = |what: &str, samples: Vec<f64>, goal: Option<f64>| {
            report.ratio(format!("{}: {what}", size_in_words(row.state_bytes)), samples, goal.map(AtMost));
        };
        let lost = row.verified_keys.map(|verified| (row.keys - verified) as f64);
        add("keys lost or wrong after both disks were deleted", lost.to_vec(), Some(0.0));
        add("peak rss of any node process, MiB", vec![row.node_peak_mib()], Some(NODE_MIB_MAX));
        add("bytes uploaded per byte written", vec![row.writes.uploaded_per_byte()], Some(UPLOADS_MAX));
        let failovers = row.failover_ms.iter().map(|millis| millis / baseline).collect();
        add("failover / that of the small state", failovers, Some(FAILOVERS_MAX));
        add("rebirth / bare download", row.rebirths(|one| one.seconds / one.download_seconds), Some(DOWNLOADS_MAX));
        add("rebirth / bare download to disk", row.rebirths(|one| one.seconds / one.copy_seconds), None);
        if let Some(smaller) = smaller.replace(row) {
            let per_byte = |one: &Reborn| one.seconds / one.bytes as f64;
            let theirs = median(smaller.rebirths(per_byte));
            let what = format!("rebirth per byte fetched / that of {}", size_in_words(smaller.state_bytes));
            add(&what, row.rebirths(|one| per_byte(one) / theirs), Some(LINEAR_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_target_gets_a_verdict_and_one_large_process_misses_the_memory_target() {
        let row = |mib: u64, failover: f64, seconds: f64| Row {
            state_bytes: mib << 20,
            writes: Writes {
                fill: Written { bytes: 10, ..Written::default() },
                uploaded_bytes: 25,
                ..Writes::default()
            },
            failover_ms: vec![failover],
            reborn: vec![Reborn {
                bytes: mib,
                seconds,
                download_seconds: mib as f64,
                copy_seconds: 1.0,
                ..Reborn::default()
            }],
            node_peaks_mib: vec![100, 100, mib],
            ..Row::default()
        };
        let mut report = Report::default();
        record(&[row(1, 10.0, 9.0), row(512, 15.0, 1024.0), row(2048, 16.0, 6144.0)], &mut report);
        let found: Vec<_> =
            report.ratios.iter().filter(|ratio| ratio.is_missed()).map(|ratio| &ratio.name[..]).collect();
        let goals = report.ratios.iter().filter(|ratio| ratio.bound.is_some()).count();
        let missed = [
            "2 GiB: peak rss of any node process, MiB",
            "2 GiB: failover / that of the small state",
            "2 GiB: rebirth / bare download",
            "2 GiB: rebirth per byte fetched / that of 512 MiB",
        ];
        assert_eq!((found, goals), (missed.to_vec(), 11));
    }
}
