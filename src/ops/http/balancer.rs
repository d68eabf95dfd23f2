//! `/health?balancer`, which fails only if clients would be better off on another node.

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};

use super::operator::{parameter, Operator};
use super::refusal::Refusal;
use crate::port::PortServer;
use crate::replica::status::service::BalancerCheck;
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
    let starting = ReasonCode::Starting.as_str();
    let sole = operator.sole.as_ref();
    let monitor = operator.monitor.get().filter(|_| sole.is_none_or(|sole| sole.has_caught_up())).ok_or(starting)?;
    let services = monitor.services(group).map_err(ReasonCode::as_str)?;
    match group {
        Some(_) => BalancerCheck::default().judge(&services),
        None => operator.balancer.judge(&services),
    }
}
