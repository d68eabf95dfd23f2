//! The results of a benchmark: records of samples, charts, and ratios with their goals.

pub(crate) mod overview;
pub(crate) mod render;

use std::time::Duration;

use anyhow::Result;
use bequest_harness::report::Line;
use bequest_harness::stats::Spread;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::interference::Interference;
use overview::Overview;

pub(crate) const MIB: f64 = (1 << 20) as f64;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) name: &'static str,
    /// The method and the settings, one line each.
    about: Vec<String>,
    pub(crate) records: Vec<Record>,
    /// Errors that the systems returned under load.
    errors: Vec<String>,
    pub(crate) ratios: Vec<Ratio>,
    pub(crate) interference: Interference,
    /// Why the benchmark is incomplete.
    failure: Option<String>,
    /// The benchmark's own JSON fields.
    #[serde(flatten)]
    details: Map<String, Value>,
    /// The main result, which opens the page and ends the terminal's output.
    #[serde(skip)]
    pub(crate) overview: Option<Overview>,
    #[serde(skip)]
    charts: Vec<Chart>,
    /// Whether a missed goal fails the run. Otherwise it is only reported.
    #[serde(skip)]
    pub(crate) enforces_goals: bool,
}

/// One measure of one system in one case. It is rendered as one cell of a table.
#[derive(Debug, Serialize)]
pub(crate) struct Record {
    table: String,
    case: String,
    system: String,
    measure: String,
    unit: &'static str,
    /// In the order of repetitions. A missing sample is NaN, and `null` in JSON.
    samples: Vec<f64>,
    /// What a reader must know to interpret the samples. It follows them in their cell.
    #[serde(skip)]
    remark: Option<String>,
}

/// A comparison or a single figure, with its goal. Programs identify it by name.
#[derive(Debug, Serialize)]
pub(crate) struct Ratio {
    pub(crate) name: String,
    pub(crate) spread: Spread,
    pub(crate) bound: Option<Bound>,
}

/// The goal for a ratio's median.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

/// The horizontal axis of a chart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Axis {
    Linear(&'static str),
    Logarithmic(&'static str),
    /// Positions are quantiles, from 0 to below 1.
    Percentile,
}

#[derive(Debug)]
struct Chart {
    title: String,
    axis: Axis,
    lines: Vec<Line>,
}

impl Report {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    pub(crate) fn about(&mut self, line: impl Into<String>) {
        self.about.push(line.into());
    }

    /// Reports a part of the benchmark that cannot run, both now and with the results.
    pub(crate) fn skip(&mut self, part: &str, reason: &str) {
        let line = format!("skipped: {part}: {reason}");
        println!("{line}");
        self.about(line);
    }

    /// Sets a top-level JSON field.
    pub(crate) fn detail(&mut self, field: &str, value: impl Serialize) {
        self.details.insert(field.to_owned(), json!(value));
    }

    /// Selects a row of a table. `case` or `system` is empty if the table does not distinguish them.
    pub(crate) fn row(&mut self, table: impl ToString, case: impl ToString, system: impl ToString) -> Row<'_> {
        Row { report: self, labels: [table.to_string(), case.to_string(), system.to_string()], remark: None }
    }

    /// Adds a ratio, unless it has no finite sample.
    pub(crate) fn ratio(&mut self, name: impl ToString, samples: impl IntoIterator<Item = f64>, bound: Option<Bound>) {
        self.ratios.extend(Spread::of(samples).map(|spread| Ratio { name: name.to_string(), spread, bound }));
    }

    /// Appends points to a line of a chart, and creates either if it is new. Positions must ascend.
    pub(crate) fn plot(&mut self, title: &str, axis: Axis, line: &str, points: impl IntoIterator<Item = (f64, f64)>) {
        let new = Chart { title: title.to_owned(), axis, lines: Vec::new() };
        let chart = find_or_push(&mut self.charts, |chart| chart.title == title, new);
        find_or_push(&mut chart.lines, |(name, _)| name == line, (line.to_owned(), Vec::new())).1.extend(points);
    }

    /// Records how the benchmark ended. Returns the reason to fail the run, if there is one.
    pub(crate) fn finish(&mut self, ended: Result<()>) -> Option<String> {
        if let Err(error) = ended {
            // A part of a run neither meets nor misses a goal: the other system may not have reached its best.
            self.ratios.iter_mut().for_each(|ratio| ratio.bound = None);
            self.failure = Some(format!("{} is incomplete: {error:#}", self.name));
            return self.failure.clone();
        }
        let missed = self.ratios.iter().filter(|ratio| self.enforces_goals && ratio.is_missed());
        let missed: Vec<_> = missed.map(|ratio| format!("{}: {}", ratio.name, ratio.spread.median)).collect();
        (!missed.is_empty()).then(|| format!("the {} test failed: {}", self.name, missed.join("; ")))
    }

    /// Each ratio's median and verdict.
    #[cfg(test)]
    pub(crate) fn verdicts(&self) -> Vec<String> {
        self.ratios.iter().map(|ratio| format!("{:.2} {}", ratio.spread.median, ratio.verdict())).collect()
    }
}

/// Adds records for one case and system.
pub(crate) struct Row<'a> {
    report: &'a mut Report,
    labels: [String; 3],
    /// The remark of the records that are added from now on.
    pub(crate) remark: Option<String>,
}

impl Row<'_> {
    /// Adds a record, unless it has no finite sample.
    pub(crate) fn samples(&mut self, measure: &str, unit: &'static str, samples: impl IntoIterator<Item = f64>) {
        let [table, case, system] = self.labels.clone();
        let samples = Vec::from_iter(samples);
        if samples.iter().any(|sample| sample.is_finite()) {
            let remark = self.remark.clone();
            self.report.records.push(Record {
                table,
                case,
                system,
                measure: measure.to_owned(),
                unit,
                samples,
                remark,
            });
        }
    }

    pub(crate) fn value(&mut self, measure: &str, unit: &'static str, value: impl Into<Option<f64>>) {
        self.samples(measure, unit, value.into());
    }

    /// Adds a record for each measure, with a sample for each of `runs`.
    pub(crate) fn measures<T>(&mut self, runs: &[T], measures: &[Measure<T>]) {
        for (measure, unit, sample) in measures {
            self.samples(measure, unit, runs.iter().map(sample));
        }
    }

    /// Lists the errors of a load, with the number of times that each occurred.
    pub(crate) fn errors<'a>(&mut self, errors: impl IntoIterator<Item = (&'a String, &'a u64)>) {
        let labels: Vec<&str> = self.labels.iter().map(String::as_str).filter(|label| !label.is_empty()).collect();
        let line = |(error, times)| format!("error: {}: {times} times: {error}", labels.join(", "));
        self.report.errors.extend(errors.into_iter().map(line));
    }
}

/// A measure's name, its unit, and its value in one run.
pub(crate) type Measure<T> = (&'static str, &'static str, fn(&T) -> f64);

impl Ratio {
    pub(crate) fn is_missed(&self) -> bool {
        self.bound.is_some_and(|bound| match bound {
            Bound::AtMost(bound) => self.spread.median > bound,
            Bound::AtLeast(bound) => self.spread.median < bound,
        })
    }

    fn verdict(&self) -> String {
        let word = if self.is_missed() { "missed" } else { "met" };
        match self.bound {
            Some(Bound::AtMost(bound)) => format!("{word}: at most {bound}"),
            Some(Bound::AtLeast(bound)) => format!("{word}: at least {bound}"),
            None => "-".to_owned(),
        }
    }
}

/// The median of the finite samples, or NaN.
pub(crate) fn median(samples: impl IntoIterator<Item = f64>) -> f64 {
    Spread::of(samples).map_or(f64::NAN, |spread| spread.median)
}

/// Divides within each repetition, so that a slow period of the machine affects both sides.
pub(crate) fn quotients<T>(dividends: &[T], divisors: &[T], sample: impl Fn(&T) -> f64) -> Vec<f64> {
    dividends.iter().zip(divisors).map(|(dividend, divisor)| sample(dividend) / sample(divisor)).collect()
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// The first item that `matches`, or else `new` after appending it.
pub(crate) fn find_or_push<T>(items: &mut Vec<T>, matches: impl Fn(&T) -> bool, new: T) -> &mut T {
    let at = items.iter().position(matches).unwrap_or_else(|| {
        items.push(new);
        items.len() - 1
    });
    &mut items[at]
}
