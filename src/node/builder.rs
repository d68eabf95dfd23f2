//! [`NodeBuilder`]: one method for each setting of a node.

#[cfg(feature = "http")]
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::error::OpenError;
#[cfg(feature = "http")]
use super::http::{HttpPort, HttpServer};
use super::running::Node;
use super::settings::{RawAddress, Settings};
use crate::driver::disk::DiskSync;
use crate::driver::sandbox::Sandbox;
use crate::security::Credentials;

impl Node {
    /// Returns a builder for the node with this permanent id, from 1 to 2^63 - 1.
    ///
    /// [`zookeeper`](NodeBuilder::zookeeper), [`listen`](NodeBuilder::listen) and [`data_dir`](NodeBuilder::data_dir)
    /// are required.
    pub fn builder(id: u64) -> NodeBuilder {
        NodeBuilder {
            settings: Settings::new(id),
            #[cfg(feature = "http")]
            http: None,
        }
    }
}

/// Configures and opens a [`Node`]. Created by [`Node::builder`].
#[derive(Clone, Debug)]
pub struct NodeBuilder {
    pub(crate) settings: Settings,
    /// The wrappers keep the builder `Clone` and `UnwindSafe`.
    #[cfg(feature = "http")]
    http: Option<Arc<AssertUnwindSafe<HttpPort>>>,
}

impl NodeBuilder {
    /// Runs the node in the test kit. The address only appears in messages.
    pub(crate) fn sandbox(mut self, sandbox: Arc<dyn Sandbox>) -> Self {
        self.settings.sandbox = Some(sandbox);
        self.zookeeper("zk://in-process.invalid:2181/test")
    }

    /// Sets the ZooKeeper address: `zk://[user:password@]host:port,host:port/path`.
    #[must_use]
    pub fn zookeeper(mut self, address: impl Into<String>) -> Self {
        self.settings.zookeeper = RawAddress(address.into());
        self
    }

    /// Sets the credentials and TLS settings with which this node reaches ZooKeeper and snapshot stores.
    ///
    /// A [secret](Credentials::secret) among them also protects the node's HTTP port.
    #[must_use]
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.settings.credentials = credentials;
        self
    }

    /// Sets the `host:port` on which to listen for peers. With port 0 the system picks one; see [`Node::peer_address`].
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = address.into();
        self
    }

    /// Sets the `host:port` that peers dial. Defaults to the listen address. Port 0 stands for the bound port.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertise = Some(address.into());
        self
    }

    /// Sets the address that the status and `NotLeader` errors report for this node. Any text, such as a URL.
    #[must_use]
    pub fn client_address(mut self, text: impl Into<String>) -> Self {
        self.settings.client_address = text.into();
        self
    }

    /// Serves the operator's routes of `bequest serve` for every group that this node joins. Requires the `http` feature.
    ///
    /// | Route | Without `?group=NAME` |
    /// |---|---|
    /// | `GET /health`, `GET /readyz` | Pass if every required group does, and there is one or the node [hosts](Node::host) a label |
    /// | `GET /health?balancer` | Passes unless clients would be better off on another node |
    /// | `GET /livez` | Passes unless every group has stopped or stalled |
    /// | `GET /status` | Lists each group's status under `groups` |
    /// | `GET /leader` | Refused if there are several groups |
    /// | `GET /metrics`, `GET /ui` | Always cover all groups |
    /// | `POST /leader/transfer`, `POST /rebuild` | Always name their group in the body |
    ///
    /// A group is required if the node is its member when it opens, or begins to join it. That ends when the node
    /// [leaves](Node::leave) it or is removed from it, or the group is deleted. A group that the node first meets while it
    /// runs counts only once it has served, or its join has failed.
    ///
    /// `bequest doctor`, `drill` and `rebuild` look for the routes at the [`client_address`](Self::client_address).
    /// That defaults to this port; for a wildcard, on the host that peers dial.
    ///
    /// The port responds while [`open`](Self::open) waits for ZooKeeper. [`Node::shutdown`] first gives open requests
    /// up to 5 s.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn http(mut self, port: HttpPort) -> Self {
        self.http = Some(Arc::new(AssertUnwindSafe(port)));
        self
    }

    /// Sets the data directory. If it is lost, the node is rebuilt from ZooKeeper.
    ///
    /// Do not delete it after [`WentBackwards`](crate::GroupError::WentBackwards): it is then the only record of what
    /// ZooKeeper lost.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.data_dir = dir.into();
        self
    }

    /// Sets when the local log is synced to disk. The default is [`DiskSync::Background`].
    #[must_use]
    pub fn disk_sync(mut self, when: DiskSync) -> Self {
        self.settings.disk_sync = when;
        self
    }

    /// Sets the ZooKeeper session timeout to request: 1 s to 10 min, by default 6 s. A failover does not wait for it.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.settings.session_timeout = timeout;
        self
    }

    /// Sets the time between a leader's heartbeats: 5 ms to 10 s, by default 30 ms.
    #[must_use]
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.settings.beat = interval;
        self
    }

    /// Sets the time without a heartbeat before the leader is suspected: 20 ms to 1 min, by default 150 ms.
    ///
    /// It must be at least three heartbeat intervals, and increases with ZooKeeper latency and heartbeat jitter.
    #[must_use]
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.settings.election_timeout = timeout;
        self
    }

    /// Replaces a frozen or unplugged leader after about twice `timeout`, instead of twice the election timeout.
    ///
    /// Off by default. Set it on every node; 30 ms suits a local network. It must be at least 15 ms and less than the
    /// election timeout, or [`open`](Self::open) fails. It costs three heartbeats per `timeout`, and a pause of the
    /// leader can cause a needless failover, after which the timeout doubles for ten minutes.
    #[must_use]
    pub fn fast_failover(mut self, timeout: Duration) -> Self {
        self.settings.fast_failover = Some(timeout);
        self
    }

    /// Sets the interval of the reads that back up ZooKeeper watches: 50 ms to 1 min, by default 2 s. It increases with
    /// the number of groups.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.settings.poll = interval;
        self
    }

    /// Sets the bytes of entries in a WAL segment, unless one entry is larger: 4 KiB to 512 KiB, by default 256 KiB.
    #[must_use]
    pub fn segment_bytes(mut self, bytes: usize) -> Self {
        self.settings.segment_bytes = bytes;
        self
    }

    /// Sets how many WAL segments each group may have in flight to ZooKeeper: 1 to 64, by default 8.
    #[must_use]
    pub fn segments_in_flight(mut self, segments: usize) -> Self {
        self.settings.segments_in_flight = segments;
        self
    }

    /// Sets how many accepted but unapplied proposals each group may have: 1 to 1,048,576, by default 8,192.
    ///
    /// The limits on proposals also bound a group's `Client` calls in flight, counted separately for writes and reads.
    #[must_use]
    pub fn proposals_in_flight(mut self, proposals: usize) -> Self {
        self.settings.proposals_in_flight = proposals;
        self
    }

    /// Sets the bytes of each group's accepted but unapplied proposals: 1 MiB to 4 GiB, by default 16 MiB.
    #[must_use]
    pub fn proposal_bytes_in_flight(mut self, bytes: usize) -> Self {
        self.settings.proposal_bytes_in_flight = bytes;
        self
    }

    /// Sets how many pending reads each group may have: 1 to 1,048,576, by default 8,192.
    #[must_use]
    pub fn reads_in_flight(mut self, reads: usize) -> Self {
        self.settings.reads_in_flight = reads;
        self
    }

    /// Sets the bytes of applied entries that each group caches for lagging followers. The default is 8 MiB.
    ///
    /// An idle group, or a node that is short of [`log_memory`](Self::log_memory), caches less.
    #[must_use]
    pub fn log_cache_bytes(mut self, bytes: u64) -> Self {
        self.settings.log_cache_bytes = bytes;
        self
    }

    /// Sets whether this node's leaders take a snapshot once replaying the WAL would take longer than restoring the state.
    ///
    /// The default is `true`, which keeps a rebirth short. Such snapshots are at least a second apart and run at most 5%
    /// of the time. The WAL limits, offloading, version rises, repairs and rebuilds trigger snapshots either way.
    ///
    /// Under load, a rebirth therefore replays at least a second of writes. It replays more on a node with many busy
    /// groups, which take such snapshots one at a time, and for 30 s after a follower fails, while the leader keeps its
    /// log.
    #[must_use]
    pub fn early_snapshots(mut self, enabled: bool) -> Self {
        self.settings.early_snapshots = enabled;
        self
    }

    /// Sets the budget for log entries in memory, for all groups together: caches, proposals in flight, the backlogs of
    /// followers, and WAL tails that are being read.
    ///
    /// Near the budget, proposals are rejected as busy and followers catch up more slowly. Every group can always make
    /// progress, and a failover may exceed the budget. The default is 256 MiB, or more if one group's limits
    /// need that. [`open`](Self::open) fails unless it is between 16 MiB and 1 TiB.
    ///
    /// Each group may always hold one entry or segment. One group at a time may also load a whole WAL tail, because a
    /// partial tail is useless. While state machines or the disk hang, one more tail is admitted every 5 s. A replica
    /// that reads the WAL requests many segments at once while they are small. If large segments follow, up to 56 MiB
    /// of responses can be in flight, which delays the node's other ZooKeeper requests.
    #[must_use]
    pub fn log_memory(mut self, bytes: u64) -> Self {
        self.settings.log_memory = Some(bytes);
        self
    }

    /// Caps the bytes that this node sends to ZooKeeper, for all groups and including snapshots. Off by default.
    ///
    /// At the cap, a write waits for up to three quarters of its timeout, and then fails with `Busy`. Failovers never
    /// wait. [`open`](Self::open) fails if the rate is below 16 KiB.
    ///
    /// The caps are not exact. Over a minute, a node can exceed one by two seconds' worth of traffic, plus one command
    /// and one snapshot chunk (512 KiB). The requests of a failover never wait for a cap, so a node that takes over
    /// many groups can exceed it further. It then sends less until it has made up for that. The 520 KiB that a node
    /// sends at its start are not counted.
    #[must_use]
    pub fn zk_bytes_per_second(mut self, rate: impl Into<Option<u64>>) -> Self {
        self.settings.rate_cap.bytes_per_second = rate.into();
        self
    }

    /// Caps this node's ZooKeeper transactions, including the checks of linearizable reads. Off by default.
    ///
    /// At the cap, more calls share each transaction. Otherwise it works like
    /// [`zk_bytes_per_second`](Self::zk_bytes_per_second). [`open`](Self::open) fails if the rate is below 10.
    #[must_use]
    pub fn zk_transactions_per_second(mut self, rate: impl Into<Option<u64>>) -> Self {
        self.settings.rate_cap.transactions_per_second = rate.into();
        self
    }

    /// Sets whether this node may lead the groups that it joins. The default is `true`.
    ///
    /// With `false`, it never leads a group before [`Election::enter`](crate::election::Election::enter) is called for it.
    /// For a member that must never lead, whatever its settings, use the [priority](crate::admin::GroupBuilder::priority) 0.
    #[must_use]
    pub fn candidate(mut self, is_candidate: bool) -> Self {
        self.settings.is_candidate = is_candidate;
        self
    }

    /// Moves the leadership to the node whose ZooKeeper transactions are clearly faster. Off by default.
    ///
    /// It takes effect between members of equal priority that both have it on. Each of them then sends four empty transactions per second.
    ///
    /// A follower compares its ZooKeeper latency with the leader's fastest transaction. If the leader has been so busy
    /// since it connected that every transaction has waited behind others, it looks more distant than it is. It can
    /// then lose its leadership once to a node that is no nearer.
    #[must_use]
    pub fn lead_near_zookeeper(mut self, enabled: bool) -> Self {
        self.settings.lead_near_zookeeper = enabled;
        self
    }

    /// Transfers leaderships to ready standbys until the nodes lead equally many groups, within one. Off by default.
    ///
    /// It takes effect between members of equal priority that both have it on. [`open`](Self::open) fails if
    /// [`lead_near_zookeeper`](Self::lead_near_zookeeper) is on too.
    ///
    /// If you transfer a leadership by hand, the nodes move other groups to restore the balance. To take all
    /// leaderships off a node, withdraw its candidacy with `Election::leave` instead.
    #[must_use]
    pub fn spread_leaders(mut self, enabled: bool) -> Self {
        self.settings.spread_leaders = enabled;
        self
    }

    /// Slows writers down while no live standby could take over within this time. Off by default.
    ///
    /// A standby that is down, is recovering or has applied nothing for 2 s is not waited for. It applies to the groups
    /// that this node leads. [`open`](Self::open) fails unless it is between 1 s and 1 h.
    #[must_use]
    pub fn takeover_bound(mut self, bound: impl Into<Option<Duration>>) -> Self {
        self.settings.takeover_bound = bound.into();
        self
    }

    /// Limits the log that a rebirth replays after the newest snapshot, in bytes. By default, that log can reach about
    /// the size of the state.
    ///
    /// A snapshot begins at two thirds of the limit, so each byte written costs up to `1 + 1.5 * state / limit` bytes of
    /// uploads. Writes are not slowed down: the log exceeds the limit if they add more than the last third during an upload
    /// at full speed.
    ///
    /// It applies to the groups with a snapshot store that this node leads, so set it on every node. In other groups, the
    /// WAL limit bounds that log. [`open`](Self::open) fails unless it is between 1 MiB and 1 TiB.
    #[must_use]
    pub fn replay_limit(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.settings.replay_limit = bytes.into();
        self
    }

    /// Sets whether replicas compare digests of their answers and states with their peers. Default: `true`.
    ///
    /// A difference is reported as a [divergence](crate::Status::divergence). Only the replica that led then
    /// serves, and each saves copies of its state in the data directory. Turn this off if answers
    /// differ between nodes by design.
    pub fn compare_digests(mut self, enabled: bool) -> Self {
        self.settings.compare_digests = enabled;
        self
    }

    /// Sets the bytes of recent commands and answers that each group retains for [`Client::changes`](crate::Client::changes).
    ///
    /// The default is 4 MiB, or nothing if 16 running groups already have a history at the join. While a stream is
    /// open, the limit is at least 32 MiB. The history is in memory, and starts after the state that the state machine
    /// last recovered or restored.
    #[must_use]
    pub fn change_history(mut self, bytes: usize) -> Self {
        self.settings.change_history_bytes = Some(bytes);
        self
    }

    /// Sets the memory and file limits of the local store. They may differ between nodes and between restarts.
    ///
    /// [`open`](Self::open) fails if a write buffer or log file is below 1 MiB, or `open_files_max` is below 20.
    #[must_use]
    pub fn storage(mut self, options: bequest_storage::Options) -> Self {
        self.settings.storage = options;
        self
    }

    /// Authenticates peers by certificates of your CA, instead of the keys in their registrations. Set it on every node.
    ///
    /// A node with a certificate and one without do not link, and communicate through ZooKeeper as in a partition.
    #[must_use]
    pub fn peer_tls(mut self, tls: bequest_security::PeerTls) -> Self {
        self.settings.peer_tls = Some(tls);
        self
    }

    /// Opens the data directory and the peer port, and registers the node in its cluster.
    ///
    /// Waits for ZooKeeper without a timeout, and logs while it does. Dropping the future stops everything that it
    /// started; the directory is released once reads in progress have finished.
    ///
    /// If the cluster does not exist yet, returns without registering. The first [`join`](Node::join) after its
    /// creation then registers the node.
    ///
    /// Corrupt local data is moved aside and rebuilt from ZooKeeper.
    ///
    /// Install a `tracing` subscriber before you open the node. The node's threads do not wait for a slow subscriber.
    /// They queue up to 4,096 log events for it, and drop further ones.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open(self) -> Result<Node, OpenError> {
        #[cfg(feature = "http")]
        if let Some(port) = self.http {
            return Box::pin(open_with_http(self.settings, port.0.clone())).await;
        }
        Node::start(self.settings).await
    }
}

#[cfg(feature = "http")]
async fn open_with_http(mut settings: Settings, port: HttpPort) -> Result<Node, OpenError> {
    let server = HttpServer::start(port, &mut settings).await?;
    let node = Node::start(settings).await?;
    server.opened(node.id(), node.monitor(), node.parts.requester.clone()).await;
    *crate::driver::sync::lock(&node.owner.http) = Some(Arc::new(server));
    Ok(node)
}
