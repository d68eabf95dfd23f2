//! Checks a group's members: which of them run, and what they report about their replicas.

use bequest_recovery::admin::{AdminError, MemberInfo};

use super::report::{Check, Diagnosis, Finding};
use crate::ops::monitor::advice::{HELD_BACK_REMEDY, ONLY_COPIES_REMEDY, STOPPED_REMEDY, UNREADY_REMEDY};
use crate::ops::monitor::inspect::{version, version_held_back_by};

pub(super) fn check(group: &str, members: &[MemberInfo]) -> Vec<Finding> {
    let check = |name| Check::new(name).group(group);
    let mut findings = stopped(&check("members"), members);
    findings.extend(running(&check("members"), members));
    for member in members.iter().filter(|member| member.is_outdated) {
        let refusal = AdminError::OlderRelease { node: member.node }.to_string();
        let (cause, remedy) = refusal.split_once("; ").unwrap_or((&refusal, ""));
        findings.push(check("members").error(cause, remedy));
    }
    for member in members.iter().filter(|member| member.is_live) {
        let Some(report) = &member.replica else {
            let message = format!("the report of node {} on its replica is incomplete or unreadable", member.node);
            findings.push(check("members").unchecked(message, "read that node's status"));
            continue;
        };
        if let Some(cause) = &report.unready {
            let (cause, remedy) = cause.split_once("; ").unwrap_or((cause, UNREADY_REMEDY));
            findings.push(
                check("standby").warning(format!("node {} could not serve now: it {cause}", member.node), remedy),
            );
        }
        if let Some(problem) = &report.snapshot_problem {
            let remedy = "fix that cause before the WAL is full and writes stop, or this node must recover";
            findings.push(check("snapshots").error(format!("node {} reports: {problem}", member.node), remedy));
        }
    }
    findings.extend(priorities(&check("priorities"), members));
    findings.extend(group_version(&check("group_version"), members));
    findings
}

/// Adds a warning for each pair of running members that `unlinked` lists in either order.
pub fn add_missing_links(diagnosis: &mut Diagnosis, group: &str, members: &[MemberInfo], unlinked: &[[u64; 2]]) {
    let running = members.iter().filter(|member| member.is_running());
    let running: Vec<_> = running.filter_map(|member| Some((member.node, &member.addresses.as_ref()?.peer))).collect();
    for (position, &(one, one_address)) in running.iter().enumerate() {
        for &(other, other_address) in &running[position + 1..] {
            if unlinked.contains(&[one, other]) || unlinked.contains(&[other, one]) {
                let message = format!("nodes {one} and {other} are running, but have no link to each other");
                let remedy = format!(
                    "check that they can reach each other at {one_address} and {other_address}: the network, the \
                         firewall, --listen, --advertise and peer TLS. Their logs name the cause"
                );
                diagnosis.findings.push(Check::new("links").group(group).warning(message, remedy));
            }
        }
    }
    diagnosis.sort();
}

/// Returns a finding for each stopped replica. They are errors if no replica is left.
fn stopped(check: &Check, members: &[MemberInfo]) -> Vec<Finding> {
    let left = members.iter().filter(|member| member.is_running()).count();
    let candidates_left = members.iter().filter(|member| member.is_running() && !member.is_copy()).count();
    let finding = |member: &MemberInfo| {
        let what = format!("node {} has stopped: {}", member.node, member.stopped()?);
        Some(match left {
            0 => check.error(format!("no replica is running, so no node could take over: {what}"), STOPPED_REMEDY),
            _ if candidates_left <= 1 => check.warning(format!("no node could take over: {what}"), STOPPED_REMEDY),
            _ => check.warning(what, STOPPED_REMEDY),
        })
    };
    members.iter().filter_map(finding).collect()
}

/// Returns `None` if the stopped replicas are all that there is to say.
fn running(check: &Check, members: &[MemberInfo]) -> Option<Finding> {
    let down: Vec<_> = members.iter().filter(|member| !member.is_live).map(|member| member.node).collect();
    let start = "start them with `bequest serve`, or remove retired ones with `bequest member remove`";
    Some(match members.iter().find(|member| member.is_leader && member.is_running()) {
        _ if down.len() == members.len() => check.warning(format!("none of the nodes {down:?} is running"), start),
        None if only_copies_run(members) => {
            check.error("only copies are running, which never lead", ONLY_COPIES_REMEDY)
        }
        None if members.iter().any(MemberInfo::is_running) => {
            check.warning("no running node leads", "if this outlasts a failover, check /status on the nodes")
        }
        _ if !down.is_empty() => check.warning(format!("nodes {down:?} are not running"), start),
        Some(_) if members.len() == 1 => check.warning("no other node can take over", "run `bequest member add`"),
        Some(_) if members.iter().filter(|member| !member.is_copy()).count() == 1 => check.warning(
            "no other node can take over, because copies never lead",
            "run `bequest member add`, or promote a copy with `bequest member priority ID 1`",
        ),
        Some(leader) if members.iter().all(MemberInfo::is_running) => {
            check.ok(format!("all {} nodes are running, and node {} leads", members.len(), leader.node))
        }
        _ => return None,
    })
}

/// Returns whether some members run, but none that may lead.
pub fn only_copies_run(members: &[MemberInfo]) -> bool {
    let mut running = members.iter().filter(|member| member.is_running()).peekable();
    running.peek().is_some() && running.all(MemberInfo::is_copy)
}

/// Compares the leader with the running member of the highest priority. Returns `None` if all priorities are equal.
fn priorities(check: &Check, members: &[MemberInfo]) -> Option<Finding> {
    let running = || members.iter().filter(|member| member.is_running());
    let leader = running().find(|member| member.is_leader)?;
    if members.iter().all(|member| member.priority == leader.priority) {
        return None;
    }
    let preferred = running().filter(|member| member.priority > leader.priority).max_by_key(|member| member.priority);
    Some(match preferred {
        None => check.ok(format!("node {} leads, and no running node has a higher priority", leader.node)),
        Some(MemberInfo { node, .. }) => check.warning(
            format!("node {} leads, although node {node} has a higher priority", leader.node),
            format!(
                "wait until node {node} is ready. After a transfer, or if it keeps failing, that takes up to 10 minutes; \
                 `bequest transfer --to {node}` does not wait"
            ),
        ),
    })
}

/// Returns `None` for a group whose state machine has only one version.
fn group_version(check: &Check, members: &[MemberInfo]) -> Option<Finding> {
    let version = version(members)?;
    let behind = version_held_back_by(members);
    if behind.is_empty() {
        return (version > 1).then(|| check.ok(format!("the group is at version {version}")));
    }
    Some(check.warning(format!("nodes {behind:?} hold the group at version {version}"), HELD_BACK_REMEDY))
}
