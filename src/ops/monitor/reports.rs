//! Keeps the reports on this node's replicas in its `live` znode, for tools that can reach only ZooKeeper.
//!
//! The core creates that znode empty in each session. A node that has nothing to report sends no request.

use std::time::{Duration, Instant};

use bequest_recovery::keeper::{Op, Outcome, Reply, Request};
use bequest_recovery::path;
use bequest_recovery::replicas::{self, ReplicaReport};
use bytes::Bytes;
use tokio::sync::watch;

use super::handle::Monitor;
use crate::driver::event_loop::raft::NodeState;
use crate::driver::monitor::health::Observations;
use crate::driver::requester::Requester;
use crate::replica::status::{ReasonCode, Unready};
use crate::replica::MemberLink;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// How often unchanged reports are compared with the znode. A new session empties it, and a write whose outcome was
/// unknown can still change it.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a node has for its first join before it reports that it has no replica.
const JOIN_TIME: Duration = Duration::from_secs(3);

pub(super) fn of(node: u64, seen: &Observations) -> ReplicaReport {
    let (health, mut report) = (seen.health(), ReplicaReport::default());
    report.stopped = health.status.stopped.as_ref().map(ToString::to_string);
    (report.diverged_index, report.diverged_peer) = health.divergence.map(|found| (found.index, found.peer.0)).unzip();
    let peers = seen.statistics.members.iter().filter(|member| member.node.0 != node);
    report.stopped_peers = peers.filter(|peer| peer.stopped.is_some()).map(|peer| peer.node.0).collect();
    let own = seen.statistics.members.iter().find(|member| member.node.0 == node);
    (report.version, report.version_max) =
        (health.version, own.and_then(|own| own.version_max).unwrap_or(health.version));
    report.version_min = seen.version_min;
    // The members are sampled less often than the health.
    let lasts = |cause| cause != Unready::Recovering && !(cause == Unready::Declining && health.is_serving_leader());
    report.unready = match health.reason_code {
        ReasonCode::Stopped => None,
        ReasonCode::Starting | ReasonCode::AwaitingRepair => Some(Unready::Recovering.to_string()),
        code @ (ReasonCode::CoreStalled | ReasonCode::DiskStalled) => Some(format!("reports {code}")),
        _ => own.filter(|own| own.unready.is_some_and(lasts)).and_then(MemberLink::obstacle),
    };
    // Rounded, so that not every write changes the report.
    let oversize = health.state_bytes.filter(|bytes| *bytes > health.state_bytes_limit);
    report.oversize_bytes =
        oversize.and_then(|bytes| bytes.checked_next_multiple_of(1 << bytes.ilog2().saturating_sub(6)));
    report.snapshot_problem = (health.reason_code == ReasonCode::SnapshotFailing).then_some(health.status.reason);
    report
}

pub(super) fn absent(cause: &str) -> ReplicaReport {
    let mut report = ReplicaReport::default();
    report.stopped = Some(cause.to_owned());
    report
}

/// Runs until the node ends.
pub(crate) async fn publish(node: u64, monitor: Monitor, requester: Requester, state: watch::Receiver<NodeState>) {
    let opened_at = Instant::now();
    // What the znode last held. The time is `None` until there is something to report.
    let (mut stored, mut verified_at) = (Bytes::new(), None::<Instant>);
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let identity = match *state.borrow() {
            NodeState::Starting => continue,
            NodeState::Registered(identity) => identity,
            NodeState::ShutDown | NodeState::Failed(_) => return,
        };
        let mut reports = monitor.reports();
        // Such a node has no links, so no peer could report it.
        if opened_at.elapsed() >= JOIN_TIME && monitor.has_no_replica() {
            reports.push((replicas::OTHER_GROUPS.to_owned(), absent("the node has not joined any group")));
        }
        let data = replicas::encode(identity.cluster, identity.incarnation.0, reports);
        if data != stored || verified_at.is_some_and(|at| at.elapsed() >= VERIFY_INTERVAL) {
            verified_at = Some(Instant::now());
            if store(&requester, path::live(node), &data).await {
                stored = data;
            }
        }
    }
}

/// Returns whether the znode now holds `data`.
async fn store(requester: &Requester, path: String, data: &Bytes) -> bool {
    let read = requester.request(Request::Get { path: path.clone(), watch: false }).await;
    let Outcome::Ok(Reply::Data(Some((found, stat)))) = read else { return false };
    let set = Op::Set { path, data: data.clone(), version: stat.version };
    found == data || matches!(requester.request(Request::Multi(vec![set])).await, Outcome::Ok(_))
}
