//! Places ZooKeeper's leader and bequest's in the sites that a row needs.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use bequest_harness::{Ensemble, Mode};

use crate::deployment::nodes::Nodes;
use crate::deployment::sites::{self, NODE_SITES, SITES, THIRD_SITE};
use crate::load::bare::{Entrances, connect};
use crate::wait::poll;

const ELECTION_ATTEMPTS: u32 = 10;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// The site of the node that is not in `site`.
pub(super) fn other_node(site: usize) -> usize {
    NODE_SITES[0] + NODE_SITES[1] - site
}

/// Starts the node in site `first`, and the other once that one leads. Returns each node's site and client address.
pub(super) async fn start_nodes(nodes: &mut Nodes, first: usize, options: &[&str]) -> Result<Vec<(usize, SocketAddr)>> {
    nodes.cluster.nodes.iter_mut().for_each(|node| node.options.clear());
    nodes.add_options(options);
    let first = usize::from(first == NODE_SITES[1]);
    nodes.cluster.nodes[first].start()?;
    nodes.wait_until_led().await?;
    nodes.cluster.nodes[1 - first].start()?;
    nodes.leader().await?;
    Ok(NODE_SITES.into_iter().zip(nodes.cluster.addresses()).collect())
}

/// Moves ZooKeeper's leadership to the third site if `far`, or else to a node's site. Returns that site.
pub(super) async fn move_zookeeper_leader(ensemble: &Ensemble, far: bool) -> Result<usize> {
    let wanted = if far { THIRD_SITE } else { NODE_SITES[1] };
    for _ in 0..ELECTION_ATTEMPTS {
        let leader = ensemble.wait_until_settled().await?;
        if far == (leader == THIRD_SITE) {
            return Ok(leader);
        }
        // The server with the newest transaction wins, so its rival must miss one. Opening a session is one.
        let (server, rival) = (&ensemble.servers()[wanted], SITES.iter().sum::<usize>() - leader - wanted);
        sites::unplug(rival)?;
        let entrance = Entrances::to([server]).await?;
        let _session = connect(&entrance.joined()).await;
        sites::unplug(leader)?;
        sites::plug(rival)?;
        let leads = async || Ok(server.info().await.ok().filter(|info| info.mode == Mode::Leader));
        // If the rival wins, the next attempt starts from there.
        drop(poll("an election", ELECTION_TIMEOUT, leads).await);
        sites::plug(leader)?;
    }
    bail!("ZooKeeper did not elect server {} in {ELECTION_ATTEMPTS} attempts", wanted + 1)
}
