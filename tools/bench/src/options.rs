//! Options and value parsers that several benchmarks share.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest_harness::parse_duration_in;
use clap::Args;

use crate::load::Timing;
use crate::plan::{Contender, Kind, IN_FLIGHT_MAX, VALUE_BYTES_MAX};
use crate::values::READ_BYTES;

const UNITS: [&str; 4] = ["B", "KiB", "MiB", "GiB"];

/// What every measurement can be told.
#[derive(Clone, Debug, Args)]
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
    /// Starts ZooKeeper ensembles without examples/FastFailover.java.
    #[arg(long)]
    pub(crate) no_launcher: bool,
    /// Directory for data and logs, on the disk to measure. Temporary by default.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keeps all data and logs, which takes tens of gigabytes. Those of a part that failed are always kept.
    #[arg(long)]
    pub(crate) keep: bool,
    /// What is measured, to be told with the results.
    #[arg(long, value_name = "TEXT", default_value = "not told", hide = true)]
    pub(crate) commit: String,
}

/// How to measure everything.
#[derive(Clone, Debug, Args)]
pub(crate) struct Everything {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Only these names, separated by commas; append,read,failover,rebirth,groups,etcd,store by default.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ["append", "read", "failover", "rebirth", "groups", "etcd", "store"])]
    pub(crate) only: Vec<String>,
}

/// How to measure.
#[derive(Clone, Debug, Args)]
pub(crate) struct Measure {
    #[command(flatten)]
    pub(crate) common: Common,
    /// How long each measurement takes, without its warm-up; 2 by default.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
    /// Warm-up before each measurement; 0.5 by default. A system's first warm-up is ten times as long.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    warm_up: Option<f64>,
    /// Number of repetitions; 5 by default.
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(u32).range(1..=1000))]
    repeat: Option<u32>,
    /// Only these systems, separated by commas.
    #[arg(long, value_name = "CONTENDERS", value_delimiter = ',')]
    only: Vec<Contender>,
    /// ZooKeeper ensemble sizes to measure; 1,3 by default.
    #[arg(long, value_name = "SERVERS", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=7))]
    servers: Vec<u32>,
    /// Sizes of values that are written; 100,1024,65536 by default. Reads use 100 bytes.
    #[arg(long, value_name = "BYTES", value_delimiter = ',', value_parser = within(VALUE_BYTES_MAX))]
    bytes: Vec<usize>,
    /// Requests in flight; 1,16,256,4096 by default, and 1,256,4096 for reads.
    #[arg(long, value_name = "REQUESTS", value_delimiter = ',', value_parser = within(IN_FLIGHT_MAX))]
    in_flight: Vec<usize>,
    /// Numbers of connections that etcd and bare ZooKeeper are measured with; 1,4,16 by default.
    #[arg(long, value_name = "CONNECTIONS", value_delimiter = ',', value_parser = within(64))]
    connections: Vec<usize>,
    /// Runs the nodes with mutual TLS between them and to ZooKeeper. The load uses the library, not a client port.
    #[arg(long)]
    pub(crate) tls: bool,
}

impl Common {
    /// Deletes the data of a part that went well, unless it is to be kept: the next part needs the room.
    pub(crate) fn discard(&self, dir: &Path) {
        if !self.keep {
            // Left behind it takes room and nothing else.
            drop(std::fs::remove_dir_all(dir));
        }
    }
}

impl Measure {
    /// How long everything takes.
    pub(crate) fn timing(&self) -> Timing {
        let (warm_up, seconds) = if self.common.quick { (0.1, 0.3) } else { (0.5, 2.0) };
        Timing { warm_up: self.warm_up.unwrap_or(warm_up), seconds: self.seconds.unwrap_or(seconds) }
    }

    /// How often.
    pub(crate) fn repeat(&self) -> u32 {
        self.repeat.unwrap_or(if self.common.quick { 1 } else { 5 })
    }

    /// Who takes part.
    pub(crate) fn contenders(&self, kind: Kind) -> Vec<Contender> {
        let is_default = |contender: &Contender| self.only.is_empty() && *contender != Contender::BequestNoDigests;
        let all = Contender::of(kind).iter().copied();
        all.filter(|contender| is_default(contender) || self.only.contains(contender)).collect()
    }

    /// Numbers of ZooKeeper servers.
    pub(crate) fn servers(&self) -> Vec<u32> {
        chosen(&self.servers, if self.common.quick { &[1] } else { &[1, 3] })
    }

    /// Sizes of values.
    pub(crate) fn bytes(&self, kind: Kind) -> Vec<usize> {
        match kind {
            Kind::Append if self.common.quick => chosen(&self.bytes, &[100, 64 * 1024]),
            Kind::Append => chosen(&self.bytes, &[100, 1024, 64 * 1024]),
            Kind::Read => vec![READ_BYTES],
        }
    }

    /// Requests in flight.
    pub(crate) fn in_flight(&self, kind: Kind) -> Vec<usize> {
        let usual: &[usize] = match kind {
            _ if self.common.quick => &[1, 256],
            Kind::Append => &[1, 16, 256, 4096],
            Kind::Read => &[1, 256, 4096],
        };
        chosen(&self.in_flight, usual)
    }

    /// Connections a contender is measured with; which of them serves it best is seen in the end.
    pub(crate) fn connections(&self, contender: Contender) -> Vec<usize> {
        let usual: &[usize] = match contender {
            // One session is part of what it is.
            Contender::Bequest
            | Contender::BequestSynced
            | Contender::BequestNoDigests
            | Contender::BequestFollower
            | Contender::Threads => return vec![1],
            _ if self.common.quick => &[1],
            Contender::Etcd | Contender::ZooKeeper | Contender::Segments => &[1, 4, 16],
        };
        chosen(&self.connections, usual)
    }
}

/// Where a node of the pair is.
#[derive(Clone, Debug, Args)]
pub(crate) struct Place {
    /// ZooKeeper's address.
    #[arg(long)]
    pub(crate) keeper: String,
    /// Where its disk is.
    #[arg(long)]
    pub(crate) disk: PathBuf,
    /// Whether its log is synced before anything is acknowledged.
    #[arg(long)]
    pub(crate) synced: bool,
    /// Whether it compares no digests with its peer.
    #[arg(long)]
    pub(crate) no_digests: bool,
    /// Whether it uses the fast failover timers.
    #[arg(long)]
    pub(crate) fast_failover: bool,
    /// The directory of its certificates, if it uses TLS.
    #[arg(long)]
    pub(crate) tls: Option<PathBuf>,
    /// Where it connects for orders. Without this, it only replicates.
    #[arg(long)]
    pub(crate) control: Option<SocketAddr>,
    /// Seeds the values.
    #[arg(long)]
    pub(crate) seed: u64,
}

/// What was given, else what is usual; ascending.
pub(crate) fn chosen<T: Copy + Ord>(given: &[T], usual: &[T]) -> Vec<T> {
    let mut chosen = if given.is_empty() { usual.to_vec() } else { given.to_vec() };
    chosen.sort_unstable();
    chosen.dedup();
    chosen
}

/// Seconds within reason.
pub(crate) fn seconds(text: &str) -> Result<f64, String> {
    let seconds = parse_duration_in(Duration::from_secs(1), text).ok().map(|time| time.as_secs_f64());
    seconds
        .filter(|seconds| (0.01..=3600.0).contains(seconds))
        .ok_or_else(|| "expected 0.01 to 3600 seconds".to_owned())
}

/// A number from 1 on.
pub(crate) fn within(max: usize) -> impl Fn(&str) -> Result<usize, String> + Clone + Send + Sync + 'static {
    move |text| {
        let number = text.parse::<usize>().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| format!("expected 1 to {max}"))
    }
}

/// A number of bytes, like 64MiB or 0.8GiB.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = UNITS.iter().position(|name| *name == unit).or(unit.is_empty().then_some(0));
    let bytes = number.parse::<f64>().ok().zip(unit).map(|(number, unit)| number * 1024_f64.powi(unit as i32));
    let bytes = bytes.filter(|bytes| *bytes < u64::MAX as f64).map(|bytes| bytes as u64);
    bytes.ok_or_else(|| "expected a number of bytes, like 512KiB or 64MiB".to_owned())
}

/// A size with at most one decimal, like `819.2 MiB`.
pub(crate) fn size_in_words(bytes: u64) -> String {
    let unit = (bytes.max(1).ilog(1024) as usize).min(UNITS.len() - 1);
    let tenths = (bytes as f64 / 1024_f64.powi(unit as i32) * 10.0).round();
    format!("{} {}", tenths / 10.0, UNITS[unit])
}
