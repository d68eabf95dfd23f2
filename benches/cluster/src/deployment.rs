//! Starts the servers of every benchmark: ZooKeeper, bequest's nodes and etcd. Dropping a server kills it.

pub(crate) mod disks;
pub(crate) mod gateway;
pub(crate) mod haproxy;
pub(crate) mod nodes;
pub(crate) mod sites;
pub(crate) mod warm_up;
pub(crate) mod worker;
pub(crate) mod zookeeper;

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::{Cluster, Ensemble, Etcd, Security, ZooKeeperServerBuilder, network};

use crate::run::Run;
use disks::Disks;
use nodes::Nodes;

/// Describes [`Deployment::open_twin`] in a report.
pub(crate) const OPEN_TWIN: &str =
    "bequest-open: the same as an open cluster on its own ensemble, with TLS only between the nodes";
const ETCD_MEMBERS: usize = 3;
/// etcd keeps 100,000 entries in memory between its snapshots. Larger values than this would exhaust the memory.
const ETCD_VALUE_BYTES_MAX: usize = 8 << 10;

/// Where the servers run. Other than on loopback, this process must have its own namespaces.
#[derive(Debug)]
pub(crate) enum Topology {
    Loopback,
    /// Each server has its own network namespace, with a [`cable`] to one switch.
    Switch,
    /// Three [`sites`], each with one server of ZooKeeper or etcd. Two also have a node.
    Sites(Disks),
}

/// A directory and a network in which servers are started. They are open unless it is [closed](Self::closed).
#[derive(Clone)]
pub(crate) struct Deployment<'a> {
    pub(crate) run: &'a Run,
    pub(crate) dir: PathBuf,
    topology: Rc<Topology>,
    /// The last byte of the latest address on the switch.
    last_host: Rc<Cell<u8>>,
    security: Security,
    /// Names the directory and the cables of ZooKeeper's servers.
    pub(crate) ensemble_name: &'static str,
}

impl<'a> Deployment<'a> {
    /// A deployment in the benchmark's own directory.
    pub(crate) fn new(run: &'a Run, topology: Topology) -> Result<Self> {
        std::fs::create_dir_all(&run.dir).context("cannot create the data directory")?;
        if matches!(topology, Topology::Switch) {
            network::add_switch(switch_address(1)).map_err(anyhow::Error::msg)?;
        }
        Ok(Self {
            run,
            dir: run.dir.clone(),
            topology: Rc::new(topology),
            last_host: Rc::new(Cell::new(1)),
            security: Security::Open,
            ensemble_name: "zookeeper",
        })
    }

    /// Runs one part of a benchmark on loopback, and deletes its data if it succeeds. Errors are prefixed with `name`.
    pub(crate) async fn part<T>(run: &'a Run, name: &str, part: impl AsyncFnOnce(Self) -> Result<T>) -> Result<T> {
        println!("{name}");
        let dir = run.dir.join(name.replace(|c: char| !c.is_ascii_alphanumeric(), "-"));
        std::fs::create_dir_all(&dir).context("cannot create the data directory")?;
        let deployment = Self { dir: dir.clone(), ..Self::new(run, Topology::Loopback)? };
        let result = Box::pin(part(deployment)).await.with_context(|| name.to_owned())?;
        run.discard(&dir);
        Ok(result)
    }

    /// Closes the cluster with a new secret, unless `--open` was given.
    pub(crate) fn closed(self) -> Result<Self> {
        if self.run.common.open {
            return Ok(self);
        }
        Ok(Self { security: Security::closed(self.dir.join("security"))?, ..self })
    }

    /// Makes room for an open cluster with its own ensemble, in the same directory and network.
    pub(crate) fn open_twin(&self) -> Self {
        Self { security: Security::Open, ensemble_name: "zk-open", ..self.clone() }
    }

    /// Starts ZooKeeper, and warms it up for at most `warm_up`.
    pub(crate) async fn zookeeper(&self, servers: u32, warm_up: Duration) -> Result<Ensemble> {
        self.zookeeper_with(zookeeper::server(&self.run.common), servers, warm_up).await
    }

    pub(crate) async fn zookeeper_with(
        &self,
        server: ZooKeeperServerBuilder,
        servers: u32,
        warm_up: Duration,
    ) -> Result<Ensemble> {
        let (dir, mut hosts) = (self.dir.join(self.ensemble_name), Vec::new());
        for at in 0..servers as usize {
            let data = ["data", "transactions"].map(|name| dir.join(format!("{}/{name}", at + 1)));
            hosts.extend(self.host(&cable(self.ensemble_name, at), at, &data)?);
        }
        let server = self.security.configure_zookeeper(server, &[]);
        // A standalone server has no quorum whose timers the launcher could change.
        let server = if servers == 1 { server.launcher(false) } else { server };
        let ensemble = Ensemble::builder(servers).server(server).hosts(hosts).dir(dir).start().await?;
        let version = ensemble.servers()[0].wait_until_serving().await?.version;
        self.run.versions.zookeeper.get_or_init(|| version);
        self.run.versions.security.get_or_init(|| self.security.describe());
        if !self.run.common.quick && !warm_up.is_zero() {
            warm_up::run(ensemble.servers(), warm_up).await?;
        }
        Ok(ensemble)
    }

    /// Prepares two `bequest serve` processes, whose cluster and directory are called `name`.
    pub(crate) fn nodes(&self, name: &str, ensemble: &Ensemble, program: &Path) -> Result<Nodes> {
        let (place, dir) = (format!("{}/{name}", ensemble.addresses()), self.dir.join(name));
        std::fs::create_dir_all(&dir)?;
        let mut cluster = Cluster::new(program, &format!("zk://{place}"), &dir)?;
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            if let Some((ip, prefix)) =
                self.host(&cable(name, at), sites::NODE_SITES[at], std::slice::from_ref(&node.data_dir))?
            {
                node.listen = SocketAddr::new(ip, 7070);
                node.set_http(SocketAddr::new(ip, 8080));
                node.prefix = prefix;
            }
            self.security.configure_node(node);
        }
        let gateway = gateway::Launcher::new(&cluster, &self.security, &dir);
        Ok(Nodes::new(cluster, gateway, place, self.run.seed))
    }

    /// The options of an embedded node, whose cluster and directory are called `name`.
    pub(crate) fn embedded(&self, name: &str, ensemble: &Ensemble, id: u64) -> crate::node::Options {
        crate::node::Options {
            id,
            keeper: format!("zk://{}/{name}", ensemble.addresses()),
            disk: self.dir.join(format!("{name}-{id}")),
            secret_file: self.security.secret_file(),
            seed: self.run.seed,
            ..Default::default()
        }
    }

    /// Starts three members of etcd, in a directory called `name`.
    pub(crate) async fn etcd(&self, name: &str, arguments: &[impl ToString]) -> Result<Etcd> {
        let (dir, mut hosts) = (self.dir.join(name), Vec::new());
        for at in 0..ETCD_MEMBERS {
            hosts.extend(self.host(&cable(name, at), at, &[dir.join(format!("etcd-{}/data", at + 1))])?);
        }
        let builder = Etcd::builder(ETCD_MEMBERS, dir).program(self.run.common.etcd.clone()).hosts(hosts);
        let etcd = builder.args(arguments.iter().map(ToString::to_string)).start().await?;
        let version = etcd.version().await?;
        self.run.versions.etcd.get_or_init(|| version);
        Ok(etcd)
    }

    /// The secret of a closed cluster.
    pub(crate) fn secret_file(&self) -> Option<PathBuf> {
        self.security.secret_file()
    }

    pub(crate) fn disks(&self) -> Option<&Disks> {
        match &*self.topology {
            Topology::Sites(disks) => Some(disks),
            Topology::Loopback | Topology::Switch => None,
        }
    }

    /// Makes room for a server with these `data` directories. Returns its address and its command prefix.
    fn host(&self, cable: &str, site: usize, data: &[PathBuf]) -> Result<Option<(IpAddr, Vec<String>)>> {
        match &*self.topology {
            Topology::Loopback => Ok(None),
            Topology::Switch => {
                self.last_host.set(self.last_host.get() + 1);
                let address = switch_address(self.last_host.get());
                let connected = network::add_host(cable).and_then(|()| network::add_cable(cable, cable, address));
                connected.and_then(|()| network::plug(cable)).map_err(anyhow::Error::msg)?;
                Ok(Some((address, network::on_host(cable))))
            }
            Topology::Sites(disks) => {
                data.iter().try_for_each(|dir| disks.place(site, dir))?;
                Ok(Some(sites::host(site)))
            }
        }
    }
}

/// The network device that connects a server of `system` to the switch.
pub(crate) fn cable(system: &str, server: usize) -> String {
    format!("{system}{server}")
}

fn switch_address(host: u8) -> IpAddr {
    Ipv4Addr::new(10, 77, 40, host).into()
}

/// What etcd needs to sustain a full load with values of up to `bytes`.
pub(crate) fn etcd_settings(bytes: usize) -> &'static [&'static str] {
    let settings = &["--quota-backend-bytes=8589934592", "--snapshot-count=10000"];
    &settings[..if bytes > ETCD_VALUE_BYTES_MAX { 2 } else { 1 }]
}

pub(crate) fn etcd_addresses(etcd: &Etcd) -> Vec<SocketAddr> {
    etcd.members().iter().map(|member| member.address()).collect()
}
