//! `bequest transfer`: moves the leadership of groups.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bequest::admin::{Admin, MemberInfo};
use bequest::security::ClientCredentials;
use bequest::unstable::{ClientEndpoint, Ensemble, Sizes, inspect_with};
use serde_json::Value;

use crate::all_groups;
use crate::drill::{self, leader_of};
use crate::keys::Keys;
use crate::logging::print;
use crate::nodes::Nodes;
use crate::options::Transfer;
use crate::output::Row;
use crate::placement::{Placement, Side, hosts_of};
use crate::survivor::servers;

/// A node that has just died holds the ballot until another takes over, so the command waits this long for a failover.
const LEADER_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REFUSED: &str = "transfer refused, nothing was changed";

enum Outcome {
    /// The leader, if there is one, is where it should be.
    Unchanged(Option<u64>),
    Moved(drill::Transfer),
}

/// Where the leadership should go.
struct Goal {
    to: Option<u64>,
    from: Option<String>,
    /// The ZooKeeper servers that serve on other hosts, if that host has one too.
    remaining: Vec<ClientEndpoint>,
    credentials: ClientCredentials,
}

pub(crate) async fn transfer(
    Transfer { place, all_groups, to, from, format, security }: Transfer,
    keys: &Keys,
) -> Result<()> {
    let credentials = keys.client(&security)?;
    let admin = keys.admin(&place.cluster.zk).await?;
    let remaining = match &from {
        Some(host) => Box::pin(servers_beside(host, &place.cluster.zk, keys)).await?,
        None => Vec::new(),
    };
    let goal = Goal { to, from, remaining, credentials };
    if all_groups {
        let report = async |group: &str| Ok(row(group, &goal.reach(&admin, group).await?));
        return all_groups::run(&all_groups::names(&admin).await?, "finished", format.json, report).await;
    }
    let outcome = goal.reach(&admin, &place.group).await?;
    print(&if format.json { row(&place.group, &outcome).json().to_string() } else { goal.describe(&outcome) });
    Ok(())
}

/// Returns the ZooKeeper servers that serve on other hosts, or none if `host` has no server.
async fn servers_beside(host: &str, zk: &str, keys: &Keys) -> Result<Vec<ClientEndpoint>> {
    let ensemble = Ensemble::ask(&keys.address(zk)).await?;
    let servers = ensemble.hosts();
    let placement = Placement::resolve(host, &servers).await?;
    if servers.iter().all(|part| placement.side(part) != Side::OnHost) {
        return Ok(Vec::new());
    }
    Ok(ensemble.remaining(|part| placement.side(part) != Side::Elsewhere))
}

impl Goal {
    async fn reach(&self, admin: &Admin, group: &str) -> Result<Outcome> {
        let nodes = Nodes { group, credentials: self.credentials.clone() };
        let deadline = Instant::now() + LEADER_WAIT;
        let (members, leaving) = loop {
            let members = admin.members(group).await?;
            let leaving = self.nodes_to_leave(&members).await?;
            let leader = leader_of(&members).map(|leader| leader.node);
            if self.from.is_some() && leader.is_none_or(|leader| !leaving.contains(&leader)) {
                return Ok(Outcome::Unchanged(leader));
            }
            match nodes.ready_leader(&members).await.map(drop) {
                Ok(()) => break (members, leaving),
                Err(error) if Instant::now() >= deadline => return Err(error.context(REFUSED)),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        let leader = leader_of(&members).expect("it is ready");
        if self.to == Some(leader.node) {
            return Ok(Outcome::Unchanged(self.to));
        }
        let mut targets = members.clone();
        targets.retain(|member| !leaving.contains(&member.node));
        if let Some(host) = &self.from
            && targets.is_empty()
        {
            bail!("{REFUSED}: every node of the group is on {host}; add a member on another host");
        }
        let found = inspect_with(admin, group, Sizes::Skip).await.context(REFUSED)?;
        let keeps_a_server = async |member: &MemberInfo, status: &Value| match &self.from {
            // Without a server on another host, no choice of a leader could do better.
            Some(host) if !self.remaining.is_empty() => servers::check(host, member, status, &self.remaining).await,
            _ => Ok(()),
        };
        let target = nodes.ready_follower(&found, &targets, self.to, keeps_a_server).await.context(REFUSED)?;
        let moved = nodes.transfer(leader, target).await;
        let failure = || format!("cannot transfer leadership from node {} to node {}", leader.node, target.node);
        Ok(Outcome::Moved(moved.with_context(failure)?))
    }

    /// Returns the nodes that are, or may be, on the host of `--from`.
    async fn nodes_to_leave(&self, members: &[MemberInfo]) -> Result<Vec<u64>> {
        let Some(host) = &self.from else { return Ok(Vec::new()) };
        let parts = Vec::from_iter(members.iter().map(hosts_of));
        let placement = Placement::resolve(host, &parts).await?;
        let placed = members.iter().zip(&parts);
        let leaving = placed.filter(|(_, part)| !part.is_empty() && placement.side(part) != Side::Elsewhere);
        Ok(leaving.map(|(member, _)| member.node).collect())
    }

    fn describe(&self, outcome: &Outcome) -> String {
        match (outcome, &self.from) {
            (Outcome::Moved(drill::Transfer { from, to, downtime_us, .. }), _) => {
                let downtime = Duration::from_micros(*downtime_us);
                format!("node {to} leads in place of node {from}; downtime {downtime:.1?}")
            }
            (Outcome::Unchanged(Some(node)), Some(host)) => {
                format!("node {node} leads, and is not on {host}; nothing changed")
            }
            (Outcome::Unchanged(Some(node)), None) => format!("node {node} leads already; nothing changed"),
            (Outcome::Unchanged(None), _) => "no node leads; nothing changed".to_owned(),
        }
    }
}

fn row(group: &str, outcome: &Outcome) -> Row {
    let (leader, moved) = match outcome {
        Outcome::Unchanged(leader) => (*leader, None),
        Outcome::Moved(moved) => (Some(moved.to), Some(moved)),
    };
    Row(vec![
        ("name", group.into()),
        ("changed", moved.is_some().into()),
        ("leader", leader.into()),
        ("previous", moved.map(|moved| moved.from).into()),
        ("downtime_us", moved.map(|moved| moved.downtime_us).into()),
    ])
}
