//! Checks that a group keeps serving without some of its nodes.

use anyhow::{Context, Result, bail, ensure};
use bequest::ReasonCode;
use bequest::monitor::Inspection;
use futures::future::join_all;
use serde_json::Value;

use crate::drill::leader_of;
use crate::nodes::{Nodes, can_take_over};
use crate::survivor::{AtRisk, check_group, check_node};

/// Returns why the nodes in `stopping` must not be stopped now.
pub(super) async fn obstacles(nodes: &Nodes<'_>, found: &Inspection, stopping: &[u64]) -> Vec<String> {
    if let Err(error) = check_group(found) {
        return vec![error.to_string()];
    }
    let others = Vec::from_iter(found.members.iter().filter(|member| !stopping.contains(&member.node)));
    if others.is_empty() {
        return vec!["it has no node on another host; add one with `bequest member add`".to_owned()];
    }
    // The group needs no copy to keep serving, and none could take over.
    let (copies, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|member| member.is_copy());
    if others.is_empty() {
        let copies = Vec::from_iter(copies.iter().map(|member| member.node));
        return vec![format!(
            "only the copies {copies:?} would remain, which never lead; promote one with `bequest member priority ID 1`"
        )];
    }
    let mut obstacles = Vec::new();
    let mut statuses = Vec::new();
    for (member, status) in others.iter().zip(join_all(others.iter().map(|node| check_node(nodes, found, node))).await)
    {
        match status {
            Ok(status) => statuses.push((member.node, status)),
            Err(error) => {
                let verdict = if error.is::<AtRisk>() { "could not keep serving" } else { "does not serve" };
                obstacles.push(format!("node {} {verdict}: {error:#}", member.node));
            }
        }
    }
    if obstacles.is_empty()
        && let Err(error) = keeps_a_leader(nodes, found, &statuses).await
    {
        obstacles.push(format!("{error:#}"));
    }
    obstacles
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
    // Only a leader takes snapshots, so no follower can show that it would do better.
    let code = &seen_by_leader["reason_code"];
    ensure!(
        [ReasonCode::SnapshotFailing, ReasonCode::SnapshotCorrupt].iter().all(|fault| code != fault.as_str()),
        "its next leader may get the same problem as node {node}: {}; wait for the repair or for a takeover",
        seen_by_leader["reason"].as_str().unwrap_or_default()
    );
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
