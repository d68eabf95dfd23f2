//! The server's own routes. The library adds the operator's.
//!
//! | Request | Answer |
//! |---|---|
//! | `PUT /kv/KEY` | sets the key to the body; with `?expect=VALUE` or `?expect-absent=true` only if that holds, else 412 with the current value |
//! | `GET /kv/KEY` | the value, or 404; linearizable, or with `?stale=true` from this node's own state |
//! | `DELETE /kv/KEY` | removes the key; `?expect=VALUE` as above |
//! | `GET /kv?prefix=&after=&limit=` | keys and values as JSON, in order; `?stale=true` as above |
//!
//! The `/kv` routes return an `ETag`, and evaluate `If-Match` and `If-None-Match`.
//!
//! On a group with etcd's API, gRPC and the JSON gateway take the place of `/kv`.
//!
//! A write returns 200 and `{"index":N}` once it is durable in ZooKeeper and applied. The module `refusal` lists the
//! other responses.

pub(crate) mod collectors;
mod etcd;
mod keys;
mod permits;
mod preconditions;
mod refusal;
mod store;
mod unsupported;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bequest::Group;
use bequest::etcd::Etcd;
use bequest::limits::{BusyCause, PROPOSAL_BYTES_MAX};
use bequest::security::Access;
use bequest::unstable::{Operator, SoleGroup, count_overload, operator_routes};
use tokio::sync::SetOnce;

use permits::Permits;
use refusal::Refusal;

/// The maximum size of a request's body, which is that of a proposal.
pub(crate) const BODY_BYTES_MAX: usize = PROPOSAL_BYTES_MAX;

/// The state that all handlers share.
#[derive(Debug)]
pub(crate) struct Service {
    node: u64,
    name: String,
    /// Whether requests are forwarded to the leader.
    forward: AtomicBool,
    /// Whether a request that this node cannot answer is redirected to the leader instead of being refused.
    redirect: bool,
    group: SetOnce<Group>,
    /// How long a call of etcd's API waits for `group`.
    join_timeout: Duration,
    /// Whether the replica has become ready for clients since the start.
    has_caught_up: AtomicBool,
    /// Set before `group`, if that has etcd's API.
    etcd: OnceLock<Etcd>,
    permits: Permits,
    /// Read-only callers have their own, so that they cannot get a write refused.
    read_only_permits: Permits,
    log_lines_dropped: Arc<AtomicU64>,
}

impl Service {
    /// Creates the service for a group that has not been joined yet.
    pub(crate) fn new(node: u64, name: String, log_lines_dropped: Arc<AtomicU64>) -> Self {
        Self {
            node,
            name,
            forward: AtomicBool::new(true),
            redirect: false,
            group: SetOnce::new(),
            join_timeout: Duration::ZERO,
            has_caught_up: AtomicBool::new(false),
            etcd: OnceLock::new(),
            permits: Permits::new(),
            read_only_permits: Permits::new(),
            log_lines_dropped,
        }
    }

    pub(crate) fn with_forwarding(self, forward: bool) -> Self {
        Self { forward: forward.into(), ..self }
    }

    pub(crate) fn with_redirects(self, redirect: bool) -> Self {
        Self { redirect, ..self }
    }

    pub(crate) fn with_join_timeout(self, join_timeout: Duration) -> Self {
        Self { join_timeout, ..self }
    }

    /// Routes all further requests to `group`.
    pub(crate) fn joined(&self, group: Group) {
        // A group is joined only once, so a second handle would refer to the same replica.
        let _ = self.group.set(group);
    }

    /// Like [`joined`](Self::joined), for a group with etcd's API.
    pub(crate) fn joined_etcd(&self, etcd: Etcd) {
        self.joined(self.etcd.get_or_init(|| etcd).group().clone());
    }

    pub(crate) fn caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    /// Turns forwarding on. A stopping node gives up its leadership before its clients have left, and they must not
    /// notice that.
    pub(crate) fn stopping(&self) {
        self.forward.store(true, Ordering::Relaxed);
    }

    fn forwards(&self) -> bool {
        self.forward.load(Ordering::Relaxed)
    }

    pub(crate) fn etcd(&self) -> Option<&Etcd> {
        self.etcd.get()
    }

    /// Returns the group for the `/kv` routes. Refuses an etcd group, because a `/kv` command would stop all its
    /// replicas.
    fn group(&self) -> Result<&Group, Refusal> {
        let group = self.group.get().ok_or(Refusal::Starting)?;
        if self.etcd.get().is_some() {
            return Err(Refusal::NoSuchEtcdPath);
        }
        Ok(group)
    }
}

impl SoleGroup for Service {
    fn name(&self) -> &str {
        &self.name
    }

    fn is_joined(&self) -> bool {
        self.group.initialized()
    }

    fn is_etcd(&self) -> bool {
        self.etcd().is_some()
    }

    fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Relaxed)
    }

    fn is_unusable(&self) -> bool {
        self.etcd().is_some_and(|etcd| etcd.server().is_store_unusable())
    }

    fn log_lines_dropped(&self) -> u64 {
        self.log_lines_dropped.load(Ordering::Relaxed)
    }
}

/// All routes. A layer that is added here covers both APIs.
pub(crate) fn router(service: Arc<Service>, operator: &Arc<Operator>) -> Router {
    let own: Router = key_value_routes(&service).fallback(etcd::fallback).with_state(service);
    operator_routes(operator, |routes| routes.merge(own).method_not_allowed_fallback(|| async { Refusal::WrongMethod }))
}

fn key_value_routes(service: &Arc<Service>) -> Router<Arc<Service>> {
    let routes = Router::new()
        .route("/kv", get(keys::list))
        .route("/kv/{*key}", get(keys::read).put(keys::write).delete(keys::remove))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(Arc::clone(service), bounded));
    if service.redirect { routes.layer(middleware::from_fn(keys::keep_tls)) } else { routes }
}

/// Limits the number of concurrent requests.
async fn bounded(State(service): State<Arc<Service>>, request: Request, next: Next) -> Response {
    let is_read_only = request.extensions().get::<Access>() == Some(&Access::ReadOnly);
    let permits = if is_read_only { &service.read_only_permits } else { &service.permits };
    let Some(_permit) = permits.try_acquire(&request) else {
        if let Some(group) = service.group.get() {
            count_overload(group);
        }
        return Refusal::Busy { reason: "requests in flight", cause: Some(BusyCause::Overloaded) }.into_response();
    };
    next.run(request).await
}
