//! `bequest drill`: transfers leadership to a follower and back, and reports the downtime.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bequest::admin::MemberInfo;
use bequest::monitor::Inspection;
use bequest::unstable::{Sizes, inspect_with};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::keys::Keys;
use crate::logging::print;
use crate::nodes::{Nodes, can_take_over, parse};
use crate::options::Drill;
use crate::survivor::{check_group, check_node, check_release};

/// Longer than the timeouts of a transfer's steps together, so that the node's own error arrives.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize, Serialize)]
pub(crate) struct Transfer {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) downtime_us: u64,
    baseline_us: u64,
}

pub(crate) async fn drill(Drill { place, to, format, security }: Drill, keys: &Keys) -> Result<()> {
    let nodes = Nodes { group: &place.group, credentials: keys.client(&security)? };
    let found = inspect_with(&keys.admin(&place.cluster.zk).await?, &place.group, Sizes::Skip).await?;
    let (leader, follower) = nodes.choose(&found, to).await.context("drill refused, nothing was changed")?;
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
    async fn choose<'m>(&self, found: &'m Inspection, to: Option<u64>) -> Result<(&'m MemberInfo, &'m MemberInfo)> {
        let leader = self.ready_leader(&found.members).await?;
        let follower = self.ready_follower(found, &found.members, to, async |_, _| Ok(())).await?;
        Ok((leader, follower))
    }

    pub(crate) async fn ready_leader<'m>(&self, members: &'m [MemberInfo]) -> Result<&'m MemberInfo> {
        let leader = leader_of(members).context("the group has no leader; start its nodes, or see `bequest status`")?;
        let ready = async {
            check_release(leader)?;
            self.probe(leader, "/health").await
        };
        ready.await.with_context(|| format!("the leader, node {}, is not ready", leader.node))?;
        Ok(leader)
    }

    /// Returns a follower among `targets` that the group may rely on, and whose status passes `check`: the node `to`,
    /// if that is given.
    ///
    /// Prefers a follower that could take over at once. Any other is still worth trying, because the leader waits a
    /// while for it, or says why it cannot transfer its leadership.
    pub(crate) async fn ready_follower<'m>(
        &self,
        found: &Inspection,
        targets: &'m [MemberInfo],
        to: Option<u64>,
        check: impl AsyncFn(&MemberInfo, &Value) -> Result<()>,
    ) -> Result<&'m MemberInfo> {
        check_group(found).with_context(|| format!("group {}", self.group))?;
        let mut slow = None;
        let mut causes = Vec::new();
        let mut followers =
            Vec::from_iter(targets.iter().filter(|member| !member.is_leader && to.is_none_or(|to| to == member.node)));
        followers.sort_by_key(|member| std::cmp::Reverse(member.priority));
        for follower in followers {
            if follower.is_copy() {
                causes.push(format!("node {} is a copy, which never leads", follower.node));
                continue;
            }
            let checked = async {
                let status = check_node(self, found, follower).await?;
                check(follower, &status).await.map(|()| status)
            };
            match checked.await {
                Ok(status) if can_take_over(&status, follower.node).is_ok() => return Ok(follower),
                Ok(_) => slow = slow.or(Some(follower)),
                Err(error) => causes.push(format!("node {}: {error:#}", follower.node)),
            }
        }
        if let Some(follower) = slow {
            return Ok(follower);
        }
        if causes.is_empty() {
            causes.push(to.map_or("the group has one member".to_owned(), |to| format!("node {to} is no follower")));
        }
        bail!("no healthy follower: {}; see `bequest status`", causes.join(", "))
    }

    pub(crate) async fn transfer(&self, from: &MemberInfo, to: &MemberInfo) -> Result<Transfer> {
        let body = json!({ "group": self.group, "to": to.node }).to_string().into();
        let response = self.send(from, Method::POST, "/leader/transfer", body, TRANSFER_TIMEOUT).await?;
        parse(&response)
    }
}
