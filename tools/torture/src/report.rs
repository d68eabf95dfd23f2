//! Renders a run's results as one self-contained HTML file.

use std::collections::BTreeMap;

use bequest_harness::report::{Anchor, Html, Svg, Timeline};
use bequest_harness::stats::Spread;

use super::fault::Kind;
use super::history::{Outcome, Record};
use super::nemesis::{Round, Span};
use super::verdict::Verdict;
use super::world::Event;

const PANEL: f64 = 130.0;
const LANE: f64 = 16.0;

/// The data that the report shows.
#[derive(Debug)]
pub(crate) struct Report<'a> {
    pub(crate) seed: u64,
    pub(crate) last_line: &'a str,
    pub(crate) clean: bool,
    pub(crate) verdict: &'a Verdict,
    pub(crate) failures: &'a [String],
    pub(crate) skipped: &'a [(Kind, String)],
    pub(crate) zookeeper: &'a str,
    pub(crate) security: &'a str,
    pub(crate) records: &'a [Record],
    pub(crate) spans: &'a [Span],
    pub(crate) rounds: &'a [Round],
    pub(crate) events: &'a [Event],
}

impl Report<'_> {
    /// Renders the report.
    pub(crate) fn html(&self) -> String {
        let title = if self.clean { "torture: passed" } else { "torture: FAILED" };
        Html::default()
            .title(Html::verdict(self.clean, title))
            .lines([self.last_line])
            .paragraph(format!("Seed {}. ZooKeeper {}, three servers. {}", self.seed, self.zookeeper, self.recovery()))
            .paragraph(format!("The cluster is {}.", self.security))
            .append(self.checks())
            .heading("Availability, latency and faults")
            .append(self.timeline())
            .list([
                "Top: acknowledged writes per second; red where there were none.",
                "Middle: median (line) and maximum (bars) write latency.",
                "Bottom: faults. Hover over one to see its name.",
            ])
            .heading("Faults")
            .append(self.faults())
            .heading("Event log")
            .lines(self.events.iter().map(|event| format!("{:>8.2} s  {}", event.at.seconds(), event.what)))
            .page(title)
    }

    fn recovery(&self) -> String {
        let rounds = self.rounds.len();
        match Spread::of(self.rounds.iter().map(|round| round.served.seconds_since(round.faults_ended))) {
            Some(Spread { median, max, .. }) => {
                format!("{rounds} rounds; writes resumed after {median:.1} s (median), {max:.1} s at worst.")
            }
            None => "No rounds.".to_owned(),
        }
    }

    fn checks(&self) -> Html {
        let Verdict { operations, acknowledged, unknown, keys, lost, twice, sums, refuted, .. } = self.verdict;
        let rows = [
            ("requests", operations),
            ("acknowledged writes", acknowledged),
            ("writes of unknown outcome", unknown),
            ("keys checked for linearizability", keys),
            ("keys that failed that check", refuted),
            ("acknowledged writes lost", lost),
            ("writes applied more than once", twice),
            ("sums not conserved", sums),
        ];
        let table =
            Html::default().table(&["check", "count"], rows.map(|(name, count)| [name.to_owned(), count.to_string()]));
        if self.clean {
            return table;
        }
        table.heading(Html::verdict(false, "Failures")).lines(self.failures.iter().chain(&self.verdict.violations))
    }

    fn timeline(&self) -> Html {
        let ends = self.records.iter().map(|record| record.end).chain(self.spans.iter().map(|span| span.to));
        let axis = Timeline::new(ends.max().unwrap_or_default().seconds());
        let writes = self.records.iter().filter(|record| record.outcome == Outcome::Done);
        let lane_y = |index: usize| 2.0 * PANEL + 10.0 + index as f64 * LANE;
        let mut svg = axis.chart(lane_y(Lane::ALL.len()), PANEL, writes.clone().map(|write| write.end.seconds()));
        let mut latencies = vec![Vec::new(); Timeline::BUCKETS];
        for write in writes {
            latencies[axis.bucket(write.end.seconds())].push(write.end.seconds_since(write.start));
        }
        draw_latencies(&mut svg, latencies);
        for (index, lane) in Lane::ALL.into_iter().enumerate() {
            svg.label((0.0, lane_y(index) + 11.0), Anchor::Start, lane.name());
            for span in self.spans.iter().filter(|span| Lane::of(span.fault.kind) == lane) {
                let (from, to) = (span.from.seconds(), span.to.seconds());
                let tooltip = format!("{from:.1} s: {} for {:.1} s", span.fault.describe(), to - from);
                let size = ((axis.x(to) - axis.x(from)).max(1.0), LANE - 3.0);
                svg.rect("fault", (axis.x(from), lane_y(index)), size, &tooltip);
            }
        }
        svg.finish()
    }

    fn faults(&self) -> Html {
        let mut kinds: BTreeMap<Kind, (u64, f64)> = BTreeMap::new();
        for span in self.spans {
            let (count, seconds) = kinds.entry(span.fault.kind).or_default();
            *count += 1;
            *seconds += span.to.seconds_since(span.from);
        }
        let rows = kinds
            .iter()
            .map(|(kind, (count, seconds))| [kind.name().to_owned(), count.to_string(), format!("{seconds:.1}")]);
        let skipped = self.skipped.iter().map(|(kind, cause)| format!("{}: skipped ({cause})", kind.name()));
        Html::default().table(&["fault", "count", "total seconds"], rows).list(skipped)
    }
}

/// Draws each time bucket's latencies, given in seconds, and marks empty buckets as outages.
fn draw_latencies(svg: &mut Svg, buckets: Vec<Vec<f64>>) {
    // Four decades, from 1 ms to 10 s.
    let y = |seconds: f64| 2.0 * PANEL - (PANEL - 12.0) * ((seconds * 1e3).log10() / 4.0).clamp(0.0, 1.0);
    for (seconds, name) in [(10.0, "10 s"), (1.0, "1 s"), (0.1, "100 ms"), (0.01, "10 ms"), (0.001, "1 ms")] {
        svg.line("grid", [(Timeline::LEFT, y(seconds)), (Timeline::WIDTH, y(seconds))]);
        svg.label((0.0, y(seconds) + 4.0), Anchor::Start, name);
    }
    let mut medians = Vec::new();
    for (bucket, latencies) in buckets.into_iter().enumerate() {
        let x = Timeline::bucket_x(bucket);
        match Spread::of(latencies) {
            None => svg.rect("outage", (x, 0.0), (Timeline::BUCKET_WIDTH, PANEL), ""),
            Some(Spread { median, max, .. }) => {
                svg.rect("sample", (x, y(max)), (Timeline::BUCKET_WIDTH, (y(median) - y(max)).max(0.3)), "");
                medians.push((x, y(median)));
            }
        }
    }
    svg.line("series7", medians);
}

/// The row of the timeline in which a fault is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Nodes,
    ZooKeeper,
    Peers,
    Clients,
    Members,
    Store,
}

impl Lane {
    const ALL: [Self; 6] = [Self::Nodes, Self::ZooKeeper, Self::Peers, Self::Clients, Self::Members, Self::Store];

    fn of(kind: Kind) -> Self {
        let parts = kind.parts(0);
        let same_parts_as = |other: Kind| parts == other.parts(0);
        if kind.is_store_fault() {
            Self::Store
        } else if same_parts_as(Kind::MemberKill) {
            Self::Members
        } else if same_parts_as(Kind::LinkKeeper) {
            Self::ZooKeeper
        } else if same_parts_as(Kind::LinkPeers) {
            Self::Peers
        } else if same_parts_as(Kind::Kill) || same_parts_as(Kind::KillBoth) {
            Self::Nodes
        } else {
            Self::Clients
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::ZooKeeper => "to ZooKeeper",
            Self::Peers => "peers",
            Self::Clients => "clients, all",
            Self::Members => "ZooKeeper",
            Self::Store => "object store",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::Fault;
    use crate::history::{Moment, Request};
    use std::time::Duration;

    #[test]
    fn the_report_needs_nothing_from_elsewhere_and_tells_everything() {
        let length = Duration::from_secs(1);
        let fault = Fault { kind: Kind::WipeBoth, target: 0, begin: Duration::ZERO, length, seed: 0 };
        let spans = [Span { fault, from: Moment(1_000_000_000), to: Moment(2_000_000_000) }];
        let record = Record {
            process: 0,
            key: "k".to_owned(),
            request: Request::Write(None),
            start: Moment(5),
            end: Moment(2_500_000_000),
            outcome: Outcome::Done,
        };
        let verdict = Verdict { violations: vec!["a <lost> write".to_owned()], ..Verdict::default() };
        let html = Report {
            seed: 7,
            last_line: "torture: lost=1",
            clean: false,
            verdict: &verdict,
            failures: &["node 1 ended".to_owned()],
            skipped: &[(Kind::DiskFull, "not permitted".to_owned())],
            zookeeper: "3.9.5",
            security: "open",
            records: &[record],
            spans: &spans,
            rounds: &[Round { faults_ended: Moment(2_000_000_000), served: Moment(2_500_000_000) }],
            events: &[Event { at: Moment(1), what: "it began".to_owned() }],
        }
        .html();
        for expected in [
            "a &lt;lost&gt; write",
            "node 1 ended",
            "disk-full: skipped (not permitted)",
            "1.0 s: wipe-both for 1.0 s",
            "after 0.5 s (median)",
            "torture: lost=1",
            "it began",
        ] {
            assert!(html.contains(expected), "{expected}: {html}");
        }
        for outside in ["http:", "https:", "src=", "<script", "@import"] {
            assert!(!html.contains(outside), "the report reaches outside by {outside}");
        }
    }
}
