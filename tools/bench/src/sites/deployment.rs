//! ZooKeeper and the two nodes in their sites, and the placement of both leaders.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure, Result};
use bequest_harness::{node_program, Cluster, Ensemble, Mode};

use super::disks::Disks;
use super::network::{self, SITES};
use super::Options;
use crate::counters::Counters;
use crate::served::{status, SETTLE_TIMEOUT};
use crate::transaction::connect;
use crate::warm::keeper;

/// The site without a node has the lowest ZooKeeper id, as `examples/zoo.cfg` advises.
pub(super) const THIRD_SITE: usize = 0;
pub(super) const NODE_SITES: [usize; 2] = [1, 2];
const ELECTION_ATTEMPTS: u32 = 10;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(25);

/// The site of the node that is not in `site`.
pub(super) fn other_node(site: usize) -> usize {
    NODE_SITES[0] + NODE_SITES[1] - site
}

pub(super) struct Deployment {
    // Dropped in this order: servers last.
    cluster: Cluster,
    pub(super) ensemble: Ensemble,
}

impl Deployment {
    /// Starts ZooKeeper and creates a group with etcd's API. The nodes do not run yet.
    pub(super) async fn start(options: &Options, dir: &Path, disks: &Disks) -> Result<Self> {
        let program = node_program(options.program.as_deref())?;
        for site in SITES {
            for name in ["data", "transactions"] {
                disks.place(site, &dir.join(format!("zookeeper/{}/{name}", site + 1)))?;
            }
        }
        let builder = Ensemble::builder(SITES.len() as u32).server(keeper(&options.common));
        let ensemble = builder.hosts(SITES.map(network::host)).dir(dir.join("zookeeper")).start().await?;
        let mut cluster = Cluster::new(&program, &format!("zk://{}/sites", ensemble.addresses()), dir)?;
        for (node, site) in cluster.nodes.iter_mut().zip(NODE_SITES) {
            let (ip, prefix) = network::host(site);
            disks.place(site, &node.data_dir)?;
            node.listen = SocketAddr::new(ip, 7070);
            node.set_http(SocketAddr::new(ip, 8080));
            node.prefix = prefix;
        }
        let mut arguments = vec!["--api=etcd".to_owned(), format!("--state-bytes={}", options.fill.state_limit())];
        if options.fill.snapshot_store {
            let store = dir.join("store");
            std::fs::create_dir(&store)?;
            arguments.push(format!("--snapshot-store=file://{}", store.canonicalize()?.display()));
        }
        cluster.init(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        Ok(Self { cluster, ensemble })
    }

    /// Each node's site and client address.
    pub(super) fn nodes(&self) -> Vec<(usize, SocketAddr)> {
        NODE_SITES.into_iter().zip(self.cluster.addresses()).collect()
    }

    pub(super) async fn zookeeper_bytes(&self) -> Result<u64> {
        let leader = &self.ensemble.servers()[self.ensemble.wait_for_leader().await?];
        Ok(Counters::of_zookeeper(leader.address()).await?.get("zk_approximate_data_size")? as u64)
    }

    pub(super) async fn stop_nodes(&mut self) -> Result<()> {
        for node in self.cluster.nodes.iter_mut().filter(|node| node.process.is_some()) {
            node.shut_down().await?;
        }
        Ok(())
    }

    /// Starts the node in site `first`, and the other once that one leads.
    pub(super) async fn start_nodes(&mut self, first: usize, arguments: &[&str]) -> Result<()> {
        let nodes = &mut self.cluster.nodes;
        nodes.iter_mut().for_each(|node| node.options = arguments.iter().map(ToString::to_string).collect());
        let first = usize::from(first == NODE_SITES[1]);
        nodes[first].start()?;
        let began = Instant::now();
        while status(&nodes[first]).await.is_none_or(|status| status.role != "leader") {
            nodes[first].process()?.check_running()?;
            ensure!(began.elapsed() < SETTLE_TIMEOUT, "a single node does not lead: {}", nodes[first].log_tail());
            tokio::time::sleep(POLL).await;
        }
        nodes[1 - first].start()?;
        self.cluster.wait_until_settled(SETTLE_TIMEOUT).await?;
        Ok(())
    }

    /// Moves ZooKeeper's leadership to the third site if `far`, or else to a node's site, which it returns.
    pub(super) async fn place_zookeeper_leader(&self, far: bool) -> Result<Option<usize>> {
        let wanted = if far { THIRD_SITE } else { NODE_SITES[1] };
        for _ in 0..ELECTION_ATTEMPTS {
            let leader = self.ensemble.wait_until_settled().await?;
            if far == (leader == THIRD_SITE) {
                return Ok((!far).then_some(leader));
            }
            // The server with the newest transaction wins, so its rival must miss one. Opening a session is one.
            let (server, rival) = (&self.ensemble.servers()[wanted], SITES.iter().sum::<usize>() - leader - wanted);
            network::unplug(rival)?;
            let _session = connect(&server.address().to_string()).await;
            network::unplug(leader)?;
            network::plug(rival)?;
            let began = Instant::now();
            while began.elapsed() < ELECTION_TIMEOUT && !server.info().await.is_ok_and(|info| info.mode == Mode::Leader)
            {
                tokio::time::sleep(POLL).await;
            }
            network::plug(leader)?;
        }
        bail!("ZooKeeper did not elect server {} in {ELECTION_ATTEMPTS} attempts", wanted + 1)
    }
}
