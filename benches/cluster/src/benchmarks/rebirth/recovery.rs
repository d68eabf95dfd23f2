//! Rebirth from a log or a snapshot of a given size, compared with a bare reader of the same znodes.

use std::path::Path;
use std::str::FromStr;

use anyhow::{Result, ensure};
use bequest::Limits;
use bequest::limits::default_limits;
use bequest_harness::client::Succession;
use serde::Serialize;

use super::time_rebirth;
use crate::cost::Cost;
use crate::deployment::Deployment;
use crate::deployment::nodes::Nodes;
use crate::deployment::warm_up::{self, Compilers};
use crate::load::bare::Entrances;
use crate::load::values::SMALL_BYTES;
use crate::load::{self, reader};
use crate::options::{size, size_in_words};
use crate::report::{Axis, Bound, MIB, Measure, Report, median, millis};
use crate::wait::poll;

const CLUSTER: &str = "rebirth";
/// The allowance for starting processes, opening sessions and the first write.
const FIXED_MS: f64 = 150.0;
const VALUE_BYTES: usize = 4096;
const TAIL_KEYS: u64 = 4096;
const FILL_IN_FLIGHT: usize = 64;
/// Writes between two checks for a snapshot.
const OVERWRITES: u64 = 256;
/// A snapshot is taken at just over a quarter of the WAL's limit. A limit of this many tails therefore prevents one.
const LIMIT_IN_TAILS: u64 = 4;
const WAL_BYTES_MIN: u64 = 6 << 20;
const TAIL_BYTES_MAX: u64 = 512 << 20;
const ENTRIES_MAX: u64 = 1_000_000;
/// After 32 terms a group may take a snapshot, which would replace the tail.
const WARM_UP_REBIRTHS_MAX: usize = 12;

const MEASURES: [Measure<Reborn>; 10] = [
    ("bequest", "ms", |one| one.ours),
    ("bare reader", "ms", |one| one.bare),
    ("fetched", "MiB", |one| one.bytes as f64 / MIB),
    ("znodes", "", |one| one.znodes as f64),
    ("seal", "ms", |one| one.succession.seal_us as f64 / 1e3),
    ("read", "ms", |one| one.succession.read_us as f64 / 1e3),
    ("replay", "ms", |one| one.succession.replay_us as f64 / 1e3),
    ("commit", "ms", |one| one.succession.stand_us as f64 / 1e3),
    ("CPU", "ms", |one| one.cost.busy_seconds * 1e3),
    ("bare reader's CPU", "ms", |one| one.bare_cost.busy_seconds * 1e3),
];

/// The log after the last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Tail {
    /// Small sequential writes, each in its own segment.
    Entries(u64),
    /// Concurrent writes, which fill their segments.
    Bytes(u64),
}

impl FromStr for Tail {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let tail = match text.parse() {
            Ok(count) => (1..=ENTRIES_MAX).contains(&count).then_some(Self::Entries(count)),
            Err(_) => size(text).ok().filter(|bytes| (1..=TAIL_BYTES_MAX).contains(bytes)).map(Self::Bytes),
        };
        let mib_max = TAIL_BYTES_MAX >> 20;
        tail.ok_or_else(|| {
            format!("expected a number of entries up to {ENTRIES_MAX}, or bytes like 16MiB up to {mib_max} MiB")
        })
    }
}

/// What the nodes recover from.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Source {
    Tail(Tail),
    Snapshot(u64),
}

impl Source {
    pub(super) fn title(self) -> String {
        match self {
            Self::Tail(Tail::Entries(count)) => format!("tail of {count} entries"),
            Self::Tail(Tail::Bytes(bytes)) => format!("tail of {}", size_in_words(bytes)),
            Self::Snapshot(bytes) => format!("snapshot of {}", size_in_words(bytes)),
        }
    }

    fn limits(self) -> Limits {
        let mut limits = default_limits();
        match self {
            Self::Tail(Tail::Entries(count)) => limits.wal_segments = limits.wal_segments.max(count * LIMIT_IN_TAILS),
            Self::Tail(Tail::Bytes(bytes)) => limits.wal_bytes = limits.wal_bytes.max(bytes * LIMIT_IN_TAILS),
            Self::Snapshot(bytes) => limits.wal_bytes = WAL_BYTES_MIN.max(bytes / 2),
        }
        limits
    }

    /// Launches the nodes, and writes until ZooKeeper holds this source.
    async fn prepare(self, nodes: &mut Nodes) -> Result<()> {
        if matches!(self, Self::Tail(_)) {
            nodes.add_options(&["--early-snapshots", "false"]);
        }
        nodes.launch(self.limits(), &[]).await?;
        let values = |bytes: u64| (bytes / VALUE_BYTES as u64).max(1);
        let (writes, keys, bytes, in_flight) = match self {
            Self::Tail(Tail::Entries(count)) => (count, count, SMALL_BYTES, 1),
            Self::Tail(Tail::Bytes(bytes)) => (values(bytes), TAIL_KEYS, VALUE_BYTES, FILL_IN_FLIGHT),
            Self::Snapshot(bytes) => (values(bytes), values(bytes), VALUE_BYTES, FILL_IN_FLIGHT),
        };
        let client = nodes.leader_client(keys).await?;
        load::fill(&client, 0..writes, bytes, in_flight).await?;
        if matches!(self, Self::Tail(_)) {
            return Ok(());
        }
        let (filled, mut next) = (nodes.leader_status().await?.applied, 0);
        let is_covered = async || {
            if nodes.leader_status().await?.snapshot >= filled {
                return Ok(Some(()));
            }
            next += OVERWRITES;
            load::fill(&client, next - OVERWRITES..next, bytes, OVERWRITES as usize).await.map(|()| None)
        };
        poll("a snapshot of the whole state", nodes.timeout, is_covered).await
    }
}

/// One rebirth and one bare read.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Reborn {
    /// Milliseconds from the start of both processes to the first acknowledged write.
    ours: f64,
    /// The reader's milliseconds.
    bare: f64,
    cost: Cost,
    bare_cost: Cost,
    /// What the reader fetched.
    bytes: u64,
    znodes: usize,
    /// As the leader reports it.
    succession: Succession,
}

/// All rebirths from one source.
#[derive(Debug, Serialize)]
pub(super) struct Series {
    load: Source,
    reborn: Vec<Reborn>,
}

pub(super) async fn measure(
    deployment: &Deployment<'_>,
    program: &Path,
    source: Source,
    repeat: usize,
) -> Result<Series> {
    let ensemble = deployment.zookeeper(1, warm_up::LIMIT).await?;
    let mut nodes = deployment.nodes(CLUSTER, &ensemble, program)?;
    nodes.timeout *= 3;
    source.prepare(&mut nodes).await?;
    let entrances = Entrances::to(ensemble.servers()).await?;
    let place = format!("{}/{CLUSTER}", entrances.joined());
    if !deployment.run.common.quick {
        let (mut compilers, mut count) = (Compilers::watch(ensemble.servers(), warm_up::LIMIT), 0);
        while count < WARM_UP_REBIRTHS_MAX && compilers.are_busy() {
            compare(&mut nodes, &place, source, true).await?;
            compare(&mut nodes, &place, source, false).await?;
            count += 2;
        }
        println!("warm-up: {count} rebirths in {compilers}");
    }
    let mut reborn = Vec::new();
    for repetition in 0..repeat {
        let one = compare(&mut nodes, &place, source, repetition % 2 == 0).await?;
        println!("{:>12.1} ms, bare reader {:>10.1} ms", one.ours, one.bare);
        reborn.push(one);
    }
    Ok(Series { load: source, reborn })
}

/// The bare reader connects to `place`.
async fn compare(nodes: &mut Nodes, place: &str, source: Source, ours_first: bool) -> Result<Reborn> {
    let mut one = Reborn::default();
    for is_ours in [ours_first, !ours_first] {
        if is_ours {
            (one.ours, one.cost) = time_rebirth(nodes).await?;
            one.succession = nodes.leader_status().await?.succession;
            continue;
        }
        // A live leader could take another snapshot, and delete what the reader has listed.
        nodes.cluster.kill().await?;
        let together = if matches!(source, Source::Tail(Tail::Entries(_))) { reader::TOGETHER } else { 1 };
        let before = Cost::so_far();
        let fetched = reader::fetch(place, together).await?;
        one.bare_cost = Cost::so_far().since(before);
        (one.bare, one.bytes, one.znodes) = (millis(fetched.took), fetched.bytes, fetched.znodes);
        ensure!(
            !(fetched.has_snapshot && matches!(source, Source::Tail(_))),
            "a snapshot has replaced the tail: lower --repeat"
        );
    }
    Ok(one)
}

impl Series {
    pub(super) fn record(&self, report: &mut Report) {
        let (title, each) = (self.load.title(), |figure: fn(&Reborn) -> f64| self.reborn.iter().map(figure));
        report.row("Rebirth", &title, "").measures(&self.reborn, &MEASURES);
        let (chart, unit, size) = match self.load {
            Source::Tail(Tail::Entries(count)) => ("rebirth from small segments, ms", "segments", count as f64),
            Source::Tail(Tail::Bytes(bytes)) => ("rebirth from full segments, ms", "MiB", bytes as f64 / MIB),
            Source::Snapshot(bytes) => ("rebirth from a snapshot, ms", "MiB", bytes as f64 / MIB),
        };
        for (line, _, time) in &MEASURES[..2] {
            report.plot(chart, Axis::Logarithmic(unit), line, [(size, median(each(*time)))]);
        }
        let name = format!("{title}: (bequest - {FIXED_MS} ms) / bare reader");
        report.ratio(name, each(|one| (one.ours - FIXED_MS).max(0.0) / one.bare), Some(Bound::AtMost(1.3)));
        report.ratio(format!("{title}: bequest / bare reader"), each(|one| one.ours / one.bare), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_a_number_of_entries_or_a_size() {
        assert_eq!(["1", "16MiB"].map(str::parse), [Ok(Tail::Entries(1)), Ok(Tail::Bytes(16 << 20))]);
        for wrong in ["0", "", "-1", "1000000000", "600MiB", "1TiB", "x"] {
            let error = wrong.parse::<Tail>().expect_err(wrong);
            assert!(error.contains("expected a number of entries"), "{error}");
        }
    }

    #[test]
    fn a_tail_is_too_short_for_a_snapshot_and_a_state_is_not() {
        let bytes = 256 << 20;
        assert!(Source::Tail(Tail::Bytes(bytes)).limits().wal_bytes * 4 / 15 > bytes);
        assert!(Source::Tail(Tail::Entries(90_000)).limits().wal_segments * 4 / 15 > 90_000);
        assert!(Source::Snapshot(bytes).limits().wal_bytes * 4 / 15 < bytes);
    }

    #[test]
    fn the_goal_allows_a_fixed_time_beyond_the_reader() {
        let (mut report, reborn) = (Report::default(), vec![Reborn { ours: 280.0, bare: 100.0, ..Reborn::default() }]);
        Series { load: Source::Tail(Tail::Entries(1)), reborn }.record(&mut report);
        assert_eq!(report.verdicts(), ["1.30 met: at most 1.3", "2.80 -"]);
    }
}
