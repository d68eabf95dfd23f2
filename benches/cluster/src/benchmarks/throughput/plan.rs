//! Which systems are measured under which loads.

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::Options;
use crate::deployment::etcd_settings;
use crate::load::values::SMALL_BYTES;
use crate::load::{Case, Kind, Timing};
use crate::options::{chosen, name, selects};

/// The load of [`Contender::Segments`].
const SEGMENTS: Case = Case { kind: Kind::Append, bytes: 100 << 10, in_flight: 8, writers: 0 };
const WRITERS_BESIDE_READS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Contender {
    /// Two nodes, through the library, with the local log synced in the background.
    Bequest,
    /// The same with the local log synced before anything is acknowledged.
    BequestSynced,
    /// The same as bequest without comparing digests. Measured only if --only names it.
    BequestNoDigests,
    /// The same as bequest in an open cluster, on its own ensemble. Measured only if --only names it.
    BequestOpen,
    /// The same two nodes as bequest, through the follower's client handle.
    BequestFollower,
    /// One transaction for each write or read, by the client library that bequest uses.
    Zookeeper,
    /// The same transactions by way of two more threads, as in any replicated log: one request at a time.
    Threads,
    /// Whole segments through the same client: ZooKeeper's bandwidth limit.
    Segments,
    /// Three members of etcd.
    Etcd,
}

impl Contender {
    /// The contender whose pair of nodes this one uses, if it uses any.
    pub(super) fn pair(self) -> Option<Self> {
        match self {
            Self::BequestFollower => Some(Self::Bequest),
            Self::Bequest | Self::BequestSynced | Self::BequestNoDigests | Self::BequestOpen => Some(self),
            Self::Zookeeper | Self::Threads | Self::Segments | Self::Etcd => None,
        }
    }

    fn runs(self, case: Case) -> bool {
        match self {
            Self::BequestSynced | Self::BequestNoDigests => case.kind == Kind::Append,
            Self::Threads => case.in_flight == 1 && case.writers == 0,
            Self::Segments => false,
            Self::Bequest | Self::BequestOpen | Self::BequestFollower | Self::Zookeeper | Self::Etcd => true,
        }
    }
}

/// One load on one system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Entry {
    /// Of ZooKeeper.
    pub(super) servers: u32,
    #[serde(flatten)]
    pub(super) case: Case,
    pub(super) contender: Contender,
    pub(super) connections: usize,
}

impl Entry {
    /// The load, without the number of requests in flight.
    pub(super) fn title(&self) -> String {
        let Self { servers, case: Case { kind, bytes, writers, .. }, .. } = *self;
        let kind = if kind == Kind::Append { "append" } else { "read" };
        let beside = if writers > 0 { format!(" with {writers} writers") } else { String::new() };
        format!("{kind} {bytes} B{beside}, {servers} ZooKeeper server{}", if servers == 1 { "" } else { "s" })
    }

    pub(super) fn system(&self) -> String {
        match self.contender.pair() {
            Some(_) => name(self.contender),
            None => format!("{} ({} conn.)", name(self.contender), self.connections),
        }
    }
}

/// The entries that run on the same servers. Those with the same load are adjacent.
pub(super) struct Part {
    pub(super) servers: u32,
    /// The size of the largest value, which selects etcd's settings.
    pub(super) largest: usize,
    pub(super) entries: Vec<Entry>,
}

impl Part {
    pub(super) fn first_of_each_contender(&self) -> impl Iterator<Item = &Entry> {
        let first = |contender: &Contender| self.entries.iter().find(|entry| entry.contender == *contender);
        Contender::value_variants().iter().filter_map(first)
    }
}

/// The options, with their defaults applied.
pub(super) struct Plan {
    pub(super) kind: Kind,
    pub(super) timing: Timing,
    pub(super) repeat: usize,
    pub(super) bytes: Vec<usize>,
    servers: Vec<u32>,
    in_flight: Vec<usize>,
    connections: Vec<usize>,
    pub(super) contenders: Vec<Contender>,
}

impl Plan {
    pub(super) fn new(kind: Kind, options: &Options, quick: bool) -> Self {
        let [warm_up, seconds] = if quick { [100, 300] } else { [500, 2000] }.map(Duration::from_millis);
        let in_flight: &[usize] = match kind {
            _ if quick => &[1, 256],
            Kind::Append => &[1, 16, 256, 4096],
            Kind::Read => &[1, 256, 4096],
        };
        let is_selected = |contender: &Contender| match contender {
            Contender::BequestNoDigests | Contender::BequestOpen => options.only.contains(contender),
            _ => selects(&options.only, contender),
        };
        Self {
            kind,
            timing: Timing::new(options.warm_up.unwrap_or(warm_up), options.seconds.unwrap_or(seconds)),
            repeat: options.repeat.unwrap_or(if quick { 1 } else { 5 }),
            bytes: match kind {
                Kind::Append => chosen(&options.bytes, if quick { &[100, 65536] } else { &[100, 1024, 65536] }),
                Kind::Read => vec![SMALL_BYTES],
            },
            servers: chosen(&options.servers, if quick { &[1] } else { &[1, 3] }),
            in_flight: chosen(&options.in_flight, in_flight),
            connections: chosen(&options.connections, if quick { &[1] } else { &[1, 4, 16] }),
            contenders: Contender::value_variants().iter().copied().filter(is_selected).collect(),
        }
    }

    /// One part for each size of the ensemble and each setting of etcd.
    pub(super) fn parts(&self) -> Vec<Part> {
        let mut parts = Vec::new();
        for &servers in &self.servers {
            for sizes in self.bytes.chunk_by(|one, other| etcd_settings(*one) == etcd_settings(*other)) {
                let mut entries = Vec::new();
                for case in self.cases(sizes) {
                    let contenders = self.contenders.iter().filter(|contender| contender.runs(case));
                    entries.extend(contenders.flat_map(|contender| self.entries(servers, case, *contender)));
                }
                // Only the largest values are compared with whole segments.
                let has_largest = self.kind == Kind::Append && sizes.last() == self.bytes.last();
                if has_largest && self.contenders.contains(&Contender::Segments) {
                    entries.extend(self.entries(servers, SEGMENTS, Contender::Segments));
                }
                parts.push(Part { servers, largest: sizes[sizes.len() - 1], entries });
            }
        }
        parts.retain(|part| !part.entries.is_empty());
        parts
    }

    fn cases(&self, sizes: &[usize]) -> Vec<Case> {
        let (kind, mut cases) = (self.kind, Vec::new());
        for &writers in if kind == Kind::Read { &[0, WRITERS_BESIDE_READS][..] } else { &[0] } {
            for &bytes in sizes {
                cases.extend(self.in_flight.iter().map(|&in_flight| Case { kind, bytes, in_flight, writers }));
            }
        }
        cases
    }

    /// An entry for each number of connections. More connections than requests would be idle.
    fn entries(&self, servers: u32, case: Case, contender: Contender) -> impl Iterator<Item = Entry> + use<> {
        let has_one = contender.pair().is_some() || contender == Contender::Threads;
        let mut counts = if has_one { vec![1] } else { self.connections.clone() };
        counts.retain(|count| *count <= case.in_flight);
        chosen(&counts, &[case.in_flight]).into_iter().map(move |connections| Entry {
            servers,
            case,
            contender,
            connections,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::benchmarks::Benchmark;

    fn plan(line: &str) -> Plan {
        match Benchmark::parse_from(line.split(' ')) {
            Benchmark::Append(options) => Plan::new(Kind::Append, &options, options.common.quick),
            Benchmark::Read(options) => Plan::new(Kind::Read, &options, options.common.quick),
            other => panic!("{other:?}"),
        }
    }

    /// Each entry's size of values, requests in flight, writers and connections.
    fn entries(line: &str) -> Vec<[usize; 4]> {
        let entries = plan(line).parts().into_iter().flat_map(|part| part.entries);
        entries.map(|Entry { case, connections, .. }| [case.bytes, case.in_flight, case.writers, connections]).collect()
    }

    #[test]
    fn defaults_are_those_of_the_help_and_options_override_quick() {
        let full = plan("bench append");
        assert_eq!((full.bytes, full.in_flight), (vec![100, 1024, 65536], vec![1, 16, 256, 4096]));
        assert_eq!((full.servers, full.repeat, plan("bench read").in_flight), (vec![1, 3], 5, vec![1, 256, 4096]));
        let quick = plan("bench append --quick --repeat 3 --in-flight 16,1 --only etcd");
        assert_eq!((quick.repeat, quick.in_flight, quick.contenders), (3, vec![1, 16], vec![Contender::Etcd]));
        assert_eq!(quick.timing, Timing { warm_up: 0.1, seconds: 0.3 });
    }

    #[test]
    fn segments_are_measured_once_with_their_own_load() {
        let found = entries("bench append --servers 1 --only segments");
        assert_eq!(found, [[102_400, 8, 0, 1], [102_400, 8, 0, 4]]);
    }

    #[test]
    fn reads_run_alone_and_with_writes_on_no_more_connections_than_requests() {
        let found = entries("bench read --quick --only etcd --connections 4");
        assert_eq!(found, [[100, 1, 0, 1], [100, 256, 0, 4], [100, 1, 16, 1], [100, 256, 16, 4]]);
    }
}
