//! The demo's HTML report.

use bequest_harness::report::{Anchor, Html, Svg, Timeline};

use super::clock::Moment;
use super::journal::Journal;
use super::summary::{Row, Summary, ms};

/// Renders the report. `acks` are the times of acknowledged writes, ascending.
pub(crate) fn html(summary: &Summary, journal: &Journal, acks: &[Moment]) -> String {
    let title = if summary.succeeded() { "rebirth: nothing lost" } else { "rebirth: FAILED" };
    let rows = summary.rows.iter().map(|Row { kind, count, median_ms, worst_ms }| {
        [kind.clone(), count.to_string(), format!("{median_ms:.1}"), format!("{worst_ms:.1}")]
    });
    Html::default()
        .title(Html::verdict(summary.succeeded(), title))
        .lines([summary.last_line(), summary.rebirth_line(), format!("seed={}", summary.seed)])
        .append(failures(summary))
        .heading("Acknowledged writes over time")
        .append(timeline(journal, acks))
        .heading("Downtime by fault")
        .paragraph("Downtime is the longest gap between two acknowledged writes around a fault, over all clients.")
        .append(distribution(&summary.rows, journal))
        .table(&["fault", "count", "median ms", "worst ms"], rows)
        .heading("Event log")
        .lines(journal.events.iter().map(|event| format!("{:>8.2} s  {}", event.at.seconds(), event.what)))
        .page(title)
}

fn failures(summary: &Summary) -> Html {
    if summary.succeeded() {
        return Html::default();
    }
    let violations = summary.violations.iter().map(|found| format!("{:.2} s: {}", found.at.seconds(), found.what));
    Html::default().heading(Html::verdict(false, "Failures")).list(summary.failures.iter().cloned().chain(violations))
}

/// The write rate, with each outage marked by its step's letter.
fn timeline(journal: &Journal, acks: &[Moment]) -> Html {
    const HEIGHT: f64 = 200.0;
    let end = acks.last().copied().max(journal.events.last().map(|event| event.at)).unwrap_or_default();
    let axis = Timeline::new(end.seconds());
    let mut svg = axis.chart(HEIGHT + 24.0, HEIGHT, acks.iter().map(|ack| ack.seconds()));
    for outage in journal.outages() {
        let [from, to, fault] = [outage.from, outage.to, outage.fault].map(|moment| axis.x(moment.seconds()));
        let tooltip = format!("{}: {:.1} ms", outage.kind, ms(outage.downtime()));
        svg.rect("outage", (from, 0.0), ((to - from).max(1.0), HEIGHT), &tooltip);
        svg.line("fault", [(fault, HEIGHT), (fault, HEIGHT + 8.0)]);
        svg.label((fault, HEIGHT + 20.0), Anchor::Middle, outage.kind.get(..1).unwrap_or_default());
    }
    svg.finish()
}

/// One row per fault and one dot per outage, on a logarithmic scale clamped to 1 ms..100 s.
fn distribution(rows: &[Row], journal: &Journal) -> Html {
    const ROW: f64 = 26.0;
    const NAMES: f64 = 260.0;
    const DECADES: f64 = 5.0;
    let x = |ms: f64| NAMES + (ms.max(1.0).log10() / DECADES).min(1.0) * (Timeline::WIDTH - NAMES - 20.0);
    let height = rows.len() as f64 * ROW;
    let mut svg = Svg::new(Timeline::WIDTH, height + 24.0);
    for (ms, label) in [(1.0, "1 ms"), (1e1, "10 ms"), (1e2, "100 ms"), (1e3, "1 s"), (1e4, "10 s"), (1e5, "100 s")] {
        svg.line("grid", [(x(ms), 0.0), (x(ms), height)]);
        svg.label((x(ms), height + 16.0), Anchor::Middle, label);
    }
    for (index, row) in rows.iter().enumerate() {
        let y = (index as f64 + 0.5) * ROW;
        svg.label((0.0, y + 4.0), Anchor::Start, &row.kind);
        for outage in journal.outages().filter(|outage| outage.kind == row.kind) {
            let downtime = ms(outage.downtime());
            svg.dot("sample", (x(downtime), y), 5.0, &format!("{downtime:.1} ms"));
        }
        svg.line("median", [(x(row.median_ms), y - 9.0), (x(row.median_ms), y + 9.0)]);
    }
    svg.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::journal::Outage;
    use crate::ledger::Ledger;
    use crate::options::Step;

    #[test]
    fn the_report_needs_nothing_from_elsewhere_and_shows_every_outage() {
        let clock = Clock::start();
        let mut journal = Journal::new(clock, crate::journal::Verbosity::Silent);
        journal.begin(1, Step::F);
        let kind = "f: both <disks> deleted";
        let (from, to) = (Moment(1_000_000), Moment(51_000_000));
        journal.step().outages.push(Outage { kind, fault: from, from, to, succession: None, recovered: None });
        journal.end(None);
        let summary = Summary::new(&journal, &Ledger::new(clock, 1, 1), 1, 7);
        let html = html(&summary, &journal, &[from, to]);
        assert!(html.contains("f: both &lt;disks&gt; deleted: 50.0 ms"), "{html}");
        assert!(html.contains(&summary.last_line()), "{html}");
        for outside in ["http:", "https:", "src=", "<script", "@import"] {
            assert!(!html.contains(outside), "the report reaches outside by {outside}");
        }
    }
}
