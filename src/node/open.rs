//! Starts the parts of a node and connects them to the event loop.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bequest_lifeline::Lifeline;
use bequest_recovery::address::Address;
use bequest_recovery::keeper::Keeper;
use bequest_recovery::record::Addresses;
use bequest_recovery::zookeeper::{Config as ZooKeeperConfig, ZooKeeper};
use bequest_security::PeerKey;
use bequest_storage::{GroupUuid, Store};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::cluster::cluster_exists;
use super::error::OpenError;
use super::local_store::{check_identity, open_store};
use super::settings::Settings;
use super::threads::Threads;
use crate::driver::apply::Machines;
use crate::driver::disk::{Disk, DiskSync};
use crate::driver::event_loop::inputs::{Calls, channels};
use crate::driver::event_loop::raft::{CloseSession, Driver};
use crate::driver::event_loop::state::NodeState;
use crate::driver::event_loop::thread::RaftThread;
use crate::driver::host_locks::HostLocks;
use crate::driver::inbox::{Delivery, Inbox};
use crate::driver::monitor::store::StoreStatistics;
use crate::driver::monitor::watchdog::Watchdog;
use crate::driver::monitor::zookeeper::{ZooKeeperMeter, ZooKeeperStatistics};
use crate::driver::net::{self, counters::Counters, peers::Peers, runtime::IoRuntime, trust::Trust};
use crate::driver::requester::{Requester, Waiting};
use crate::driver::sandbox::Sink;
#[cfg(feature = "object-store")]
use crate::driver::store::Stores;
use crate::error::NodeError;
use crate::ops::bootstrap::{check_legacy_path, warn_if_unprotected};
use crate::ops::monitor::data_disk::DataDisk;
use crate::ops::monitor::handle::Monitor;
use crate::replica::{Config, Input, NodeId, RateCap};

/// Handles to the started parts of a node.
pub(super) struct Components {
    pub(super) inbox: Inbox,
    pub(super) calls: Calls,
    pub(super) monitor: Monitor,
    pub(super) requester: Requester,
    pub(super) state: watch::Receiver<NodeState>,
    pub(super) store: Store,
    /// The groups that have a local log, by name.
    pub(super) local: HashMap<String, GroupUuid>,
    pub(super) threads: Threads,
    pub(super) peer_address: String,
    pub(super) is_anonymous_on_network: bool,
}

pub(super) async fn open(settings: &Settings) -> Result<Components, OpenError> {
    let address = settings.check()?;
    let runtime = IoRuntime::start().map_err(OpenError::Thread)?;
    let raft_thread = RaftThread::start(runtime.handle().clone()).map_err(OpenError::Thread)?;
    let (inbox, calls, receiver) = channels();
    let waiting = Arc::<Waiting>::default();
    let sink = event_sink(inbox.clone(), waiting.clone());
    let statistics = Arc::<ZooKeeperStatistics>::default();
    let zookeeper = zookeeper_config(settings, &address, &statistics);
    let (keeper, close_session) = match &settings.sandbox {
        Some(sandbox) => (sandbox.connect(NodeId(settings.id), sink), Box::pin(async {}) as CloseSession),
        None => connect(zookeeper.clone(), &raft_thread, inbox.clone(), sink),
    };
    let requester = Requester::new(&keeper, waiting);
    let open_local = async {
        let (store, local) = open_store(settings).await?;
        let cluster = check_identity(&store, settings.id)?;
        Ok::<_, OpenError>((store, local, cluster, listen(settings, &runtime).await?))
    };
    // Local errors are returned immediately, even without ZooKeeper. ZooKeeper errors wait for the store to open, so
    // that no background task holds the directory when the caller retries.
    let find_cluster = async {
        // The cluster is looked up first, because that lookup logs while ZooKeeper is unreachable.
        let exists = cluster_exists(&requester, &address).await;
        Ok(check_legacy_path(&settings.zookeeper.0, &settings.credentials)
            .await
            .map_err(OpenError::AmbiguousAddress)
            .and(exists))
    };
    let ((store, local, cluster, listener), exists) = tokio::try_join!(open_local, find_cluster)?;
    let exists = exists?;
    let is_anonymous_on_network = settings.sandbox.is_none() && zookeeper.is_anonymous_on_network();

    let bound =
        listener.local_addr().map_err(|source| OpenError::Listen { address: settings.listen.clone(), source })?;
    let peer_address = settings.advertised(bound.port());
    if settings.sandbox.is_none() {
        let servers = address.servers.iter().map(ToString::to_string).collect();
        super::listen::check_advertised("--listen or --advertise", &peer_address, bound, servers);
    }
    let nonce = rand::random();
    let lifeline = start_lifeline(&listener, nonce);
    let counters = Arc::<Counters>::default();
    let no_thread = OpenError::Thread;
    let port = lifeline.as_ref().map(Lifeline::port);
    let handle = runtime.handle().clone();
    // Published even beside certificates, so that no peer accepts plaintext in this node's name.
    let key = PeerKey::generate();
    let peer_key = Bytes::copy_from_slice(key.public());
    let trust = Trust::new(settings.peer_tls.clone(), key, requester.clone());
    let peers = Peers::new(NodeId(settings.id), nonce, port, inbox.clone(), handle.clone(), counters.clone(), trust);
    handle.spawn(net::listener::listen(peers.clone(), listener));
    let disk = Disk::start(store.clone(), settings.id, settings.disk_sync, inbox.clone()).map_err(no_thread)?;
    let pool = Machines::start(machine_threads()).map_err(no_thread)?;
    let (state_sender, state) = watch::channel(NodeState::Starting);
    let store_statistics = Arc::<StoreStatistics>::default();
    let data_disk = DataDisk::new(settings.data_dir.clone());
    let monitor =
        Monitor::new(settings.id, &address, statistics.clone(), counters.clone(), store_statistics.clone(), data_disk);
    let host_locks = host_locks(settings, &address);
    let driver = Driver {
        config: Config {
            addresses: Addresses { peer: peer_address.clone(), client: settings.client_address.clone() },
            nonce,
            peer_key,
            is_exposed: is_anonymous_on_network || settings.exposed_port.is_some(),
            host_locks: host_locks.names.clone(),
            seed: rand::random(),
            cluster,
            ..core_config(settings, &address, disk.sync)
        },
        compare_digests: settings.compare_digests,
        inbox: receiver,
        keeper,
        sandbox: settings.sandbox.clone(),
        peers,
        disk,
        #[cfg(feature = "object-store")]
        stores: Stores::new(inbox.clone(), handle.clone(), store_statistics, settings.credentials.clone()),
        watchdog: Watchdog::start().map_err(no_thread)?,
        meter: ZooKeeperMeter::new(statistics),
        state: state_sender,
        close_session,
        runtime,
        lifeline,
        host_locks,
    };
    let mut threads = Threads { pool: Some(pool), ..Threads::default() };
    handle.spawn(crate::ops::monitor::reports::publish(settings.id, monitor.clone(), requester.clone(), state.clone()));
    if exists {
        if settings.sandbox.is_none() {
            handle.spawn(warn_if_unprotected(address, settings.credentials.clone()));
        }
        threads.raft = Some(raft_thread.begin(driver).map_err(no_thread)?);
    } else {
        tracing::warn!(%address, "no cluster at this address yet");
        threads.waiting = Some((raft_thread, driver));
    }
    Ok(Components {
        inbox,
        calls,
        monitor,
        requester,
        state,
        store,
        local,
        threads,
        peer_address,
        is_anonymous_on_network,
    })
}

/// Events for the core wait in the inbox, in order, until it starts.
fn event_sink(inbox: Inbox, waiting: Arc<Waiting>) -> Sink {
    Box::new(move |event| {
        if let Some(event) = waiting.intercept(event) {
            inbox.input(Input::Keeper(event));
        }
    })
}

fn zookeeper_config(settings: &Settings, address: &Address, statistics: &ZooKeeperStatistics) -> ZooKeeperConfig {
    let mut config = ZooKeeperConfig::new(address.clone()).session_timeout(settings.session_timeout);
    // A single group must be able to fill its window.
    config.window_shared = config.window_shared.max(settings.segments_in_flight);
    config.security = settings.credentials.for_zookeeper();
    config.prefers_fastest = true;
    config.own_transactions = statistics.client_transactions.clone();
    config
}

/// Starts the ZooKeeper client on the raft thread.
fn connect(
    config: ZooKeeperConfig,
    raft_thread: &RaftThread,
    inbox: Inbox,
    sink: Sink,
) -> (Arc<dyn Keeper>, CloseSession) {
    let (zookeeper, work) = ZooKeeper::new(config, sink);
    raft_thread.spawn(async move {
        let _failure = StopNodeOnPanic(inbox);
        work.await;
    });
    let zookeeper = Arc::new(zookeeper);
    (zookeeper.clone(), close_session(zookeeper))
}

/// Stops the node if the ZooKeeper client panics. The node would otherwise wait forever.
struct StopNodeOnPanic(Inbox);

impl Drop for StopNodeOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let message = "the zookeeper client panicked, see standard error".to_owned();
            self.0.put(Delivery::Fatal(NodeError::Internal { message }));
        }
    }
}

fn host_locks(settings: &Settings, address: &Address) -> HostLocks {
    match settings.sandbox {
        Some(_) => HostLocks::of_sandbox(),
        None => HostLocks::take(&settings.data_dir, &address.to_string(), settings.id),
    }
}

/// Starts a lifeline beside the peer port. Without one, peers take longer to detect a crash.
fn start_lifeline(listener: &TcpListener, nonce: u64) -> Option<Lifeline> {
    let started = listener.local_addr().and_then(|address| Lifeline::start(address.ip(), nonce));
    started
        .inspect_err(
            |error| tracing::info!(%error, "cannot open the lifeline port; peers will take longer to detect a crash"),
        )
        .ok()
}

async fn listen(settings: &Settings, runtime: &IoRuntime) -> Result<TcpListener, OpenError> {
    let address = settings.listen_address().to_owned();
    let failed = |source| OpenError::Listen { address: settings.listen_address().to_owned(), source };
    // Bind on the runtime that will use the listener.
    let bound = runtime.handle().spawn(async move {
        match address.parse() {
            Ok(address) => super::listen::bind(address).await,
            Err(_) => TcpListener::bind(address).await,
        }
    });
    let bound = bound.await;
    bound.map_err(|error| failed(std::io::Error::other(error)))?.map_err(failed)
}

/// One thread per CPU, but at least four because state machines may block.
fn machine_threads() -> usize {
    std::thread::available_parallelism().map_or(0, std::num::NonZero::get).clamp(4, 16)
}

fn close_session(zookeeper: Arc<ZooKeeper>) -> CloseSession {
    Box::pin(async move {
        // If another reference remains, its holder is about to drop it. That ends the session too, but is not awaited.
        if let Ok(zookeeper) = Arc::try_unwrap(zookeeper) {
            drop(tokio::time::timeout(Duration::from_secs(1), zookeeper.close()).await);
        }
    })
}

fn core_config(settings: &Settings, address: &Address, sync: DiskSync) -> Config {
    let defaults = Config::new(NodeId(settings.id));
    Config {
        beat: settings.beat,
        election_timeout: settings.election_timeout,
        fast_timeout: settings.fast_failover,
        poll: settings.poll,
        lead_near_zookeeper: settings.lead_near_zookeeper,
        spread_leaders: settings.spread_leaders,
        applies_ahead_of_disk: sync == DiskSync::Background,
        takeover_bound: settings.takeover_bound,
        early_snapshot_interval: if settings.early_snapshots { defaults.early_snapshot_interval } else { None },
        replay_limit: settings.replay_limit,
        segment_bytes: settings.segment_bytes,
        segments_in_flight: settings.segments_in_flight,
        proposal_bytes_in_flight: settings.proposal_bytes_in_flight,
        proposals_in_flight: settings.proposals_in_flight,
        reads_in_flight: settings.reads_in_flight,
        log_cache_bytes: settings.log_cache_bytes,
        log_memory: settings.log_memory(),
        rate_cap: RateCap { chroot_bytes: address.chroot.len(), ..settings.rate_cap },
        ..defaults
    }
}
