//! `bequest gateway`: a TCP proxy that gives clients without failover logic one address for a group.
//!
//! A task per node polls its status (`poll`, `report`). After each poll, `identity` says whether the node belongs to
//! the group, `decision` where new connections go and whose connections are closed, and `coverage` which members have
//! no endpoint. A task per client dials a node (`router`, `target`, `address`) and copies bytes (`relay`).
//! `listener` and `drain` keep a restart from failing the clients' calls, and `memory` and `record` from changing the
//! group.

mod address;
mod coverage;
mod decision;
mod drain;
mod identity;
mod listener;
mod memory;
mod poll;
mod record;
mod relay;
mod report;
mod router;
mod target;

use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bequest::etcd::client::parse_endpoint;
use bequest::unstable::Label;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use self::address::Address;
use self::drain::Drain;
use self::memory::Memory;
use self::poll::{Poller, Requests};
use self::router::Router;
use self::target::Target;
use crate::keys::Keys;
use crate::options::Gateway;
use crate::placement::is_loopback;
use crate::signals;

/// The first clients wait this long for a leader to be found, because a connection stays on its node.
const STARTUP_WAIT: Duration = Duration::from_millis(500);
/// Descriptors for the status connections, name lookups and the runtime.
const OWN_FILES: u64 = 64;
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Runs a gateway until SIGTERM or SIGINT.
///
/// # Errors
/// If its settings or its state file are invalid, or it cannot listen.
pub(crate) fn gateway(options: Gateway, keys: &Keys) -> Result<()> {
    // One thread copies more than a group can serve, and needs no wake-ups between threads.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the async runtime")?;
    let outcome = runtime.block_on(run(options, keys));
    // Do not wait for blocking tasks, because a name lookup may hang.
    runtime.shutdown_background();
    outcome
}

async fn run(options: Gateway, keys: &Keys) -> Result<()> {
    let inherited = listener::inherit();
    let (credentials, tls) = options.security.load(keys.secret.as_ref())?;
    let endpoints = addresses("--endpoints", &options.endpoints)?;
    if let Some(endpoint) = options.endpoints.iter().find(|it| parse_endpoint(it).is_ok_and(|(is_tls, _)| is_tls)) {
        ensure!(tls.is_some(), "{endpoint} uses TLS, but no CA certificate is configured; pass --cacert");
    }
    let targets = options.targets.as_ref().map(|targets| addresses("--targets", targets)).transpose()?;
    if let Some(given) = targets.as_ref().map(Vec::len) {
        let needed = endpoints.len();
        ensure!(given == needed, "--targets needs one address for each endpoint: given={given} needed={needed}");
    }
    let shutdown = signals::shutdown()?;
    let listener = listener::open(&options.listen, inherited).await?;
    let own = listener.local_addr().context("cannot listen for clients")?;
    let resolve = |all: Vec<&str>| all.into_iter().map(|it| Address::new(it, own)).collect::<Result<Vec<_>>>();
    let named = endpoints.clone();
    let endpoints = resolve(endpoints)?;
    let is_protected = tls.as_ref().is_some_and(|tls| tls.has_certificate() || credentials.current_token().is_some());
    if !is_protected && !options.insecure && targets.is_none() {
        refuse_exposure(own, &endpoints)?;
    }
    let addresses = match targets {
        Some(targets) => resolve(targets)?,
        None => endpoints.clone(),
    };
    let memory = Memory::open(options.state_dir.as_deref(), &options.listen, options.group.as_deref(), &named)?;

    let (reports, received) = mpsc::channel(endpoints.len());
    let label = Label::random();
    let poller = |endpoint, requests| {
        Poller::new(endpoint, requests, label, options.group.as_deref(), credentials.clone(), tls.clone())
    };
    let nodes: Vec<_> = endpoints.iter().map(|endpoint| poller(endpoint.clone(), Requests::default())).collect();
    let mut targets = Vec::new();
    for (node, (endpoint, address)) in endpoints.into_iter().zip(addresses).enumerate() {
        let requests = Requests::default();
        targets.push(Target::new(endpoint.clone(), address, requests.clone()));
        tokio::spawn(poller(endpoint, requests).run(node, reports.clone()));
    }
    let router = Arc::new(Router::new(targets));
    let connections_max = connections_max(options.connections);
    tracing::info!(address = %own, connections_max, "listening");
    let serve = async {
        let drain = Arc::new(Drain::new(nodes.len()));
        tokio::select! {
            never = accept(&listener, &router, &drain, connections_max) => match never {},
            () = shutdown => tracing::info!("shutting down"),
        }
        listener::release(listener);
        drain.run(nodes).await;
    };
    tokio::select! {
        () = router.follow(received, memory) => Err(anyhow!("defect: the status polls have ended")),
        () = serve => Ok(()),
    }
}

/// Fails if only the gateway at `own` would let strangers reach the nodes. Those need no protection on loopback.
fn refuse_exposure(own: SocketAddr, endpoints: &[Address]) -> Result<()> {
    let are_hidden = endpoints.iter().all(|endpoint| is_loopback(endpoint.host()));
    ensure!(
        !are_hidden || own.ip().to_canonical().is_loopback(),
        "this would open nodes on loopback to everybody: --listen {own}. Give the nodes a --secret-file, and the gateway \
         --cacert and --token-file; or pass --insecure"
    );
    Ok(())
}

/// Returns each `HOST:PORT` without its scheme.
fn addresses<'a>(flag: &str, list: &'a [String]) -> Result<Vec<&'a str>> {
    let mut addresses: Vec<&str> = Vec::new();
    for text in list {
        let (_, address) = parse_endpoint(text)?;
        let is_new = !addresses.iter().any(|other| other.eq_ignore_ascii_case(address));
        ensure!(is_new, "{flag} has {address} twice; name each node once");
        addresses.push(address);
    }
    Ok(addresses)
}

/// Returns the limit on client connections: `wanted`, or less if file descriptors are short. Each connection needs two,
/// and clients must not take those that the status connections need.
fn connections_max(wanted: u64) -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let possible = files.saturating_sub(OWN_FILES) / 2;
    if possible < wanted {
        tracing::warn!(
            wanted,
            possible,
            files,
            "too few file descriptors for --connections; raise them with `ulimit -n`, or LimitNOFILE in a systemd unit"
        );
    }
    wanted.min(possible) as usize
}

async fn accept(
    listener: &TcpListener,
    router: &Arc<Router>,
    drain: &Arc<Drain>,
    connections_max: usize,
) -> Infallible {
    router.polled_all().await;
    let _ = timeout(STARTUP_WAIT, router.found_leader()).await;
    let permits = Arc::new(Semaphore::new(connections_max));
    let mut warned_at = None::<Instant>;
    let mut warn = |message: String| {
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned_at = Some(Instant::now());
            tracing::warn!("{message}");
        }
    };
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                    warn(format!("refusing connections: limit={connections_max}; close some, or raise --connections"));
                    relay::reset(client);
                    continue;
                };
                let router = Arc::clone(router);
                let drain = Arc::clone(drain);
                let open = drain.open();
                tokio::spawn(async move {
                    let dialling = drain.dialling().await;
                    let upstream = router.connect().await;
                    drop(dialling);
                    match upstream {
                        Some((node, upstream)) => relay::relay(client, node, upstream, open).await,
                        None => relay::reset(client),
                    }
                    drop(permit);
                });
            }
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
            Err(error) => {
                warn(format!("cannot accept a connection: {error}"));
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}
