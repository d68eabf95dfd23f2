//! `bequest member`: adds, removes and lists a group's nodes, and sets their priorities.

use std::cell::Cell;

use anyhow::{Result, ensure};
use bequest::admin::{Admin, AdminError, MemberInfo};
use bequest_recovery::priority::PRIORITY_DEFAULT;
use serde_json::Value;

use crate::all_groups;
use crate::keys::Keys;
use crate::logging::print;
use crate::options::{Format, Member, MemberChange, Place};
use crate::output::{Row, print_list};

pub(crate) async fn member(command: Member, keys: &Keys) -> Result<()> {
    match command {
        Member::Add { change, priority, all_groups } => add(change, priority, all_groups, keys).await,
        Member::Priority { change, priority, all_groups } => set_priority(change, priority, all_groups, keys).await,
        Member::Remove { change, all_groups } => remove(change, all_groups, keys).await,
        Member::List { place, format } => list(place, format, keys).await,
    }
}

async fn add(
    MemberChange { node, place: Place { cluster, group } }: MemberChange,
    priority: Option<u32>,
    all_groups: bool,
    keys: &Keys,
) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let add = async |group: &str| match priority {
        Some(priority) => Ok(admin.add_member_with_priority(group, node, priority).await?),
        None => Ok(admin.add_member(group, node).await?),
    };
    if all_groups {
        return change_all(&admin, &format!("node {node} is a member of"), add).await;
    }
    let was_member = priority.is_some() && admin.members(&group).await?.iter().any(|member| member.node == node);
    let is_changed = add(&group).await?;
    print(&if is_changed && was_member {
        format!("node {node} is already a member of group {group}; changed its priority")
    } else if is_changed {
        format!("added node {node} to group {group}; start it with `bequest serve --node {node}`")
    } else {
        format!("node {node} is already a member of group {group}; nothing changed")
    });
    Ok(())
}

async fn set_priority(
    MemberChange { node, place: Place { cluster, group } }: MemberChange,
    priority: u32,
    all_groups: bool,
    keys: &Keys,
) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    if all_groups {
        let has_group = Cell::new(false);
        let set = async |group: &str| match admin.set_priority(group, node, priority).await {
            Err(AdminError::NotAMember { .. }) => Ok(false),
            result => {
                has_group.set(true);
                Ok(result?)
            }
        };
        change_all(&admin, "finished", set).await?;
        ensure!(has_group.get(), "node {node} is a member of no group; check its ID with `bequest status`");
        return Ok(());
    }
    print(&if admin.set_priority(&group, node, priority).await? {
        format!("node {node} now has the priority {priority} in group {group}")
    } else {
        format!("node {node} has that priority in group {group}; nothing changed")
    });
    Ok(())
}

async fn remove(
    MemberChange { node, place: Place { cluster, group } }: MemberChange,
    all_groups: bool,
    keys: &Keys,
) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    if all_groups {
        let remove = async |group: &str| {
            let is_changed = admin.remove_member(group, node).await?;
            warn_if_unavailable(&admin, group).await;
            Ok(is_changed)
        };
        return change_all(&admin, &format!("node {node} is absent from"), remove).await;
    }
    print(&if admin.remove_member(&group, node).await? {
        format!("removed node {node} from group {group}")
    } else {
        format!("node {node} is not a member of group {group}; nothing changed")
    });
    warn_if_unavailable(&admin, &group).await;
    Ok(())
}

pub(crate) async fn change_all(admin: &Admin, outcome: &str, change: impl AsyncFn(&str) -> Result<bool>) -> Result<()> {
    let report = async |name: &str| Ok(Row(vec![("name", name.into()), ("changed", change(name).await?.into())]));
    all_groups::run(&all_groups::names(admin).await?, outcome, false, report).await
}

/// Warns if no remaining member is running. The removal is already durable, so a failure of this check must not fail
/// the command.
async fn warn_if_unavailable(admin: &Admin, group: &str) {
    if admin
        .members(group)
        .await
        .is_ok_and(|members| !members.iter().any(|member| member.is_running() && !member.is_copy()))
    {
        tracing::warn!(
            group,
            "no remaining member is running that may lead; the group is unavailable until one starts"
        );
    }
}

async fn list(place: Place, format: Format, keys: &Keys) -> Result<()> {
    let members = keys.admin(&place.cluster.zk).await?.members(&place.group).await?;
    print_list("members", members.into_iter().map(row), format.json);
    Ok(())
}

pub(crate) fn row(member: MemberInfo) -> Row {
    let replica = member.replica.as_ref();
    let (client, peer) = member.addresses.map(|addresses| (addresses.client, addresses.peer)).unzip();
    let mut row = Row(vec![
        ("node", member.node.into()),
        ("leader", member.is_leader.into()),
        ("live", member.is_live.into()),
        ("level", member.level.into()),
        ("client", client.into()),
        ("peer", peer.into()),
    ]);
    let reported: [(_, Value); 5] = [
        ("priority", (member.priority != PRIORITY_DEFAULT).then_some(member.priority).into()),
        ("version_max", replica.map(|report| report.version_max).filter(|highest| *highest > 1).into()),
        ("diverged_index", replica.and_then(|report| report.diverged_index).map(|index| index.to_string()).into()),
        ("diverged_peer", replica.and_then(|report| report.diverged_peer).into()),
        ("stopped", replica.and_then(|report| report.stopped.as_deref()).into()),
    ];
    row.extend(reported.into_iter().filter(|(_, value)| !value.is_null()));
    row
}
