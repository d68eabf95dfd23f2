//! The node's status and its health checks. They respond even if the core is stuck.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::{Value, json};

use super::balancer;
use super::operator::{NotJoined, Operator, Replica, parameter};
use super::probes::Check;
use super::refusal::Refusal;
use crate::client::group::Group;
use crate::driver::apply::Machine;
use crate::error::ReadError;
use crate::ops::monitor::advice::HELD_BACK_REMEDY;
use crate::ops::monitor::overview::GroupOverview;
use crate::ops::monitor::status_fields::{micros, mode, role};
use crate::port::label::Label;
use crate::replica::status::ReasonCode;
use crate::replica::status::{ReplicaRole, Status};
use crate::security::{Access, Caller};

/// Time in which a leader must confirm its leadership to pass `/leader`.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// `GET /status`
pub(super) async fn status(
    State(operator): State<Arc<Operator>>,
    caller: Option<Extension<Caller>>,
    access: Option<Extension<Access>>,
    uri: Uri,
) -> Result<Json<Value>, Refusal> {
    let may_write = access.is_none_or(|Extension(access)| access == Access::ReadWrite);
    let writer = if may_write { caller.map(|Extension(caller)| caller) } else { None };
    reconnect(&operator, writer, &uri).await;
    let replicas = operator.select(&uri)?;
    let mut body = if operator.sole.is_none() && parameter(&uri, "group").is_empty() {
        let hosted = replicas.iter().filter(|replica| replica.overview.is_some());
        Value::from_iter([("groups", hosted.map(|replica| details(&operator, replica)).collect::<Value>())])
    } else {
        details(&operator, &replicas[0])
    };
    if let Some(sole) = &operator.sole {
        body["group"] = sole.name().into();
        body["log_lines_dropped"] = sole.log_lines_dropped().into();
    }
    let latency = operator.monitor.get().and_then(|monitor| monitor.zookeeper().write_latency);
    body["node"] = operator.node.into();
    let hosts = Vec::from_iter(operator.zookeeper_servers.iter().map(|server| &server.host));
    let ports = Vec::from_iter(operator.zookeeper_servers.iter().map(|server| server.port));
    body["zookeeper"] = json!({ "transaction_us": latency.map(micros), "hosts": hosts, "ports": ports });
    // Only on request, because a file system can hang.
    if let (Some(monitor), false) = (operator.monitor.get(), parameter(&uri, "disk").is_empty()) {
        body["disk"] = json!({ "free_bytes": monitor.disk.free_bytes().await });
    }
    body["accepts_labels"] = operator.port.get().is_some().into();
    body["stopping"] = operator.is_stopping.load(Ordering::Relaxed).into();
    Ok(Json(body))
}

/// Serves `?reconnect`, with which a gateway that stops has its connections ended. It is a parameter, because a route of
/// its own could collide with one of an embedding service.
///
/// Anybody may name connections by their label. Only a `writer` may name all those of its address, which others share.
async fn reconnect(operator: &Operator, writer: Option<Caller>, uri: &Uri) {
    let values = parameter(uri, "reconnect");
    let label = values.iter().find_map(|value| Label::from_text(value));
    let names_host = values.iter().any(|value| value.is_empty() || value == "true");
    let host = if names_host { writer.map(|writer| writer.address.ip()) } else { None };
    let Some(port) = operator.port.get() else { return };
    if label.is_some() || host.is_some() {
        port.ask_to_reconnect(label, host).await;
    }
}

/// `GET /health`, which describes the replica that is in the worst condition.
pub(super) async fn health(State(operator): State<Arc<Operator>>, uri: Uri) -> Result<Response, Refusal> {
    if !parameter(&uri, "balancer").is_empty() {
        return balancer::check(&operator, &uri);
    }
    let replicas = operator.select_required(&uri)?;
    let is_healthy = |replica| Check::Healthy.judge(&operator, replica).is_ok();
    let is_ok = |replica: &Replica| replica.status().is_some_and(|status| status.reason_code == ReasonCode::Ok);
    let worst = replicas.iter().min_by_key(|replica| (is_healthy(*replica), is_ok(replica))).expect("never empty");
    let mut healthy = is_healthy(worst);
    let mut body = summary(&operator, worst);
    // The group's name goes into the reason, which only callers with credentials see.
    if let (2.., Some(group), Some(reason)) = (replicas.len(), &worst.overview, body["reason"].as_str()) {
        body["reason"] = format!("group {}: {reason}", group.name).into();
    }
    if operator.is_etcd() {
        // kubeadm's older liveness probe, which must not restart a node for the lack of a leader.
        if parameter(&uri, "serializable") == ["true"] {
            healthy = Check::LocalRead.run(&operator, &replicas).is_ok();
        }
        // The field that etcd's clients read, which is a string there.
        body["health"] = healthy.to_string().into();
    }
    Ok(check(healthy, body))
}

/// `GET /leader`
pub(super) async fn leader(State(operator): State<Arc<Operator>>, uri: Uri) -> Result<Response, Refusal> {
    let is_leader = match operator.select(&uri)?.as_slice() {
        [Replica { group: Some(group), .. }] => {
            group.client().status().is_serving_leader() && confirm_leadership(group).await
        }
        [_] => false,
        all => return Err(Refusal::bad_request(format!("this node has {} groups; add ?group=NAME", all.len()))),
    };
    // The confirmation may have changed the role.
    let mut body = summary(&operator, &operator.select(&uri)?[0]);
    body["is_leader"] = is_leader.into();
    Ok(check(is_leader, body))
}

/// Returns whether this node still leads. A paused or partitioned leader keeps its role for a while after it was
/// replaced, and a linearizable read detects that.
async fn confirm_leadership(group: &Group) -> bool {
    let read = tokio::time::timeout(CONFIRM_TIMEOUT, group.read(Machine::barrier_query())).await;
    // Overload must not remove the only usable node from a load balancer.
    matches!(read, Ok(Ok(_) | Err(ReadError::Busy { .. })))
}

fn check(passed: bool, body: Value) -> Response {
    let code = if passed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(body)).into_response()
}

fn details(operator: &Operator, replica: &Replica) -> Value {
    let mut body = match replica.started() {
        Some(group) => {
            let mut body = json!(group.status);
            add_members(&mut body, group);
            body
        }
        None => starting(operator, replica),
    };
    body["group"] = json!(replica.overview.as_ref().map(|group| &group.name));
    // The gateway refuses a node without this field.
    body["group_uuid"] = replica.status().map(|status| status.group_uuid.to_string()).into();
    body
}

fn summary(operator: &Operator, replica: &Replica) -> Value {
    let mut body = match replica.started().map(|group| &group.status) {
        Some(status) => json!({
            "role": role(status.role),
            "mode": mode(&status.mode),
            "reason": status.reason,
            "reason_code": status.reason_code.as_str(),
        }),
        None => starting(operator, replica),
    };
    body["healthy"] = Check::Healthy.judge(operator, replica).is_ok().into();
    body
}

fn starting(operator: &Operator, replica: &Replica) -> Value {
    let NotJoined { mode: waiting_mode, code, reason } = operator.why_not_joined(replica);
    let phase = if code == ReasonCode::Stopped { ReplicaRole::Stopped } else { ReplicaRole::Starting };
    let mut body =
        json!({ "role": role(phase), "mode": mode(&waiting_mode), "reason": reason, "reason_code": code.as_str() });
    // A join lasts as long as the restore, which can be many minutes.
    if let Some(Status { store: found, reason, reason_code, .. }) = replica.status().cloned() {
        let awaits_repair = reason_code == ReasonCode::AwaitingRepair;
        if awaits_repair {
            body["reason_code"] = reason_code.as_str().into();
        }
        if awaits_repair || found.as_ref().is_some_and(|found| found.restore.is_some()) {
            body["reason"] = reason.into();
        }
        if let Some(found) = found {
            body["store"] = json!(found);
        }
    }
    body
}

fn add_members(body: &mut Value, group: &GroupOverview) {
    let members = group.members.iter().map(|member| {
        json!({
            "node": member.node,
            "priority": member.priority,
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
        if behind.is_empty() { Value::Null } else { json!({ "by": behind, "remedy": HELD_BACK_REMEDY }) };
}
