//! The subcommands.

use clap::{Parser, Subcommand};

use crate::options::{Everything, Measure, Place};

/// Benchmarks bequest against bare ZooKeeper and etcd, in one run on one host.
///
/// Servers, nodes and clients run as separate local processes with private data. The systems are measured in turn.
/// Tables show the median, minimum and maximum over all repetitions.
#[derive(Clone, Debug, Parser)]
#[command(name = "bench", version)]
pub(crate) struct Options {
    /// What to measure.
    #[command(subcommand)]
    pub(crate) name: Name,
}

/// What to measure.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Name {
    /// Writes: `propose`, compared with one create per write, whole segments, and etcd's puts.
    Append(Measure),
    /// Linearizable reads, alone and with writes, compared with ZooKeeper's checks and etcd's reads.
    Read(Measure),
    /// Downtime when the leader, its host or ZooKeeper's leader fails, compared with etcd and a bare client.
    Failover(crate::failover::Options),
    /// Three sites 10 ms apart: latency, and downtime when a site is lost or partitioned, compared with etcd.
    Sites(crate::sites::Options),
    /// Ten minutes at full load with snapshots and no fault. Fails on any failover or ZooKeeper election.
    Soak(crate::soak::Options),
    /// Open-loop puts at up to three times the capacity, beside a quiet client, compared with etcd.
    Overload(crate::overload::Options),
    /// Recovery time after losing both nodes and both disks, compared with a bare reader; and sustained writes.
    Rebirth(crate::rebirth::Options),
    /// Many groups on one pair of nodes: idle cost, memory, throughput, and failover time.
    Groups(crate::groups::Options),
    /// etcd's API over gRPC: puts, ranges, watch delivery and memory, compared with etcd under the same client.
    Etcd(crate::etcd::Options),
    /// A state beyond ZooKeeper's heap, in an object store: uploads, failover, memory, and rebirth beside a bare download.
    Store(crate::store::Options),
    /// Runs all benchmarks except sites, soak and overload, and writes one report.
    All(Everything),
    /// A node that makes the load it is told to make. Started by this program.
    #[command(hide = true)]
    Lead(Place),
    /// The other node of the pair. Started by this program.
    #[command(hide = true)]
    Follow(Place),
    /// A node with many groups. Started by this program.
    #[command(hide = true)]
    Host(crate::groups::host::Place),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Timing;
    use crate::plan::{Contender, Kind};

    fn measure(words: &[&str]) -> Measure {
        let words = ["bench", "append"].iter().chain(words);
        match Options::try_parse_from(words).map(|options| options.name) {
            Ok(Name::Append(measure)) => measure,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sizes_and_clients_are_those_of_the_documentation() {
        let measure = measure(&[]);
        assert_eq!(measure.bytes(Kind::Append), [100, 1024, 65536]);
        assert_eq!(measure.in_flight(Kind::Append), [1, 16, 256, 4096]);
        assert_eq!(measure.in_flight(Kind::Read), [1, 256, 4096]);
        assert_eq!((measure.servers(), measure.repeat()), (vec![1, 3], 5));
    }

    #[test]
    fn quick_is_overruled_by_what_is_said() {
        let measure = measure(&["--quick", "--repeat", "3", "--in-flight", "16,1", "--only", "etcd"]);
        assert_eq!((measure.repeat(), measure.in_flight(Kind::Append)), (3, vec![1, 16]));
        assert_eq!(measure.contenders(Kind::Append), [Contender::Etcd]);
        assert_eq!(measure.timing(), Timing { warm_up: 0.1, seconds: 0.3 });
    }

    #[test]
    fn nonsense_is_refused() {
        for words in [["--seconds", "0"], ["--bytes", "0"], ["--only", "mysql"], ["--repeat", "0"]] {
            assert!(Options::try_parse_from(["bench", "append"].iter().chain(&words)).is_err(), "{words:?}");
        }
    }
}
