//! Injects faults into the systems, and repairs them. All systems run at once, but only one at a time is under load.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bequest::limits::default_limits;
use bequest::security::ClientCredentials;
use bequest_harness::{Ensemble, Etcd, Process, ZooKeeperServer, network};
use tokio::time::{sleep, timeout};

use super::clients::Clients;
use super::results::{Outage, Series};
use super::{Contender, Fault, Options, all_dead};
use crate::deployment::nodes::Nodes;
use crate::deployment::{Deployment, Topology, cable, etcd_addresses};
use crate::load::Target;
use crate::load::balanced::Balancer;
use crate::load::bare::Entrances;
use crate::load::grpc::{self, Grpc};
use crate::load::values::Values;
use crate::load::writers::Writers;
use crate::load::zookeeper::Updates;
use crate::options::name;
use crate::run::Run;

const RECONNECTION_TIME: Duration = Duration::from_millis(300);

pub(super) struct Systems<'a> {
    // The nodes are dropped before their servers.
    nodes: BTreeMap<Contender, Nodes>,
    /// Paused between their turns. Even when idle, members with fast timers use a quarter of a core.
    etcd: BTreeMap<Contender, Etcd>,
    bare: Option<Arc<Updates>>,
    zookeeper: ZooKeeper,
    open_zookeeper: Option<ZooKeeper>,
    values: Values,
    trial: Trial<'a>,
}

/// An ensemble, and the name of its cables.
struct ZooKeeper {
    ensemble: Ensemble,
    name: &'static str,
}

impl ZooKeeper {
    async fn start(deployment: &Deployment<'_>, options: &Options) -> Result<Self> {
        let ensemble = deployment.zookeeper(options.servers, options.warm_up()).await?;
        Ok(Self { ensemble, name: deployment.ensemble_name })
    }

    async fn launch_nodes(
        &self,
        deployment: &Deployment<'_>,
        contender: Contender,
        options: &Options,
    ) -> Result<Nodes> {
        let mut nodes = deployment.nodes(&name(contender), &self.ensemble, &options.program.find()?)?;
        nodes.add_options(if options.fast_failover { &["--fast-failover"] } else { &[] });
        nodes.launch(default_limits(), &[]).await?;
        Ok(nodes)
    }
}

impl<'a> Systems<'a> {
    /// Starts the systems that `all` names.
    pub(super) async fn start(options: &'a Options, run: &Run, all: &[Series]) -> Result<Self> {
        println!("starting the servers");
        let topology = if run.namespaces.is_ok() { Topology::Switch } else { Topology::Loopback };
        let deployment = Deployment::new(run, topology)?.closed()?;
        let mut systems = Self {
            nodes: BTreeMap::new(),
            etcd: BTreeMap::new(),
            bare: None,
            zookeeper: ZooKeeper::start(&deployment, options).await?,
            open_zookeeper: None,
            values: Values::printable(run.seed),
            trial: Trial { options, rest: options.rest(run), balancer: None },
        };
        let takes_part = |contender| all.iter().any(|series| series.contender == contender);
        if takes_part(Contender::BequestOpen) {
            let twin = deployment.open_twin();
            let zookeeper = systems.open_zookeeper.insert(ZooKeeper::start(&twin, options).await?);
            let nodes = zookeeper.launch_nodes(&twin, Contender::BequestOpen, options).await?;
            systems.nodes.insert(Contender::BequestOpen, nodes);
        }
        for (contender, arguments) in [(Contender::Etcd, Vec::new()), (Contender::EtcdFast, options.etcd_fast_timers())]
        {
            if takes_part(contender) {
                let etcd = deployment.etcd(&name(contender), &arguments).await?;
                pause(&etcd).await?;
                systems.etcd.insert(contender, etcd);
            }
        }
        if takes_part(Contender::Zookeeper) {
            let entrances = Entrances::to(systems.zookeeper.ensemble.servers()).await?;
            systems.bare = Some(Updates::connect(entrances, &systems.values).await?);
        }
        if takes_part(Contender::Bequest) {
            let nodes = systems.zookeeper.launch_nodes(&deployment, Contender::Bequest, options).await?;
            systems.nodes.insert(Contender::Bequest, nodes);
        }
        Ok(systems)
    }

    pub(super) fn zookeeper_servers(&self) -> impl Iterator<Item = &ZooKeeperServer> {
        self.open_zookeeper.iter().chain([&self.zookeeper]).flat_map(|zookeeper| zookeeper.ensemble.servers())
    }

    /// Puts all further load behind proxies.
    pub(super) fn use_balancer(&mut self, balancer: Balancer) {
        self.trial.balancer = Some(balancer);
    }

    /// Injects a fault under load, measures the outage, and repairs the system.
    pub(super) async fn measure(&mut self, fault: Fault, contender: Contender) -> Result<Outage> {
        let missing = "the system was not started";
        match contender {
            Contender::Bequest | Contender::BequestOpen => {
                let nodes = self.nodes.get_mut(&contender).context(missing)?;
                let zookeeper = match contender {
                    Contender::BequestOpen => self.open_zookeeper.as_mut().context(missing)?,
                    _ => &mut self.zookeeper,
                };
                nodes.leader().await?;
                let outage = self.trial.bequest(fault, &name(contender), nodes, zookeeper).await?;
                nodes.leader().await?;
                Ok(outage)
            }
            Contender::Zookeeper => {
                let clients = self.trial.load(self.bare.as_ref().context(missing)?, 1).await?;
                self.trial.kill_zookeeper_leader(clients, &mut self.zookeeper.ensemble).await
            }
            Contender::Etcd | Contender::EtcdFast => {
                let etcd = self.etcd.get_mut(&contender).context(missing)?;
                etcd.members().iter().try_for_each(|member| member.process().resume())?;
                let outage = self.trial.etcd(fault, &name(contender), etcd, &self.values).await?;
                pause(etcd).await?;
                Ok(outage)
            }
        }
    }
}

async fn pause(etcd: &Etcd) -> Result<()> {
    for member in etcd.members() {
        member.process().pause().await?;
    }
    Ok(())
}

/// A transfer lasts until the clients that were asked to reconnect have done so.
async fn and_reconnections(transfer: impl Future<Output = Result<()>>) -> Result<()> {
    transfer.await?;
    sleep(RECONNECTION_TIME).await;
    Ok(())
}

/// The procedure of one measurement.
struct Trial<'a> {
    options: &'a Options,
    rest: Duration,
    balancer: Option<Balancer>,
}

impl Trial<'_> {
    async fn bequest(&self, fault: Fault, name: &str, nodes: &mut Nodes, zookeeper: &mut ZooKeeper) -> Result<Outage> {
        let ensemble = &mut zookeeper.ensemble;
        let clients = match &self.balancer {
            Some(balancer) => Clients::Balanced(nodes.balanced(balancer, self.options.patience).await?),
            None => self.load(&nodes.writer_client(), 2).await?,
        };
        if fault == Fault::Keeper {
            return self.kill_zookeeper_leader(clients, ensemble).await;
        }
        if fault.kills_all() {
            return all_dead::bequest(fault, nodes, clients).await;
        }
        // Leadership may have moved under load, and a fault on the follower would show no downtime.
        let leader = nodes.leader().await?;
        if fault == Fault::Transfer {
            let outage = clients.observe(and_reconnections(nodes.transfer(leader))).await?;
            let successor = nodes.status(1 - leader).await?;
            ensure!(successor.role == "leader", "the leadership has not moved");
            return Ok(Outage { succession: Some(successor.succession), ..outage });
        }
        let mut cables = vec![cable(name, leader)];
        if fault == Fault::Host {
            // It is cut first. In the other order, a failover could begin while ZooKeeper still serves.
            cables.insert(0, cable(zookeeper.name, ensemble.wait_for_leader().await?));
        }
        let victim = Victim { fault, process: nodes.cluster.nodes[leader].process()?, cables };
        let outage = clients.observe(victim.strike(self.options.patience)).await?;
        let successor = nodes.status(1 - leader).await.ok().filter(|status| status.role == "leader");
        if fault == Fault::HandOver {
            let status = victim.process.wait().await;
            ensure!(status.success(), "graceful shutdown failed with {status}");
        }
        if victim.release()? {
            nodes.cluster.nodes[leader].start()?;
        }
        if fault == Fault::Host {
            ensemble.wait_until_settled().await?;
            // The nodes' timers adapt to an outage of ZooKeeper, which would slow the next failover down.
            nodes.restart().await?;
        }
        Ok(Outage { succession: successor.map(|status| status.succession), ..outage })
    }

    async fn etcd(&self, fault: Fault, name: &str, etcd: &mut Etcd, values: &Values) -> Result<Outage> {
        let members = etcd_addresses(etcd);
        // Otherwise the history would grow from fault to fault. The next compaction makes up for one that fails.
        drop(grpc::compact(members[grpc::leader(&members).await?], true).await);
        let clients = match &self.balancer {
            Some(balancer) => {
                let anonymous = ClientCredentials::default();
                Clients::Balanced(balancer.grpc(&members, None, &anonymous, values, self.options.patience).await?)
            }
            None => self.load(&Grpc::new(&members, values), members.len()).await?,
        };
        if fault.kills_all() {
            return all_dead::etcd(fault, etcd, clients).await;
        }
        let leader = grpc::leader(&members).await?;
        if fault == Fault::Transfer {
            let successor = members[(leader + 1) % members.len()];
            return clients.observe(and_reconnections(grpc::move_leader(members[leader], successor))).await;
        }
        let victim = Victim { fault, process: etcd.members()[leader].process(), cables: vec![cable(name, leader)] };
        let outage = clients.observe(victim.strike(self.options.patience)).await?;
        if victim.release()? {
            etcd.restart(leader).await?;
        }
        grpc::leader(&members).await?;
        Ok(outage)
    }

    async fn kill_zookeeper_leader(&self, clients: Clients, ensemble: &mut Ensemble) -> Result<Outage> {
        let leader = ensemble.wait_for_leader().await?;
        let outage = clients.observe(async { Ok(ensemble.servers_mut()[leader].kill().await?) }).await?;
        ensemble.restart_all().await?;
        ensemble.wait_for_leader().await?;
        Ok(outage)
    }

    /// Starts the writers, and returns when the fault is due.
    async fn load(&self, target: &Arc<impl Target>, routes: usize) -> Result<Clients> {
        let writers = Writers::start(target, routes, self.options.writers, self.options.patience);
        writers.run_for(self.rest).await?;
        Ok(Clients::Direct(writers))
    }
}

/// A leader of either system, and its fault.
struct Victim<'a> {
    fault: Fault,
    process: &'a Process,
    /// What a fault of the network cuts.
    cables: Vec<String>,
}

impl Victim<'_> {
    /// Returns when the leader can no longer acknowledge a write.
    async fn strike(&self, limit: Duration) -> Result<()> {
        match self.fault {
            Fault::Kill | Fault::Keeper | Fault::Alone | Fault::All | Fault::Disks => drop(self.process.kill().await?),
            Fault::Transfer => bail!("a transfer is no fault of a process"),
            Fault::Stop => self.process.pause().await?,
            Fault::Link | Fault::Host => {
                self.cables.iter().try_for_each(|cable| network::cut(cable)).map_err(anyhow::Error::msg)?;
            }
            Fault::HandOver => {
                self.process.terminate()?;
                timeout(limit, self.process.wait()).await.context("graceful shutdown timed out")?;
            }
        }
        Ok(())
    }

    /// Ends the fault. Returns whether the process must be restarted.
    fn release(self) -> Result<bool> {
        match self.fault {
            Fault::Kill | Fault::Keeper | Fault::HandOver | Fault::Alone | Fault::All | Fault::Disks => {
                return Ok(true);
            }
            Fault::Transfer => {}
            Fault::Stop => self.process.resume()?,
            Fault::Link | Fault::Host => {
                self.cables.iter().try_for_each(|cable| network::join(cable)).map_err(anyhow::Error::msg)?;
            }
        }
        Ok(false)
    }
}
