//! The tables, plots and verdicts of `store`.

use bequest_harness::report::{plot, Html, Line};
use bequest_harness::stats::Spread;
use serde::Serialize;

use super::contents::Written;
use super::usage::Usage;
use super::SMALL_BYTES;
use crate::options::size_in_words;
use crate::results::{told, Bound, Ratio};

const MIB: f64 = (1 << 20) as f64;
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
        self.state_bytes <= SMALL_BYTES
    }

    fn rebirths(&self, figure: impl Fn(&Reborn) -> f64) -> Option<Spread> {
        Spread::of(self.reborn.iter().map(figure))
    }

    fn failovers(&self) -> Option<Spread> {
        Spread::of(self.failover_ms.iter().copied())
    }

    fn node_peak_mib(&self) -> u64 {
        self.node_peaks_mib.iter().copied().max().unwrap_or(0)
    }

    fn figures(&self) -> Vec<(&'static str, String)> {
        let Self { writes, usage, verified_keys: [on_leader, on_follower], .. } = self;
        let Writes { fill, overwrite, .. } = writes;
        let rate = |written: &Written| written.bytes as f64 / MIB / written.seconds;
        vec![
            ("state", size_in_words(self.state_bytes)),
            ("keys", self.keys.to_string()),
            ("keys verified: leader, follower", format!("{on_leader} {on_follower}")),
            ("MiB/s: fill, overwrite", format!("{:.1} {:.1}", rate(fill), rate(overwrite))),
            ("slowest write, s", format!("{:.2}", fill.longest_seconds.max(overwrite.longest_seconds))),
            ("busy rejections", writes.busy.to_string()),
            ("needless failovers", writes.failovers.to_string()),
            ("last write until idle, s", format!("{:.0}", writes.settle_seconds)),
            ("bytes uploaded per byte written", format!("{:.2}", writes.uploaded_per_byte())),
            ("failover, ms", told(self.failovers(), 1)),
            ("fetched by a rebirth, MiB", told(self.rebirths(|one| one.bytes as f64 / MIB), 0)),
            ("rebirth, s", told(self.rebirths(|one| one.seconds), 2)),
            ("bare download, s", told(self.rebirths(|one| one.download_seconds), 2)),
            ("bare download to disk, s", told(self.rebirths(|one| one.copy_seconds), 2)),
            ("then the follower, s", told(self.rebirths(|one| one.follower_seconds), 2)),
            ("peak rss of any node process, MiB", self.node_peak_mib().to_string()),
            ("ZooKeeper's peak data, MiB", (usage.zookeeper_data_bytes >> 20).to_string()),
            ("ZooKeeper's peak rss, MiB", usage.zookeeper_resident_mib.to_string()),
            ("peak disk use", size_in_words(usage.disk_bytes)),
            ("duration, s", format!("{:.0}", self.seconds)),
        ]
    }
}

/// `rows` ascend by size. Fixed costs dominate a small state, so it is only the baseline for failover.
pub(super) fn ratios(rows: &[Row]) -> Vec<Ratio> {
    let baseline = rows.iter().find(|row| row.is_small()).and_then(Row::failovers);
    let per_byte = |row: &Row| row.rebirths(|one| one.seconds / one.bytes as f64);
    let (mut ratios, mut smaller) = (Vec::new(), None::<&Row>);
    for row in rows.iter().filter(|row| !row.is_small()) {
        let mut add = |what: &str, spread: Option<Spread>, bound: Option<f64>| {
            let name = format!("{}: {what}", size_in_words(row.state_bytes));
            ratios.extend(spread.map(|spread| Ratio { name, spread, bound: bound.map(Bound::AtMost) }));
        };
        let lost = row.verified_keys.map(|verified| (row.keys - verified) as f64);
        add("keys lost or wrong after both disks were deleted", Spread::of(lost), Some(0.0));
        add("peak rss of any node process, MiB", Some(Spread::single(row.node_peak_mib() as f64)), Some(NODE_MIB_MAX));
        add("bytes uploaded per byte written", Some(Spread::single(row.writes.uploaded_per_byte())), Some(UPLOADS_MAX));
        let failovers = row.failovers().zip(baseline).map(|(own, baseline)| own.scaled(1.0 / baseline.median));
        add("failover / that of the small state", failovers, Some(FAILOVERS_MAX));
        add("rebirth / bare download", row.rebirths(|one| one.seconds / one.download_seconds), Some(DOWNLOADS_MAX));
        add("rebirth / bare download to disk", row.rebirths(|one| one.seconds / one.copy_seconds), None);
        if let Some(smaller) = smaller.replace(row) {
            let growth = per_byte(row).zip(per_byte(smaller)).map(|(own, other)| own.scaled(1.0 / other.median));
            let what = format!("rebirth per byte fetched / that of {}", size_in_words(smaller.state_bytes));
            add(&what, growth, Some(LINEAR_MAX));
        }
    }
    ratios
}

/// A line for each figure, with a column for each state.
fn table(rows: &[Row]) -> Vec<Vec<String>> {
    let mut lines: Vec<_> = Row::default().figures().into_iter().map(|(name, _)| vec![name.to_owned()]).collect();
    for row in rows {
        lines.iter_mut().zip(row.figures()).for_each(|(line, (_, cell))| line.push(cell));
    }
    lines
}

pub(super) fn text(rows: &[Row]) -> String {
    let line = |cells: Vec<String>| {
        let columns: Vec<_> = cells[1..].iter().map(|cell| format!("{cell:>26}")).collect();
        format!("{:<36}{}\n", cells[0], columns.concat())
    };
    table(rows).into_iter().map(line).collect()
}

pub(super) fn html(rows: &[Row]) -> Html {
    let place = |row: &Row| (row.state_bytes as f64).log2();
    let marks: Vec<_> = rows.iter().map(|row| (place(row), size_in_words(row.state_bytes))).collect();
    let line = |name: &str, figure: fn(&Row) -> Option<Spread>| -> Line {
        (name.to_owned(), rows.iter().filter_map(|row| Some((place(row), figure(row)?.median))).collect())
    };
    let times = [
        line("bequest", |row| row.rebirths(|one| one.seconds)),
        line("bare download", |row| row.rebirths(|one| one.download_seconds)),
        line("bare download to disk", |row| row.rebirths(|one| one.copy_seconds)),
    ];
    let memory = [
        line("any node", |row| Spread::of([row.node_peak_mib() as f64])),
        line("ZooKeeper", |row| Spread::of([row.usage.zookeeper_resident_mib as f64])),
    ];
    let table = table(rows);
    let head: Vec<_> = table[0].iter().map(String::as_str).collect();
    Html::default().heading("States in a store").paragraph("Median (min..max).").table(&head, &table[1..]).plots([
        plot("rebirth", "seconds over the state", &marks, &times),
        plot("peak memory", "MiB over the state", &marks, &memory),
    ])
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
        let ratios = ratios(&[row(1, 10.0, 9.0), row(512, 15.0, 1024.0), row(2048, 16.0, 6144.0)]);
        let named = |word| {
            ratios
                .iter()
                .filter(|ratio| ratio.verdict().starts_with(word))
                .map(|ratio| &ratio.name[..])
                .collect::<Vec<_>>()
        };
        let missed = [
            "2 GiB: peak rss of any node process, MiB",
            "2 GiB: failover / that of the small state",
            "2 GiB: rebirth / bare download",
            "2 GiB: rebirth per byte fetched / that of 512 MiB",
        ];
        assert_eq!((named("missed"), named("met").len()), (missed.to_vec(), 7));
    }
}
