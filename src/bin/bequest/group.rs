//! `bequest group` and `bequest upgrade`: list, resize, move, compress, retire, delete and upgrade groups.

use anyhow::{Result, bail, ensure};
use bequest::admin::{AdminError, GroupInfo, GroupKind};
use bequest::unstable::{Sizes, inspect_with};

use crate::keys::Keys;
use crate::limits::{self, Snapshots};
use crate::logging::print;
use crate::options::{Api, Cluster, Delete, Format, Group, LimitOptions, MemberChange, Place};
use crate::output::{Row, print_list};
use crate::{all_groups, member, store};

pub(crate) async fn group(command: Group, keys: &Keys) -> Result<()> {
    match command {
        Group::List { cluster, format } => list(cluster, format, keys).await,
        Group::Limits { place, limits } => set_limits(place, limits, keys).await,
        Group::Version { place, hold, release, all_groups: true, api } => {
            versions(place.cluster, api.as_deref(), hold, release, keys).await
        }
        Group::Version { place, hold, release, .. } => version(place, hold, release, keys).await,
        Group::Accept(member) => accept(member, keys).await,
        Group::Kind { kind, force, place } => set_kind(place, kind, force, keys).await,
        Group::Store(options) => store::store(options, keys).await,
        Group::Compress { place, all_groups } => compress(place, all_groups, keys).await,
        Group::Retire(place) => retire(place, keys).await,
        Group::Reinstate { place, force } => reinstate(place, force, keys).await,
        Group::Delete(options) => delete(options, keys).await,
    }
}

pub(crate) async fn upgrade(Place { cluster, group }: Place, keys: &Keys) -> Result<()> {
    print(&if keys.admin(&cluster.zk).await?.upgrade(&group).await? {
        format!("upgraded group {group} to level 2")
    } else {
        format!("group {group} is already at level 2; nothing changed")
    });
    Ok(())
}

async fn list(cluster: Cluster, format: Format, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let mut rows = Vec::new();
    for group in admin.groups().await? {
        let kind = if group.api.is_none() { admin.kind(&group.name).await? } else { None };
        rows.push(row(group, kind));
    }
    print_list("groups", rows.into_iter(), format.json);
    Ok(())
}

/// Names what a group runs: its API label, or else its kind.
pub(crate) fn api_name(label: Option<&str>, kind: Option<GroupKind>) -> &str {
    label.or(kind.map(GroupKind::name)).unwrap_or("unknown")
}

fn row(group: GroupInfo, kind: Option<GroupKind>) -> Row {
    Row(vec![
        ("name", group.name.into()),
        ("level", group.level.into()),
        ("members", group.members.into()),
        ("state_bytes", group.limits.state_bytes.into()),
        ("wal_bytes", group.limits.wal_bytes.into()),
        ("wal_segments", group.limits.wal_segments.into()),
        ("uuid", group.uuid.to_string().into()),
        ("api", api_name(group.api.as_deref(), kind).into()),
        ("snapshot_store", group.snapshot_store.into()),
        ("restoring", group.is_restoring.then_some(true).into()),
        ("retired", group.retirement.is_some().then_some(true).into()),
        ("compressed", group.is_compressed.into()),
    ])
}

async fn set_limits(Place { cluster, group }: Place, options: LimitOptions, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let GroupInfo { limits: old, is_deleted, api, snapshot_store, .. } = admin.group(&group).await?;
    ensure!(!is_deleted, "group was deleted: name={group}");
    let snapshots = Snapshots::of(snapshot_store.as_deref());
    let new = limits::choose(&options, old.clone(), snapshots)?;
    if api.as_deref() == Some(Api::Etcd.name()) {
        limits::check_for_etcd(&new)?;
    }
    print(&if new != old && admin.set_limits(&group, new.clone()).await? {
        format!("changed the limits of group {group} from {}", limits::as_flags(&old))
    } else {
        format!("group {group} has these limits; nothing changed")
    });
    store::report(&admin, &group, snapshot_store.as_deref(), &new).await;
    limits::report_cluster(&admin, &group, snapshots.heap_mib(&new), &options).await;
    if snapshots.heap_mib(&new) < snapshots.heap_mib(&old) {
        print("Lower limits delete no data. Keep the current heap until the group has shrunk to them.");
    }
    Ok(())
}

async fn versions(cluster: Cluster, api: Option<&str>, hold: Option<u32>, release: bool, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let is_change = release || hold.is_some();
    // The rows below name the groups that could not be changed.
    let changed = if is_change { admin.hold_versions(api, hold).await } else { Ok(false) };
    if let Err(error @ (AdminError::NoAnswer { .. } | AdminError::Api { .. })) = changed {
        return Err(error.into());
    }
    let mut names = Vec::new();
    for name in if is_change { admin.group_names().await? } else { all_groups::names(&admin).await? } {
        if api.is_none() || admin.group(&name).await.ok().is_none_or(|group| group.api.as_deref() == api) {
            names.push(name);
        }
    }
    if let Some(api) = api
        && names.is_empty()
    {
        tracing::warn!(api, "no group has this API label yet; check its spelling with `bequest group list`");
    }
    let outcome = match hold {
        Some(_) => "held",
        None if release => "released",
        None => "read",
    };
    let report = async |name: &str| {
        if changed.is_err() {
            admin.hold_version(name, hold).await?;
        }
        let found = inspect_with(&admin, name, Sizes::Skip).await?;
        Ok(Row(vec![("name", name.into()), ("version", found.version().into()), ("hold", found.version_hold.into())]))
    };
    all_groups::run(&names, outcome, false, report).await?;
    changed?;
    Ok(())
}

async fn version(Place { cluster, group }: Place, hold: Option<u32>, release: bool, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    if release || hold.is_some() {
        admin.hold_version(&group, hold).await?;
    }
    let found = inspect_with(&admin, &group, Sizes::Skip).await?;
    let current =
        found.version().map_or("has no running node".to_owned(), |version| format!("is at version {version}"));
    print(&match found.version_hold {
        Some(hold) if found.version() > Some(hold) => {
            format!("group {group} {current} and stays there; the hold at version {hold} does not lower it")
        }
        Some(hold) => format!("group {group} {current}; it does not rise above version {hold}"),
        None => format!("group {group} {current}; it rises once every member supports a higher version"),
    });
    Ok(())
}

async fn set_kind(Place { cluster, group }: Place, kind: Option<GroupKind>, force: bool, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    match kind {
        Some(kind) if force => admin.force_kind(&group, kind).await?,
        Some(kind) => admin.set_kind(&group, kind).await?,
        None => false,
    };
    let GroupInfo { api, is_deleted, .. } = admin.group(&group).await?;
    ensure!(!is_deleted, "group was deleted: name={group}");
    print(&match (api, admin.kind(&group).await?) {
        (Some(api), _) => format!("group {group} has the API label {api}"),
        (None, Some(kind)) => format!("group {group} is of the kind {kind}"),
        (None, None) => format!("the kind of group {group} is unknown; the next join records it"),
    });
    Ok(())
}

async fn compress(Place { cluster, group }: Place, all_groups: bool, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    if all_groups {
        return member::change_all(&admin, "compression is on in", async |name| Ok(admin.compress(name).await?)).await;
    }
    print(&if admin.compress(&group).await? {
        format!("group {group} is now compressed; what it has stored shrinks with its next two snapshots")
    } else {
        format!("group {group} is already compressed; nothing changed")
    });
    Ok(())
}

async fn accept(MemberChange { node, place: Place { cluster, group } }: MemberChange, keys: &Keys) -> Result<()> {
    print(&if keys.admin(&cluster.zk).await?.accept_state(&group, node).await? {
        format!("accepted the state of node {node}; members with another state are now rebuilt from it")
    } else {
        format!("the state of node {node} is not in doubt; nothing changed")
    });
    Ok(())
}

async fn retire(Place { cluster, group }: Place, keys: &Keys) -> Result<()> {
    print(&if keys.admin(&cluster.zk).await?.retire(&group).await? {
        format!("retired group {group}; its data stays, and `bequest group reinstate` lets its nodes serve it again")
    } else {
        format!("group {group} is already retired; nothing changed")
    });
    Ok(())
}

async fn reinstate(Place { cluster, group }: Place, force: bool, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let is_changed = if force { admin.force_reinstate(&group).await? } else { admin.reinstate(&group).await? };
    print(&if is_changed {
        format!(
            "reinstated group {group}; restart its nodes. One whose data directory shows a rollback retires it again, so first move that away"
        )
    } else {
        format!("group {group} is not retired; nothing changed")
    });
    Ok(())
}

/// Deletes a group. The confirmation is its UUID, so that a repeated command cannot delete another group of the same
/// name.
async fn delete(Delete { name, cluster, confirm, keep_objects }: Delete, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let GroupInfo { uuid, members, is_deleted, snapshot_store, .. } = admin.group(&name).await?;
    let objects = snapshot_store.map(|url| format!("{url}/{uuid}"));
    let address = cluster.without_credentials();
    match confirm {
        Some(given) => ensure!(
            given.eq_ignore_ascii_case(&uuid.to_string()),
            "nothing was deleted: {given:?} is not the UUID of group {name} at {address}; check the name and the \
             address, and see `bequest group list`"
        ),
        None if is_deleted => {}
        None => bail!(
            "nothing was deleted: this would permanently erase group {name} at {address}, in ZooKeeper{} and on \
             nodes {members:?}; to do so, add --confirm {uuid}",
            match objects {
                Some(objects) if !keep_objects => format!(", in {objects}"),
                _ => String::new(),
            }
        ),
    }
    let is_changed = if keep_objects {
        admin.delete_group_keeping_objects(&name, uuid).await?
    } else {
        admin.delete_group(&name, uuid).await?
    };
    print(&if is_changed { format!("deleted group {name}") } else { format!("group {name} is already deleted") });
    match objects {
        Some(objects) if keep_objects => {
            print(&format!("Its objects were not removed. Delete {objects} yourself, unless a clone uses them."));
        }
        Some(objects) => print(&format!("No objects remain in {objects}.")),
        None => {}
    }
    Ok(())
}
