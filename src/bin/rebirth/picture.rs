//! The run as one image that needs no page around it. The README shows one.

use bequest_harness::report::{Anchor, Timeline};

use super::clock::Moment;
use super::journal::Journal;
use super::summary::{Summary, ms};

const RATE_HEIGHT: f64 = 110.0;
const ROW: f64 = 24.0;
const MARGIN: f64 = 24.0;
const HEADER: f64 = 56.0;

/// The image paints its own background, so it is readable even if the page's theme is not the system's.
const STYLE: &str = "
svg { overflow: visible; color: #1f2328 }
text { font: 16px system-ui, sans-serif; fill: currentColor }
rect, circle, polygon { fill: currentColor }
polyline { fill: none; stroke: currentColor }
.paper { color: #fff } .grid { color: #e4e8ec } .series0 { color: #4c8ddb } .outage { color: #cf222e }
@media (prefers-color-scheme: dark) {
  svg { color: #e6edf3 }
  .paper { color: #0d1117 } .grid { color: #262c36 } .series0 { color: #3b78c4 } .outage { color: #ff7b72 }
}
";

/// Renders the write rate, and below it one row per outage. `acks` are the times of acknowledged writes, ascending.
pub(crate) fn svg(summary: &Summary, journal: &Journal, acks: &[Moment]) -> String {
    let end = acks.last().copied().max(journal.outages().map(|outage| outage.to).max()).unwrap_or_default();
    let axis = Timeline::new(end.seconds());
    let rows_end = RATE_HEIGHT + (journal.outages().count() + 1) as f64 * ROW;
    let mut chart = axis.chart(rows_end, RATE_HEIGHT, acks.iter().map(|ack| ack.seconds()));

    chart.label((0.0, -26.0), Anchor::Start, "Acknowledged writes per second, and the downtime after each fault");
    let totals = &summary.totals;
    let verdict = format!("{} writes, {} lost, {} stale reads", totals.acked, totals.lost, totals.stale);
    let verdict = if summary.succeeded() { verdict } else { format!("FAILED: {verdict}") };
    chart.label((Timeline::WIDTH, -26.0), Anchor::End, &verdict);

    for (row, outage) in (1..).zip(journal.outages()) {
        let y = RATE_HEIGHT + f64::from(row) * ROW;
        let [from, to] = [outage.from, outage.to].map(|moment| axis.x(moment.seconds()));
        let width = (to - from).max(3.0);
        chart.line("outage", [(from, 0.0), (from, RATE_HEIGHT + 8.0)]);
        chart.rect("outage", (from, y - 7.0), (width, 14.0), "");
        let fault = outage.kind.split_once(": ").map_or(outage.kind, |(_step, fault)| fault);
        let label = format!("{fault}: {:.0} ms", ms(outage.downtime()));
        if from > Timeline::WIDTH / 2.0 {
            chart.label((from - 8.0, y + 5.0), Anchor::End, &label);
        } else {
            chart.label((from + width + 8.0, y + 5.0), Anchor::Start, &label);
        }
    }

    let chart_height = rows_end + 20.0;
    let width = Timeline::WIDTH + 2.0 * MARGIN;
    let height = HEADER + chart_height + MARGIN / 2.0;
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}"><style>{STYLE}</style>
<rect class="paper" width="{width}" height="{height}" rx="8"/>
<svg x="{MARGIN}" y="{HEADER}" width="{}" height="{chart_height}">{}</svg></svg>
"#,
        Timeline::WIDTH,
        chart.finish()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::journal::Outage;
    use crate::ledger::Ledger;
    use crate::options::Step;

    #[test]
    fn the_picture_names_each_fault_with_its_downtime_and_admits_a_failure() {
        let clock = Clock::start();
        let mut journal = Journal::new(clock, crate::journal::Verbosity::Silent);
        journal.begin(1, Step::F);
        let (from, to) = (Moment(1_000_000), Moment(51_000_000));
        journal.step().outages.push(Outage {
            kind: "f: <disks> deleted",
            fault: from,
            from,
            to,
            succession: None,
            recovered: None,
        });
        journal.end(Some("not served".to_owned()));
        let svg = svg(&Summary::new(&journal, &Ledger::new(clock, 1, 1), 1, 7), &journal, &[from, to]);
        assert!(svg.contains(">&lt;disks&gt; deleted: 50 ms<") && svg.contains(">FAILED: 0 writes"), "{svg}");
    }
}
