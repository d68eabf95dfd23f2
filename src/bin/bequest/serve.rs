//! `bequest serve`: runs a node and its HTTP server.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bequest::config::DiskSync;
use bequest::etcd::{self, Etcd};
use bequest::security::with_login;
use bequest::unstable::{
    Operator, PortServer, announce_shutdown, check_access, follow_leadership, listen, transfer_before_stop,
    wait_for_standbys, with_exposed_port,
};
use bequest::{Group, GroupError, JoinError, Node, ReplicaRole};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout_at};

use super::http::collectors::{DroppedLines, EtcdServer};
use super::http::{self, Service};
use super::keys::Keys;
use super::options::{self, Serve, format_size};
use super::security::Security;
use super::signals;

/// Time for a graceful shutdown. After it the node exits as in a crash, which loses nothing.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);
/// Time to send the responses that are in flight when the node has stopped.
const RESPONSES_TIMEOUT: Duration = Duration::from_millis(500);
/// The part of the shutdown in which the requests in flight may complete.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a node until SIGTERM or SIGINT.
///
/// # Errors
/// If the node cannot start, fails, or is no longer a member.
pub(crate) async fn serve(options: Serve, keys: &Keys, log_lines_dropped: Arc<AtomicU64>) -> Result<()> {
    let (listener, http) = listen(&options).await?;
    let security = Security::load(&options, keys, listener.local_addr()?, PortServer::connections_max())?;
    let http = security.client_address(http);
    let mut shutdown = signals::shutdown()?;
    let port = PortServer::new(security.clients.clone(), security.own_names.clone());
    let zookeeper = options.place.cluster.without_credentials();
    let service = Service::new(options.node, options.place.group.clone(), Arc::clone(&log_lines_dropped));
    let service = service.with_forwarding(options.forward).with_redirects(options.redirect);
    let service = Arc::new(service.with_join_timeout(etcd_config(&options).timeout()));
    let operator = Arc::new(Operator::new(options.node, zookeeper, Some(service.clone())));
    operator.register(DroppedLines(log_lines_dropped));
    operator.register_port(&port, security.peers.clone(), &security.credentials);
    // The port answers before the node is ready, and reports that it is not. A supervisor thus sees a node that waits
    // for ZooKeeper as alive.
    tokio::spawn(port.clone().serve(listener, http::router(Arc::clone(&service), &operator)));

    let (node, group) = tokio::select! {
        started = start(&options, &security, &http, &service, &operator) => started?,
        // Dropping the startup future cancels everything that it has begun.
        () = &mut shutdown => {
            tracing::info!("shutdown requested during startup");
            return Ok(());
        }
    };
    tracing::info!(node = options.node, group = options.place.group, %http, "serving");
    let outcome = tokio::select! {
        never = direct_clients(&service, &port, &group) => match never {},
        () = &mut shutdown => shut_down(node, &group, &service, &operator, &port).await,
        Some(error) = must_exit(&group, service.etcd().is_some()) => {
            if let Err(error) = shut_down(node, &group, &service, &operator, &port).await {
                tracing::warn!(%error, "graceful shutdown failed");
            }
            Err(error)
        }
        ended = node.ended() => ended.map_err(Into::into),
    };
    port.drain(None, RESPONSES_TIMEOUT).await;
    outcome.context("node stopped")?;
    tracing::info!("shutdown complete");
    Ok(())
}

/// Binds the HTTP port, and returns it with the address that the node publishes for clients.
async fn listen(options: &Serve) -> Result<(TcpListener, String)> {
    let Serve { http, http_advertise, .. } = options;
    let unresolved = || format!("cannot resolve the HTTP address: --http {http}; use a name or address of this host");
    // Try only one address, IPv4 first: falling back to ::1 when 127.0.0.1 is taken would split clients between two
    // programs.
    let addresses = tokio::net::lookup_host(http).await.with_context(unresolved)?;
    let address = addresses.min_by_key(SocketAddr::is_ipv6).with_context(unresolved)?;
    ensure!(
        http_advertise.is_some() || !address.ip().to_canonical().is_unspecified(),
        "clients cannot connect to a wildcard address: --http {http}; set --http-advertise HOST:PORT"
    );
    let listener = listen::bind(address).await.map_err(|error| {
        anyhow!("cannot listen for HTTP: address={address} cause={error}; {} (--http)", listen::remedy(&error))
    })?;
    // The system chooses the port if it was given as 0.
    let bound = listener.local_addr().context("cannot listen for HTTP")?;
    // A name stays a name, because the certificate may list no IP address.
    let named = || listen::host_name(http).map(|name| format!("{name}:{}", bound.port()));
    let advertised = http_advertise.clone().or_else(named).unwrap_or_else(|| bound.to_string());
    let peer = options.advertise.as_ref().unwrap_or(&options.listen);
    ensure!(advertised != *peer, "peers and HTTP clients cannot share an address: address={peer}; use two ports");
    let is_local = is_loopback(&advertised) || (http_advertise.is_none() && bound.ip().is_loopback());
    if is_local && !is_loopback(peer) {
        tracing::warn!(
            http = advertised,
            "clients on other hosts cannot connect to a loopback address; check --http and --http-advertise"
        );
    }
    if let Some(advertised) = http_advertise {
        listen::check_advertised("--http or --http-advertise", advertised, bound, Vec::new());
    }
    Ok((listener, advertised))
}

fn is_loopback(address: &str) -> bool {
    address.to_ascii_lowercase().starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

async fn start(
    options: &Serve,
    security: &Security,
    http: &str,
    service: &Service,
    operator: &Operator,
) -> Result<(Node, Group)> {
    let Serve { place, node, listen, advertise, data_dir, election_timeout, beat, session_timeout, sync_disk, .. } =
        options;
    let mut builder =
        Node::builder(*node).zookeeper(&place.cluster.zk).listen(listen).client_address(http).data_dir(data_dir);
    if let Some(advertise) = advertise {
        builder = builder.advertise(advertise);
    }
    if let Some(tls) = &security.peers {
        builder = builder.peer_tls(tls.clone());
    }
    if let Some(timeout) = options.fast_failover() {
        builder = builder.fast_failover(timeout);
    }
    let node = with_exposed_port(builder, security.exposed_port)
        .credentials(security.credentials.clone())
        .lead_near_zookeeper(options.lead_near_zookeeper)
        .early_snapshots(options.early_snapshots)
        .replay_limit(options.replay_limit)
        .takeover_bound(options.takeover_bound)
        .log_memory(options.log_memory)
        .zk_bytes_per_second(options.cap.zk_bytes_per_second)
        .zk_transactions_per_second(options.cap.zk_transactions_per_second)
        .election_timeout(*election_timeout)
        .heartbeat_interval(*beat)
        .session_timeout(*session_timeout)
        .disk_sync(if *sync_disk { DiskSync::BeforeAcknowledging } else { DiskSync::Background })
        .open()
        .await?;
    operator.opened(node.monitor());
    let refuse = |error| {
        let error = match error {
            JoinError::Group(error) => with_remedy(error, &place.group),
            other => other.into(),
        };
        error.context(format!("cannot join group={} at {}", place.group, place.cluster.without_credentials()))
    };
    let api = node.group_api(&place.group).await.map_err(refuse)?;
    check_access(&node).await?;
    if let Some(address) = security.exposed_port {
        security.clients.warn_if_exposed(address);
    }
    let group = join(&node, api.as_deref(), options, security, service, operator).await.map_err(refuse)?;
    let limit = group.client().status().limits.state_bytes;
    if options::state_bytes_variable().is_some_and(|wanted| wanted != limit) {
        let limit = format_size(limit);
        tracing::warn!(%limit, "ignoring BEQUEST_STATE_BYTES: change the group's limit with `bequest group limits`");
    }
    Ok((node, group))
}

/// Joins the group with the state machine that its API label names, and starts to serve it.
async fn join(
    node: &Node,
    api: Option<&str>,
    options: &Serve,
    security: &Security,
    service: &Service,
    operator: &Operator,
) -> Result<Group, JoinError> {
    let name = &options.place.group;
    if api != Some(etcd::API) {
        // `join_key_value` refuses a group with any other API label.
        let group = node.join_key_value(name).await?;
        service.joined(group.clone());
        return Ok(group);
    }
    let etcd = Etcd::join_with(node, name, with_login(etcd_config(options), &security.clients)).await?;
    let group = etcd.group().clone();
    let wal_bytes = group.client().status().limits.wal_bytes;
    if wal_bytes < etcd::WAL_BYTES_MIN {
        let limit = format_size(wal_bytes);
        let needed = format_size(etcd::WAL_BYTES_MIN);
        tracing::warn!(%limit, %needed, "the WAL is too small for large requests; raise it with `bequest group limits`");
    }
    operator.register(EtcdServer(etcd.server().clone()));
    service.joined_etcd(etcd);
    Ok(group)
}

fn etcd_config(options: &Serve) -> etcd::ServerConfig {
    let config = etcd::ServerConfig::default().progress_interval(options.watch_progress_interval);
    match options.response_bytes {
        Some(bytes) => config.response_bytes_max(bytes),
        None => config,
    }
}

/// Admits gRPC clients once their calls would succeed. From then on, asks clients to reconnect whenever another node
/// takes over from this one. Never returns.
async fn direct_clients(service: &Service, port: &PortServer, group: &Group) -> Infallible {
    if let Some(etcd) = service.etcd() {
        etcd.server().ready().await;
    }
    service.caught_up();
    port.set_ready();
    follow_leadership(port, group).await;
    std::future::pending().await
}

async fn shut_down(node: Node, group: &Group, service: &Service, operator: &Operator, port: &PortServer) -> Result<()> {
    tracing::info!("shutting down");
    operator.stopping();
    wait_for_standbys(&node).await;
    service.stopping();
    transfer_before_stop(group).await;
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    announce_shutdown(port).await;
    // Most clients do not repeat a failed write, so they must have moved to another node before this one stops. If no
    // other node serves, waiting for a slow client of `/kv` would only delay the restart for all others.
    let status = group.client().status();
    let another_serves = status.role == ReplicaRole::Follower && status.serving_leader().is_some();
    if another_serves || service.etcd().is_some() {
        port.drain(service.etcd().map(Etcd::server), DRAIN_TIMEOUT).await;
    }
    match timeout_at(deadline, node.shutdown()).await {
        Ok(outcome) => outcome?,
        Err(_) => tracing::warn!(limit = ?SHUTDOWN_TIMEOUT, "graceful shutdown timed out, exiting"),
    }
    Ok(())
}

/// Waits until the group stops. Returns the cause if the process must exit: the node was removed, the group was
/// deleted or retired, or its etcd store failed. Returns `None` if the process keeps running.
async fn must_exit(group: &Group, is_etcd: bool) -> Option<anyhow::Error> {
    let error = group.client().wait_for_status(|status| status.stopped.is_some()).await?.stopped?;
    match error {
        GroupError::NotAVoter { .. }
        | GroupError::Removed { .. }
        | GroupError::Deleted { .. }
        | GroupError::Retired { .. } => Some(with_remedy(error, group.name())),
        // A restart reopens or rebuilds the store. A failure of the key-value store stops the whole node by itself.
        GroupError::Failed { .. } if is_etcd => Some(error.into()),
        _ => None,
    }
}

fn with_remedy(error: GroupError, group: &str) -> anyhow::Error {
    match error {
        GroupError::NotAVoter { node, .. } => anyhow!(
            "{error}. To make this node a member, run `bequest member add {node} --group {group} --zk URL`, then \
             start it again"
        ),
        other => other.into(),
    }
}
