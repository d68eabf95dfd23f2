//! Checks a group's state: whether its replicas agree, why they have failed, and whether it fits its limit.

use bequest_recovery::admin::{self, AdminError, GroupView, MemberInfo};

use super::report::{Check, Finding};
use super::server::Reached;
use crate::ops::monitor::advice::{DIVERGED_REMEDY, STOPPED_REMEDY};
use crate::ops::monitor::inspect::{divergences, failures};

const OVERSIZE_REMEDY: &str = "raise the limit with `bequest group limits`, with a snapshot store if necessary, or \
    delete data while writes still succeed";
const REPORTED_REMEDY: &str = "run it beside a member with a sound state, from which it is rebuilt. If there is none, \
    move its state away and restart it, or keep that state with `bequest group accept ID`. If the replicas have \
    diverged, run `bequest rebuild ID` for it instead";
const RECOVERED_REMEDY: &str = "start any member that is down, whose state may be sound. Otherwise check the data, and \
    keep it with `bequest group accept ID` or restore a backup";

pub(super) async fn check(server: &Reached, view: &GroupView, members: &[MemberInfo]) -> Vec<Finding> {
    let check = |name| Check::new(name).group(&view.name);
    let zk = server.connection.operation();
    let mut findings = Vec::new();
    let notes = admin::notes(&zk, view).await.unwrap_or_else(|error| {
        let remedy = "delete that znode, compare the replicas yourself, and hold the version again if it was held";
        findings.push(match error {
            AdminError::Record { .. } => check("divergence").error(error, remedy),
            _ => check("divergence").failed(error),
        });
        Default::default()
    });
    let remedy =
        if notes.divergence().is_some() { notes.next_step(view.members()) } else { DIVERGED_REMEDY.to_owned() };
    for (index, [low, high]) in divergences(&notes, members) {
        let message = format!("node {low} has diverged from node {high}: first index={index}");
        findings.push(check("divergence").error(message, &remedy));
    }
    let is_served = members.iter().any(|member| member.is_running() && !notes.failures.contains_key(&member.node));
    for (node, cause) in failures(&notes, members) {
        let judge = if is_served { Check::warning } else { Check::error };
        let remedy = if notes.report(node).is_some() { REPORTED_REMEDY } else { STOPPED_REMEDY };
        findings.push(judge(&check("members"), format!("node {node} has failed: {cause}"), remedy));
    }
    for node in view.members().iter().filter(|node| notes.report(**node).is_none()) {
        let index = notes.state_doubt(*node).recovered_from;
        if index > 0 {
            let message = format!("the state of node {node} descends from a snapshot of a corrupt node: index={index}");
            findings.push(check("members").warning(message, RECOVERED_REMEDY));
        }
    }
    if let Some(hold) = notes.version_hold {
        findings.push(check("group_version").ok(format!("an operator has forbidden a rise above version {hold}")));
    }
    // The check `rebirth` reports an unreadable pointer.
    let stored = admin::snapshots(&zk, view).await.unwrap_or_default().into_iter().next();
    let stored = stored.filter(|newest| newest.store.is_none()).and_then(|newest| newest.bytes);
    findings.extend(size(&check("state_size"), view, members, stored.unwrap_or(0)));
    findings
}

/// Returns a finding if the state exceeds its limit.
fn size(check: &Check, view: &GroupView, members: &[MemberInfo], snapshot_bytes: u64) -> Option<Finding> {
    let limits = view.limits();
    let reports = members.iter().filter_map(|member| member.replica.as_ref());
    // The first snapshot of a restored group includes a WAL.
    let stored = snapshot_bytes.saturating_sub(limits.wal_bytes);
    let bytes = reports.filter_map(|report| report.oversize_bytes).fold(stored, u64::max);
    let limit = limits.state_bytes;
    if bytes <= limit {
        return None;
    }
    // A reported size may include free space, so it does not show that snapshots are refused.
    let is_failing =
        members.iter().filter_map(|member| member.replica.as_ref()).any(|it| it.snapshot_problem.is_some());
    let certain_bytes = if is_failing { bytes } else { stored };
    let message = format!("the state exceeds its limit: bytes={bytes} limit={limit}");
    if certain_bytes / 2 > limit && view.snapshot_store().is_none() {
        Some(check.error(message, OVERSIZE_REMEDY))
    } else {
        Some(check.warning(message, OVERSIZE_REMEDY))
    }
}
