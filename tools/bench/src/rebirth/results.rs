//! What `rebirth` tells.

use bequest_harness::client::Succession;
use bequest_harness::report::{plot, Html, Line};
use bequest_harness::stats::Spread;
use serde::Serialize;

use super::aged::{self, Aged};
use super::{Load, Tail, FIXED_MS};
use crate::cost::Cost;
use crate::memory::GROWTH_MAX;
use crate::results::{told, Bound, Ratio};
use crate::steady::Steady;

/// One rebirth, and one bare reader.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Reborn {
    /// Milliseconds from the start of both processes to the first acknowledged write.
    pub(super) ours: f64,
    /// Milliseconds that the bare reader took.
    pub(super) bare: f64,
    /// What the whole machine used meanwhile, for either.
    pub(super) cost: Cost,
    pub(super) bare_cost: Cost,
    /// Bytes that the reader fetched, and znodes.
    pub(super) bytes: u64,
    pub(super) znodes: usize,
    /// By the leader's own account.
    pub(super) succession: Succession,
}

/// All rebirths from the same.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    pub(super) load: Load,
    pub(super) reborn: Vec<Reborn>,
}

impl Row {
    fn spread(&self, figure: impl Fn(&Reborn) -> f64) -> Option<Spread> {
        Spread::of(self.reborn.iter().map(figure))
    }

    fn median(&self, figure: impl Fn(&Reborn) -> f64) -> f64 {
        self.spread(figure).map_or(f64::NAN, |spread| spread.median)
    }

    fn mebibytes(&self) -> f64 {
        mebibytes(self.median(|one| one.bytes as f64) as u64)
    }
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

pub(super) fn ratios(rows: &[Row], aged: &[Aged], steadies: &[Steady]) -> Vec<Ratio> {
    let mut ratios = Vec::new();
    for row in rows {
        let spread = row.spread(|one| (one.ours - FIXED_MS).max(0.0) / one.bare);
        let name = format!("{}: (bequest - {FIXED_MS} ms) / bare reader", row.load.title());
        ratios.extend(spread.map(|spread| Ratio { name, spread, bound: Some(Bound::AtMost(1.3)) }));
        let name = format!("{}: bequest / bare reader", row.load.title());
        ratios.extend(row.spread(|one| one.ours / one.bare).map(|spread| Ratio { name, spread, bound: None }));
    }
    ratios.extend(aged::ratios(aged));
    for steady in steadies {
        let name = format!("steady, {} MiB of state: busy, percent of attempts", steady.state >> 20);
        let busy = steady.busy_attempts;
        let spread = Spread::single(busy);
        ratios.push(Ratio { name, spread, bound: Some(Bound::AtMost(1.0)) });
        for (who, memory) in ["leader", "follower"].iter().zip(&steady.resident) {
            let name =
                format!("steady, {} MiB of state: most memory of the {who}, second half / first", steady.state >> 20);
            let bound = Some(Bound::AtMost(GROWTH_MAX));
            ratios.extend(Spread::of([memory.growth()]).map(|spread| Ratio { name, spread, bound }));
        }
        let name = format!("steady, {} MiB of state: needless failovers", steady.state >> 20);
        let spread = Spread::single(steady.elections.needless_failovers as f64);
        ratios.push(Ratio { name, spread, bound: Some(Bound::AtMost(0.0)) });
    }
    ratios
}

const HEAD: [&str; 11] = [
    "recovered from",
    "MiB fetched",
    "znodes",
    "bequest ms",
    "bare reader ms",
    "seal ms",
    "read ms",
    "replay ms",
    "commit ms",
    "cpu ms",
    "bare cpu",
];

fn cells(row: &Row) -> Vec<String> {
    let part = |part: fn(&Succession) -> u64| format!("{:.1}", row.median(|one| part(&one.succession) as f64 / 1e3));
    vec![
        row.load.title(),
        format!("{:.2}", row.mebibytes()),
        format!("{:.0}", row.median(|one| one.znodes as f64)),
        told(row.spread(|one| one.ours), 1),
        told(row.spread(|one| one.bare), 1),
        part(|succession| succession.seal_us),
        part(|succession| succession.read_us),
        part(|succession| succession.replay_us),
        part(|succession| succession.stand_us),
        format!("{:.0}", row.median(|one| one.cost.busy_seconds * 1e3)),
        format!("{:.0}", row.median(|one| one.bare_cost.busy_seconds * 1e3)),
    ]
}

/// A line for each figure, with a column for each state.
fn steady_cells(steadies: &[Steady]) -> Vec<Vec<String>> {
    let columns: Vec<_> = steadies.iter().map(Steady::lines).collect();
    let lines = columns.first().map_or(0, Vec::len);
    let line = |at: usize| {
        let name = columns[0][at].0.to_owned();
        [name].into_iter().chain(columns.iter().map(|column| column[at].1.clone())).collect()
    };
    (0..lines).map(line).collect()
}

pub(super) fn text(rows: &[Row], aged: &[Aged], steadies: &[Steady]) -> String {
    let mut text = String::new();
    let mut line = |cells: &[String], widths: &[usize]| {
        for (at, cell) in cells.iter().enumerate() {
            let width = widths[at.min(widths.len() - 1)];
            text += &if at == 0 { format!("{cell:<width$}") } else { format!("  {cell:>width$}") };
        }
        text.push('\n');
    };
    let widths = [24, 11, 8, 26, 26, 9];
    if !rows.is_empty() {
        line(&HEAD.map(str::to_owned), &widths);
        rows.iter().for_each(|row| line(&cells(row), &widths));
    }
    if !aged.is_empty() {
        line(&[String::new()], &[0]);
        aged::cells(aged).iter().for_each(|cells| line(cells, &[52, 30]));
    }
    if !steadies.is_empty() {
        line(&[String::new()], &[0]);
        steady_cells(steadies).iter().for_each(|cells| line(cells, &[52, 30]));
        steadies.iter().flat_map(Steady::refusals).for_each(|refused| line(&[refused], &[0]));
    }
    text
}

// Many small segments and few full ones take their time for different things: no line leads from one to the other.
const SMALL_SEGMENTS: &str = "from a log of small segments";
const FULL_SEGMENTS: &str = "from a log of full segments";
const SNAPSHOT: &str = "from a snapshot";

/// The plot that a rebirth belongs in, and how far to the right.
fn place(load: Load) -> (&'static str, f64) {
    match load {
        Load::Tail(Tail::Entries(count)) => (SMALL_SEGMENTS, count as f64),
        Load::Tail(Tail::Bytes(bytes)) => (FULL_SEGMENTS, mebibytes(bytes)),
        Load::Snapshot(bytes) => (SNAPSHOT, mebibytes(bytes)),
    }
}

pub(super) fn html(rows: &[Row], aged: &[Aged], steadies: &[Steady]) -> Html {
    let mut html = Html::default();
    if !rows.is_empty() {
        let mut plots = Vec::new();
        for (title, unit) in [(SMALL_SEGMENTS, "segments"), (FULL_SEGMENTS, "MiB"), (SNAPSHOT, "MiB")] {
            let of_plot = |row: &&Row| place(row.load).0 == title;
            let mut rows: Vec<(f64, &Row)> = rows.iter().filter(of_plot).map(|row| (place(row.load).1, row)).collect();
            rows.sort_by(|(one, _), (other, _)| one.total_cmp(other));
            let line = |name: &str, figure: fn(&Reborn) -> f64| -> Line {
                (name.to_owned(), rows.iter().map(|(size, row)| (size.log2(), row.median(figure))).collect())
            };
            let lines = [line("bequest", |one| one.ours), line("bare reader", |one| one.bare)];
            let marks: Vec<(f64, String)> = rows.iter().map(|(size, _)| (size.log2(), size.to_string())).collect();
            if !rows.is_empty() {
                plots.push(plot(&format!("rebirth {title}"), &format!("milliseconds over {unit}"), &marks, &lines));
            }
        }
        html = html
            .heading("Rebirth")
            .paragraph("Median (min..max). Phases are medians, as reported by the leader.")
            .table(&HEAD, rows.iter().map(cells))
            .plots(plots);
    }
    if !aged.is_empty() {
        html = html.heading("Rebirth after a long run").table(&["group", "median (min..max)"], aged::cells(aged));
    }
    if !steadies.is_empty() {
        let head: Vec<String> = steadies.iter().map(|steady| format!("{} MiB", steady.state >> 20)).collect();
        let head: Vec<&str> = ["state"].into_iter().chain(head.iter().map(String::as_str)).collect();
        html = html
            .heading("Steady state")
            .paragraph("Small writes at full speed, snapshots included.")
            .table(&head, steady_cells(steadies))
            .plots(Steady::plots(steadies))
            .table(&["rejected"], steadies.iter().flat_map(Steady::refusals).map(|line| [line]));
    }
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_is_left_behind_by_a_fixed_time_at_most() {
        let one = Reborn {
            ours: 280.0,
            bare: 100.0,
            cost: Cost::default(),
            bare_cost: Cost::default(),
            bytes: 1 << 20,
            znodes: 4,
            succession: Succession::default(),
        };
        let rows = [Row { load: Load::Tail(Tail::Entries(1)), reborn: vec![one] }];
        let ratios = ratios(&rows, &[], &[]);
        assert_eq!(ratios[0].spread.median, 1.3);
        assert_eq!(ratios[0].verdict(), "met: at most 1.3");
        let html = html(&rows, &[], &[]).to_string();
        assert!(html.contains("tail of 1 entries") && html.contains("280.0"), "{html}");
    }
}
