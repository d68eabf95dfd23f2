//! The HTTP interface: keys, status, health.
//!
//! | Request | Answer |
//! |---|---|
//! | `PUT /kv/KEY` | sets the key to the body; with `?expect=VALUE` or `?expect-absent=true` only if that holds, else 412 with the current value |
//! | `GET /kv/KEY` | the value, or 404; linearizable, or with `?stale=true` from this node's own state |
//! | `DELETE /kv/KEY` | removes the key; `?expect=VALUE` as above |
//! | `GET /kv?prefix=&after=&limit=` | keys and values as JSON, in order; `?stale=true` as above |
//! | `GET /status` | what this node knows of the group, as JSON |
//! | `GET /health` | 200 if this node is a working leader or follower, else 503 with the reason |
//! | `GET /livez`, `GET /readyz` | etcd's liveness and readiness probes |
//! | `GET /leader` | like `/health`, but 200 only on the leader |
//! | `GET /metrics`, `GET /ui` | Prometheus metrics, and a status page |
//! | `POST /leader/transfer` | transfers leadership if that is safe, and reports the downtime |
//! | `POST /rebuild` | replaces this replica's state with a snapshot of another's |
//!
//! The `/kv` routes return an `ETag`, and evaluate `If-Match` and `If-None-Match`.
//!
//! On a group with etcd's API, gRPC and the JSON gateway take the place of `/kv`.
//!
//! A write is answered with 200 and `{"index":N}` when it is durable in ZooKeeper and applied. What else it may be
//! answered with is told in `refusal`.

mod action;
mod collectors;
mod etcd;
mod keys;
mod monitoring;
mod preconditions;
mod probes;
mod rebuild;
mod refusal;
mod status;
mod store;
mod transfer;
mod unsupported;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{header, HeaderValue};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::Router;
use bequest::etcd::Etcd;
use bequest::limits::PROPOSAL_BYTES_MAX;
use bequest::replica::status::Mode;
use bequest::{Group, ReasonCode};
use tokio::sync::{Semaphore, SetOnce};

use monitoring::Monitoring;
use refusal::Refusal;

/// Requests answered at once. Each may hold a body; further ones are busy.
const REQUESTS_MAX: usize = 1024;
/// Bytes of a request's body: no larger proposal can be made of it.
pub(crate) const BODY_BYTES_MAX: usize = PROPOSAL_BYTES_MAX;

/// What handlers share.
#[derive(Debug)]
pub(crate) struct Service {
    node: u64,
    name: String,
    /// Whether requests are forwarded to the leader instead of being redirected.
    forward: bool,
    /// Where ZooKeeper is, until it has answered.
    awaited: Mutex<Option<String>>,
    group: SetOnce<Group>,
    /// How long a call of etcd's API waits for `group`.
    join_timeout: Duration,
    /// Whether the replica has become ready for clients since the start.
    has_caught_up: AtomicBool,
    /// Set before `group`, if that has etcd's API.
    etcd: OnceLock<Etcd>,
    requests: Semaphore,
    log_lines_dropped: Arc<AtomicU64>,
    pub(crate) monitoring: Monitoring,
}

impl Service {
    /// A service of a group that is not joined yet, of a node that waits for ZooKeeper at this address.
    pub(crate) fn new(node: u64, name: String, keeper: String, log_lines_dropped: Arc<AtomicU64>) -> Self {
        Self {
            node,
            name,
            forward: false,
            awaited: Mutex::new(Some(keeper)),
            group: SetOnce::new(),
            join_timeout: Duration::ZERO,
            has_caught_up: AtomicBool::new(false),
            etcd: OnceLock::new(),
            requests: Semaphore::new(REQUESTS_MAX),
            monitoring: Monitoring::new(Arc::clone(&log_lines_dropped)),
            log_lines_dropped,
        }
    }

    pub(crate) fn with_forwarding(self, forward: bool) -> Self {
        Self { forward, ..self }
    }

    pub(crate) fn with_join_timeout(self, join_timeout: Duration) -> Self {
        Self { join_timeout, ..self }
    }

    /// ZooKeeper has answered.
    pub(crate) fn connected(&self) {
        *self.awaited.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Mode and reason while the group is not joined.
    fn waits(&self) -> (Mode, ReasonCode, String) {
        match &*self.awaited.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(address) => {
                (Mode::NoKeeper, ReasonCode::ZooKeeperUnavailable, format!("waiting for zookeeper at {address}"))
            }
            None => (Mode::Recovering, ReasonCode::Starting, "joining the group".to_owned()),
        }
    }

    /// From now on requests go to `group`.
    pub(crate) fn joined(&self, group: Group) {
        // A group is joined once; a second handle would be of the same replica.
        let _ = self.group.set(group);
        self.monitoring.joined();
    }

    /// Like [`joined`](Self::joined), for a group with etcd's API.
    pub(crate) fn joined_etcd(&self, etcd: Etcd) {
        self.monitoring.register(collectors::EtcdServer(etcd.server().clone()));
        self.joined(self.etcd.get_or_init(|| etcd).group().clone());
    }

    pub(crate) fn caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    pub(crate) fn etcd(&self) -> Option<&Etcd> {
        self.etcd.get()
    }

    /// The group, for the `/kv` routes. One of their commands would stop every replica of an etcd group.
    fn group(&self) -> Result<&Group, Refusal> {
        let group = self.group.get().ok_or(Refusal::Starting)?;
        self.etcd.get().map_or(Ok(group), |_| Err(Refusal::NoSuchEtcdPath))
    }
}

/// Counts a response, and keeps caches from serving it when it is no longer true.
async fn finish(State(service): State<Arc<Service>>, mut response: Response) -> Response {
    service.monitoring.count(&response);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// All routes. A layer that is added here covers both APIs.
pub(crate) fn router(service: Arc<Service>) -> Router {
    operator_routes()
        .merge(key_value_routes(&service))
        .fallback(etcd::fallback)
        .method_not_allowed_fallback(|| async { Refusal::WrongMethod })
        .layer(middleware::map_response_with_state(Arc::clone(&service), finish))
        .with_state(service)
}

/// The routes that every node has, whatever its API. They respond also while clients keep it busy.
fn operator_routes() -> Router<Arc<Service>> {
    Router::new()
        .route("/status", get(status::status))
        .route("/health", get(status::health))
        .route("/livez", get(probes::probe))
        .route("/livez/{check}", get(probes::probe))
        .route("/readyz", get(probes::probe))
        .route("/readyz/{check}", get(probes::probe))
        // HAProxy checks with OPTIONS unless configured otherwise.
        .route("/leader", get(status::leader).options(status::leader))
        .route("/leader/transfer", post(transfer::transfer))
        .route("/rebuild", post(rebuild::rebuild))
        .route("/metrics", get(monitoring::metrics))
        .route("/ui", get(monitoring::ui))
}

fn key_value_routes(service: &Arc<Service>) -> Router<Arc<Service>> {
    Router::new()
        .route("/kv", get(keys::list))
        .route("/kv/{*key}", get(keys::read).put(keys::write).delete(keys::remove))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(Arc::clone(service), bounded))
}

async fn bounded(State(service): State<Arc<Service>>, request: Request, next: Next) -> Response {
    let Ok(_permit) = service.requests.try_acquire() else {
        return Refusal::Busy { reason: "requests in flight" }.into_response();
    };
    next.run(request).await
}
