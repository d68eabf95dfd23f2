//! The downtime of each system after each fault, as one chart and one table. A report opens with them.

use bequest_harness::report::{Anchor, Html, Svg};
use bequest_harness::stats::Spread;

use super::render::{align, distinct, number, summary};

const WIDTH: f64 = 1100.0;
/// Where the names of the systems end, and where the axis begins and ends. A label fits behind the longest downtime.
const NAMES: f64 = 340.0;
const LEFT: f64 = 360.0;
const RIGHT: f64 = 900.0;
/// The height of one system's dots, and the space around those of one fault.
const LANE: f64 = 17.0;
const MARGIN: f64 = 6.0;
const HEADING: f64 = 30.0;
const AXIS: f64 = 18.0;

const DEFINITION: &str =
    "Downtime is the longest gap between acknowledged writes, for clients that know all servers of their system.";

/// How one fault has ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Ending {
    /// The system served again after this many milliseconds, with all its keys.
    Recovered(f64),
    NoService,
    /// The system served again without some acknowledged keys. Its downtime is not shown, because it has not recovered.
    LostKeys,
}

/// All faults of one kind on one system.
#[derive(Debug)]
pub(crate) struct Cell {
    /// The heading of the faults that are comparable in the same way.
    pub(crate) section: &'static str,
    pub(crate) fault: &'static str,
    pub(crate) system: String,
    pub(crate) endings: Vec<Ending>,
}

/// Sections, faults and systems keep the order of their first cells.
#[derive(Debug)]
pub(crate) struct Overview(pub(crate) Vec<Cell>);

impl Cell {
    fn downtimes(&self) -> impl Iterator<Item = f64> + '_ {
        self.endings.iter().filter_map(|ending| match ending {
            Ending::Recovered(ms) => Some(*ms),
            Ending::NoService | Ending::LostKeys => None,
        })
    }

    /// Names the faults from which the system has not recovered, if there are any.
    pub(crate) fn failures(&self) -> Option<String> {
        let all = self.endings.len();
        let mut words = Vec::new();
        for (failure, name) in [(Ending::NoService, "no service"), (Ending::LostKeys, "lost keys")] {
            match self.endings.iter().filter(|ending| **ending == failure).count() {
                0 => {}
                count if count == all => words.push(name.to_owned()),
                count => words.push(format!("{name} in {count} of {all}")),
            }
        }
        (!words.is_empty()).then(|| words.join(", "))
    }

    fn text(&self) -> String {
        let downtime = Spread::of(self.downtimes()).map(summary);
        Vec::from_iter(downtime.into_iter().chain(self.failures())).join(", ")
    }
}

impl Overview {
    pub(super) fn text(&self) -> String {
        let head = [String::new()].into_iter().chain(self.systems().into_iter().map(str::to_owned));
        let mut lines = vec![Vec::from_iter(head)];
        let mut headings = Vec::new();
        for section in self.sections() {
            headings.push((lines.len(), section));
            for fault in self.faults(section) {
                let cells = self.row(fault).map(|cell| cell.map_or("-".to_owned(), Cell::text));
                lines.push([format!("  {fault}")].into_iter().chain(cells).collect());
            }
        }
        // A heading is longer than any fault's name, and must not widen their column.
        let mut lines = Vec::from_iter(align(&lines));
        for (at, section) in headings.into_iter().rev() {
            lines.insert(at, format!("{section}:"));
        }
        format!("Downtime in ms: median (min..max)\n{}", lines.join("\n"))
    }

    pub(super) fn html(&self) -> Html {
        let head = [vec!["fault"], self.systems()].concat();
        let mut rows: Vec<Vec<Html>> = Vec::new();
        for section in self.sections() {
            rows.push(vec![Html::strong(section)]);
            for fault in self.faults(section) {
                let cells = self.row(fault).map(|cell| match cell {
                    Some(cell) if cell.failures().is_some() => Html::verdict(false, &cell.text()),
                    Some(cell) => cell.text().into(),
                    None => "-".into(),
                });
                rows.push([fault.into()].into_iter().chain(cells).collect());
            }
        }
        Html::default()
            .heading("Downtime by fault and system")
            .paragraph(format!("{DEFINITION} Each dot is one fault. Bars and numbers are medians. Shorter is better."))
            .append(self.chart())
            .heading("Downtime in ms: median (min..max)")
            .table(&head, rows)
    }

    fn chart(&self) -> Html {
        let scale = Scale::of(self.0.iter().flat_map(Cell::downtimes));
        let systems = self.systems();
        let fault_count = self.sections().into_iter().map(|section| self.faults(section).len()).sum::<usize>();
        let lanes = self.0.len() as f64 * LANE + fault_count as f64 * 2.0 * MARGIN;
        let bottom = AXIS + self.sections().len() as f64 * HEADING + lanes;
        let mut svg = Svg::new(WIDTH, bottom + AXIS);
        scale.draw(&mut svg, bottom);
        let mut y = AXIS;
        for section in self.sections() {
            y += HEADING;
            svg.styled_label("heading", (0.0, y - 8.0), section);
            for fault in self.faults(section) {
                svg.line("grid", [(0.0, y), (WIDTH, y)]);
                y += MARGIN;
                svg.styled_label("name", (0.0, y + LANE - 4.0), fault);
                for (colour, cell) in self.row(fault).enumerate() {
                    let Some(cell) = cell else { continue };
                    svg.label((NAMES, y + LANE - 4.0), Anchor::End, systems[colour]);
                    draw_lane(&mut svg, cell, &format!("series{colour}"), scale, y + LANE / 2.0);
                    y += LANE;
                }
                y += MARGIN;
            }
        }
        svg.finish()
    }

    fn sections(&self) -> Vec<&'static str> {
        distinct(self.0.iter().map(|cell| cell.section))
    }

    fn faults(&self, section: &str) -> Vec<&'static str> {
        distinct(self.0.iter().filter(|cell| cell.section == section).map(|cell| cell.fault))
    }

    fn systems(&self) -> Vec<&str> {
        distinct(self.0.iter().map(|cell| cell.system.as_str()))
    }

    /// Each system's cell for this fault, if it was measured.
    fn row<'a>(&'a self, fault: &'a str) -> impl Iterator<Item = Option<&'a Cell>> {
        let find = move |system| self.0.iter().find(|cell| cell.fault == fault && cell.system == system);
        self.systems().into_iter().map(find)
    }
}

/// Draws a cell's dots and their median at the height `y`, and then the median and any failures in words.
fn draw_lane(svg: &mut Svg, cell: &Cell, colour: &str, scale: Scale, y: f64) {
    let mut x = LEFT + 4.0;
    if let Some(Spread { median, max, .. }) = Spread::of(cell.downtimes()) {
        for ms in cell.downtimes() {
            let tooltip = format!("{}: {} ms", cell.system, number(ms));
            svg.dot(&format!("sample {colour}"), (scale.x(ms), y), 4.5, &tooltip);
        }
        svg.line("median", [(scale.x(median), y - 7.0), (scale.x(median), y + 7.0)]);
        x = scale.x(max) + 10.0;
        svg.label((x, y + 4.0), Anchor::Start, &format!("{} ms", number(median)));
        x += 60.0;
    }
    if let Some(failures) = cell.failures() {
        svg.styled_label("bad", (x, y + 4.0), &failures);
    }
}

/// A logarithmic axis between two powers of ten of milliseconds.
#[derive(Clone, Copy, Debug)]
struct Scale {
    first: i32,
    last: i32,
}

impl Scale {
    /// The shortest axis from 1 ms or more that has all downtimes.
    fn of(downtimes: impl Iterator<Item = f64>) -> Self {
        let Some(Spread { min, max, .. }) = Spread::of(downtimes) else { return Self { first: 0, last: 3 } };
        let first = min.max(1.0).log10().floor() as i32;
        let last = max.max(1.0).log10().ceil() as i32;
        Self { first, last: last.max(first + 1) }
    }

    fn x(self, ms: f64) -> f64 {
        let decades = ms.max(1.0).log10() - f64::from(self.first);
        LEFT + decades / f64::from(self.last - self.first) * (RIGHT - LEFT)
    }

    /// Draws the grid, with its labels above and below.
    fn draw(self, svg: &mut Svg, bottom: f64) {
        for ms in (self.first..=self.last).map(|power| 10_f64.powi(power)) {
            let label = if ms < 1e3 { format!("{ms} ms") } else { format!("{} s", ms / 1e3) };
            svg.line("grid", [(self.x(ms), AXIS), (self.x(ms), bottom)]);
            for y in [AXIS - 5.0, bottom + AXIS - 4.0] {
                svg.label((self.x(ms), y), Anchor::Middle, &label);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Ending::{LostKeys, NoService, Recovered};
    use super::*;

    fn cell(section: &'static str, fault: &'static str, system: &str, endings: &[Ending]) -> Cell {
        Cell { section, fault, system: system.to_owned(), endings: endings.to_vec() }
    }

    fn example() -> Overview {
        Overview(vec![
            cell("One dies", "kill", "ours", &[Recovered(12.0), Recovered(14.0), Recovered(19.0)]),
            cell("One dies", "kill", "etcd", &[Recovered(1400.0), NoService, LostKeys]),
            cell("One dies", "pause", "etcd", &[NoService, NoService]),
            cell("All die, which is a long heading", "disks", "ours", &[Recovered(200.0)]),
            cell("All die, which is a long heading", "disks", "etcd", &[LostKeys]),
        ])
    }

    #[test]
    fn the_table_has_faults_by_systems_and_names_each_failure() {
        let expected = "\
Downtime in ms: median (min..max)
                ours                                             etcd
One dies:
  kill   14 (12..19)  1400, no service in 1 of 3, lost keys in 1 of 3
  pause            -                                       no service
All die, which is a long heading:
  disks          200                                        lost keys";
        assert_eq!(example().text(), expected);
    }

    #[test]
    fn the_chart_has_a_dot_for_each_recovery_and_words_for_each_failure() {
        let chart = example().chart().to_string();
        assert_eq!(chart.matches("<circle").count(), 5, "{chart}");
        for words in [">no service<", ">lost keys<", ">no service in 1 of 3, lost keys in 1 of 3<", ">10 ms<", ">10 s<"]
        {
            assert!(chart.contains(words), "{words}: {chart}");
        }
    }

    #[test]
    fn a_chart_without_a_range_of_downtimes_has_finite_positions() {
        for endings in [[NoService], [Recovered(0.0)], [Recovered(100.0)]] {
            let chart = Overview(vec![cell("section", "fault", "system", &endings)]).chart().to_string();
            assert!(!chart.contains("NaN") && !chart.contains("inf"), "{chart}");
        }
    }
}
