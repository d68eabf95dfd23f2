//! `/health?balancer`, which fails only if clients would be better off on another node.

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};

use super::operator::{Operator, parameter};
use super::refusal::Refusal;
use crate::replica::status::ReasonCode;
use crate::replica::status::service::BalancerCheck;

pub(super) fn check(operator: &Operator, uri: &Uri) -> Result<Response, Refusal> {
    let group = parameter(uri, "group").pop();
    if group.is_some() {
        operator.select(uri)?;
    }
    if let Some(port) = operator.port.get() {
        port.record_balancer_check();
        // The status is 404, because any other failure makes HAProxy close the connections that the node is draining.
        if port.is_leaving() {
            return Ok((StatusCode::NOT_FOUND, "shutting_down\n").into_response());
        }
    }
    Ok(match judge(operator, group.as_deref()) {
        Ok(()) => "ok\n".into_response(),
        Err(cause) => (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n")).into_response(),
    })
}

fn judge(operator: &Operator, group: Option<&str>) -> Result<(), &'static str> {
    let starting = ReasonCode::Starting.as_str();
    let monitor = operator.monitor.get().ok_or(starting)?;
    if operator.sole.as_ref().is_some_and(|sole| !sole.has_caught_up()) {
        return Err(starting);
    }
    if group.is_none() && monitor.is_ready_to_host() && !monitor.needs_a_group() {
        return Ok(());
    }
    let services = monitor.services(group).map_err(ReasonCode::as_str)?;
    match group {
        Some(_) => BalancerCheck::default().judge(&services),
        None => operator.balancer.judge(&services),
    }
}
