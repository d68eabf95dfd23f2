//! The system under test: two supervised nodes, three ZooKeeper servers, any object store, and their proxies.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::client::Client;
use bequest_harness::{
    Cluster, Ensemble, Error, Framing, Process, ProcessBuilder, Proxy, Security, StoreKind, ZooKeeperServer, confine,
    free_address, node_program, subcommand,
};

use super::fault::Kind;
use super::gateway::Gateway;
use super::history::{Clock, Moment};
use super::limits;
use super::network::{self, Cable};
use super::options::{Api, Options};
use super::store::Store;
use super::upgrade::Releases;

/// WAL limits that are low enough for a few thousand writes to trigger a snapshot.
const WAL_BYTES: u32 = 4 << 20;
const WAL_SEGMENTS: u32 = 3000;
/// With a store, the log is offloaded about once a second, and an outage of a few seconds fills the WAL.
const WAL_SEGMENTS_WITH_STORE: u32 = 900;
/// The size of a node's disk, if it is a separate tmpfs.
const DISK_MEGABYTES: u32 = 48;
/// How long the supervisor waits before it restarts a node that has exited.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// One in this many incarnations redirects instead of forwarding, so that both paths meet faults.
const REDIRECT_EVERY: u32 = 4;
const SIGTERM: i32 = 15;
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Text in a node's log that indicates a defect.
const DEFECTS: [&str; 3] = ["panicked", "defect:", "assertion"];

/// The optional parts of the test environment that this run uses.
#[derive(Clone, Debug)]
pub(crate) struct Permitted {
    /// Whether hosts are private network namespaces, whose links can be cut.
    pub(crate) links: bool,
    /// Whether each node has its own small disk.
    pub(crate) disks: bool,
    /// The kind of object store, if there is one.
    pub(crate) store: Option<StoreKind>,
}

/// An entry in the run's event log.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) at: Moment,
    pub(crate) what: String,
}

/// A node and its supervision state.
#[derive(Debug)]
pub(crate) struct Node {
    inner: bequest_harness::Node,
    /// The root of the node's disk. The data directory is below it.
    pub(crate) disk: PathBuf,
    logs: PathBuf,
    /// The node's first id, which names its logs even after a replacement.
    first_id: u64,
    may_forward: bool,
    /// How many times the node has been started.
    pub(crate) incarnation: u32,
    /// Whether the supervisor restarts the node when it exits.
    should_run: bool,
    /// When the supervisor noticed that the node had exited.
    exited_at: Option<Instant>,
    /// A fault in progress that may make the node exit or stop its group.
    pub(crate) active_fatal_fault: Option<Kind>,
    /// The last such fault that this incarnation was exposed to, even if the fault has ended.
    suffered_fatal_fault: Option<Kind>,
}

/// All processes and proxies of a run, and its event log.
#[derive(Debug)]
pub(crate) struct World {
    // Dropped in this order: nodes first.
    pub(crate) nodes: [Node; 2],
    pub(crate) gateway: Option<Gateway>,
    pub(crate) ensemble: Ensemble,
    /// Which ZooKeeper servers are meant to be down.
    pub(crate) down: [bool; 3],
    /// The proxies between each node and each ZooKeeper server.
    pub(crate) zookeeper_proxies: [Vec<Proxy>; 2],
    /// For each node, the proxy through which the other node reaches it.
    pub(crate) peers: [Proxy; 2],
    pub(crate) store: Option<Store>,
    pub(crate) security: Security,
    http: Client,
    /// Present if rolling upgrades are among the faults.
    pub(crate) releases: Option<Releases>,
    clock: Clock,
    pub(crate) events: Vec<Event>,
    /// Descriptions of the failures so far. Any entry fails the run.
    pub(crate) failures: Vec<String>,
}

impl World {
    /// Starts everything and creates the group. Data and logs go to `dir`.
    pub(crate) async fn start(
        options: &Options,
        permitted: &Permitted,
        releases: Option<Releases>,
        dir: &Path,
        clock: Clock,
    ) -> Result<Self> {
        let program = node_program(options.program.as_deref())?;
        let hosts = (0..3).filter(|_| permitted.links);
        let hosts = hosts.map(|member| (Cable::Member(member).far(), network::on_member(member)));
        let mut server = ZooKeeperServer::builder().home(options.zookeeper.clone()).shipped_settings().heap_mb(384);
        if let Some(releases) = &releases {
            // This also compiles the launcher, which would otherwise delay the faults beside the first upgrade.
            let upgraded = server.clone().installation(releases.new.installation.clone());
            println!("after an upgrade, {}", upgraded.describe_shipped_ensemble());
            server = server.installation(releases.old.installation.clone());
        }
        println!("{}", server.describe_shipped_ensemble());
        let security = if options.open { Security::Open } else { Security::closed(dir.join("security"))? };
        println!("the cluster is {}", security.describe());
        let server = security.configure_zookeeper(server, &[Cable::ZooKeeper(0).near(), Cable::ZooKeeper(1).near()]);
        let ensemble = Ensemble::builder(3).server(server).hosts(hosts).dir(dir.join("zookeeper")).start().await?;
        let store = match permitted.store {
            Some(kind) => Some(Store::start(kind, permitted.links, &dir.join("store")).await?),
            None => None,
        };
        let mut cluster = Cluster::new(&program, &format!("zk://{}/torture", ensemble.addresses()), dir)?;
        cluster.nodes.iter_mut().for_each(|node| security.configure_node(node));
        create_group(&mut cluster, options.api, store.as_ref()).await?;

        let framing = if options.open { Framing::ZooKeeper } else { Framing::ZooKeeperOverTls };
        let mut zookeeper_proxies = [Vec::new(), Vec::new()];
        let mut peers = Vec::new();
        let mut nodes = Vec::new();
        for (id, (mut inner, zookeeper_proxies)) in cluster.nodes.into_iter().zip(&mut zookeeper_proxies).enumerate() {
            let endpoints = Endpoints::of(id, permitted.links)?;
            for (member, server) in ensemble.servers().iter().enumerate() {
                let address = endpoints.zookeeper_proxies[member];
                zookeeper_proxies.push(Proxy::start_at(address, server.address(), framing).await?);
            }
            peers.push(Proxy::start_at(endpoints.advertise, endpoints.listen, Framing::Raw).await?);
            let disk = disks(dir)[id].clone();
            std::fs::create_dir(&disk).context("cannot make a node's disk")?;
            if permitted.disks {
                limits::mount(&disk, DISK_MEGABYTES).map_err(anyhow::Error::msg)?;
            }
            if permitted.links {
                inner.prefix = network::on_node(id);
            }
            nodes.push(Node::new(inner, options, &endpoints, disk, dir.join("logs")));
        }
        let (Ok(nodes), Ok(peers)) = (<[Node; 2]>::try_from(nodes), peers.try_into()) else {
            unreachable!("two of each were made")
        };
        let http = Client::with_credentials(STATUS_TIMEOUT, &security.client());
        let addresses = nodes.each_ref().map(|node| node.inner.http);
        let gateway = (!options.no_gateway).then(|| Gateway::start(&program, addresses, &security, dir)).transpose()?;
        let mut world = Self {
            nodes,
            gateway,
            ensemble,
            down: [false; 3],
            zookeeper_proxies,
            peers,
            store,
            security,
            http,
            releases,
            clock,
            events: Vec::new(),
            failures: Vec::new(),
        };
        for node in &mut world.nodes {
            node.start()?;
        }
        Ok(world)
    }

    /// Prints an event and adds it to the event log.
    pub(crate) fn note(&mut self, what: impl Into<String>) {
        let at = self.clock.now();
        let what = what.into();
        println!("{:>8.2} s  {what}", at.seconds());
        self.events.push(Event { at, what });
    }

    /// Logs an event that fails the run.
    pub(crate) fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.note(format!("FAILED: {what}"));
        self.failures.push(format!("{:.2} s: {what}", self.clock.now().seconds()));
    }

    /// Restarts nodes and ZooKeeper servers that have exited. A node's exit is a failure unless a fault explains it.
    pub(crate) fn supervise(&mut self) -> Result<()> {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if !node.should_run || node.inner.process.as_ref().is_some_and(Process::is_running) {
                continue;
            }
            let Some(exited_at) = node.exited_at else {
                node.exited_at = Some(Instant::now());
                let exit = node.describe_exit();
                let fault = node.suffered_fatal_fault;
                match fault {
                    Some(kind) => self.note(format!("node {} exited because of {}: {exit}", at + 1, kind.name())),
                    None => self.fail(format!("node {} exited unexpectedly: {exit}", at + 1)),
                }
                continue;
            };
            if exited_at.elapsed() > RESTART_PAUSE {
                node.start()?;
            }
        }
        for (server, down) in self.ensemble.servers_mut().iter_mut().zip(self.down) {
            if !down {
                // This does nothing if the server is running. Servers that cannot reach each other may exit.
                server.launch()?;
            }
        }
        Ok(())
    }

    /// The nodes' HTTP addresses.
    pub(crate) fn addresses(&self) -> [SocketAddr; 2] {
        self.nodes.each_ref().map(|node| node.inner.http)
    }

    /// The nodes' HTTP addresses, and the gateway's.
    pub(crate) fn client_addresses(&self) -> Vec<SocketAddr> {
        self.addresses().into_iter().chain(self.gateway.as_ref().map(|gateway| gateway.address)).collect()
    }

    /// The error with which a node stopped its group; `None` if it did not, or does not respond.
    pub(crate) async fn stop_reason(&self, node: usize) -> Option<String> {
        self.http.stop_reason(self.addresses()[node]).await.ok().flatten()
    }

    /// Restarts every node that has stopped its group permanently. That is a failure unless a fault explains it.
    pub(crate) async fn restart_stopped_nodes(&mut self) -> Result<()> {
        for at in 0..self.nodes.len() {
            let Some(reason) = self.stop_reason(at).await else { continue };
            match self.nodes[at].suffered_fatal_fault {
                Some(kind) => self.note(format!("node {} stopped because of {}: {reason}", at + 1, kind.name())),
                None => self.fail(format!("node {} stopped its group unexpectedly: {reason}", at + 1)),
            }
            self.nodes[at].kill().await?;
            self.nodes[at].start()?;
        }
        Ok(())
    }

    /// The leader's position, if the other node follows it and both are healthy.
    pub(crate) async fn settled_leader(&self) -> Result<usize, String> {
        self.http.settled_leader(self.addresses()).await
    }

    /// The position of a node that claims to lead. Unlike [`World::settled_leader`], it barely waits for a silent one.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let http = Client::with_credentials(STATUS_TIMEOUT / 10, &self.security.client());
        for (at, address) in self.addresses().into_iter().enumerate() {
            if http.status(address).await.is_ok_and(|status| status.role == "leader") {
                return Some(at);
            }
        }
        None
    }

    /// An administrative command, which reaches ZooKeeper without the nodes' proxies.
    pub(crate) fn admin_command(&self, arguments: &[&str]) -> ProcessBuilder {
        let node = &self.nodes[0].inner;
        let command =
            subcommand(&node.program, arguments, &format!("zk://{}/torture", self.ensemble.addresses()), &node.group);
        let command = self.security.environment().iter().fold(command, |command, (key, value)| command.env(key, value));
        match &self.store {
            Some(store) => store.inner.configure(command),
            None => command,
        }
    }

    /// The object store, for one of its faults.
    pub(crate) fn store(&self) -> Result<&Store> {
        self.store.as_ref().context("this fault needs --snapshot-store")
    }

    /// The log lines that indicate defects. Skips incarnations whose memory was limited with an rlimit.
    pub(crate) fn defects(&self) -> Vec<String> {
        let mut found = Vec::new();
        let logs = self.nodes.iter().flat_map(|node| (1..=node.incarnation).map(|incarnation| node.log(incarnation)));
        for path in logs.chain(self.gateway.as_ref().map(|gateway| gateway.log.clone())) {
            if path.with_extension("starved").exists() {
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let lines = text.lines().filter(|line| DEFECTS.iter().any(|word| line.contains(word)));
            found.extend(lines.map(|line| format!("{}: {line}", path.display())));
        }
        found
    }
}

/// Runs `bequest init`, and gives each node its own route to the store.
async fn create_group(cluster: &mut Cluster, api: Api, store: Option<&Store>) -> Result<()> {
    let wal_segments = if store.is_some() { WAL_SEGMENTS_WITH_STORE } else { WAL_SEGMENTS };
    let mut arguments = vec![format!("--wal-bytes={WAL_BYTES}"), format!("--wal-segments={wal_segments}")];
    arguments.extend((api == Api::Etcd).then(|| "--api=etcd".to_owned()));
    if let Some(store) = store {
        arguments.push(format!("--snapshot-store={}", store.inner.url()));
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            node.environment.extend(store.environment(at));
        }
    }
    Ok(cluster.init(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await?)
}

impl Node {
    /// Routes the node's traffic through the proxies at `place`.
    fn new(
        mut inner: bequest_harness::Node,
        options: &Options,
        endpoints: &Endpoints,
        disk: PathBuf,
        logs: PathBuf,
    ) -> Self {
        inner.zk = format!("zk://{}/torture", endpoints.zookeeper_proxies.map(|proxy| proxy.to_string()).join(","));
        inner.listen = endpoints.listen;
        inner.set_http(endpoints.http);
        inner.data_dir = disk.join("data");
        inner.options = vec![format!("--advertise={}", endpoints.advertise), "--session-timeout=2s".to_owned()];
        inner.environment.push(("RUST_BACKTRACE".to_owned(), "1".to_owned()));
        inner.options.extend(options.fast_failover.then(|| "--fast-failover".to_owned()));
        if options.faults.is_empty() || options.faults.contains(&Kind::KeeperDelay) {
            inner.options.push("--lead-near-zookeeper".to_owned());
        }
        inner.options.extend(options.serve.iter().cloned());
        let first_id = inner.id;
        let may_forward = !options.no_forward;
        Self {
            inner,
            disk,
            logs,
            first_id,
            may_forward,
            incarnation: 0,
            should_run: false,
            exited_at: None,
            active_fatal_fault: None,
            suffered_fatal_fault: None,
        }
    }

    fn log(&self, incarnation: u32) -> PathBuf {
        self.logs.join(format!("node-{}-{incarnation:04}.log", self.first_id))
    }

    pub(crate) fn id(&self) -> u64 {
        self.inner.id
    }

    /// Gives a stopped node an unused id and an empty disk.
    pub(crate) fn replace(&mut self) -> Result<()> {
        self.inner.id += 2;
        self.wipe()
    }

    /// Lets the node exit without a failure or a restart, until the next [`Node::start`].
    pub(crate) fn expect_exit(&mut self) {
        self.should_run = false;
    }

    /// Whether this incarnation forwards requests. Otherwise it redirects them.
    pub(crate) fn forwards(&self) -> bool {
        self.may_forward && !self.incarnation.is_multiple_of(REDIRECT_EVERY)
    }

    /// Starts the node, unless it is running.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.should_run = true;
        self.exited_at = None;
        if self.inner.process.as_ref().is_some_and(Process::is_running) {
            return Ok(());
        }
        self.incarnation += 1;
        self.suffered_fatal_fault = self.active_fatal_fault;
        // Variables, because the last release would refuse a flag that it lacks.
        let forwards = self.forwards();
        for (name, value) in [("BEQUEST_FORWARD", forwards), ("BEQUEST_REDIRECT", !forwards)] {
            self.inner.environment.retain(|(known, _)| known != name);
            self.inner.environment.push((name.to_owned(), value.to_string()));
        }
        self.inner.log_file = Some(self.log(self.incarnation));
        Ok(self.inner.start()?)
    }

    /// The node's process, if it is running.
    pub(crate) fn process(&self) -> Option<&Process> {
        self.inner.process.as_ref().filter(|process| process.is_running())
    }

    /// Records the start of a fault that may make the node exit or stop its group.
    pub(crate) fn begin_fatal_fault(&mut self, kind: Kind) {
        self.active_fatal_fault = Some(kind);
        self.suffered_fatal_fault = Some(kind);
        if kind == Kind::MemoryLimit {
            // Messages about failed allocations are expected, so this marker makes `World::defects` skip the log.
            let _ = std::fs::write(self.log(self.incarnation).with_extension("starved"), "");
        }
    }

    /// Kills the node without waiting for it to exit. The supervisor does not restart it.
    pub(crate) fn kill_now(&mut self) -> Result<()> {
        self.should_run = false;
        if let Some(process) = &self.inner.process {
            process.kill_now()?;
        }
        Ok(())
    }

    /// Kills the node and waits for it to exit. The supervisor does not restart it.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        self.should_run = false;
        Ok(self.inner.kill().await?)
    }

    /// Sends SIGTERM to the node. The supervisor does not restart it.
    pub(crate) fn terminate(&mut self) {
        self.should_run = false;
        if let Some(process) = &self.inner.process {
            // This fails if the node has just exited, which is reported elsewhere.
            let _ = process.terminate();
        }
    }

    /// Checks that the node has shut down gracefully after [`Node::terminate`].
    pub(crate) async fn check_clean_exit(&self) -> Result<(), String> {
        let Some(process) = &self.inner.process else { return Ok(()) };
        let Ok(status) = tokio::time::timeout(Duration::ZERO, process.wait()).await else {
            return Err("still running".to_owned());
        };
        // SIGTERM kills a node that has not installed its handler yet. Such a node has done and logged nothing.
        let killed_at_startup = status.signal() == Some(SIGTERM) && process.log_tail() == "(empty)";
        if status.success() || killed_at_startup || self.suffered_fatal_fault.is_some() {
            Ok(())
        } else {
            Err(format!("{status}: {}", process.log_tail()))
        }
    }

    /// Deletes the node's data directory.
    pub(crate) fn wipe(&self) -> Result<()> {
        Ok(self.inner.wipe()?)
    }

    /// The node's exit status and its last log line.
    fn describe_exit(&self) -> String {
        let Some(Err(Error::Ended { status, log_tail, .. })) = self.inner.process.as_ref().map(Process::check_running)
        else {
            return "exit status unknown".to_owned();
        };
        format!("{status}; {}", log_tail.lines().last().unwrap_or_default())
    }
}

/// The paths of the nodes' disks in a run's directory.
pub(crate) fn disks(dir: &Path) -> [PathBuf; 2] {
    [dir.join("disk-1"), dir.join("disk-2")]
}

/// Replaces each mounted disk with a copy of its contents, because the mounts disappear when this program exits.
pub(crate) fn keep_disks(dir: &Path) -> Result<(), String> {
    for disk in disks(dir) {
        let mount_point = disk.display().to_string();
        if confine::run("mountpoint", &["-q", &mount_point]).is_err() {
            continue;
        }
        let copy = format!("{mount_point}.kept");
        confine::run("cp", &["-a", &mount_point, &copy])?;
        confine::run("umount", &[&mount_point])?;
        std::fs::remove_dir(&disk).map_err(|error| error.to_string())?;
        std::fs::rename(&copy, &disk).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Where a node and its proxies listen.
struct Endpoints {
    listen: SocketAddr,
    advertise: SocketAddr,
    http: SocketAddr,
    zookeeper_proxies: [SocketAddr; 3],
}

impl Endpoints {
    fn of(node: usize, links: bool) -> Result<Self> {
        if links {
            let at = |ip, port| SocketAddr::new(ip, port);
            let proxy_ip = Cable::ZooKeeper(node).near();
            return Ok(Self {
                listen: at(Cable::Peers(node).far(), 7070),
                // The other node connects to a proxy at the near end of its own cable.
                advertise: at(Cable::Peers(1 - node).near(), 7070),
                http: at(Cable::Clients(node).far(), 8080),
                zookeeper_proxies: [at(proxy_ip, 2181), at(proxy_ip, 2182), at(proxy_ip, 2183)],
            });
        }
        let free = free_address;
        Ok(Self { listen: free()?, advertise: free()?, http: free()?, zookeeper_proxies: [free()?, free()?, free()?] })
    }
}
