//! Checks that a group keeps serving without some of its nodes.
//!
//! ZooKeeper lists a dead node as live until its session expires, so every node that the group would rely on is asked.

use anyhow::{bail, ensure, Context, Result};
use bequest::admin::MemberInfo;
use bequest::monitor::{Inspection, DIVERGED_REMEDY};
use futures::future::join_all;
use serde_json::Value;

use crate::drill::leader_of;
use crate::nodes::{can_take_over, Nodes};

/// Returns why the nodes in `stopping` must not be stopped now.
pub(super) async fn obstacles(nodes: &Nodes<'_>, found: &Inspection, stopping: &[u64]) -> Vec<String> {
    if found.group.is_restoring {
        return vec!["its restore is unfinished; repeat `bequest restore`".to_owned()];
    }
    if let Some(index) = found.diverged_index {
        return vec![format!("its replicas have diverged: first index={index}; {DIVERGED_REMEDY}")];
    }
    let others = Vec::from_iter(found.members.iter().filter(|member| !stopping.contains(&member.node)));
    if others.is_empty() {
        return vec!["it has no node on another host; add one with `bequest member add`".to_owned()];
    }
    let mut obstacles = Vec::new();
    let mut statuses = Vec::new();
    for (member, status) in others.iter().zip(join_all(others.iter().map(|node| serves(nodes, found, node))).await) {
        match status {
            Ok(status) => statuses.push((member.node, status)),
            Err(error) => obstacles.push(format!("node {} does not serve: {error:#}", member.node)),
        }
    }
    if obstacles.is_empty() {
        if let Err(error) = keeps_a_leader(nodes, found, &statuses).await {
            obstacles.push(format!("{error:#}"));
        }
    }
    obstacles
}

/// Returns the status of a node that serves its clients.
async fn serves(nodes: &Nodes<'_>, found: &Inspection, member: &MemberInfo) -> Result<Value> {
    if let Some((_, cause)) = found.failures.iter().find(|(node, _)| *node == member.node) {
        bail!("it has failed: {cause}");
    }
    if let Some(cause) = member.stopped() {
        bail!("it has stopped: {cause}");
    }
    let status = nodes.status(member).await?;
    let uuid = found.group.uuid.to_string();
    ensure!(status["group_uuid"].as_str().is_none_or(|own| own == uuid), "its address serves another group");
    ensure!(status["stopping"] != true, "it is shutting down");
    let reason = status["reason"].as_str().unwrap_or_default().replace(char::is_control, " ");
    ensure!(status["healthy"] == true, "it reports: {reason}");
    // Unlike the status, this probe fails while the node's port does not admit clients yet.
    nodes.probe(member, "/readyz/serializable_read").await.context("it is not ready for clients")?;
    Ok(status)
}

/// Succeeds if a leader serves, and is one of `others` or could be replaced by one of them at once.
async fn keeps_a_leader(nodes: &Nodes<'_>, found: &Inspection, others: &[(u64, Value)]) -> Result<()> {
    let leader = leader_of(&found.members).context("no node leads; wait for the failover")?;
    let node = leader.node;
    nodes.probe(leader, "/leader").await.with_context(|| format!("node {node} does not confirm that it leads"))?;
    if others.iter().any(|(other, _)| *other == node) {
        return Ok(());
    }
    let seen_by_leader = nodes.status(leader).await.with_context(|| format!("cannot ask the leader, node {node}"))?;
    let mut causes = Vec::new();
    for (other, status) in others {
        // The leader chooses its successor by its own view, which can be older than the follower's.
        match can_take_over(status, *other).and(can_take_over(&seen_by_leader, *other)) {
            Ok(()) => return Ok(()),
            Err(cause) => causes.push(format!("node {other} {cause}")),
        }
    }
    bail!("no other node could take over: {}", causes.join(", "))
}
