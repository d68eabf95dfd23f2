//! What a node reports to tools about one of its replicas.

use bequest_recovery::replicas::ReplicaReport;

use crate::driver::monitor::health::Observations;
use crate::replica::MemberLink;
use crate::replica::status::{Need, ReasonCode, Unready};

pub(super) fn of(node: u64, seen: &Observations) -> ReplicaReport {
    let status = seen.status();
    let mut report = ReplicaReport::default();
    report.stopped = status.stopped.as_ref().map(ToString::to_string);
    (report.diverged_index, report.diverged_peer) = status.divergence.map(|found| (found.index, found.peer.0)).unzip();
    let peers = seen.statistics.members.iter().filter(|member| member.node.0 != node);
    report.stopped_peers = peers.filter(|peer| peer.stopped.is_some()).map(|peer| peer.node.0).collect();
    let own = seen.statistics.members.iter().find(|member| member.node.0 == node);
    report.version = status.version;
    report.version_max = own.and_then(|own| own.version_max).unwrap_or(status.version);
    report.version_min = seen.version_min;
    // The members are sampled less often than the status.
    let readiness = own
        .and_then(MemberLink::readiness)
        .filter(|own| !matches!(own.unready, Some(Unready::Recovering | Unready::NoCandidate)));
    let need =
        if status.is_serving_leader() || own.is_some_and(MemberLink::is_copy) { Need::Working } else { Need::Standby };
    report.unready = match status.reason_code {
        ReasonCode::Stopped => None,
        ReasonCode::Starting | ReasonCode::AwaitingRepair => Some(Unready::Recovering.to_string()),
        ReasonCode::LeaderUnreachable => {
            Some("has no working link to the leader; check the network between the nodes, and its MTU".to_owned())
        }
        code @ (ReasonCode::CoreStalled
        | ReasonCode::DiskStalled
        | ReasonCode::StateMachineStalled
        | ReasonCode::AppendsFailing) => Some(format!("reports {code}")),
        _ => readiness.and_then(|own| own.obstacle(need)),
    };
    // The size is rounded, so that not every write changes the report.
    let oversize = status.state_bytes.filter(|bytes| *bytes > status.state_bytes_limit);
    report.oversize_bytes =
        oversize.and_then(|bytes| bytes.checked_next_multiple_of(1 << bytes.ilog2().saturating_sub(6)));
    report.snapshot_problem = match status.store.and_then(|store| store.problem) {
        Some(problem) => Some(format!("the snapshot store is unavailable: {problem}")),
        None => (status.reason_code == ReasonCode::SnapshotFailing).then_some(status.reason),
    };
    report
}

pub(super) fn absent(cause: &str) -> ReplicaReport {
    let mut report = ReplicaReport::default();
    report.stopped = Some(cause.to_owned());
    report
}
