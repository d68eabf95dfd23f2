//! `/health?balancer`, which fails only if clients would be better off on another node.

use std::sync::atomic::Ordering;

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};

use super::operator::{parameter, Operator};
use super::refusal::Refusal;
use crate::port::PortServer;
use crate::replica::status::service::Service;
use crate::replica::status::ReasonCode;

pub(super) fn check(operator: &Operator, uri: &Uri) -> Result<Response, Refusal> {
    let group = parameter(uri, "group").pop();
    if group.is_some() {
        operator.select(uri)?;
    }
    // On any other failure, HAProxy would close the connections that the node is draining.
    if operator.port.get().is_some_and(PortServer::tells_balancer_to_drain) {
        return Ok((StatusCode::NOT_FOUND, "shutting_down\n").into_response());
    }
    Ok(match judge(operator, group.as_deref()) {
        Ok(()) => "ok\n".into_response(),
        Err(cause) => (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n")).into_response(),
    })
}

fn judge(operator: &Operator, group: Option<&str>) -> Result<(), &'static str> {
    let (starting, sole) = (ReasonCode::Starting.as_str(), operator.sole.as_ref());
    let monitor = operator.monitor.get().filter(|_| sole.is_none_or(|sole| sole.has_caught_up())).ok_or(starting)?;
    let is_whole_node = group.is_none() && sole.is_none();
    let (found, missing) = (monitor.services(group), is_whole_node.then(|| monitor.first_missing()).flatten());
    let running = Vec::from_iter(found.iter().flatten().copied());
    // These replicas know nothing of their peers.
    match (found.first(), &missing) {
        (_, Some((_, Some(_)))) => return Err(ReasonCode::Stopped.as_str()),
        (Some(Err(code)), _) if running.is_empty() => return Err(code.as_str()),
        (None, _) => return Err(starting),
        _ => {}
    }
    // A node that starts has no clients to lose. One that joins a further group has.
    let mut has_started = missing.is_none() && running.iter().all(|group| group.has_served);
    if is_whole_node {
        has_started |= operator.has_started.fetch_or(has_started, Ordering::Relaxed);
    }
    has_started.then_some(()).ok_or(starting)?;
    (!Service::is_better_elsewhere(&running)).then_some(()).ok_or("better_elsewhere")
}
