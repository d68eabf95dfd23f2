//! A node that embeds the library, and the child process that runs one under a [`Worker`](crate::deployment::worker).

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest::admin::GroupBuilder;
use bequest::config::DiskSync;
use bequest::security::{ClusterAddress, Credentials, Secret};
use bequest::{Admin, Group, Limits, Node, NodeBuilder, ReplicaRole, Status};
use bequest_harness::free_address;
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::deployment::Deployment;
use crate::load::library::{Library, Sharded};
use crate::load::values::{SMALL_BYTES, Values};
use crate::load::{self, Case, Target, Timing, parallel};
use crate::options::IN_FLIGHT_MAX;
use crate::report::millis;
use crate::wait::SETTLE_TIMEOUT;

/// The name of a node's group if it has only one.
pub(crate) const GROUP: &str = "bench";
/// Admits the largest load on one group, which exceeds the default.
pub(crate) const PROPOSAL_BYTES_IN_FLIGHT: usize = IN_FLIGHT_MAX * (65 << 10);
/// The largest load on many groups.
pub(crate) const SHARDED_IN_FLIGHT_MAX: usize = 65_536;
/// The default of `serve --fast-failover`.
const FAST_FAILOVER: Duration = Duration::from_millis(30);
/// Groups that are created or joined at a time.
const JOINERS: usize = 16;
const SPREAD_TIMEOUT: Duration = Duration::from_secs(300);
const LEADERSHIP_POLL: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Options {
    /// Node 1 leads. Node 2 returns any leadership to it.
    #[arg(long, default_value_t = 1)]
    pub(crate) id: u64,
    /// ZooKeeper's URL.
    #[arg(long)]
    pub(crate) keeper: String,
    /// The data directory.
    #[arg(long)]
    pub(crate) disk: PathBuf,
    /// Joins this many numbered groups instead of the single one.
    #[arg(long)]
    pub(crate) groups: Option<usize>,
    /// Spreads the leaders over both nodes.
    #[arg(long)]
    pub(crate) spread: bool,
    /// Syncs the local log before acknowledging.
    #[arg(long)]
    pub(crate) synced: bool,
    /// Compares no digests with the peer.
    #[arg(long)]
    pub(crate) no_digests: bool,
    /// Uses the fast failover timers.
    #[arg(long)]
    pub(crate) fast_failover: bool,
    /// The secret of a closed cluster.
    #[arg(long)]
    pub(crate) secret_file: Option<PathBuf>,
    /// Takes orders from this address, and exits when it closes the connection.
    #[arg(long)]
    pub(crate) control: Option<SocketAddr>,
    /// Seeds the values.
    #[arg(long)]
    pub(crate) seed: u64,
}

impl Options {
    /// The command line that parses to these options.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut words = vec![format!("--id={}", self.id), format!("--keeper={}", self.keeper)];
        words.push(format!("--seed={}", self.seed));
        words.extend(self.groups.map(|groups| format!("--groups={groups}")));
        words.extend(self.control.map(|control| format!("--control={control}")));
        let switches = [
            ("--spread", self.spread),
            ("--synced", self.synced),
            ("--no-digests", self.no_digests),
            ("--fast-failover", self.fast_failover),
        ];
        words.extend(switches.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_string()));
        let paths =
            [("--disk", &self.disk)].into_iter().chain(self.secret_file.iter().map(|file| ("--secret-file", file)));
        words.into_iter().map(OsString::from).chain(paths.flat_map(|(flag, path)| [flag.into(), path.into()])).collect()
    }

    pub(crate) fn group_names(&self) -> Vec<String> {
        let numbered = |count| (0..count).map(|group| format!("group-{group:04}")).collect();
        self.groups.map_or_else(|| vec![GROUP.to_owned()], numbered)
    }

    pub(crate) fn address(&self) -> Result<ClusterAddress> {
        Ok(ClusterAddress::new(&self.keeper, credentials(self.secret_file.as_deref())?))
    }

    /// Opens the node and joins its groups.
    pub(crate) async fn open(&self) -> Result<(Arc<Node>, Vec<Group>)> {
        let sync = if self.synced { DiskSync::BeforeAcknowledging } else { DiskSync::Background };
        let mut builder = builder(self.id, &self.keeper, self.disk.clone())?.disk_sync(sync);
        builder = builder.compare_digests(!self.no_digests).spread_leaders(self.spread);
        builder = match self.groups {
            // A completed proposal counts until the core has heard of it.
            Some(_) => builder
                .proposals_in_flight(2 * SHARDED_IN_FLIGHT_MAX)
                .proposal_bytes_in_flight(SHARDED_IN_FLIGHT_MAX << 10),
            None => builder.proposal_bytes_in_flight(PROPOSAL_BYTES_IN_FLIGHT),
        };
        if self.fast_failover {
            builder = builder.fast_failover(FAST_FAILOVER);
        }
        builder = builder.credentials(credentials(self.secret_file.as_deref())?);
        let (node, names) = (Arc::new(builder.open().await?), Arc::new(self.group_names()));
        let join = |(node, names): (Arc<Node>, Arc<Vec<String>>), at| async move {
            let name = &names[at as usize];
            node.join_key_value(name).await.with_context(|| format!("cannot join {name}"))
        };
        let groups = parallel(&(node.clone(), names.clone()), 0..names.len() as u64, JOINERS, join).await?;
        Ok((node, groups))
    }
}

fn credentials(secret_file: Option<&Path>) -> Result<Credentials> {
    let Some(file) = secret_file else { return Ok(Credentials::new()) };
    Ok(Credentials::new().secret(Secret::load(file)?))
}

/// A node with the default settings, on a free loopback port.
pub(crate) fn builder(id: u64, url: &str, dir: PathBuf) -> Result<NodeBuilder> {
    Ok(Node::builder(id).zookeeper(url).listen(free_address()?.to_string()).data_dir(dir))
}

/// Creates groups of the nodes 1 and 2.
pub(crate) async fn init_groups(address: ClusterAddress, names: Vec<String>, limits: Limits) -> Result<()> {
    let create = |(address, names, limits): (ClusterAddress, Arc<Vec<String>>, Limits), at| async move {
        let group = GroupBuilder::new(&names[at as usize], &[1, 2]).limits(limits);
        Admin::connect(address).await?.create(group).await.map(drop).context("cannot create a group")
    };
    let (count, state) = (names.len() as u64, (address, Arc::new(names), limits));
    // The first group also creates the cluster.
    create(state.clone(), 0).await?;
    parallel(&state, 1..count, JOINERS, create).await.map(drop)
}

/// Creates key-value groups, and opens two nodes with the default settings in this process. The first leads them all.
pub(crate) async fn embed(deployment: &Deployment<'_>, url: &str, names: &[&str]) -> Result<Vec<(Node, Vec<Group>)>> {
    let credentials = credentials(deployment.secret_file().as_deref())?;
    let address = ClusterAddress::new(url, credentials.clone());
    init_groups(address, names.iter().map(ToString::to_string).collect(), bequest::limits::default_limits()).await?;
    let mut nodes = Vec::new();
    for (id, role) in [(1, ReplicaRole::Leader), (2, ReplicaRole::Follower)] {
        let builder = builder(id, url, deployment.dir.join(format!("node-{id}")))?;
        let node = builder.credentials(credentials.clone()).open().await?;
        let mut groups = Vec::new();
        for name in names {
            groups.push(node.join_key_value(name).await?);
        }
        wait_for(&groups, |status| status.role == role).await?;
        nodes.push((node, groups));
    }
    Ok(nodes)
}

/// Waits for a status of every group.
pub(crate) async fn wait_for(groups: &[Group], holds: impl Fn(&Status) -> bool) -> Result<()> {
    for (ready, group) in groups.iter().enumerate() {
        let status = timeout(SETTLE_TIMEOUT, group.client().wait_for_status(&holds)).await;
        let status = status.with_context(|| format!("only {ready} of {} groups are ready", groups.len()))?;
        status.context("the node has shut down")?;
    }
    Ok(())
}

/// A request to a node's process. It is sent as a line of JSON, and so is the [`Response`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Waits until the node leads every group.
    Lead,
    /// Waits until the nodes are linked in every group, and each has its intended role.
    Pair,
    /// Waits until the node leads half of the groups, and follows in the others.
    LeadHalf,
    /// Writes every key that is read.
    Fill,
    /// Runs a load, and returns what was [`Measured`](load::Measured).
    Measure(Case, Timing),
    /// Writes to every group until it acknowledges, and returns the milliseconds of each in ascending order.
    ServeAll,
}

pub(crate) type Response = Result<Value, String>;

/// Runs a node until its control connection closes or its parent exits.
pub(crate) async fn run(options: Options) -> Result<()> {
    let (node, groups) = options.open().await?;
    let role = if options.id == 1 { ReplicaRole::Leader } else { ReplicaRole::Follower };
    let values = Values::new(options.seed);
    let client = (role == ReplicaRole::Follower).then(|| groups[0].client());
    let single = Arc::new(Library { group: groups[0].clone(), client, values: values.clone() });
    let sharded = Arc::new(Sharded { groups: groups.clone(), values });
    let executor = Executor { role, single, sharded, is_sharded: options.groups.is_some() };
    tokio::select! {
        result = executor.serve(options.control) => result?,
        () = watch_parent(if role == ReplicaRole::Follower && !options.spread { &groups } else { &[] }) => {}
    }
    drop(node);
    Ok(())
}

/// Returns when the parent process exits. Until then, it transfers any leadership of `followed` to the other node.
async fn watch_parent(followed: &[Group]) {
    let parent = rustix::process::getppid();
    while rustix::process::getppid() == parent {
        sleep(LEADERSHIP_POLL).await;
        for client in followed.iter().map(Group::client) {
            let status = client.status();
            if status.role == ReplicaRole::Leader && status.is_fully_linked() {
                // A refused transfer is retried in the next round.
                let _ = client.election().resign().await;
            }
        }
    }
}

struct Executor {
    role: ReplicaRole,
    single: Arc<Library>,
    sharded: Arc<Sharded>,
    is_sharded: bool,
}

impl Executor {
    async fn serve(&self, control: Option<SocketAddr>) -> Result<()> {
        let Some(control) = control else { return std::future::pending().await };
        let (orders, mut responses) = TcpStream::connect(control).await?.into_split();
        let mut orders = BufReader::new(orders).lines();
        while let Some(line) = orders.next_line().await? {
            let response: Response =
                self.execute(serde_json::from_str(&line)?).await.map_err(|error| format!("{error:#}"));
            responses.write_all(format!("{}\n", json!(response)).as_bytes()).await?;
        }
        Ok(())
    }

    async fn execute(&self, order: Order) -> Result<Value> {
        let groups = &self.sharded.groups;
        if matches!(order, Order::Pair | Order::Fill | Order::Measure(..)) {
            let is_paired = |status: &Status| status.role == self.role && status.is_fully_linked();
            wait_for(groups, is_paired).await.context("the nodes did not connect")?;
        }
        match order {
            Order::Pair => {}
            Order::Lead => wait_for(groups, |status| status.role == ReplicaRole::Leader).await?,
            Order::LeadHalf => self.lead_half().await?,
            Order::Fill => load::fill_for_reads(&self.single).await?,
            Order::Measure(case, timing) if self.is_sharded => {
                return Ok(json!(load::measure(&self.sharded, case, timing).await?));
            }
            Order::Measure(case, timing) => return Ok(json!(self.measure_single(case, timing).await?)),
            Order::ServeAll => return Ok(json!(self.serve_all().await?)),
        }
        Ok(Value::Null)
    }

    async fn measure_single(&self, case: Case, timing: Timing) -> Result<load::Measured> {
        let term = || self.single.group.client().status().term;
        let before = term();
        let mut measured = load::measure(&self.single, case, timing).await?;
        // A client handle hides failovers, but a follower that led for a while has not measured forwarding.
        if self.role == ReplicaRole::Follower && term() > before {
            measured.errors.insert("the leader changed".to_owned(), term() - before);
        }
        Ok(measured)
    }

    async fn lead_half(&self) -> Result<()> {
        let (groups, began) = (&self.sharded.groups, Instant::now());
        let count = |role| groups.iter().filter(|group| group.client().status().role == role).count();
        loop {
            let (led, followed) = (count(ReplicaRole::Leader), count(ReplicaRole::Follower));
            if led + followed == groups.len() && led.abs_diff(followed) <= 1 {
                return Ok(());
            }
            ensure!(began.elapsed() < SPREAD_TIMEOUT, "the node still leads {led} of {} groups", groups.len());
            sleep(LEADERSHIP_POLL).await;
        }
    }

    async fn serve_all(&self) -> Result<Vec<f64>> {
        let (count, began) = (self.sharded.groups.len(), Instant::now());
        let write = move |sharded: Arc<Sharded>, group| async move {
            while let Err(error) = sharded.write(0, group, SMALL_BYTES).await {
                ensure!(began.elapsed() < SETTLE_TIMEOUT, "a group does not serve: {error}");
                sleep(RETRY_PAUSE).await;
            }
            Ok(millis(began.elapsed()))
        };
        let mut times = parallel(&self.sharded, 0..count as u64, count, write).await?;
        times.sort_by(f64::total_cmp);
        Ok(times)
    }
}
