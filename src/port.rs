//! The server of a client port: its accept loop, its limits and its lifecycle.
//!
//! Each connection passes through `label` (a proxy's mark), `socket` (timeouts), TLS, `preface` (the start of HTTP/2) and
//! `connection` (requests). `admission` limits the connections, `heads` the headers that are buffered, and `unread` the
//! responses that wait for their clients. Read-only callers cannot use up any of these for writers. `reconnect` moves
//! clients.
//!
//! TLS handshakes may take half of the limit on connections, but at most 1,024 places, for 5 s each.

mod admission;
mod batching;
mod connection;
mod etcd;
mod heads;
pub(crate) mod label;
mod overload;
pub(crate) mod preface;
mod reconnect;
mod request_body;
mod socket;
#[cfg(all(test, feature = "etcd"))]
mod tests;
mod unread;

use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::admission::Admission;
use self::connection::Ends;
pub(crate) use self::connection::holding;
pub(crate) use self::etcd::waits_for_others;
use self::label::Label;
use self::overload::{Overload, Overloads};
use crate::client::group::Group;
use crate::driver::sync::lock;
use crate::replica::status::{ReplicaRole, Status};
use crate::security::gate::Gate;
use crate::security::guard::require_credentials;
use crate::security::{ClientPort, HostName};

/// Time after which a silent connection is closed. The outcome of a request in flight is then unknown.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Time for clients to learn of a shutdown, so that they reopen their streams on another node.
#[cfg(feature = "etcd")]
const GOAWAY_TIME: Duration = Duration::from_millis(250);
/// Time for load balancers to learn of a shutdown or a new leader: several of their checks.
const NOTICE_TIME: Duration = Duration::from_millis(250);
/// A load balancer that has not checked for this long is gone, or too slow to cut a drain short.
const BALANCER_SILENCE: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Serves HTTP/1.1 and HTTP/2 on one port. Clones share the server.
#[derive(Clone, Debug)]
pub struct PortServer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    security: ClientPort,
    /// The names that the node listens on or advertises.
    own_names: Vec<HostName>,
    gate: Gate,
    idle_max: Duration,
    phase: watch::Sender<Phase>,
    admission: Arc<Admission>,
    connections: reconnect::Connections,
    heads: Mutex<heads::Budget>,
    unread_bytes: Arc<unread::Totals>,
    overloads: Overloads,
    /// The time of the last check by a load balancer.
    checked_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Starting,
    Ready,
    /// The port still serves, but asks load balancers to send no new connections, and HTTP/1.1 clients to reconnect.
    Leaving,
    Closing,
    Closed,
}

impl PortServer {
    /// Returns how many connections the process's limit on file descriptors allows.
    pub fn connections_max() -> usize {
        admission::connections_for(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    /// Creates a server that gRPC clients do not use until [`set_ready`](Self::set_ready) is called.
    pub fn new(security: ClientPort, own_names: Vec<HostName>) -> Self {
        Self::with_limits(security, own_names, Self::connections_max(), IDLE_MAX)
    }

    fn with_limits(security: ClientPort, own_names: Vec<HostName>, connections_max: usize, idle_max: Duration) -> Self {
        let phase = watch::Sender::new(Phase::Starting);
        let admission = Arc::new(Admission::new(connections_max));
        Self(Arc::new(Shared {
            security,
            own_names,
            gate: Gate::open(),
            idle_max,
            phase,
            admission,
            connections: Default::default(),
            heads: Default::default(),
            unread_bytes: Default::default(),
            overloads: Default::default(),
            checked_at: Default::default(),
        }))
    }

    /// Lets gRPC clients complete their connections.
    pub fn set_ready(&self) {
        self.0.advance(Phase::Ready);
    }

    pub(crate) fn record_balancer_check(&self) {
        *lock(&self.0.checked_at) = Some(Instant::now());
    }

    /// Returns whether the port is about to close, or has begun to.
    pub(crate) fn is_leaving(&self) -> bool {
        *self.0.phase.borrow() >= Phase::Leaving
    }

    /// Asks the open connections that have `label` or are from `host` to reconnect, and waits for their calls in flight.
    pub(crate) async fn ask_to_reconnect(&self, label: Option<Label>, host: Option<IpAddr>) {
        self.0.connections.ask_proxied(label, host).await;
    }

    /// Stops accepting, asks clients to send no further requests, and waits up to `limit` for the connections to end.
    pub(crate) async fn close(&self, limit: Duration) {
        announce_shutdown(self).await;
        self.0.advance(Phase::Closing);
        if timeout(limit, self.0.reached(Phase::Closed)).await.is_err() {
            tracing::debug!("client connections are still open");
        }
    }

    /// Closes the port within `limit`.
    ///
    /// `etcd`'s streams would never end by themselves, so it is shut down. Its other calls complete.
    #[cfg(feature = "etcd")]
    pub async fn drain(&self, etcd: Option<&bequest_etcd::Server>, mut limit: Duration) {
        if let Some(etcd) = etcd {
            self.close(GOAWAY_TIME.min(limit)).await;
            limit = limit.saturating_sub(GOAWAY_TIME);
            etcd.shutdown();
        }
        self.close(limit).await;
    }

    pub(crate) fn security(&self) -> &ClientPort {
        &self.0.security
    }

    /// For an embedded port at `address`: if strangers can use it, closes its gate, and returns that.
    pub(crate) fn close_if_exposed(&self, address: SocketAddr) -> Option<Gate> {
        let Shared { security, gate, .. } = &*self.0;
        if !security.is_exposed(address) {
            return None;
        }
        security.warn_if_exposed(address);
        gate.await_record();
        Some(gate.clone())
    }

    /// Serves `router` behind the [guard](crate::security::guard()), until the port is closed and its last connection has ended.
    ///
    /// Dropping the future closes all connections.
    pub async fn serve(self, listener: TcpListener, router: Router) {
        // A burst of connections overflows the usual backlog of 128, and every new client then waits for seconds.
        // The kernel reduces this to its own limit. After a failure, the former backlog still applies.
        let _ = socket2::SockRef::from(&listener).listen(i32::MAX);
        let shared = &self.0;
        let mut connections = JoinSet::new();
        let router = require_credentials(router, &shared.security);
        let loopback = listener.local_addr().ok().filter(|address| address.ip().to_canonical().is_loopback());
        let mut closing = std::pin::pin!(shared.reached(Phase::Closing));
        loop {
            tokio::select! {
                // An evicted connection keeps its descriptor until its task has ended.
                accepted = listener.accept(), if connections.len() <= shared.admission.connections_max => match accepted {
                    Ok((stream, address)) => {
                        let place = shared.admission.enter(address.ip());
                        let ends = Ends { from: address, loopback };
                        connections.spawn(connection::serve(shared.clone(), router.clone(), stream, ends, place));
                        if shared.admission.is_over_limit() {
                            shared.evict();
                        }
                    }
                    Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
                    // Usually the rest of the process has taken more descriptors than its share.
                    Err(error) => {
                        shared.overloads.record(Overload::AcceptFailed, error);
                        shared.evict();
                        sleep(ACCEPT_RETRY).await;
                    }
                },
                Some(_) = connections.join_next() => {}
                () = &mut closing => break,
            }
        }
        // A load balancer whose checks are refused would close the connections that are still completing requests.
        let router = router.layer(from_fn(only_checks));
        let mut latecomers = JoinSet::new();
        while shared.has_balancer() && !connections.is_empty() {
            let has_room = connections.len() + latecomers.len() <= shared.admission.connections_max;
            tokio::select! {
                Ok((stream, address)) = listener.accept(), if has_room => {
                    let place = shared.admission.enter(address.ip());
                    let ends = Ends { from: address, loopback };
                    latecomers.spawn(connection::serve(shared.clone(), router.clone(), stream, ends, place));
                }
                _ = connections.join_next() => {}
                Some(_) = latecomers.join_next() => {}
            }
        }
        drop(listener);
        while connections.join_next().await.is_some() || latecomers.join_next().await.is_some() {}
        shared.advance(Phase::Closed);
    }
}

/// A closing port stays open for load balancers alone. It must not look ready to others, or take their writes.
async fn only_checks(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let query = request.uri().query().unwrap_or_default();
    if path == "/health" && query.split('&').any(|pair| pair.split('=').next() == Some("balancer")) {
        return next.run(request).await;
    }
    (StatusCode::SERVICE_UNAVAILABLE, "shutting_down\n").into_response()
}

/// Gives load balancers time to send new connections elsewhere, and busy clients time to leave between two requests.
pub async fn announce_shutdown(PortServer(shared): &PortServer) {
    let is_in_use = shared.has_balancer() || shared.admission.has_admitted();
    if is_in_use && *shared.phase.borrow() == Phase::Ready {
        shared.advance(Phase::Leaving);
        sleep(NOTICE_TIME).await;
    }
}

/// Each time that another node has taken over from this one, asks the open HTTP/1.1 connections once to reconnect.
///
/// If they stayed, the clients of a load balancer would depend on both nodes for good. Returns when the replica has
/// ended.
pub async fn follow_leadership(PortServer(shared): &PortServer, group: &Group) {
    let client = group.client();
    let leads = |status: &Status| status.role == ReplicaRole::Leader;
    let follows = |status: &Status| status.role == ReplicaRole::Follower && status.serving_leader().is_some();
    while client.wait_for_status(leads).await.is_some() && client.wait_for_status(follows).await.is_some() {
        // Wait first, because a load balancer that still prefers this node would send the clients back.
        sleep(NOTICE_TIME).await;
        if !leads(&client.status()) {
            shared.connections.ask_http1();
        }
    }
}

impl Shared {
    fn has_balancer(&self) -> bool {
        lock(&self.checked_at).is_some_and(|at| at.elapsed() < BALANCER_SILENCE)
    }

    fn advance(&self, phase: Phase) {
        self.phase.send_modify(|now| *now = phase.max(*now));
    }

    async fn reached(&self, phase: Phase) {
        drop(self.phase.subscribe().wait_for(|now| *now >= phase).await);
    }

    fn evict(&self) {
        if let Some(address) = self.admission.evict() {
            let limit = self.admission.connections_max;
            self.overloads.record(Overload::Evicted, format_args!("from={address} limit={limit}"));
        }
    }
}

impl Collector for PortServer {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Shared { admission, heads, unread_bytes, overloads, .. } = &*self.0;
        let head_bytes = lock(heads).bytes();
        let unread_bytes = unread_bytes.all.load(Ordering::Relaxed);
        let gauge = |value: usize| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let help = "Open client connections.";
        let mut family = encoder.encode_descriptor("bequest_client_connections", help, None, MetricType::Gauge)?;
        for (state, count) in admission.counts() {
            gauge(count).encode(family.encode_family(&[("state", state)])?)?;
        }
        for (name, help, value) in [
            ("bequest_client_connections_limit", "The limit on admitted connections.", admission.admitted_max),
            ("bequest_client_unread_bytes", "Responses that wait for clients.", unread_bytes),
            ("bequest_client_header_bytes", "Long request headers that are buffered.", head_bytes),
        ] {
            gauge(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        if let Some(requests) = self.0.security.anonymous_requests() {
            let help = "Requests without TLS or credentials that were admitted while clients move to both.";
            let metric = encoder.encode_descriptor("bequest_anonymous_requests", help, None, MetricType::Counter)?;
            ConstCounter::new(requests.total).encode(metric)?;
            let (name, help) =
                ("bequest_anonymous_requests_open", "Those of them that have not ended, such as watches.");
            gauge(requests.open).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let help = "Requests refused and connections closed by the limits of the client port.";
        let mut family = encoder.encode_descriptor("bequest_client_overloads", help, None, MetricType::Counter)?;
        for (cause, count) in overloads.counts() {
            ConstCounter::new(count).encode(family.encode_family(&[("cause", cause)])?)?;
        }
        Ok(())
    }
}
