//! Renders reports as text and as a self-contained HTML page.

use bequest_harness::report::{Html, Line, nines, plot};
use bequest_harness::stats::Spread;

use super::{Axis, Chart, Record, Report};

/// A table with more measures than this, and fewer rows than measures, gets a line for each measure.
const COLUMNS_MAX: usize = 9;
const TICKS_MAX: usize = 6;

struct Table<'a> {
    title: &'a str,
    /// The first line is the head.
    lines: Vec<Vec<String>>,
}

pub(crate) fn text(report: &Report) -> String {
    let mut lines: Vec<String> = report.failure.iter().chain(&report.about).cloned().collect();
    for table in tables(&report.records) {
        lines.push(format!("\n{}", table.title));
        lines.extend(align(&table.lines));
    }
    lines.extend(report.errors.iter().cloned());
    lines.push("\nsummary: median (min..max)".to_owned());
    let ratios: Vec<_> = report.ratios.iter().map(|ratio| vec![ratio.name.clone(), summary(ratio.spread)]).collect();
    lines.extend(align(&ratios));
    lines.push(format!("\n{}", report.interference.describe()));
    lines.join("\n")
}

/// The overview's table, if the report has one.
pub(crate) fn conclusion(report: &Report) -> Option<String> {
    let table = report.overview.as_ref()?.text();
    Some(Vec::from_iter(warnings(report).chain([table])).join("\n"))
}

/// `origin` describes the build and the machine, which all the reports share.
pub(crate) fn page(title: &str, origin: &[String], reports: &[Report]) -> String {
    reports.iter().map(|report| section(report, origin)).collect::<Html>().page(&format!("bench {title}"))
}

fn section(report: &Report, origin: &[String]) -> Html {
    let mut html = Html::default().title(format!("bench {}", report.name));
    for warning in warnings(report) {
        html = html.paragraph(Html::verdict(false, &warning));
    }
    html = match &report.overview {
        Some(overview) => html.append(overview.html()).append(details(report)).append(ratios(report)),
        None => html.append(ratios(report)).append(details(report)),
    };
    let interference = report.interference.describe();
    html.heading("Method").list(report.about.iter().chain(origin).chain([&interference]))
}

/// The reasons not to trust the figures.
fn warnings(report: &Report) -> impl Iterator<Item = String> + use<> {
    let noise = report.interference.is_unreliable().then(|| report.interference.describe());
    report.failure.clone().into_iter().chain(noise)
}

fn ratios(report: &Report) -> Html {
    let rows = report.ratios.iter().map(|ratio| {
        [Html::from(&ratio.name), summary(ratio.spread).into(), Html::verdict(!ratio.is_missed(), &ratio.verdict())]
    });
    Html::default().heading("Ratios").table(&["ratio or goal", "median (min..max)", ""], rows)
}

fn details(report: &Report) -> Html {
    let mut html = Html::default().plots(report.charts.iter().map(chart));
    for Table { title, lines } in tables(&report.records) {
        html = html.heading(title).table(&lines[0].iter().map(String::as_str).collect::<Vec<_>>(), &lines[1..]);
    }
    html.list(&report.errors)
}

/// Arranges records in tables. Tables, rows and measures keep the order of their first records.
fn tables(records: &[Record]) -> Vec<Table<'_>> {
    let label = |first: &str, second: &str| match (first, second) {
        (only, "") | ("", only) => only.to_owned(),
        _ => format!("{first}, {second}"),
    };
    let row = |record: &Record| label(&record.case, &record.system);
    let measure = |record: &Record| label(&record.measure, record.unit);
    let table = |title| {
        let records: Vec<&Record> = records.iter().filter(|record| record.table == title).collect();
        let mut keys: [&dyn Fn(&Record) -> String; 2] = [&row, &measure];
        let mut labels = keys.map(|key| distinct(records.iter().map(|record| key(record))));
        if labels[1].len() > COLUMNS_MAX.max(labels[0].len()) {
            keys.reverse();
            labels.reverse();
        }
        let cell = |line: &String, column: &String| {
            let record = records.iter().find(|record| keys[0](record) == *line && keys[1](record) == *column);
            record.and_then(|record| cell_text(record)).unwrap_or("-".to_owned())
        };
        let mut lines = vec![[&[String::new()][..], &labels[1]].concat()];
        for line in &labels[0] {
            lines.push([line.clone()].into_iter().chain(labels[1].iter().map(|column| cell(line, column))).collect());
        }
        Table { title, lines }
    };
    distinct(records.iter().map(|record| record.table.as_str())).into_iter().map(table).collect()
}

fn cell_text(record: &Record) -> Option<String> {
    let figures = summary(Spread::of(record.samples.iter().copied())?);
    Some(match &record.remark {
        Some(remark) => format!("{figures}, {remark}"),
        None => figures,
    })
}

pub(super) fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut distinct = Vec::new();
    for item in items {
        if !distinct.contains(&item) {
            distinct.push(item);
        }
    }
    distinct
}

/// The median, and the range unless all samples are equal.
pub(super) fn summary(Spread { median, min, max, .. }: Spread) -> String {
    if min == max { number(median) } else { format!("{} ({}..{})", number(median), number(min), number(max)) }
}

/// Integers are exact. Other numbers keep three significant digits, and at most four decimals.
pub(super) fn number(value: f64) -> String {
    let decimals = if value.fract() == 0.0 { 0.0 } else { (2.0 - value.abs().log10().floor()).clamp(0.0, 4.0) };
    format!("{value:.0$}", decimals as usize)
}

/// Pads the cells so that columns line up: the first on the left, the others on the right.
pub(super) fn align(lines: &[Vec<String>]) -> impl Iterator<Item = String> + '_ {
    let pad = move |(column, cell): (usize, &String)| {
        let width = lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
        match column {
            0 => format!("{cell:<width$}"),
            _ => format!("  {cell:>width$}"),
        }
    };
    lines.iter().map(move |line| line.iter().enumerate().map(pad).collect())
}

fn chart(Chart { title, axis, lines }: &Chart) -> Html {
    let mut ticks: Vec<f64> = lines.iter().flat_map(|(_, points)| points).map(|(x, _)| *x).collect();
    ticks.sort_by(f64::total_cmp);
    ticks.dedup();
    let (name, position): (&str, fn(f64) -> f64) = match axis {
        Axis::Linear(name) => (name, |x| x),
        Axis::Logarithmic(name) => (name, f64::log2),
        Axis::Percentile => ("percentile", nines),
    };
    let ticks: Vec<(f64, String)> = if *axis == Axis::Percentile {
        let shown = [50.0, 90.0, 99.0, 99.9, 99.99].into_iter().filter(|tick| Some(&(tick / 100.0)) <= ticks.last());
        shown.map(|tick| (position(tick / 100.0), tick.to_string())).collect()
    } else {
        ticks.iter().step_by(ticks.len().div_ceil(TICKS_MAX).max(1)).map(|x| (position(*x), number(*x))).collect()
    };
    let place = |(name, points): &Line| (name.clone(), points.iter().map(|(x, y)| (position(*x), *y)).collect());
    plot(title, name, &ticks, &lines.iter().map(place).collect::<Vec<Line>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Bound;

    #[test]
    fn records_become_cells_and_a_wide_table_is_transposed() {
        let mut report = Report::new("test");
        report.row("narrow", "kill", "ours").samples("downtime", "ms", [12.34, 1234.5, 0.012_34]);
        report.row("narrow", "kill", "theirs").value("faults", "", 3.0);
        report.row("narrow", "kill", "theirs").value("absent", "", f64::NAN);
        (0..=COLUMNS_MAX).for_each(|at| report.row("wide", "1 MiB", "").value(&at.to_string(), "s", 1.5));
        let tables = tables(&report.records);
        let narrow =
            [["", "downtime, ms", "faults"], ["kill, ours", "12.3 (0.0123..1234)", "-"], ["kill, theirs", "-", "3"]];
        assert_eq!(tables[0].lines, narrow);
        assert_eq!(tables[1].lines[..2], [["", "1 MiB"], ["0, s", "1.50"]]);
    }

    #[test]
    fn the_page_is_complete_and_self_contained_and_the_text_has_no_goals() {
        let mut report = Report::new("append");
        report.about("seed <7>");
        report.ratio("ours < theirs", [17.0, 18.0, 19.0], Some(Bound::AtLeast(10.0)));
        report.row("table", "", "etcd").errors([(&"a <bad> thing".to_owned(), &7)]);
        report.plot("latency", Axis::Percentile, "ours", [(0.0, 1.0), (0.5, f64::NAN), (0.99, 2.0)]);
        report.plot("rate", Axis::Logarithmic("in flight"), "ours", [(1.0, 5.0), (4096.0, 9.0)]);
        let text = text(&report);
        assert!(text.contains("error: table, etcd: 7 times") && text.contains("18 (17..19)\n"), "{text}");
        let page = page("all", &["a machine".to_owned()], &[report]);
        for part in ["seed &lt;7&gt;", "ours &lt; theirs", "met: at least 10", "&lt;bad&gt;", "4096", "a machine"] {
            assert!(page.contains(part), "{part}: {page}");
        }
        for part in ["http:", "https:", "src=", "<script", "@import", "NaN", "inf\""] {
            assert!(!page.contains(part), "the page has {part}");
        }
    }
}
