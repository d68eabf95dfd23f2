//! The names and values of a node's Prometheus metrics.

use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::overview::{GroupOverview, Overview};
use crate::driver::monitor::failovers::Takeover;
use crate::driver::monitor::statistics::GroupStatistics;
use crate::driver::monitor::store::StoreStatistics;
use crate::driver::monitor::zookeeper::ZooKeeperStatistics;
use crate::replica::status::FailoverCause;
use crate::replica::status::ReplicaRole;

/// The media type of [`encode_text`].
pub const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Encodes a registry in Prometheus's text format, which every scraper and `promtool check metrics` accept.
pub fn encode_text(registry: &Registry) -> String {
    let mut open_metrics = String::new();
    // Only a collector can fail. The metrics before it are still worth serving.
    let _ = prometheus_client::encoding::text::encode_registry(&mut open_metrics, registry);
    // OpenMetrics declares a counter without its `_total`, and the text format with it.
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics.lines().peekable();
    while let Some(line) = lines.next() {
        let counter = lines.peek().and_then(|next| next.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
        match counter.and_then(|name| Some((name, line.strip_prefix("# HELP ")?.strip_prefix(name)?))) {
            Some((name, help)) => {
                text.extend(["# HELP ", name, "_total", help, "\n# TYPE ", name, "_total counter\n"]);
                lines.next();
            }
            None => text.extend([line, "\n"]),
        }
    }
    text
}

/// The part of a group's statistics that its overview lacks. It is copied, so that no lock is held while encoding.
pub(super) struct GroupCounts {
    commit_latency: Histogram,
    refusals: Vec<(&'static str, &'static str, u64)>,
    /// In the order of [`CAUSE_COUNTERS`].
    causes: [Vec<(&'static str, u64)>; 4],
    snapshot_bytes: u64,
    snapshot_seconds: f64,
    failover_durations: Vec<(FailoverCause, Histogram)>,
    last_takeover: Option<Takeover>,
}

impl GroupCounts {
    pub(super) fn new(statistics: &GroupStatistics) -> Self {
        let writes = statistics.write_refusals.counts().map(|(reason, count)| ("write", reason, count));
        let reads = statistics.read_refusals.counts().map(|(reason, count)| ("read", reason, count));
        let failovers = &statistics.failovers;
        Self {
            commit_latency: statistics.commit_latency.clone(),
            refusals: writes.chain(reads).collect(),
            causes: [
                failovers.counts().map(|(cause, count)| (cause.as_str(), count)).to_vec(),
                statistics.step_downs.counts().collect(),
                statistics.snapshots.counts().collect(),
                statistics.busy.counts().collect(),
            ],
            snapshot_bytes: statistics.snapshot_bytes,
            snapshot_seconds: statistics.snapshot_time.as_secs_f64(),
            failover_durations: failovers.by_cause.iter().map(|(cause, _, times)| (*cause, times.clone())).collect(),
            last_takeover: failovers.last_takeover,
        }
    }
}

/// Label values are not escaped. They are numbers, fixed words and validated group names.
type Labels = Vec<(&'static str, String)>;
type Gauge = (&'static str, &'static str, fn(&GroupOverview) -> Option<u64>);

const CAUSE_COUNTERS: [(&str, &str); 4] = [
    ("failovers", "Times that this node became the leader."),
    ("step_downs", "Times that this node lost or gave up the leadership."),
    ("snapshots", "Snapshots that this node has published."),
    ("busy", "Writes and reads that this node refused as busy."),
];

const GROUP_GAUGES: [Gauge; 27] = [
    ("healthy", "Whether the replica is a working leader or follower.", |g| Some(g.status.is_healthy().into())),
    ("leader", "Whether the replica is a working leader.", |g| Some(g.status.is_serving_leader().into())),
    ("overloaded", "Whether the node is refusing calls because of load.", |g| Some(g.status.overload.is_some().into())),
    ("term", "The replica's Raft term.", |g| Some(g.status.term)),
    ("members", "The number of nodes in the group.", |g| Some(g.members.len() as u64).filter(|count| *count > 0)),
    ("standbys", "Connected members that could take over from this leader.", |g| Some(g.standbys()? as u64)),
    ("group_version", "The version of the group's state machine.", |g| Some(g.status.version.into())),
    ("diverged", "Whether the replica is known to differ from another.", |g| {
        Some(g.status.divergence.is_some().into())
    }),
    ("divergence_index", "The first index at which the replicas are known to differ.", |g| {
        Some(g.status.divergence.as_ref()?.index)
    }),
    ("last_index", "The last index in the local log.", |g| Some(g.status.last_index)),
    ("commit_index", "The last index known to be committed.", |g| Some(g.status.commit_index)),
    ("applied_index", "The last index applied to the state machine.", |g| Some(g.status.applied_index)),
    ("apply_lag_entries", "Committed entries that the state machine has not applied.", |g| {
        Some(g.status.commit_index.saturating_sub(g.status.applied_index))
    }),
    ("snapshot_index", "The last index that the newest snapshot covers.", |g| Some(g.status.snapshot_index)),
    ("snapshot_age_seconds", "Time since this node first saw the newest snapshot, or joined the group.", |g| {
        Some(g.snapshot_age.as_secs())
    }),
    ("wal_bytes", "The size of the entries in the WAL.", |g| Some(g.status.wal_bytes)),
    ("wal_limit_bytes", "The WAL size at which writes are refused.", |g| Some(g.status.limits.wal_bytes)),
    ("wal_segments", "The segments in the WAL. Only the leader counts them.", GroupOverview::wal_segments),
    ("wal_limit_segments", "The number of segments at which writes are refused.", |g| {
        Some(g.status.limits.wal_segments)
    }),
    ("state_bytes", "The size of the state, if the state machine reports it.", |g| g.status.state_bytes),
    ("state_limit_bytes", "The group's limit on the size of the state.", |g| Some(g.status.limits.state_bytes)),
    ("store_available", "0 while the replica's requests to its snapshot store fail.", |g| {
        Some(g.status.store.as_ref()?.problem.is_none().into())
    }),
    ("store_snapshot_bytes", "The size of the newest snapshot in the store. Only the leader knows it.", |g| {
        Some(g.status.store.as_ref()?.contents?.snapshot_bytes)
    }),
    ("store_log_bytes", "The size of the log in the store after that snapshot. Only the leader knows it.", |g| {
        Some(g.status.store.as_ref()?.contents?.log_bytes)
    }),
    ("store_held_log_bytes", "The size of the older log that the store keeps for restoring followers.", |g| {
        Some(g.status.store.as_ref()?.contents?.held_log_bytes)
    }),
    ("restore_done_bytes", "The bytes that the current restore from the store has read.", |g| {
        Some(g.status.store.as_ref()?.restore?.done_bytes)
    }),
    ("restore_size_bytes", "The bytes that the current restore from the store must read.", |g| {
        Some(g.status.store.as_ref()?.restore?.total_bytes)
    }),
];

pub(super) struct Encoder<'a>(pub(super) DescriptorEncoder<'a>);

impl Encoder<'_> {
    pub(super) fn node(&mut self, overview: &Overview, zookeeper: &ZooKeeperStatistics) -> fmt::Result {
        let info = vec![("node", overview.node.to_string()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
        self.family("node_info", "The node's ID and release.", [(info, ConstGauge::new(1u64))])?;
        let connected = ConstGauge::new(u64::from(overview.zookeeper.session_timeout.is_some()));
        self.single("zookeeper_connected", "Whether the node is connected to ZooKeeper.", &connected)?;
        self.single("zookeeper_disconnects", "Connections to ZooKeeper that were lost.", &zookeeper.disconnects)?;
        let help = "ZooKeeper requests that ended without an answer.";
        self.single("zookeeper_unanswered_requests", help, &zookeeper.unanswered)?;
        let latencies = [("write", &zookeeper.write_latency), ("read", &zookeeper.read_latency)];
        self.family(
            "zookeeper_request_duration_seconds",
            "Time until ZooKeeper answered a request, including the wait in this node's queue.",
            latencies.map(|(operation, times)| (vec![("operation", operation.to_owned())], times.clone())),
        )?;
        let sizes = [("plain", &zookeeper.plain_bytes), ("stored", &zookeeper.stored_bytes)];
        self.family(
            "zookeeper_written_bytes",
            "Data of the znodes that this node has sent to ZooKeeper, before and after compression.",
            sizes.map(|(form, bytes)| (vec![("form", form.to_owned())], bytes.clone())),
        )?;
        let capped = ["bytes", "transactions"].into_iter().zip(&zookeeper.capped_us).map(|(cap, micros)| {
            (vec![("cap", cap.to_owned())], ConstCounter::new(micros.load(Ordering::Relaxed) as f64 / 1e6))
        });
        self.family("rate_capped_seconds", "Time in which requests to ZooKeeper waited for a cap.", capped)?;
        let peers = &overview.peers;
        let errors = [
            ("bad_frame", peers.bad_frames),
            ("handshake_refused", peers.handshakes_refused),
            ("turned_away", peers.turned_away),
            ("message_dropped", peers.messages_dropped),
        ];
        let errors = errors.map(|(kind, count)| (vec![("kind", kind.to_owned())], ConstCounter::new(count)));
        self.family("peer_errors", "Rejected connections and dropped messages on the peer port.", errors)
    }

    pub(super) fn stores(&mut self, stores: &StoreStatistics) -> fmt::Result {
        self.single("store_sent_bytes", "Bytes sent to snapshot stores.", &stores.sent_bytes)?;
        let help = "Bytes received from snapshot stores, including the reads that verify writes.";
        self.single("store_received_bytes", help, &stores.received_bytes)?;
        let requests = stores.requests().map(|(operation, outcome, count)| {
            (vec![("operation", operation.to_owned()), ("outcome", outcome.to_owned())], ConstCounter::new(count))
        });
        self.family("store_requests", "Completed requests to snapshot stores.", requests)
    }

    pub(super) fn group_states(&mut self, groups: &[GroupOverview]) -> fmt::Result {
        for (name, help, value) in GROUP_GAUGES {
            let samples = groups.iter().filter_map(|g| Some((labels(g, []), gauge(value(g)?))));
            self.family(name, help, samples)?;
        }
        let flag = |is_set: bool| ConstGauge::new(u64::from(is_set));
        let roles = groups.iter().flat_map(|g| {
            ReplicaRole::ALL.map(|role| (labels(g, [("role", role.as_str())]), flag(role == g.status.role)))
        });
        self.family("role", "1 for the replica's current role, and 0 for the others.", roles)?;
        let reasons = groups.iter().map(|g| (labels(g, [("code", g.status.reason_code.as_str())]), flag(true)));
        self.family("reason", "The replica's current reason code.", reasons)?;
        let members = || groups.iter().flat_map(|g| g.members.iter().map(move |member| (g, member)));
        let versions = members().filter_map(|(g, member)| {
            Some((labels(g, [("member", &member.node.to_string())]), gauge(member.version_max?.into())))
        });
        self.family("member_version_max", "The highest version that the member's state machine supports.", versions)?;
        let takeovers = members().filter_map(|(g, member)| {
            let seconds = ConstGauge::new(member.takeover_time?.as_secs_f64());
            Some((labels(g, [("member", &member.node.to_string())]), seconds))
        });
        self.family("member_takeover_seconds", "Time that the member needs to apply what is committed.", takeovers)?;
        let peers = || {
            members()
                .filter(|(_, peer)| !peer.is_local)
                .map(|(g, peer)| (labels(g, [("peer", &peer.node.to_string())]), peer))
        };
        let connected = peers().map(|(labels, peer)| (labels, flag(peer.silent_for.is_some())));
        self.family("peer_connected", "Whether this node has a link to the peer.", connected)?;
        let stopped = peers().map(|(labels, peer)| (labels, flag(peer.stopped.is_some())));
        self.family("peer_stopped", "Whether the peer runs, but its replica has stopped.", stopped)?;
        let lags = peers().filter_map(|(labels, peer)| Some((labels, gauge(peer.lag?))));
        self.family("follower_lag_entries", "Committed entries that the follower has not acknowledged.", lags)
    }

    pub(super) fn group_counts(&mut self, groups: &[GroupOverview], counts: &[GroupCounts]) -> fmt::Result {
        let groups = || groups.iter().zip(counts);
        let commits = groups().map(|(g, counts)| (labels(g, []), counts.commit_latency.clone()));
        self.family("commit_duration_seconds", "Time until a write submitted on this node was committed.", commits)?;
        let refusals = groups().flat_map(|(g, counts)| {
            counts.refusals.iter().map(move |&(operation, reason, count)| {
                (labels(g, [("operation", operation), ("reason", reason)]), ConstCounter::new(count))
            })
        });
        self.family("refusals", "Writes and reads that returned an error on this node.", refusals)?;
        for (at, (name, help)) in CAUSE_COUNTERS.into_iter().enumerate() {
            let samples = groups().flat_map(|(g, counts)| {
                let sample = move |&(cause, count)| (labels(g, [("cause", cause)]), ConstCounter::new(count));
                counts.causes[at].iter().map(sample)
            });
            self.family(name, help, samples)?;
        }
        let sizes = groups().map(|(g, counts)| (labels(g, []), ConstCounter::new(counts.snapshot_bytes)));
        self.family("snapshot_bytes", "The size of the snapshots that this node has published.", sizes)?;
        let times = groups().map(|(g, counts)| (labels(g, []), ConstCounter::new(counts.snapshot_seconds)));
        self.family("snapshot_seconds", "Time that this node took to publish its snapshots.", times)?;
        let by_cause = |g, cause: &FailoverCause| labels(g, [("cause", cause.as_str())]);
        let durations = groups().flat_map(|(g, counts)| {
            counts.failover_durations.iter().map(move |(cause, times)| (by_cause(g, cause), times.clone()))
        });
        let help = "Time from the old leader's last heartbeat to this node's first commit.";
        self.family("failover_duration_seconds", help, durations)?;
        let phases = groups().flat_map(|(g, counts)| {
            let phases = counts.last_takeover.iter().flat_map(Takeover::phases);
            phases.map(move |(phase, time)| (labels(g, [("phase", phase)]), ConstGauge::new(time.as_secs_f64())))
        });
        self.family("last_failover_phase_seconds", "The phases of the last failover to this node.", phases)
    }

    fn single(&mut self, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
        metric.encode(self.0.encode_descriptor(&format!("bequest_{name}"), help, None, metric.metric_type())?)
    }

    fn family<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, M)>,
    ) -> fmt::Result {
        let name = format!("bequest_{name}");
        let mut family = self.0.encode_descriptor(&name, help, None, M::TYPE)?;
        for (labels, metric) in samples {
            metric.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

/// Returns a gauge that saturates, because the encoder fails on a value that does not fit 63 bits.
fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(value.try_into().unwrap_or(i64::MAX))
}

fn labels<const N: usize>(group: &GroupOverview, others: [(&'static str, &str); N]) -> Labels {
    [("group", group.name.as_str())].into_iter().chain(others).map(|(key, value)| (key, value.to_owned())).collect()
}
