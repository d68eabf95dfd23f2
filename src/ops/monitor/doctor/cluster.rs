//! Checks the cluster's znodes: its record, quotas and write access.

use std::collections::BTreeSet;
use std::time::Duration;

use bequest_recovery::admin::{self, GroupView};
use bequest_recovery::keeper::{Op, Reason, Refusal};
use bequest_recovery::path::{GroupPaths, NODES};
use bequest_recovery::record::{self, Cluster};
use bytes::Bytes;
use tokio::time::timeout;

use super::report::{Check, Finding};
use super::server::Reached;
use crate::ops::footprint::Census;
use crate::ops::quota::{self, Budget, Quota};

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const RETRY: &str = "check that ZooKeeper answers, and run this again";

/// Returns the names of the groups that any server lists.
pub(super) async fn group_names(servers: &[Reached], root: &str, findings: &mut Vec<Finding>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut clusters = BTreeSet::new();
    for server in servers {
        let check = Check::new("cluster").server(&server.server);
        match admin::group_names(&server.connection.operation()).await {
            Ok(listed) => names.extend(listed),
            Err(error) => {
                findings.push(check.failed(error));
                continue;
            }
        }
        match server.get(root).await.map(|data| record::open::<Cluster>(&data, None)) {
            Some(Ok(cluster)) => {
                clusters.insert(cluster.uuid);
            }
            Some(Err(error)) => findings.push(check.failed(format!("nodes cannot start: path={root} {error}"))),
            None => findings.push(check.error(format!("cannot read {root}"), "check its ACL and the credentials")),
        }
    }
    if clusters.len() > 1 {
        let message = "the servers hold different clusters at this path";
        findings.push(Check::new("cluster").error(message, "list only the servers of one ensemble"));
    }
    names
}

/// Compares each hard quota with the groups under it. The remedy names the largest of them, or `only`.
pub(super) async fn quotas(server: &Reached, census: &Census, only: Option<&str>) -> Vec<Finding> {
    let zk = &server.connection;
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    let mut groups: Vec<_> = census.groups.iter().filter(|group| only.is_none_or(|only| only == group.name)).collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.peak().bytes));
    for group in groups {
        let check = Check::new("quota").group(&group.name);
        let unreadable = match Quota::find(zk, &group.name).await {
            Ok(Some(quota)) if !seen.contains(&quota.path) => {
                seen.insert(quota.path.clone());
                let budget = Budget::read(zk, quota, &group.name, census).await;
                if !budget.holds(group) {
                    let message = format!("writes can stop: {}", budget.describe(group));
                    findings.push(check.warning(message, budget.remedy(group)));
                } else if budget.unreadable.is_none() {
                    findings.push(check.ok(budget.describe(group)));
                }
                budget.unreadable
            }
            Ok(_) => None,
            Err(cause) => Some(cause),
        };
        if let Some(cause) = unreadable {
            let (message, remedy) = quota::unchecked(group, &cause);
            findings.push(check.unchecked(message, remedy));
        }
    }
    findings
}

/// Tries the writes of a new leader in transactions that cannot succeed.
pub(super) async fn write_access(server: &Reached, view: &GroupView) -> Finding {
    let check = Check::new("write_access").group(&view.name);
    let paths = GroupPaths::new(&view.name);
    let set = |path| Op::Set { path, data: Bytes::new(), version: i32::MIN };
    let create = |parent: String| Op::Create { path: format!("{parent}/doctor"), data: Bytes::new(), ephemeral: false };
    let parents = [NODES.to_owned(), paths.wals(), paths.chunks(), paths.manifests(), paths.pins()];
    for write in [paths.ballot(), paths.pointer()].map(set).into_iter().chain(parents.map(create)) {
        let path = write.path().trim_end_matches("/doctor").to_owned();
        // No znode has two versions, so the write is always rolled back.
        let [first, second] = [0, 1].map(|version| Op::Check { path: paths.ballot(), version });
        let ops = server.connection.below_root(vec![write, first, second]);
        match timeout(TIMEOUT, server.connection.multi(ops)).await {
            Ok(Err(Refusal { op: 0, reason: Reason::NoNode })) => {
                return check.error(format!("{path} is missing"), "restore the group from a backup");
            }
            Ok(Err(Refusal { op: 0, reason })) if !matches!(reason, Reason::BadVersion | Reason::NodeExists) => {
                let message = format!("ZooKeeper would refuse a leader's write: path={path} reason={reason:?}");
                return check
                    .error(message, "use the nodes' credentials; if these are theirs, fix the ACL or the quota");
            }
            Ok(_) => {}
            Err(_) => return check.unchecked("timed out trying a write", RETRY),
        }
    }
    check.ok("these credentials may take the ballot, append and store snapshots")
}

/// Returns a finding if the group's anchor was deleted, or cannot be checked.
///
/// A group at level 1 may have no anchor yet, but one whose anchor was deleted cannot be joined.
pub(super) async fn anchor(server: &Reached, view: &GroupView) -> Option<Finding> {
    let paths = GroupPaths::new(&view.name);
    let parent = paths.anchor_parent();
    let anchor = paths.anchor(view.uuid);
    // A reuse of the group's name removes its anchor too, and changes the ballot.
    let versions = [(paths.ballot(), view.version), (parent.clone(), 0), (anchor.clone(), 0)];
    let checks = versions.map(|(path, version)| Op::Check { path, version });
    let checked = timeout(TIMEOUT, server.connection.multi(server.connection.below_root(checks.into()))).await;
    let Ok(checked) = checked else {
        return Some(Check::new("rebirth").group(&view.name).unchecked("timed out checking the anchor", RETRY));
    };
    let is_anchor_missing = checked == Err(Refusal { op: 2, reason: Reason::NoNode });
    is_anchor_missing.then(|| {
        let message = format!("nodes cannot join: {anchor} is missing");
        let remedy = format!("delete {parent} too");
        Check::new("rebirth").group(&view.name).error(message, format!("{remedy}, and restart the nodes"))
    })
}

/// Reports a group that no node may serve.
pub(super) fn retirement(view: &GroupView) -> Option<Finding> {
    let check = Check::new("retired").group(&view.name);
    let message = format!("no node may serve it: {}", view.ballot.retirement_cause()?);
    if view.ballot.is_rolled_back() && view.ballot.replacement().is_none() {
        return Some(
            check.error(message, "restore ZooKeeper's newer data, or rescue the group from a node's directory"),
        );
    }
    Some(check.warning(message, "delete it once its data is not needed any more, or run `bequest group reinstate`"))
}
