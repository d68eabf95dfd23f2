//! Everybody who dies and comes back: all alive at once, of whom one at a time has work.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest::etcd::proto::{CompactionRequest, StatusRequest};
use bequest::limits::default_limits;
use bequest_harness::client::Succession;
use bequest_harness::{longest_gap, network, node_program, Authority, Cluster, Ensemble, Etcd, ZooKeeperServer};

use super::plan::{Contender, Death};
use super::Options;
use crate::grpc::Connection;
use crate::served::{launch, status, SETTLE_TIMEOUT};
use crate::services::{Bare, Members, Nodes};
use crate::tls;
use crate::values::Values;
use crate::warm::{keeper, warm_up_within};
use crate::writers::{Ack, Service, Writers};

/// After the first write that follows a death, so that a second outage of the same death counts too; and as long before it, when
/// nothing dies. It also keeps a silent leader away long enough that its return does not lengthen the fast timers.
const WATCH: Duration = Duration::from_millis(300);
const MEMBERS: usize = 3;
const LEADER_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

/// One death.
#[derive(Clone, Debug)]
pub(crate) struct Felt {
    /// The longest time without an acknowledged write around it.
    pub(crate) downtime: Duration,
    /// The longest such time right before it.
    pub(crate) before: Duration,
    /// What the succession of our own node took.
    pub(crate) succession: Option<Succession>,
}

/// Our nodes' hosts.
const HOSTS: [&str; 2] = ["node0", "node1"];

fn address(last: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 40, last))
}

/// Connects a host of this name to the switch. Returns its address, and what runs a program there.
fn add_host(name: &str, last: u8) -> Result<(IpAddr, Vec<String>)> {
    let added = network::add_host(name);
    let connected = added.and_then(|()| network::add_cable(name, name, address(last)));
    connected.and_then(|()| network::plug(name)).map_err(anyhow::Error::msg)?;
    Ok((address(last), network::on_host(name)))
}

/// The host of a member of etcd.
fn host_of(who: Contender, member: usize) -> String {
    format!("{}{member}", who.name())
}

/// A cluster of etcd.
#[derive(Debug)]
struct EtcdCluster {
    who: Contender,
    etcd: Etcd,
    members: Arc<Members>,
}

impl EtcdCluster {
    /// With `hosts`, each member is on one of its own, and this is the end of the first one's address.
    async fn start(
        who: Contender,
        hosts: Option<u8>,
        dir: &Path,
        arguments: &[String],
        values: Values,
    ) -> Result<Self> {
        let hosts = hosts.into_iter().flat_map(|first| (first..).take(MEMBERS)).enumerate();
        let hosts = hosts.map(|(member, last)| add_host(&host_of(who, member), last)).collect::<Result<Vec<_>>>()?;
        let builder = Etcd::builder(MEMBERS, dir.join(who.name())).args(arguments).hosts(hosts);
        let etcd = builder.start().await?;
        let members = etcd.members().iter().map(|member| member.address());
        let members = Arc::new(Members::new(members, values));
        Ok(Self { who, etcd, members })
    }

    /// Has a member die so. Returns when it is done: a clean end is when the process has ended.
    async fn strike(&self, member: usize, death: Death, patience: Duration) -> Result<()> {
        let process = self.etcd.members()[member].process();
        match death {
            Death::Kill => drop(process.kill().await?),
            Death::Stop => process.pause().await?,
            Death::Link => network::cut(&host_of(self.who, member)).map_err(anyhow::Error::msg)?,
            Death::HandOver => {
                process.terminate()?;
                tokio::time::timeout(patience, process.wait()).await.context("etcd's graceful shutdown timed out")?;
            }
            Death::Keeper => unreachable!("not asked of etcd"),
        }
        Ok(())
    }

    /// Brings it back.
    async fn revive(&mut self, member: usize, death: Death) -> Result<()> {
        match death {
            Death::Stop => self.etcd.members()[member].process().resume()?,
            Death::Link => {
                network::join(&host_of(self.who, member)).map_err(anyhow::Error::msg)?;
                self.members.leave(member);
            }
            _ => self.etcd.restart(member).await?,
        }
        Ok(())
    }

    /// Stops all members. Even idle, those with fast timers take a quarter of a core, which others would miss.
    async fn pause(&self) -> Result<()> {
        for member in self.etcd.members() {
            member.process().pause().await?;
        }
        Ok(())
    }

    /// Lets them go on; they will elect a leader.
    fn resume(&self) -> Result<()> {
        Ok(self.etcd.members().iter().try_for_each(|member| member.process().resume())?)
    }

    /// Waits until all members agree on a leader: one that was stopped may take itself for it for a while. Says which it is, with a
    /// connection to it and the revision of its data.
    async fn leader(&self) -> Result<(usize, Connection, i64)> {
        let began = Instant::now();
        while began.elapsed() < LEADER_LIMIT {
            let mut named = Vec::new();
            let mut leader = None;
            for (at, member) in self.etcd.members().iter().enumerate() {
                let asked = async {
                    let connection = Connection::open(member.address()).await.ok()?;
                    let status = connection.ask(&StatusRequest {}).await.ok()?;
                    Some((connection, status.header?, status.leader))
                };
                if let Ok(Some((connection, header, says))) = tokio::time::timeout(LEADER_LIMIT, asked).await {
                    named.push(says);
                    leader = leader.or((header.member_id == says).then_some((at, connection, header.revision)));
                }
            }
            if let (Some(leader), true) = (leader, named.len() == MEMBERS && named.iter().all(|says| *says == named[0]))
            {
                return Ok(leader);
            }
            tokio::time::sleep(POLL).await;
        }
        anyhow::bail!("etcd has no leader after {LEADER_LIMIT:?}")
    }

    /// Has it forget what was overwritten, or its history would grow from death to death.
    async fn compact(&self) -> Result<()> {
        let (_, connection, revision) = self.leader().await?;
        // Refused where nothing is new.
        let _ = connection.ask(&CompactionRequest { revision, physical: true }).await;
        Ok(())
    }
}

/// All of them.
#[derive(Debug)]
pub(crate) struct Scene {
    // Dropped in this order: servers last.
    nodes: Option<(Cluster, Arc<Nodes>)>,
    clusters: Vec<EtcdCluster>,
    bare: Option<Arc<Bare>>,
    ensemble: Ensemble,
    /// ZooKeeper's release, and etcd's.
    pub(crate) versions: [Option<String>; 2],
    numbers: Arc<AtomicU64>,
    writers: usize,
    rest: Duration,
    patience: Duration,
}

impl Scene {
    /// Starts whoever takes part; with `links`, nodes and ZooKeeper's servers are on hosts of their own.
    pub(crate) async fn start(options: &Options, links: bool, dir: &Path, seed: u64) -> Result<Self> {
        if links {
            network::add_switch(address(1)).map_err(anyhow::Error::msg)?;
        }
        let mut hosts = Vec::new();
        for server in (0..options.servers()).filter(|_| links) {
            let (name, last) = (format!("zookeeper{server}"), 21 + server as u8);
            hosts.push(add_host(&name, last)?);
        }
        let authority = options.tls.then(|| Authority::create(dir.join("tls")));
        let addresses: Vec<String> = hosts.iter().map(|(ip, _)| ip.to_string()).collect();
        let server = tls::zookeeper(authority.as_ref(), keeper(&options.common), &addresses);
        let builder = Ensemble::builder(options.servers()).server(server);
        let ensemble = builder.hosts(hosts).dir(dir.join("zookeeper")).start().await?;
        warm_up_within(ensemble.servers(), &options.common, options.warm_up_limit()).await?;
        let mut versions = [Some(ensemble.servers()[0].info().await?.version), None];
        let takes_part = |contender| options.entries(links).iter().any(|(_, who)| *who == contender);
        let values = Values::printable(seed);
        let mut clusters = Vec::new();
        for (contender, first, arguments) in
            [(Contender::Etcd, 31, &[][..]), (Contender::EtcdFast, 41, &options.fast_timers())]
        {
            if takes_part(contender) {
                let cluster =
                    EtcdCluster::start(contender, links.then_some(first), dir, arguments, values.clone()).await?;
                versions[1] = Some(cluster.etcd.version().await?);
                cluster.pause().await?;
                clusters.push(cluster);
            }
        }
        let bare = match takes_part(Contender::ZooKeeper) {
            true => Some(Arc::new(Bare::connect(ensemble.addresses(), values.clone()).await?)),
            false => None,
        };
        let nodes = match takes_part(Contender::Bequest) {
            true => Some(start_nodes(options, links, &ensemble, authority.as_ref(), dir, values).await?),
            false => None,
        };
        Ok(Self {
            nodes,
            clusters,
            bare,
            ensemble,
            versions,
            numbers: Arc::default(),
            writers: options.writers(),
            rest: options.rest(),
            patience: options.patience(),
        })
    }

    /// ZooKeeper's servers.
    pub(crate) fn keepers(&self) -> &[ZooKeeperServer] {
        self.ensemble.servers()
    }

    /// Lets somebody die under load, sees how long nobody is served, and brings everything back.
    pub(crate) async fn die(&mut self, death: Death, contender: Contender) -> Result<Felt> {
        match (contender, death) {
            (Contender::Bequest, Death::Keeper) => self.bequest_without_keeper().await,
            (Contender::Bequest, _) => self.bequest(death).await,
            (Contender::ZooKeeper, _) => self.bare().await,
            (Contender::Etcd | Contender::EtcdFast, _) => self.etcd(death, contender).await,
        }
    }

    fn load<S: Service>(&self, service: &Arc<S>) -> Watch {
        Watch { writers: Writers::start(service, &self.numbers, self.writers), patience: self.patience }
    }

    async fn bequest(&mut self, death: Death) -> Result<Felt> {
        let (served, service) = self.nodes.as_ref().context("our nodes were not started")?;
        served.wait_until_settled(SETTLE_TIMEOUT).await?;
        let load = self.load(service);
        load.rest(self.rest).await?;
        // Leadership may have moved under load, and a fault on the follower would show no downtime.
        let victim = served.wait_until_settled(SETTLE_TIMEOUT).await?;
        let (served, _) = self.nodes.as_mut().context("our nodes were not started")?;
        let from = Instant::now();
        match death {
            Death::Kill => served.nodes[victim].kill().await?,
            Death::Stop => served.nodes[victim].process()?.pause().await?,
            Death::Link => network::cut(HOSTS[victim]).map_err(anyhow::Error::msg)?,
            Death::HandOver => served.nodes[victim].process()?.terminate()?,
            Death::Keeper => unreachable!("ZooKeeper's death is not a node's"),
        }
        let struck = Instant::now();
        // A leader that hands over may answer some more; whoever cannot act any more does not answer a later attempt.
        let by_heir = |ack: &Ack| match death {
            Death::HandOver => ack.server != victim,
            _ => ack.began >= struck,
        };
        let felt = load.until(from, by_heir).await?;
        let heir = status(&served.nodes[1 - victim]).await.filter(|status| status.role == "leader");
        load.writers.stop().await;
        match death {
            Death::Stop => served.nodes[victim].process()?.resume()?,
            Death::Link => network::join(HOSTS[victim]).map_err(anyhow::Error::msg)?,
            Death::Kill | Death::HandOver | Death::Keeper => {
                if death == Death::HandOver {
                    let ended = tokio::time::timeout(self.patience, served.nodes[victim].process()?.wait()).await;
                    let status = ended.context("graceful shutdown timed out")?;
                    anyhow::ensure!(status.success(), "graceful shutdown failed with {status}");
                }
                served.nodes[victim].kill().await?;
                served.nodes[victim].start()?;
            }
        }
        served.wait_until_settled(SETTLE_TIMEOUT).await?;
        Ok(Felt { succession: heir.map(|status| status.succession), ..felt })
    }

    async fn bequest_without_keeper(&mut self) -> Result<Felt> {
        let (served, service) = self.nodes.as_ref().context("our nodes were not started")?;
        served.wait_until_settled(SETTLE_TIMEOUT).await?;
        let load = self.load(service);
        let felt = self.keeper_dies(load).await?;
        let (served, _) = self.nodes.as_ref().context("our nodes were not started")?;
        served.wait_until_settled(SETTLE_TIMEOUT).await?;
        Ok(felt)
    }

    async fn bare(&mut self) -> Result<Felt> {
        let load = self.load(self.bare.as_ref().context("the bare client was not started")?);
        self.keeper_dies(load).await
    }

    /// ZooKeeper's leader dies, and comes back.
    async fn keeper_dies(&mut self, load: Watch) -> Result<Felt> {
        let leader = self.ensemble.wait_for_leader().await?;
        load.rest(self.rest).await?;
        let from = Instant::now();
        self.ensemble.servers_mut()[leader].kill().await?;
        let struck = Instant::now();
        let felt = load.until(from, |ack| ack.began >= struck).await?;
        load.writers.stop().await;
        self.ensemble.restart_all().await?;
        self.ensemble.wait_for_leader().await?;
        Ok(felt)
    }

    async fn etcd(&mut self, death: Death, contender: Contender) -> Result<Felt> {
        let at = self.clusters.iter().position(|cluster| cluster.who == contender).context("etcd was not started")?;
        self.clusters[at].resume()?;
        self.clusters[at].compact().await?;
        let load = self.load(&self.clusters[at].members);
        load.rest(self.rest).await?;
        // Having been stopped may have cost the one before its place.
        let (victim, ..) = self.clusters[at].leader().await?;
        let cluster = &mut self.clusters[at];
        let from = Instant::now();
        cluster.strike(victim, death, self.patience).await?;
        let struck = Instant::now();
        let felt = load.until(from, |ack| ack.began >= struck).await?;
        load.writers.stop().await;
        cluster.revive(victim, death).await?;
        cluster.leader().await?;
        cluster.pause().await?;
        Ok(felt)
    }
}

async fn start_nodes(
    options: &Options,
    links: bool,
    ensemble: &Ensemble,
    authority: Option<&Authority>,
    dir: &Path,
    values: Values,
) -> Result<(Cluster, Arc<Nodes>)> {
    let program = node_program(options.program.as_deref())?;
    let zk = format!("zk://{}/bequest", ensemble.addresses());
    let mut served = Cluster::new(&program, &zk, &dir.join("bequest"))?;
    if links {
        for (node, (ip, prefix)) in served.nodes.iter_mut().zip([add_host(HOSTS[0], 11)?, add_host(HOSTS[1], 12)?]) {
            node.listen = SocketAddr::new(ip, 7070);
            node.set_http(SocketAddr::new(ip, 8080));
            node.prefix = prefix;
        }
    }
    if options.fast_failover {
        served.nodes.iter_mut().for_each(|node| node.options.push("--fast-failover".to_owned()));
    }
    if let Some(authority) = authority {
        for node in &mut served.nodes {
            let issued = authority.secure_node(node);
            authority.secure_zookeeper_client(node, &issued);
        }
    }
    launch(&mut served, default_limits()).await?;
    let service = Arc::new(Nodes::new(&served, values));
    Ok((served, service))
}

/// Writers, while somebody dies.
#[derive(Debug)]
struct Watch {
    writers: Writers,
    patience: Duration,
}

impl Watch {
    /// Lets them work for so long, and until they are served.
    async fn rest(&self, rest: Duration) -> Result<()> {
        let began = Instant::now();
        self.writers.wait_for(self.patience, |ack| ack.ended - began >= rest).await.map_err(anyhow::Error::msg)?;
        Ok(())
    }

    /// Waits until they are served again, and some more; the longest time they were not, and what it was before `from`.
    async fn until(&self, from: Instant, again: impl Fn(&Ack) -> bool) -> Result<Felt> {
        let served = self.writers.wait_for(self.patience, again).await.map_err(anyhow::Error::msg)?;
        let until = served.ended + WATCH;
        // What a second outage takes counts, so the wait is for an answer after that time.
        self.writers.wait_for(self.patience, |ack| ack.ended >= until).await.map_err(anyhow::Error::msg)?;
        let ends = self.writers.ends();
        let before = &ends[..ends.partition_point(|ack| *ack <= from)];
        let (downtime, before) = (longest_gap(&ends, from, until).0, longest_gap(before, from - WATCH, from).0);
        Ok(Felt { downtime, before, succession: None })
    }
}
