//! The benchmarks: one module for each subcommand.

mod endurance;
mod etcd;
mod failover;
mod groups;
mod large;
mod overload;
mod rebirth;
mod sites;
mod soak;
mod steady;
mod store;
mod throughput;

use anyhow::Result;
use clap::Parser;

use crate::load::Kind;
use crate::options::Common;
use crate::report::Report;
use crate::run::Run;

#[derive(Debug, Parser)]
pub(crate) enum Benchmark {
    /// Writes: `propose`, compared with one create per write, whole segments, and etcd's puts.
    Append(throughput::Options),
    /// Linearizable reads, alone and with writes, compared with ZooKeeper's checks and etcd's reads.
    Read(throughput::Options),
    /// Downtime when all nodes die, or the leader, its host or ZooKeeper's leader fails, compared with etcd and a bare client.
    Failover(failover::Options),
    /// 3,000 mixed deaths under load: downtime, znodes, disk and memory over the run. Fails on a lost write.
    Endurance(endurance::Options),
    /// Three sites 10 ms apart: latency, and downtime when a site is lost or partitioned, compared with etcd.
    Sites(sites::Options),
    /// Ten minutes at full load with snapshots and no fault. Fails on any failover or ZooKeeper election.
    Soak(soak::Options),
    /// Latency under an ordinary load on a large state, through several snapshots, compared with etcd.
    Steady(steady::Options),
    /// Open-loop puts at up to three times the capacity, beside a quiet client, compared with etcd.
    Overload(overload::Options),
    /// Recovery time after losing both nodes and both disks, compared with a bare reader; and sustained writes.
    Rebirth(rebirth::Options),
    /// Many groups on one pair of nodes: idle cost, memory, throughput, and failover time.
    Groups(groups::Options),
    /// etcd's API over gRPC: puts, ranges, watch delivery and memory, compared with etcd under the same client.
    Etcd(etcd::Options),
    /// A state beyond ZooKeeper's heap, in an object store: uploads, failover, memory, and rebirth beside a bare download.
    Store(store::Options),
    /// A large state in SQLite and behind etcd's API: the time and disk of each step of its life, beside a plain copy.
    Large(large::Options),
}

impl Benchmark {
    pub(crate) fn name(&self) -> &'static str {
        self.identify().0
    }

    /// The options that configure the [`Run`]. Benchmarks read them there, because `all` has its own.
    pub(crate) fn common(&self) -> &Common {
        self.identify().1
    }

    fn identify(&self) -> (&'static str, &Common) {
        match self {
            Self::Append(options) => ("append", &options.common),
            Self::Read(options) => ("read", &options.common),
            Self::Failover(options) => ("failover", &options.common),
            Self::Endurance(options) => ("endurance", &options.common),
            Self::Sites(options) => ("sites", &options.common),
            Self::Soak(options) => ("soak", &options.common),
            Self::Steady(options) => ("steady", &options.common),
            Self::Overload(options) => ("overload", &options.common),
            Self::Rebirth(options) => ("rebirth", &options.common),
            Self::Groups(options) => ("groups", &options.common),
            Self::Etcd(options) => ("etcd", &options.common),
            Self::Store(options) => ("store", &options.common),
            Self::Large(options) => ("large", &options.common),
        }
    }

    /// Runs the benchmark. After an error, `report` has what was measured until then.
    pub(crate) async fn run(&self, run: &Run, report: &mut Report) -> Result<()> {
        match self {
            Self::Append(options) => Box::pin(throughput::run(Kind::Append, options, run, report)).await,
            Self::Read(options) => Box::pin(throughput::run(Kind::Read, options, run, report)).await,
            Self::Failover(options) => Box::pin(failover::run(options, run, report)).await,
            Self::Endurance(options) => Box::pin(endurance::run(options, run, report)).await,
            Self::Sites(options) => Box::pin(sites::run(options, run, report)).await,
            Self::Soak(options) => Box::pin(soak::run(options, run, report)).await,
            Self::Steady(options) => Box::pin(steady::run(options, run, report)).await,
            Self::Overload(options) => Box::pin(overload::run(options, run, report)).await,
            Self::Rebirth(options) => Box::pin(rebirth::run(options, run, report)).await,
            Self::Groups(options) => Box::pin(groups::run(options, run, report)).await,
            Self::Etcd(options) => Box::pin(etcd::run(options, run, report)).await,
            Self::Store(options) => Box::pin(store::run(options, run, report)).await,
            Self::Large(options) => Box::pin(large::run(options, run, report)).await,
        }
    }
}
