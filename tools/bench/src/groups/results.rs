//! What `groups` tells.

use bequest_harness::report::{plot, Html, Line};
use bequest_harness::stats::{percentile, Spread};

use super::{Row, Run, Spreading};
use crate::results::{told, Bound, Ratio};

pub(super) fn ratios(rows: &[Row]) -> Vec<Ratio> {
    let mut ratios = Vec::new();
    let one = rows.iter().find(|row| row.groups == 1);
    for row in rows {
        let name = |what: &str| format!("{} groups: {what}", row.groups);
        let mut add = |what: &str, spread: Option<Spread>, bound: Option<Bound>| {
            ratios.extend(spread.map(|spread| Ratio { name: name(what), spread, bound }));
        };
        add("idle writes to ZooKeeper per second", row.spread(|run| run.idle_writes), Some(Bound::AtMost(1.0)));
        add("ms until all serve after a death", row.spread(|run| run.all_serve), Some(Bound::AtMost(2000.0)));
        let of = |figure: fn(Spreading) -> f64| Spread::of(row.runs.iter().filter_map(|run| run.spreading).map(figure));
        add("idle failover without spreading, ms", of(|times| times.without_ms), None);
        add("idle failover with spreading, ms", of(|times| times.with_ms), None);
        let goal = (row.groups >= 1000).then_some(Bound::AtMost(0.6));
        add("idle failover, with / without spreading", of(|times| times.with_ms / times.without_ms), goal);
        if let Some(one) = one.filter(|one| one.groups != row.groups) {
            let mut beside = |own: usize, of_one: usize, bound: Option<Bound>| {
                let rate = |run: &Run, load: usize| run.loads[load].measured.per_second();
                let pairs = row.runs.iter().zip(&one.runs).map(|(run, one)| rate(run, own) / rate(one, of_one));
                let (own, of_one) = (row.in_flight()[own], one.in_flight()[of_one]);
                let what = format!("writes per second, {own} in flight / those of one group, {of_one} in flight");
                add(&what, Spread::of(pairs), bound);
            };
            // Each at its best: that is what there is to choose between.
            beside(row.best_load(), one.best_load(), Some(Bound::AtLeast(0.8)));
            (0..row.in_flight().len()).for_each(|load| beside(load, load, None));
        }
    }
    ratios
}

const HEAD: [&str; 11] = [
    "groups",
    "start s",
    "idle writes/s",
    "idle cpu % (leader follower ZooKeeper)",
    "in flight",
    "writes/s",
    "p50 ms",
    "p99 ms",
    "load cpu %",
    "rss MiB (leader follower ZooKeeper)",
    "all serve after ms",
];

/// Those of each load.
fn cells(row: &Row) -> Vec<Vec<String>> {
    row.in_flight().into_iter().enumerate().map(|(at, in_flight)| cells_of_load(row, at, in_flight)).collect()
}

fn cells_of_load(row: &Row, load: usize, in_flight: usize) -> Vec<String> {
    let three = |figure: &dyn Fn(&Run, usize) -> f64, digits: usize| {
        let medians = (0..3).map(|at| row.spread(|run| figure(run, at)).map_or(f64::NAN, |spread| spread.median));
        medians.map(|median| format!("{median:.digits$}")).collect::<Vec<_>>().join(" ")
    };
    vec![
        row.groups.to_string(),
        told(row.spread(|run| run.start), 1),
        told(row.spread(|run| run.idle_writes), 2),
        three(&|run, at| run.idle_cpu[at], 1),
        in_flight.to_string(),
        told(row.spread(|run| run.loads[load].measured.per_second()), 0),
        told(row.spread(|run| run.loads[load].measured.millis(0.5)), 2),
        told(row.spread(|run| run.loads[load].measured.millis(0.99)), 2),
        three(&|run, at| run.loads[load].cpu[at], 0),
        three(&|run, at| run.loads[load].resident[at] as f64, 0),
        told(row.spread(|run| run.all_serve), 0),
    ]
}

type Figure = fn(&Run) -> f64;

const IDLE: [(&str, Figure); 10] = [
    ("leader rss, KiB", |run| run.idle.resident_kib[0] as f64),
    ("follower rss, KiB", |run| run.idle.resident_kib[1] as f64),
    ("leader cpu, us per second", |run| run.idle_cpu[0] * 1e4),
    ("follower cpu, us per second", |run| run.idle_cpu[1] * 1e4),
    ("ZooKeeper cpu, us per second", |run| run.idle_cpu[2] * 1e4),
    ("ZooKeeper znodes", |run| run.idle.znodes),
    ("ZooKeeper data, bytes", |run| run.idle.data_bytes),
    ("ZooKeeper heap after GC, bytes", |run| run.idle.heap_bytes.map_or(f64::NAN, |bytes| bytes as f64)),
    ("ZooKeeper watches", |run| run.idle.watches),
    ("ZooKeeper requests per second", |run| run.idle.requests_per_second),
];

/// The head, then a line for each idle figure: its median for each number of groups, and the cost of one more group.
fn idle_table(rows: &[Row]) -> Vec<Vec<String>> {
    let counts = rows.iter().map(|row| format!("{} groups", row.groups));
    let head = ["idle".to_owned()].into_iter().chain(counts).chain(["per group".to_owned()]).collect();
    let cell =
        |number: Option<f64>, digits: usize| number.map_or("-".to_owned(), |number| format!("{number:.digits$}"));
    let lines = IDLE.map(|(name, figure)| {
        let median = |row: &Row| row.spread(figure).map(|spread| spread.median);
        let per_group = match rows {
            [few, .., many] => median(many).zip(median(few)).map(|(a, b)| (a - b) / (many.groups - few.groups) as f64),
            _ => None,
        };
        let medians = rows.iter().map(|row| cell(median(row), 1));
        [name.to_owned()].into_iter().chain(medians).chain([cell(per_group, 3)]).collect()
    });
    [head].into_iter().chain(lines).collect()
}

fn refusals(rows: &[Row]) -> Vec<String> {
    let runs = rows.iter().flat_map(|row| row.runs.iter().map(move |run| (row.groups, run)));
    let loads = runs.flat_map(|(groups, run)| run.loads.iter().map(move |load| (groups, &load.measured)));
    let told = loads.flat_map(|(groups, load)| {
        load.errors.iter().map(move |(error, times)| format!("{groups} groups: {times} times: {error}"))
    });
    told.collect()
}

pub(super) fn text(rows: &[Row]) -> String {
    let mut text = String::new();
    for cells in rows.iter().flat_map(cells) {
        text += &HEAD.iter().zip(cells).map(|(name, cell)| format!("{name:<42}{cell}\n")).collect::<String>();
        text.push('\n');
    }
    for cells in idle_table(rows) {
        let columns: Vec<_> = cells[1..].iter().map(|cell| format!("{cell:>14}")).collect();
        text += &format!("{:<32}{}\n", cells[0], columns.concat());
    }
    refusals(rows).iter().for_each(|line| text += &format!("{line}\n"));
    text
}

pub(super) fn html(rows: &[Row]) -> Html {
    let marks: Vec<(f64, String)> =
        rows.iter().map(|row| ((row.groups as f64).log2(), row.groups.to_string())).collect();
    let of = |figure: &dyn Fn(&Run) -> f64| -> Vec<(f64, f64)> {
        let medians = rows.iter().filter_map(|row| Some(((row.groups as f64).log2(), row.spread(figure)?.median)));
        medians.collect()
    };
    let line = |name: &str, figure: &dyn Fn(&Run) -> f64| -> Line { (name.to_owned(), of(figure)) };
    let in_flight = rows.first().map(Row::in_flight).unwrap_or_default();
    // The most that was in flight.
    let resident = |run: &Run| run.loads.last().map_or([0; 3], |load| load.resident);
    let plots = [
        plot(
            "throughput",
            "writes per second over groups",
            &marks,
            &in_flight
                .iter()
                .enumerate()
                .map(|(at, in_flight)| {
                    line(&format!("{in_flight} in flight"), &|run| run.loads[at].measured.per_second())
                })
                .collect::<Vec<_>>(),
        ),
        plot(
            "failover",
            "milliseconds over groups",
            &marks,
            &[
                line("first serves", &|run| run.served.first().copied().unwrap_or(f64::NAN)),
                line("half serve", &|run| percentile(run.served.iter().copied(), 0.5).unwrap_or(f64::NAN)),
                line("all serve", &|run| run.all_serve),
            ],
        ),
        plot(
            "memory",
            "MiB over groups",
            &marks,
            &[
                line("leader", &|run| resident(run)[0] as f64),
                line("follower", &|run| resident(run)[1] as f64),
                line("ZooKeeper", &|run| resident(run)[2] as f64),
            ],
        ),
    ];
    let idle = idle_table(rows);
    Html::default()
        .heading("Groups")
        .table(&HEAD, rows.iter().flat_map(cells))
        .table(&idle[0].iter().map(String::as_str).collect::<Vec<_>>(), &idle[1..])
        .plots(plots)
        .table(&["rejected under load"], refusals(rows).into_iter().map(|line| [line]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::{Idle, Load};
    use crate::load::Measured;

    #[test]
    fn many_groups_are_held_against_one() {
        let run = |answered, all_serve| Run {
            start: 1.0,
            idle_writes: 0.0,
            idle_cpu: [1.0; 3],
            idle: Idle { znodes: all_serve * 9.0, ..Idle::default() },
            loads: vec![Load {
                in_flight: 1024,
                measured: Measured { seconds: 1.0, answered, ..Measured::default() },
                ..Load::default()
            }],
            all_serve,
            served: vec![1.0, all_serve],
            spreading: None,
        };
        let rows = [
            Row { groups: 1, runs: vec![run(1000, 9.0), run(500, 9.0)] },
            Row { groups: 10, runs: vec![run(900, 2500.0), run(450, 2500.0)] },
        ];
        let ratios = ratios(&rows);
        let told = |name: &str| {
            let found = ratios.iter().find(|ratio| ratio.name.starts_with(name)).map(Ratio::verdict);
            found.unwrap_or_else(|| panic!("{name}: {ratios:?}"))
        };
        assert_eq!(told("10 groups: writes"), "met: at least 0.8");
        assert_eq!(told("10 groups: ms until"), "missed: at most 2000");
        assert_eq!(told("1 groups: idle"), "met: at most 1");
        let idle = idle_table(&rows);
        assert_eq!(idle[6], ["ZooKeeper znodes", "81.0", "22500.0", "2491.000"]);
        assert_eq!(idle[8], ["ZooKeeper heap after GC, bytes", "-", "-", "-"]);
        assert!(html(&rows).to_string().contains("<svg") && text(&rows).contains("2500"));
    }
}
