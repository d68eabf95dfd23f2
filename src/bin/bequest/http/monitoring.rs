//! `/metrics` and `/ui`. They respond while the node starts, and even if its core is stuck.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use axum::extract::State;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{Html, IntoResponse, Response};
use bequest::monitor::{encode_text, GroupOverview, Monitor, Page, METRICS_CONTENT_TYPE};
use bequest::Status;
use prometheus_client::collector::Collector;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Service;

/// The metrics of the program, and those of its node once that is open.
#[derive(Debug)]
pub(crate) struct Monitoring {
    registry: RwLock<Registry>,
    node: OnceLock<Monitor>,
    joined: Gauge,
    http_errors: Family<[(&'static str, u16); 1], Counter>,
}

impl Monitoring {
    pub(super) fn new(log_lines_dropped: Arc<AtomicU64>) -> Self {
        let (mut registry, joined) = (Registry::default(), Gauge::default());
        let http_errors = Family::<_, Counter>::default();
        // Alerts watch these, and Prometheus would miss the first increase of a new series.
        for code in [503, 504, 507] {
            drop(http_errors.get_or_create(&[("code", code)]));
        }
        registry.register("bequest_joined", "Whether the node has joined its group", joined.clone());
        registry.register("bequest_http_errors", "HTTP responses with a status of 400 or more", http_errors.clone());
        registry.register_collector(Box::new(super::collectors::DroppedLines(log_lines_dropped)));
        Self { registry: RwLock::new(registry), node: OnceLock::new(), joined, http_errors }
    }

    /// Adds metrics to `/metrics`.
    pub(crate) fn register(&self, collector: impl Collector) {
        self.registry.write().unwrap_or_else(PoisonError::into_inner).register_collector(Box::new(collector));
    }

    pub(crate) fn opened(&self, node: Monitor) {
        self.register(node.clone());
        // A process opens one node.
        let _ = self.node.set(node);
    }

    /// The status of the node's group, which is known before the join completes.
    pub(super) fn status(&self) -> Option<Status> {
        Some(self.group()?.status)
    }

    pub(super) fn group(&self) -> Option<GroupOverview> {
        self.node.get()?.overview().groups.pop()
    }

    pub(super) fn awaits_older_peer(&self) -> bool {
        self.node.get().is_some_and(Monitor::awaits_older_peer)
    }

    pub(super) fn zookeeper_latency(&self) -> Option<std::time::Duration> {
        self.node.get()?.overview().zookeeper.write_latency
    }

    pub(super) fn joined(&self) {
        self.joined.set(1);
    }

    pub(super) fn count(&self, response: &Response) {
        let code = response.status().as_u16();
        if code >= 400 {
            self.http_errors.get_or_create(&[("code", code)]).inc();
        }
    }
}

/// `GET /metrics`
pub(super) async fn metrics(State(service): State<Arc<Service>>) -> Response {
    let text = encode_text(&service.monitoring.registry.read().unwrap_or_else(PoisonError::into_inner));
    ([(CONTENT_TYPE, METRICS_CONTENT_TYPE)], text).into_response()
}

/// `GET /ui`
pub(super) async fn ui(State(service): State<Arc<Service>>) -> Response {
    let overview = service.monitoring.node.get().map(Monitor::overview).filter(|node| !node.groups.is_empty());
    let page = overview.map_or_else(|| Page::starting(service.node, &service.waits().2), |node| Page::new(&node));
    let headers = [(CONTENT_SECURITY_POLICY, page.content_security_policy), (X_CONTENT_TYPE_OPTIONS, "nosniff".into())];
    (headers, Html(page.html)).into_response()
}
