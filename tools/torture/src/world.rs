//! The system under test: two supervised nodes, three ZooKeeper servers, any object store, and their proxies.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::client::Client;
use bequest_harness::{
    confine, free_address, node_program, subcommand, Cluster, Ensemble, Error, Framing, Process, ProcessBuilder, Proxy,
    StoreKind, ZooKeeperServer,
};

use super::fault::Kind;
use super::gateway::Gateway;
use super::history::{Clock, Moment};
use super::limits;
use super::network::{self, Cable};
use super::options::{Api, Options};
use super::store::Store;
use super::upgrade::Releases;

/// Limits at which a few thousand writes make a snapshot.
const WAL_BYTES: u32 = 4 << 20;
const WAL_SEGMENTS: u32 = 3000;
/// With a store, the log is offloaded about once a second, and an outage of a few seconds fills the WAL.
const WAL_SEGMENTS_WITH_STORE: u32 = 900;
/// A node's disk, where it is one of its own.
const DISK_MEGABYTES: u32 = 48;
/// What a supervisor waits before it starts again what has ended.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// One in this many incarnations redirects instead of forwarding, so that both paths meet faults.
const REDIRECT_EVERY: u32 = 4;
const FORWARD: &str = "--forward";
const SIGTERM: i32 = 15;
const STATUS_LIMIT: Duration = Duration::from_secs(2);
/// Words in a node's log that tell of a defect.
const DEFECTS: [&str; 3] = ["panicked", "defect:", "assertion"];

/// What a machine permits.
#[derive(Clone, Debug)]
pub(crate) struct Permitted {
    /// Network namespaces, of this program's own.
    pub(crate) links: bool,
    /// A disk for each node.
    pub(crate) disks: bool,
    /// An object store of this kind.
    pub(crate) store: Option<StoreKind>,
}

/// Something that happened.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// When.
    pub(crate) at: Moment,
    /// What.
    pub(crate) what: String,
}

/// One node.
#[derive(Debug)]
pub(crate) struct Node {
    inner: bequest_harness::Node,
    /// The disk's root; the node's files are in a folder of it.
    pub(crate) disk: PathBuf,
    logs: PathBuf,
    /// Its first id, which names its logs even after a replacement.
    first_id: u64,
    may_forward: bool,
    /// How often it was started.
    pub(crate) life: u32,
    /// Whether a supervisor would start it.
    wanted: bool,
    ended: Option<Instant>,
    /// A fault under way because of which it may end by itself; and whether this life has met one.
    pub(crate) excuse: Option<Kind>,
    excused: Option<Kind>,
}

/// All of it.
#[derive(Debug)]
pub(crate) struct World {
    // Dropped in this order: nodes first.
    pub(crate) nodes: [Node; 2],
    pub(crate) gateway: Option<Gateway>,
    pub(crate) ensemble: Ensemble,
    /// Which ZooKeeper servers are meant to be down.
    pub(crate) down: [bool; 3],
    /// Between each node and each ZooKeeper server.
    pub(crate) keepers: [Vec<Proxy>; 2],
    /// Towards each node, from the other.
    pub(crate) peers: [Proxy; 2],
    pub(crate) store: Option<Store>,
    http: Client,
    /// Present if rolling upgrades are among the faults.
    pub(crate) releases: Option<Releases>,
    clock: Clock,
    pub(crate) events: Vec<Event>,
    /// What must not happen and did.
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
        let ensemble = Ensemble::builder(3).server(server).hosts(hosts).dir(dir.join("zookeeper")).start().await?;
        let store = match permitted.store {
            Some(kind) => Some(Store::start(kind, permitted.links, &dir.join("store")).await?),
            None => None,
        };
        let mut cluster = Cluster::new(&program, &format!("zk://{}/torture", ensemble.addresses()), dir)?;
        create_group(&mut cluster, options.api, store.as_ref()).await?;

        let mut keepers = [Vec::new(), Vec::new()];
        let mut peers = Vec::new();
        let mut nodes = Vec::new();
        for (id, (mut inner, keepers)) in cluster.nodes.into_iter().zip(&mut keepers).enumerate() {
            let place = Place::of(id, permitted.links)?;
            for (member, server) in ensemble.servers().iter().enumerate() {
                let address = place.keepers[member];
                keepers.push(Proxy::start_at(address, server.address(), Framing::ZooKeeper).await?);
            }
            peers.push(Proxy::start_at(place.advertise, place.listen, Framing::Raw).await?);
            let disk = disks(dir)[id].clone();
            std::fs::create_dir(&disk).context("cannot make a node's disk")?;
            if permitted.disks {
                limits::mount(&disk, DISK_MEGABYTES).map_err(anyhow::Error::msg)?;
            }
            if permitted.links {
                inner.prefix = network::on_node(id);
            }
            nodes.push(Node::new(inner, options, &place, disk, dir.join("logs")));
        }
        let (Ok(nodes), Ok(peers)) = (<[Node; 2]>::try_from(nodes), peers.try_into()) else {
            unreachable!("two of each were made")
        };
        let (events, failures) = (Vec::new(), Vec::new());
        let http = Client::new(STATUS_LIMIT);
        let addresses = nodes.each_ref().map(|node| node.inner.http);
        let gateway = (!options.no_gateway).then(|| Gateway::start(&program, addresses, dir)).transpose()?;
        let mut world = Self {
            nodes,
            gateway,
            ensemble,
            down: [false; 3],
            keepers,
            peers,
            store,
            http,
            releases,
            clock,
            events,
            failures,
        };
        for node in &mut world.nodes {
            node.start()?;
        }
        Ok(world)
    }

    /// Notes what happened.
    pub(crate) fn note(&mut self, what: impl Into<String>) {
        let (at, what) = (self.clock.now(), what.into());
        println!("{:>8.2} s  {what}", at.seconds());
        self.events.push(Event { at, what });
    }

    /// Notes what must not happen.
    pub(crate) fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.note(format!("FAILED: {what}"));
        self.failures.push(format!("{:.2} s: {what}", self.clock.now().seconds()));
    }

    /// Does what a supervisor does: starts what has ended by itself. That it has is a failure, unless a fault excuses it.
    pub(crate) fn supervise(&mut self) -> Result<()> {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if !node.wanted || node.inner.process.as_ref().is_some_and(Process::is_running) {
                continue;
            }
            let Some(ended) = node.ended else {
                node.ended = Some(Instant::now());
                let (how, excuse) = (node.how_it_ended(), node.excused);
                match excuse {
                    Some(kind) => self.note(format!("node {} exited because of {}: {how}", at + 1, kind.name())),
                    None => self.fail(format!("node {} exited unexpectedly: {how}", at + 1)),
                }
                continue;
            };
            if ended.elapsed() > RESTART_PAUSE {
                node.start()?;
            }
        }
        for (server, down) in self.ensemble.servers_mut().iter_mut().zip(self.down) {
            if !down {
                // Does nothing if it runs. Members that cannot talk to each other may end by themselves.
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

    /// A node that refuses its group for good is started anew. That it does is a failure, unless a fault excuses it.
    pub(crate) async fn start_what_stopped(&mut self) -> Result<()> {
        for at in 0..self.nodes.len() {
            let Some(reason) = self.stop_reason(at).await else { continue };
            match self.nodes[at].excused {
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
        let http = Client::new(STATUS_LIMIT / 10);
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
        match &self.store {
            Some(store) => store.inner.configure(command),
            None => command,
        }
    }

    /// The object store, for one of its faults.
    pub(crate) fn store(&self) -> Result<&Store> {
        self.store.as_ref().context("this fault needs --snapshot-store")
    }

    /// What logs tell of defects, but for lives that had no memory.
    pub(crate) fn defects(&self) -> Vec<String> {
        let mut found = Vec::new();
        let logs = self.nodes.iter().flat_map(|node| (1..=node.life).map(|life| node.log(life)));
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
    fn new(mut inner: bequest_harness::Node, options: &Options, place: &Place, disk: PathBuf, logs: PathBuf) -> Self {
        inner.zk = format!("zk://{}/torture", place.keepers.map(|proxy| proxy.to_string()).join(","));
        inner.listen = place.listen;
        inner.set_http(place.http);
        inner.data_dir = disk.join("data");
        inner.options = vec![format!("--advertise={}", place.advertise), "--session-timeout=2s".to_owned()];
        inner.environment.push(("RUST_BACKTRACE".to_owned(), "1".to_owned()));
        inner.options.extend(options.fast_failover.then(|| "--fast-failover".to_owned()));
        if options.faults.is_empty() || options.faults.contains(&Kind::KeeperDelay) {
            inner.options.push("--lead-near-zookeeper".to_owned());
        }
        inner.options.extend(options.serve.iter().cloned());
        let (first_id, may_forward) = (inner.id, !options.no_forward);
        Self {
            inner,
            disk,
            logs,
            first_id,
            may_forward,
            life: 0,
            wanted: false,
            ended: None,
            excuse: None,
            excused: None,
        }
    }

    fn log(&self, life: u32) -> PathBuf {
        self.logs.join(format!("node-{}-{life:04}.log", self.first_id))
    }

    pub(crate) fn id(&self) -> u64 {
        self.inner.id
    }

    /// Gives a stopped node an unused id and an empty disk.
    pub(crate) fn replace(&mut self) -> Result<()> {
        self.inner.id += 2;
        self.wipe()
    }

    /// Lets it exit without a failure or a restart, until the next [`Node::start`].
    pub(crate) fn expect_exit(&mut self) {
        self.wanted = false;
    }

    /// Whether this incarnation runs with `--forward`.
    pub(crate) fn forwards(&self) -> bool {
        self.may_forward && !self.life.is_multiple_of(REDIRECT_EVERY)
    }

    /// Starts it, if it does not run.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.wanted = true;
        self.ended = None;
        if self.inner.process.as_ref().is_some_and(Process::is_running) {
            return Ok(());
        }
        self.life += 1;
        self.excused = self.excuse;
        self.inner.options.retain(|option| option != FORWARD);
        if self.forwards() {
            self.inner.options.push(FORWARD.to_owned());
        }
        self.inner.log_file = Some(self.log(self.life));
        Ok(self.inner.start()?)
    }

    /// Its process, if it runs.
    pub(crate) fn process(&self) -> Option<&Process> {
        self.inner.process.as_ref().filter(|process| process.is_running())
    }

    /// From now on it may end by itself.
    pub(crate) fn excuse(&mut self, kind: Kind) {
        self.excuse = Some(kind);
        self.excused = Some(kind);
        if kind == Kind::MemoryLimit {
            // Where no memory is given, words about that are no defect.
            let _ = std::fs::write(self.log(self.life).with_extension("starved"), "");
        }
    }

    /// Kills it without waiting for its end; no supervisor starts it.
    pub(crate) fn kill_now(&mut self) -> Result<()> {
        self.wanted = false;
        if let Some(process) = &self.inner.process {
            process.kill_now()?;
        }
        Ok(())
    }

    /// Kills it and waits for its end.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        self.wanted = false;
        Ok(self.inner.kill().await?)
    }

    /// Asks it to end; no supervisor starts it.
    pub(crate) fn terminate(&mut self) {
        self.wanted = false;
        if let Some(process) = &self.inner.process {
            // It may have ended by itself a moment ago, and that is told elsewhere.
            let _ = process.terminate();
        }
    }

    /// Whether it has ended as it was asked to.
    pub(crate) async fn has_ended_cleanly(&self) -> Result<(), String> {
        let Some(process) = &self.inner.process else { return Ok(()) };
        let Ok(status) = tokio::time::timeout(Duration::ZERO, process.wait()).await else {
            return Err("still running".to_owned());
        };
        // Told before it could listen for that, it ends as any program does; it has done nothing yet, and said nothing.
        let unborn = status.signal() == Some(SIGTERM) && process.log_tail() == "(empty)";
        if status.success() || unborn || self.excused.is_some() {
            Ok(())
        } else {
            Err(format!("{status}: {}", process.log_tail()))
        }
    }

    /// Deletes its files.
    pub(crate) fn wipe(&self) -> Result<()> {
        Ok(self.inner.wipe()?)
    }

    /// Its status, and the last it wrote.
    fn how_it_ended(&self) -> String {
        let Some(Err(Error::Ended { status, log_tail, .. })) = self.inner.process.as_ref().map(Process::check_running)
        else {
            return "exit status unknown".to_owned();
        };
        format!("{status}; {}", log_tail.lines().last().unwrap_or_default())
    }
}

/// Where the nodes' disks are, in the folder of a run.
pub(crate) fn disks(dir: &Path) -> [PathBuf; 2] {
    [dir.join("disk-1"), dir.join("disk-2")]
}

/// Copies what lies on mounted disks to where they were mounted: the mounts vanish with this program.
pub(crate) fn keep_disks(dir: &Path) -> Result<(), String> {
    for disk in disks(dir) {
        let words = disk.display().to_string();
        if confine::run("mountpoint", &["-q", &words]).is_err() {
            continue;
        }
        let copy = format!("{words}.kept");
        confine::run("cp", &["-a", &words, &copy])?;
        confine::run("umount", &[&words])?;
        std::fs::remove_dir(&disk).and_then(|()| std::fs::rename(&copy, &disk)).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Where a node and its proxies listen.
struct Place {
    listen: SocketAddr,
    advertise: SocketAddr,
    http: SocketAddr,
    keepers: [SocketAddr; 3],
}

impl Place {
    fn of(node: usize, links: bool) -> Result<Self> {
        if links {
            let at = |ip, port| SocketAddr::new(ip, port);
            let keeper = Cable::Keeper(node).near();
            return Ok(Self {
                listen: at(Cable::Peers(node).far(), 7070),
                // The other node reaches it where the other's own cable ends.
                advertise: at(Cable::Peers(1 - node).near(), 7070),
                http: at(Cable::Clients(node).far(), 8080),
                keepers: [at(keeper, 2181), at(keeper, 2182), at(keeper, 2183)],
            });
        }
        let free = free_address;
        Ok(Self { listen: free()?, advertise: free()?, http: free()?, keepers: [free()?, free()?, free()?] })
    }
}
