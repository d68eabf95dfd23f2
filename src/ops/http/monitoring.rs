//! `/metrics` and `/ui`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{Html, IntoResponse, Response};

use super::operator::{Operator, Replica};
use crate::ops::monitor::handle::Monitor;
use crate::ops::monitor::metrics::METRICS_CONTENT_TYPE;
use crate::ops::monitor::page::Page;

/// `GET /metrics`
pub(super) async fn metrics(State(operator): State<Arc<Operator>>) -> Response {
    ([(CONTENT_TYPE, METRICS_CONTENT_TYPE)], operator.metrics()).into_response()
}

/// `GET /ui`
pub(super) async fn ui(State(operator): State<Arc<Operator>>) -> Response {
    let overview = operator.monitor.get().map(Monitor::overview).filter(|node| !node.groups.is_empty());
    let page = match overview {
        Some(overview) => Page::new(&overview),
        None => Page::starting(operator.node, &operator.why_not_joined(&Replica::default()).reason),
    };
    let headers = [(CONTENT_SECURITY_POLICY, page.content_security_policy), (X_CONTENT_TYPE_OPTIONS, "nosniff".into())];
    (headers, Html(page.html)).into_response()
}
