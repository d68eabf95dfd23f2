//! The node's status and its health checks. They respond even if the core is stuck.

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::Json;
use bequest::monitor::{FailoverReport, GroupOverview, StoreStatus, DIVERGED_REMEDY, HELD_BACK_REMEDY};
use bequest::replica::status::Mode;
use bequest::{Group, ReadError, ReasonCode, ReplicaRole, Status};
use bequest_storage::KvQuery;
use serde_json::{json, Value};

use super::probes::{parameter, Check};
use super::Service;

/// Time in which a leader must confirm its leadership to pass `/leader`.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// `GET /status`
pub(super) async fn status(State(service): State<Arc<Service>>) -> Response {
    let mut body = service.group.get().map_or_else(|| starting(&service), |group| details(&group.client().status()));
    if let Some(group) = service.group.get().and(service.monitoring.group()) {
        add_members(&mut body, &group);
    }
    body["node"] = service.node.into();
    body["group"] = service.name.as_str().into();
    body["log_lines_dropped"] = service.log_lines_dropped.load(Ordering::Relaxed).into();
    body["zookeeper"] = json!({ "transaction_us": service.monitoring.zookeeper_latency().map(micros) });
    Json(body).into_response()
}

/// `GET /health`
pub(super) async fn health(State(service): State<Arc<Service>>, uri: Uri) -> Response {
    let (mut healthy, mut body) = summary(&service);
    if service.etcd().is_some() {
        // kubeadm's older liveness probe, which must not restart a node for the lack of a leader.
        if parameter(&uri, "serializable") == ["true"] {
            healthy = Check::LocalRead.run(&service).await.is_ok();
        }
        // The field that etcd's clients read, which is a string there.
        body["health"] = healthy.to_string().into();
    }
    check(healthy, body)
}

/// `GET /leader`
pub(super) async fn leader(State(service): State<Arc<Service>>) -> Response {
    let is_leader = match service.group.get() {
        Some(group) => group.client().status().is_serving_leader() && confirm_leadership(group).await,
        None => false,
    };
    let (_, mut body) = summary(&service);
    body["is_leader"] = is_leader.into();
    check(is_leader, body)
}

/// A paused or partitioned leader keeps its role for a while after it was replaced. A linearizable read detects that.
async fn confirm_leadership(group: &Group) -> bool {
    let read = tokio::time::timeout(CONFIRM_TIMEOUT, group.read(KvQuery::get("\0"))).await;
    // Overload must not remove the only usable node from a load balancer.
    matches!(read, Ok(Ok(_) | Err(ReadError::Busy { .. })))
}

fn check(passed: bool, body: Value) -> Response {
    let code = if passed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(body)).into_response()
}

/// Returns whether the node is healthy, and the body that says why.
fn summary(service: &Service) -> (bool, Value) {
    let status = service.group.get().map(|group| group.client().status());
    let healthy = status.as_ref().is_some_and(Status::is_healthy);
    let mut body = match status {
        Some(status) => json!({
            "role": role(status.role),
            "mode": mode(&status.mode),
            "reason": status.reason,
            "reason_code": status.reason_code.as_str(),
        }),
        None => starting(service),
    };
    body["healthy"] = healthy.into();
    (healthy, body)
}

fn starting(service: &Service) -> Value {
    let (waits, code, reason) = service.waits();
    let mut body = json!({ "role": role(ReplicaRole::Starting), "mode": mode(&waits), "reason": reason, "reason_code": code.as_str() });
    // A join lasts as long as the restore, which can be many minutes.
    if let Some(Status { store: found, reason, reason_code, .. }) = service.monitoring.status() {
        let awaits_repair = reason_code == ReasonCode::AwaitingRepair;
        if awaits_repair {
            body["reason_code"] = reason_code.as_str().into();
        }
        if awaits_repair || found.as_ref().is_some_and(|found| found.restore.is_some()) {
            body["reason"] = reason.into();
        }
        if let Some(found) = found {
            body["store"] = store(&found);
        }
    }
    body
}

fn details(status: &Status) -> Value {
    let leader = status
        .leader
        .as_ref()
        .map(|leader| json!({ "node": leader.node.0, "http": leader.addresses.client, "peer": leader.addresses.peer }));
    json!({
        "role": role(status.role),
        "term": status.term,
        "leader": leader,
        "mode": mode(&status.mode),
        "reason": status.reason,
        "reason_code": status.reason_code.as_str(),
        "last": status.last_index,
        "commit": status.commit_index,
        "applied": status.applied_index,
        "snapshot": status.snapshot_index,
        // After a restore these can exceed 2^53, where many JSON parsers round numbers.
        "exact": {
            "term": status.term.to_string(),
            "last": status.last_index.to_string(),
            "commit": status.commit_index.to_string(),
            "applied": status.applied_index.to_string(),
            "snapshot": status.snapshot_index.to_string(),
        },
        "wal": { "bytes": status.wal_bytes, "segments": status.wal_segments },
        "state": {
            "bytes": status.state_bytes,
            "limit": status.state_bytes_limit,
            "nearly_full": status.is_state_nearly_full(),
        },
        "store": status.store.as_ref().map(store),
        "busy": status.proposals_busy,
        "proposals": status.proposals,
        "successions": status.failovers,
        "succession": report(&status.last_failover),
        "stopped": status.stopped.as_ref().map(ToString::to_string),
        "version": status.version,
        "version_hold": status.version_hold,
        "divergence": status.divergence.map(|found| json!({
            "index": found.index.to_string(),
            "peer": found.peer.0,
            "of_state": found.of_state,
            "remedy": DIVERGED_REMEDY,
        })),
    })
}

fn add_members(body: &mut Value, group: &GroupOverview) {
    let members = group.members.iter().map(|member| {
        json!({
            "node": member.node,
            "connected": member.silent_for.is_some(),
            "stopped": member.stopped,
            "version_max": member.version_max,
            "unready": member.unready,
            "takeover_us": member.takeover_time.map(micros),
        })
    });
    let behind = group.version_held_back_by();
    body["members"] = members.collect();
    body["standbys"] = group.standbys().into();
    body["version_held_back"] =
        (!behind.is_empty()).then(|| json!({ "by": behind, "remedy": HELD_BACK_REMEDY })).into();
}

fn store(store: &StoreStatus) -> Value {
    json!({
        "url": store.url,
        "available": store.problem.is_none(),
        "problem": store.problem,
        "restore": store.restore.map(|restore| json!({
            "done_bytes": restore.done_bytes,
            "total_bytes": restore.total_bytes,
            "percent": restore.percent(),
        })),
        "contents": store.contents.map(|contents| json!({
            "snapshot_index": contents.snapshot_index.to_string(),
            "snapshot_bytes": contents.snapshot_bytes,
            "log_bytes": contents.log_bytes,
        })),
    })
}

fn report(report: &FailoverReport) -> Value {
    let FailoverReport { entries, bytes, detect, seal, read, replay, stand } = report;
    json!({
        "entries": entries,
        "bytes": bytes,
        "detect_us": micros(*detect),
        "seal_us": micros(*seal),
        "read_us": micros(*read),
        "replay_us": micros(*replay),
        "stand_us": micros(*stand),
    })
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// These routes keep their released names for two of the roles.
fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Starting => "birth",
        ReplicaRole::Candidate => "successor",
        other => other.as_str(),
    }
}

fn mode(mode: &Mode) -> &'static str {
    match mode {
        Mode::Full => "full",
        Mode::Solo => "solo",
        Mode::Recovering => "recovering",
        Mode::NoKeeper => "no-keeper",
        Mode::Fenced => "fenced",
    }
}
