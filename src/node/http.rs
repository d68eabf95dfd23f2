//! The HTTP port of an embedded node: its settings and its threads.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use axum::Router;
use bequest_recovery::admin;
use futures::{StreamExt, stream};
use tokio::net::{TcpListener, lookup_host};
use tokio::runtime::{Builder, Runtime};

use super::cluster::{check_membership, read_group};
use super::error::OpenError;
use super::settings::{Settings, endpoint};
use crate::driver::requester::Requester;
use crate::driver::runtime;
use crate::ops::http::operator::Operator;
use crate::ops::http::operator_routes;
use crate::ops::monitor::handle::Monitor;
use crate::port::PortServer;
use crate::security::gate::Gate;
use crate::security::gate::close_all_if_exposed;
use crate::security::{ClientPort, HostName};
use crate::state_machine::applier::panic_message;

/// Time for open requests to complete in a graceful shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the threads to exit. A handler of the service may block one.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node that lacks a required group checks whether it is still a member.
const MEMBERSHIP_INTERVAL: Duration = Duration::from_secs(1);
const READS_IN_FLIGHT: usize = 32;

type Extend = dyn Fn(Router) -> Router + Send + Sync;

/// The settings of [`NodeBuilder::http`](crate::NodeBuilder::http).
///
/// ```no_run
/// use bequest::config::HttpPort;
/// use bequest::security::{ClientPort, Tokens};
///
/// # async fn example(builder: bequest::NodeBuilder) -> Result<(), Box<dyn std::error::Error>> {
/// let port = HttpPort::new("10.0.0.1:8001")
///     .security(ClientPort::default().with_tokens(Tokens::load("tokens")?))
///     .routes(|routes| routes.route("/hello", axum::routing::get("hello")));
/// let node = builder.http(port).open().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct HttpPort {
    listen: String,
    security: ClientPort,
    names: Vec<HostName>,
    extend: Option<Arc<Extend>>,
    routes_guard_themselves: bool,
}

impl HttpPort {
    /// Listens on `host:port`. With port 0 the system picks one; see [`Node::http_address`](crate::Node::http_address).
    pub fn new(listen: impl Into<String>) -> Self {
        let security = ClientPort::default();
        Self { listen: listen.into(), security, names: Vec::new(), extend: None, routes_guard_themselves: false }
    }

    /// Sets TLS and [authentication](crate::security::guard()) for all routes.
    ///
    /// What it lacks comes from the node's [secret](crate::security::Credentials::secret), if it has one. A port beyond
    /// loopback needs both. Otherwise it serves only health checks in a [closed](crate::security::ClusterAccess::Closed)
    /// cluster, and answers any other request with 403.
    pub fn security(self, security: ClientPort) -> Self {
        Self { security, ..self }
    }

    /// Sets [further names](ClientPort::with_names) by which clients reach the port, such as those of proxies.
    pub fn names(self, names: impl IntoIterator<Item = HostName>) -> Self {
        Self { names: names.into_iter().collect(), ..self }
    }

    /// Lets `extend` add the service's own routes and layers to the port's axum 0.8 router. Replaces an earlier call.
    ///
    /// Requests can arrive before any group is joined. Handlers run on the port's Tokio runtime, which then has one
    /// thread per CPU.
    ///
    /// Adding a route that the router already has fails with [`OpenError::HttpRoutes`]. To replace one, such as
    /// `/health`, return `own.fallback_service(routes)`, where `own` is your router. A replaced health check needs no
    /// credentials either. The `bequest` commands call `/health`, `/status`, `/leader/transfer` and `/rebuild`.
    ///
    /// You set the routes before the node opens, but get a client only from the join. Pass it to your handlers in a
    /// [`ClientSlot`](crate::http::ClientSlot).
    pub fn routes(self, extend: impl Fn(Router) -> Router + Send + Sync + 'static) -> Self {
        Self { extend: Some(Arc::new(extend)), ..self }
    }

    /// Declares that the service's own [routes](Self::routes) are public, or authenticate their callers. They then serve
    /// even if the port lacks [TLS or credentials](Self::security) in a closed cluster. Default: `false`.
    pub fn routes_guard_themselves(self, routes_guard_themselves: bool) -> Self {
        Self { routes_guard_themselves, ..self }
    }
}

impl fmt::Debug for HttpPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("HttpPort").field("listen", &self.listen).finish_non_exhaustive()
    }
}

/// A port that is being served. Dropping it closes the listener and all connections.
pub(super) struct HttpServer {
    pub(super) address: SocketAddr,
    operator: Arc<Operator>,
    port: PortServer,
    /// Only if strangers can use the port.
    gate: Option<Gate>,
    workers: Workers,
}

impl HttpServer {
    /// Starts to serve, and makes the port the node's client address unless it has one.
    pub(super) async fn start(options: HttpPort, settings: &mut Settings) -> Result<Self, OpenError> {
        let HttpPort { listen, security, mut names, extend, routes_guard_themselves } = options;
        let zookeeper = settings.check()?;
        let listen = endpoint::listen("http", &listen)?;
        let workers = Workers::start(extend.is_some()).map_err(OpenError::Thread)?;
        let bound = workers.runtime().spawn(bind(listen.to_owned())).await.unwrap_or_else(|error| Err(error.into()));
        let (address, listener) =
            bound.map_err(|source| OpenError::HttpListen { address: listen.to_owned(), source })?;
        let mut own_names = settings.own_names();
        own_names.extend(HostName::of_address(listen));
        own_names.push(address.ip().into());
        names.extend_from_slice(security.names());
        let secret = settings.credentials.secret.iter();
        let security = secret.fold(security.with_names(names), |port, secret| port.with_secret(secret, &own_names));
        if settings.client_address.is_empty() {
            let scheme = if security.requires_tls() { "https://" } else { "" };
            settings.client_address =
                format!("{scheme}{}", advertised(listen, &settings.advertised(0), address.port()));
        }
        let port = PortServer::new(security.with_connections_max(PortServer::connections_max()), own_names);
        let gate = port.close_if_exposed(address);
        settings.exposed_port = gate.is_some().then_some(address);
        port.set_ready();
        let mut operator = Operator::new(settings.id, zookeeper.to_string(), None);
        operator.is_candidate = settings.is_candidate;
        let operator = Arc::new(operator);
        operator.register_port(&port, settings.peer_tls.clone(), &settings.credentials);
        let routes = routes(&operator, extend.as_deref().unwrap_or(&|routes| routes))?;
        let routes = if routes_guard_themselves { routes } else { close_all_if_exposed(routes) };
        workers.runtime().spawn(port.clone().serve(listener, routes));
        Ok(Self { address, operator, port, gate, workers })
    }

    /// Starts to report on the node. The list of its required groups comes from ZooKeeper, so the node is not ready
    /// between two joins, even with an empty disk.
    pub(super) async fn opened(&self, node: u64, monitor: Monitor, zk: Requester) {
        if let Some(gate) = self.gate.clone() {
            let zk = zk.clone();
            self.workers.runtime().spawn(async move { gate.follow(&zk).await });
        }
        let names = stream::iter(admin::list_groups(&zk).await.unwrap_or_default().existing);
        let mut found = names.map(|name| async { (is_member(&zk, &name, node).await, name) }).buffered(READS_IN_FLIGHT);
        while let Some((is_member, name)) = found.next().await {
            if is_member == Some(true) {
                monitor.require(&name);
            }
        }
        drop(found);
        self.operator.opened(monitor.clone());
        // Only a running replica notices a removal or a deletion by itself.
        self.workers.runtime().spawn(async move {
            loop {
                match monitor.first_missing() {
                    Some((name, _)) if is_member(&zk, &name, node).await == Some(false) => monitor.release(&name),
                    _ => tokio::time::sleep(MEMBERSHIP_INTERVAL).await,
                }
            }
        });
    }

    pub(super) fn stopping(&self) {
        self.operator.stopping();
    }

    /// Stops accepting, and lets open requests complete.
    pub(super) async fn drain(&self) {
        runtime::within(self.port.close(DRAIN_TIMEOUT)).await;
    }
}

/// Builds the router. A panic becomes an error, because axum reports an invalid route only by panicking.
fn routes(operator: &Arc<Operator>, extend: &Extend) -> Result<Router, OpenError> {
    catch_unwind(AssertUnwindSafe(|| operator_routes(operator, extend)))
        .map_err(|panic| OpenError::HttpRoutes { cause: panic_message(&*panic) })
}

/// Returns whether `node` is meant to run the group, or `None` if the group cannot be read.
async fn is_member(zk: &Requester, name: &str, node: u64) -> Option<bool> {
    let view = read_group(zk, name).await?;
    let is_lost = view.ballot.is_rolled_back() && view.ballot.replacement().is_none() && view.members().contains(&node);
    Some(is_lost || check_membership(&view, node, None).is_ok())
}

async fn bind(listen: String) -> io::Result<(SocketAddr, TcpListener)> {
    // One fixed choice: falling back to ::1 when 127.0.0.1 is taken would split clients between two programs.
    let address = lookup_host(listen).await?.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let listener = super::listen::bind(address).await?;
    Ok((listener.local_addr()?, listener))
}

/// Returns the port's `host:port` for clients. The host stays as it was given, because the certificate names it.
fn advertised(listen: &str, peer_address: &str, port: u16) -> String {
    let address = if endpoint::is_wildcard(listen) { peer_address } else { listen };
    format!("{}:{port}", address.rsplit_once(':').map_or(address, |(host, _)| host))
}

/// The port's own runtime, so that it works on any executor and requests cannot delay heartbeats.
struct Workers(Option<Runtime>);

impl Workers {
    fn start(one_per_cpu: bool) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        if !one_per_cpu {
            builder.worker_threads(1);
        }
        Ok(Self(Some(builder.thread_name("bequest-http").enable_all().build()?)))
    }

    fn runtime(&self) -> &Runtime {
        self.0.as_ref().expect("there until dropped")
    }
}

impl Drop for Workers {
    /// Waits for the runtime's threads, so that a reopened node finds the port free. Tokio allows that wait only
    /// outside a runtime, so another thread does it.
    fn drop(&mut self) {
        let wait = || self.0.take().map(|runtime| runtime.shutdown_timeout(EXIT_TIMEOUT));
        std::thread::scope(|scope| drop(std::thread::Builder::new().spawn_scoped(scope, wait)));
        // The runtime is still here only if the system has refused to start that other thread.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_wildcard_is_advertised_as_the_host_that_peers_dial() {
        for (listen, expected) in [("0.0.0.0:0", "peer:80"), ("[::]:80", "peer:80"), ("[::1]:0", "[::1]:80")] {
            assert_eq!(super::advertised(listen, "peer:7001", 80), expected);
        }
    }
}
