//! The command line.

use anyhow::Result;
use clap::{Args, Parser, Subcommand};

use crate::benchmarks::Benchmark;
use crate::node;
use crate::options::{Common, selects};

/// The benchmarks of `all`.
const ALL: [&str; 7] = ["append", "read", "failover", "rebirth", "groups", "etcd", "store"];

/// Benchmarks bequest against bare ZooKeeper and etcd, in one run on one host.
///
/// Servers, nodes and clients run as separate local processes with private data. The systems are measured in turn.
/// Tables show the median, minimum and maximum over all repetitions.
#[derive(Debug, Parser)]
#[command(name = "bench", version)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Benchmark(Benchmark),
    /// Runs all benchmarks except endurance, sites, soak, steady, overload and large, and writes one report.
    All(All),
    /// Runs node 1. Started by this program.
    #[command(hide = true)]
    Lead(node::Options),
    /// Runs node 2. Started by this program.
    #[command(hide = true)]
    Follow(node::Options),
    /// Runs the node that --id names. Started by this program.
    #[command(hide = true)]
    Host(node::Options),
}

impl Command {
    pub(crate) fn needs_namespaces(&self) -> bool {
        match self {
            Self::Benchmark(Benchmark::Failover(options)) => options.needs_namespaces(),
            Self::Benchmark(Benchmark::Sites(_)) | Self::All(_) => true,
            _ => false,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct All {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Only these names, separated by commas; append,read,failover,rebirth,groups,etcd,store by default.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ALL)]
    only: Vec<String>,
}

impl All {
    /// The selected benchmarks, with their default options.
    pub(crate) fn benchmarks(&self) -> Result<Vec<Benchmark>> {
        let selected = ALL.into_iter().filter(|name| selects(&self.only, &name.to_string()));
        selected.map(|name| Ok(Benchmark::try_parse_from(["bench", name])?)).collect()
    }
}
