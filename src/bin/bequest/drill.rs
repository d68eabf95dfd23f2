//! `bequest drill`: transfers leadership to a follower and back, and reports the downtime.

use std::time::Duration;

use anyhow::{bail, ensure, Context, Result};
use bequest::admin::{Admin, MemberInfo};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::logging::print;
use crate::nodes::{can_take_over, parse, Nodes};
use crate::options::Drill;

/// Longer than the timeouts of a transfer's steps together, so that the node's own error arrives.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize, Serialize)]
pub(crate) struct Transfer {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) downtime_us: u64,
    baseline_us: u64,
}

pub(crate) async fn drill(Drill { place, to, format, security }: Drill) -> Result<()> {
    let nodes = Nodes { group: &place.group, credentials: security.load()? };
    let members = Admin::connect(&place.cluster.zk).await?.members(&place.group).await?;
    let (leader, follower) = nodes.choose(&members, to).await.context("drill refused, nothing was changed")?;
    let mut transfers = Vec::new();
    for (from, to) in [(leader, follower), (follower, leader)] {
        let transfer = nodes.transfer(from, to).await.with_context(|| match transfers.len() {
            0 => format!("cannot transfer leadership from node {} to node {}", from.node, to.node),
            _ => format!("leadership moved to node {}, but did not return to node {}", from.node, to.node),
        })?;
        if !format.json {
            let [downtime, baseline] = [transfer.downtime_us, transfer.baseline_us].map(Duration::from_micros);
            let (from, to) = (transfer.from, transfer.to);
            print(&format!(
                "node {from} -> node {to}: downtime {downtime:.1?} (a write before it took {baseline:.1?})"
            ));
        }
        transfers.push(transfer);
    }
    let downtime = transfers.iter().map(|transfer| transfer.downtime_us).sum();
    print(&if format.json {
        json!({ "group": place.group, "leader": leader.node, "transfers": transfers, "downtime_us": downtime })
            .to_string()
    } else {
        format!("node {} leads again; total downtime {:.1?}", leader.node, Duration::from_micros(downtime))
    });
    Ok(())
}

/// Returns the holder of the ballot, if ZooKeeper lists it as running.
pub(crate) fn leader_of(members: &[MemberInfo]) -> Option<&MemberInfo> {
    members.iter().find(|member| member.is_leader && member.is_running())
}

impl Nodes<'_> {
    /// Returns the leader and a follower, both of which are healthy and reachable from here.
    async fn choose<'m>(&self, members: &'m [MemberInfo], to: Option<u64>) -> Result<(&'m MemberInfo, &'m MemberInfo)> {
        Ok((self.ready_leader(members).await?, self.ready_follower(members, to).await?))
    }

    pub(crate) async fn ready_leader<'m>(&self, members: &'m [MemberInfo]) -> Result<&'m MemberInfo> {
        let leader = leader_of(members).context("the group has no leader; start its nodes, or see `bequest status`")?;
        self.check(leader).await.with_context(|| format!("the leader, node {}, is not ready", leader.node))?;
        Ok(leader)
    }

    /// Returns a healthy follower: the node `to`, if that is given.
    ///
    /// Prefers a follower that could take over at once. Any other is still worth trying, because the leader waits a
    /// while for it, or says why it cannot transfer its leadership.
    pub(crate) async fn ready_follower<'m>(
        &self,
        members: &'m [MemberInfo],
        to: Option<u64>,
    ) -> Result<&'m MemberInfo> {
        let mut healthy = Vec::new();
        let mut found = Vec::new();
        for follower in members.iter().filter(|member| !member.is_leader && to.is_none_or(|to| to == member.node)) {
            match self.check(follower).await {
                Ok(()) => healthy.push(follower),
                Err(error) => found.push(format!("node {}: {error:#}", follower.node)),
            }
        }
        if let [only] = healthy[..] {
            return Ok(only);
        }
        for &follower in &healthy {
            if self.status(follower).await.is_ok_and(|status| can_take_over(&status, follower.node).is_ok()) {
                return Ok(follower);
            }
        }
        if let Some(first) = healthy.first() {
            return Ok(first);
        }
        if found.is_empty() {
            found.push(to.map_or("the group has one member".to_owned(), |to| format!("node {to} is no follower")));
        }
        bail!("no healthy follower: {}; see `bequest status`", found.join(", "))
    }

    async fn check(&self, member: &MemberInfo) -> Result<()> {
        ensure!(member.is_live, "it is not running");
        if let Some(cause) = member.stopped() {
            bail!("it has stopped: {cause}");
        }
        ensure!(member.level > Some(1), "it runs the first release, which cannot take part");
        self.probe(member, "/health").await
    }

    pub(crate) async fn transfer(&self, from: &MemberInfo, to: &MemberInfo) -> Result<Transfer> {
        let body = json!({ "group": self.group, "to": to.node }).to_string().into();
        let response = self.send(from, Method::POST, "/leader/transfer", body, TRANSFER_TIMEOUT).await?;
        parse(&response)
    }
}
