//! Decides whether a group may rely on a node. `can-stop` asks that of every node that stays, and `transfer` and `drill`
//! of the next leader.
//!
//! A healthy node serves now. To keep serving, it also needs a sound state, room on its disk, snapshots that trim the
//! WAL, and [a ZooKeeper server](servers) that stays. ZooKeeper lists a dead node as live until its session expires, so
//! the node itself is asked.

pub(crate) mod servers;

use anyhow::{Context, Result, bail, ensure};
use bequest::ReasonCode;
use bequest::admin::AdminError;
use bequest::admin::MemberInfo;
use bequest::limits::LARGE_PROPOSAL_BYTES_MAX;
use bequest::monitor::Inspection;
use bequest::unstable::DIVERGED_REMEDY;
use serde_json::Value;

use crate::nodes::Nodes;

/// Room for the largest command, in the log and in the state. A node exits when its disk is full.
const DISK_FREE_BYTES_MIN: u64 = 2 * LARGE_PROPOSAL_BYTES_MAX as u64;

/// The conditions with which a healthy node can go on alone. Each of the others outranks these, so none is hidden. A
/// code of a later release counts as an obstacle.
const HARMLESS: [ReasonCode; 8] = [
    ReasonCode::Ok,
    ReasonCode::PeerUnreachable,
    ReasonCode::PeerStopped,
    ReasonCode::PeerNotReady,
    ReasonCode::Lagging,
    ReasonCode::RateCapped,
    ReasonCode::Overloaded,
    ReasonCode::StateNearlyFull,
];

/// Succeeds unless the group is in a condition in which it needs all of its nodes.
pub(crate) fn check_group(found: &Inspection) -> Result<()> {
    ensure!(!found.group.is_restoring, "its restore is unfinished; repeat `bequest restore`");
    if let Some(cause) = &found.group.retirement {
        bail!("it is retired: {cause}");
    }
    if let Some(index) = found.diverged_index {
        bail!("its replicas have diverged: first index={index}; {DIVERGED_REMEDY}");
    }
    Ok(())
}

/// Why a node that serves now could not keep doing so.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct AtRisk(anyhow::Error);

/// Returns the status of a node that serves its clients, and can keep doing so.
pub(crate) async fn check_node(nodes: &Nodes<'_>, found: &Inspection, member: &MemberInfo) -> Result<Value> {
    let node = member.node;
    check_release(member)?;
    if let Some(cause) = member.stopped() {
        bail!("it has stopped: {cause}");
    }
    if let Some((_, cause)) = found.failures.iter().find(|(failed, _)| *failed == node) {
        bail!("it has failed: {cause}");
    }
    let status = nodes.status_with(member, "&disk").await?;
    let uuid = found.group.uuid.to_string();
    ensure!(status["group_uuid"].as_str().is_none_or(|own| own == uuid), "its address serves another group");
    ensure!(status["stopping"] != true, "it is shutting down");
    ensure!(status["healthy"] == true, "it reports: {}", status["reason"].as_str().unwrap_or_default());
    // Unlike the status, this probe fails while the node's port does not admit clients yet.
    nodes.probe(member, "/readyz/serializable_read").await.context("it is not ready for clients")?;
    keeps_serving(&status, found.in_doubt.contains(&node), found.group.snapshot_store.is_some()).map_err(AtRisk)?;
    Ok(status)
}

/// Fails if the member runs a release that would get no link to a node of this one.
pub(crate) fn check_release(member: &MemberInfo) -> Result<(), AdminError> {
    if member.is_outdated {
        return Err(AdminError::OlderRelease { node: member.node });
    }
    Ok(())
}

fn keeps_serving(status: &Value, is_in_doubt: bool, has_store: bool) -> Result<()> {
    ensure!(
        !is_in_doubt,
        "its state may be corrupt; wait for its rebuild, or check its data and run `bequest group accept {}`",
        status["node"]
    );
    if let Some(problem) = status["store"]["problem"].as_str() {
        bail!("it cannot use the snapshot store: {problem}");
    }
    ensure!(!has_store || status["store"].is_object(), "it does not use the group's snapshot store yet");
    ensure!(status["divergence"].is_null(), "it has diverged from a peer; {DIVERGED_REMEDY}");
    if let Some(free) = status["disk"]["free_bytes"].as_u64() {
        ensure!(
            free >= DISK_FREE_BYTES_MIN,
            "its disk is full: free_bytes={free} min={DISK_FREE_BYTES_MIN}; free some space"
        );
    }
    let code = status["reason_code"].as_str().unwrap_or_default();
    let reason = status["reason"].as_str().unwrap_or_default();
    ensure!(HARMLESS.iter().any(|harmless| harmless.as_str() == code), "it reports {code}: {reason}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_healthy_node_is_refused_for_whatever_would_stop_it_later() {
        for (field, value, expected) in [
            ("reason_code", json!("ok"), None),
            ("reason_code", json!("peer_unreachable"), None),
            ("reason_code", json!("state_nearly_full"), None),
            ("reason_code", json!("store_unavailable"), Some("it reports store_unavailable: why")),
            ("reason_code", json!("snapshot_failing"), Some("it reports snapshot_failing: why")),
            ("reason_code", json!("snapshot_corrupt"), Some("it reports snapshot_corrupt")),
            ("reason_code", json!("diverged"), Some("it reports diverged")),
            ("reason_code", json!("of_a_later_release"), Some("it reports of_a_later_release")),
            ("store", json!({ "problem": "denied" }), Some("it cannot use the snapshot store: denied")),
            ("store", Value::Null, Some("it does not use the group's snapshot store")),
            ("divergence", json!({ "index": "7" }), Some("it has diverged")),
            ("disk", json!({ "free_bytes": 16 << 20 }), None),
            ("disk", json!({ "free_bytes": 4096 }), Some("its disk is full: free_bytes=4096 min=16777216")),
        ] {
            let mut status = json!({ "reason_code": "ok", "reason": "why", "store": {} });
            status[field] = value;
            let cause = keeps_serving(&status, false, true).err().map(|error| error.to_string());
            assert_eq!(cause.is_some(), expected.is_some(), "{status}: {cause:?}");
            assert!(cause.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{status}");
        }
        let doubted = keeps_serving(&json!({ "node": 2, "reason_code": "ok" }), true, false).expect_err("a doubt");
        assert!(doubted.to_string().ends_with("`bequest group accept 2`"), "{doubted}");
    }
}
