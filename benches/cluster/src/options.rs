//! Options and value parsers that several benchmarks share.

use std::path::PathBuf;
use std::time::Duration;

use bequest_harness::{node_program, parse_duration_in};
use bytesize::ByteSize;
use clap::{Args, ValueEnum};

/// With its key, a value of this size fits into one proposal and one znode.
pub(crate) const VALUE_BYTES_MAX: usize = 256 << 10;
/// A node accepts twice as many requests by default.
pub(crate) const IN_FLIGHT_MAX: usize = 4096;
/// The JSON's `commit` if `--commit` is not given.
pub(crate) const UNKNOWN_COMMIT: &str = "not told";

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Common {
    /// Smoke test with small sizes and short times. Other options override it.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Seed for the values and the order of measurements. Random by default.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Writes the results as JSON to this file; bench-NAME.json by default.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Writes a self-contained HTML report to this file; bench-NAME.html by default.
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Directory with ZooKeeper's jars. Defaults to ZOOKEEPER_HOME, then to Debian's package.
    #[arg(long, value_name = "DIR")]
    pub(crate) zookeeper: Option<PathBuf>,
    /// The etcd program; by default the one in PATH. The report's goals were set for version 3.5.16.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd: Option<PathBuf>,
    /// Starts ZooKeeper ensembles without deploy/FastFailover.java.
    #[arg(long)]
    pub(crate) no_launcher: bool,
    /// Runs an open cluster. By default, one secret gives ZooKeeper mutual TLS, and the client ports TLS and tokens.
    /// Each report says which it has measured.
    #[arg(long)]
    pub(crate) open: bool,
    /// Directory for data and logs, on the disk to measure. Temporary by default.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keeps all data and logs, which takes tens of gigabytes. Those of a part that failed are always kept.
    #[arg(long)]
    pub(crate) keep: bool,
    /// The commit that the results name.
    #[arg(long, value_name = "TEXT", default_value = UNKNOWN_COMMIT, hide = true)]
    pub(crate) commit: String,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Program {
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long = "program", value_name = "FILE")]
    path: Option<PathBuf>,
}

impl Program {
    pub(crate) fn find(&self) -> anyhow::Result<PathBuf> {
        Ok(node_program(self.path.as_deref())?)
    }
}

/// The given values or else the defaults, ascending and distinct.
pub(crate) fn chosen<T: Copy + Ord>(given: &[T], defaults: &[T]) -> Vec<T> {
    let mut chosen = if given.is_empty() { defaults.to_vec() } else { given.to_vec() };
    chosen.sort_unstable();
    chosen.dedup();
    chosen
}

/// Whether a filter such as `--only` admits `value`. An empty filter admits all.
pub(crate) fn selects<T: PartialEq>(filter: &[T], value: &T) -> bool {
    filter.is_empty() || filter.contains(value)
}

/// The name of a value on the command line.
pub(crate) fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let time = parse_duration_in(Duration::from_secs(1), text).ok();
    time.filter(|time| (0.01..=3600.0).contains(&time.as_secs_f64()))
        .ok_or_else(|| "expected 0.01 to 3600 seconds".to_owned())
}

/// Parses a number from 1 to `max`.
pub(crate) fn within(max: usize) -> impl Fn(&str) -> Result<usize, String> + Clone + Send + Sync + 'static {
    move |text| {
        let number = text.parse::<usize>().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| format!("expected 1 to {max}"))
    }
}

/// Parses a number of bytes, like 64MiB or 0.8GiB.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    // `ByteSize` would read 64M as decimal, unlike the `bequest` program.
    let is_unambiguous = text.ends_with(|c: char| c == 'B' || c.is_ascii_digit());
    match text.parse() {
        Ok(ByteSize(bytes)) if is_unambiguous && bytes < u64::MAX => Ok(bytes),
        _ => Err("expected a number of bytes, like 512KiB or 64MiB".to_owned()),
    }
}

/// Parses a [`size`] from `min` to `max`.
pub(crate) fn sized(min: u64, max: u64) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| match size(text)? {
        bytes if (min..=max).contains(&bytes) => Ok(bytes),
        _ => Err(format!("expected {} to {}", size_in_words(min), size_in_words(max))),
    }
}

/// A size with at most one decimal, like `819.2 MiB`.
pub(crate) fn size_in_words(bytes: u64) -> String {
    ByteSize(bytes).to_string().replace(".0 ", " ")
}
