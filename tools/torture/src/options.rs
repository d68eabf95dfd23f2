//! The command-line options.

use std::path::PathBuf;
use std::time::Duration;

use bequest_harness::{Error, StoreKind, parse_duration_in};
use clap::{Parser, ValueEnum};

use super::fault::Kind;

/// Injects faults into two nodes and a three-server ZooKeeper ensemble, then checks the clients' history.
///
/// Everything runs in private network namespaces. Faults are seeded and injected in rounds, several at a time. The
/// group must recover after each round. At the end, every key is checked for linearizability, counters for exactly-once
/// increments, and accounts for their sums. Exits with 0 only if all checks pass. The last line is the verdict.
#[derive(Clone, Debug, Parser)]
#[command(name = "torture", version)]
pub(crate) struct Options {
    /// How long to inject faults: minutes, or a time with a unit such as 90s.
    #[arg(long = "minutes", value_name = "MINUTES", default_value = "3", value_parser = minutes)]
    pub(crate) length: Duration,
    /// The group's API. With etcd, transactions, revisions, watches, leases and a role's tokens are checked too.
    #[arg(long, default_value = "kv")]
    pub(crate) api: Api,
    /// Keeps snapshots and older WAL in an object store, and injects faults into it too.
    #[arg(long, value_name = "STORE", num_args = 0..=1, default_missing_value = "auto")]
    pub(crate) snapshot_store: Option<StoreChoice>,
    /// Seed for the faults and the workload. Random by default.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Only these faults, separated by commas.
    #[arg(long, value_name = "FAULTS", value_delimiter = ',')]
    pub(crate) faults: Vec<Kind>,
    /// Makes the nodes redirect instead of forwarding. By default, one of every four starts does.
    #[arg(long)]
    pub(crate) no_forward: bool,
    /// Runs no `bequest gateway`. By default, clients use one beside the nodes' own addresses.
    #[arg(long)]
    pub(crate) no_gateway: bool,
    /// Runs an open cluster. By default, one secret gives ZooKeeper mutual TLS, and the client ports TLS and tokens.
    #[arg(long)]
    pub(crate) open: bool,
    /// Runs the nodes with --fast-failover.
    #[arg(long)]
    pub(crate) fast_failover: bool,
    /// How many clients write and read.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=24))]
    pub(crate) clients: u64,
    /// Client pause between requests: milliseconds, or a time with a unit.
    #[arg(long = "pause-ms", value_name = "MS", default_value = "8", value_parser = milliseconds)]
    pub(crate) pause: Duration,
    /// Request timeout, after which the outcome counts as unknown: milliseconds, or a time with a unit.
    #[arg(long = "timeout-ms", value_name = "MS", default_value = "500", value_parser = milliseconds)]
    pub(crate) timeout: Duration,
    /// Recovery timeout after each round of faults: seconds, or a time with a unit.
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = seconds)]
    pub(crate) patience: Duration,
    /// Writes the history to this file in Jepsen's EDN format.
    #[arg(long, value_name = "FILE")]
    pub(crate) edn: Option<PathBuf>,
    /// Writes a self-contained HTML report to this file.
    #[arg(long, value_name = "FILE", default_value = "torture.html")]
    pub(crate) report: PathBuf,
    /// Directory with ZooKeeper's jars. Defaults to ZOOKEEPER_HOME, then to Debian's package. The fault member-upgrade
    /// switches servers between this release and Debian's, starting on the older one.
    #[arg(long, value_name = "DIR")]
    pub(crate) zookeeper: Option<PathBuf>,
    /// Directory for data and logs. Temporary by default.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keeps the temporary directory. It is always kept after a failure.
    #[arg(long)]
    pub(crate) keep: bool,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    pub(crate) program: Option<PathBuf>,
    /// Further arguments for `bequest serve`, such as `-- --zk-transactions-per-second 100`.
    #[arg(last = true, value_name = "SERVE_ARGUMENTS")]
    pub(crate) serve: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Api {
    Kv,
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum StoreChoice {
    /// S3 if SeaweedFS is installed, or else a directory. The default for the bare flag.
    Auto,
    /// SeaweedFS's S3 server.
    S3,
    /// A directory, whose only fault is store-kill.
    File,
}

impl StoreChoice {
    pub(crate) fn kind(self) -> Result<StoreKind, Error> {
        match self {
            Self::Auto => StoreKind::for_tests(),
            Self::S3 => Ok(StoreKind::S3),
            Self::File => Ok(StoreKind::File),
        }
    }
}

fn milliseconds(text: &str) -> Result<Duration, String> {
    parse_duration_in(Duration::from_millis(1), text)
}

fn seconds(text: &str) -> Result<Duration, String> {
    parse_duration_in(Duration::from_secs(1), text)
}

fn minutes(text: &str) -> Result<Duration, String> {
    const MINUTE: Duration = Duration::from_secs(60);
    let length = parse_duration_in(MINUTE, text).ok().filter(|length| !length.is_zero() && *length <= MINUTE * 100_000);
    length.ok_or_else(|| "expected more than 0 and at most 100000 minutes, like 15, 0.5 or 90s".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory;
        Options::command().debug_assert();
    }

    #[test]
    fn faults_are_named_as_they_are_told() {
        for kind in Kind::ALL {
            let options = Options::try_parse_from(["torture", "--faults", kind.name()]).expect("a known fault");
            assert_eq!(options.faults, [*kind]);
        }
        assert!(Options::try_parse_from(["torture", "--faults", "earthquake"]).is_err());
    }

    #[test]
    fn times_are_accepted_with_and_without_units() {
        for [length, pause, timeout] in [["1.5", "7", "120"], ["90s", "7ms", "2m"]] {
            let arguments = ["torture", "--minutes", length, "--pause-ms", pause, "--patience", timeout];
            let options = Options::try_parse_from(arguments).expect("valid times");
            assert_eq!(
                [options.length, options.pause, options.patience],
                [90_000, 7, 120_000].map(Duration::from_millis)
            );
        }
    }

    #[test]
    fn time_is_positive() {
        assert!(Options::try_parse_from(["torture", "--minutes", "0.5"]).is_ok());
        assert!(Options::try_parse_from(["torture", "--minutes", "0"]).is_err());
        assert!(Options::try_parse_from(["torture", "--minutes", "NaN"]).is_err());
    }
}
