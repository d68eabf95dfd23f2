//! Writes a change into the ballot, at most once.

use bytes::Bytes;

use super::deletion::finish;
use super::error::AdminError;
use super::rules::Change;
use super::transport::{Transport, conflict, get, refused_path};
use super::view::{ATTEMPTS_MAX, GroupView, read, registration, unreadable};
use crate::format::configuration::Configuration;
use crate::format::path;
use crate::format::priority;
use crate::format::record::{self, Ballot, Cluster, Genesis, Registration};
use crate::genesis::create_anchor;
use crate::planted;
use crate::zk::keeper::{Op, Outcome, Request};

/// Applies a change to a group. Returns `false` if it was in force before the call.
///
/// `id` must be a fresh random number. A deletion also removes the group's znodes, or what an earlier call left of
/// them. The caller then removes its objects, if it has a store, and calls [`release_store`](super::release_store).
///
/// # Errors
/// See [`AdminError`].
pub async fn change(zk: &impl Transport, name: &str, change: &Change, id: u64) -> Result<bool, AdminError> {
    change.validate()?;
    let view = read(zk, name).await?;
    let is_needed = !change.is_in_force(&view);
    if is_needed {
        commit(zk, view, change, id).await?;
    }
    if let Change::Delete(uuid) = change {
        finish(zk, name, *uuid).await?;
    }
    Ok(is_needed)
}

/// Repeats the compare-and-set until it wins, but only while no earlier attempt can have won. Otherwise a retry could
/// undo a later change by another administrator.
async fn commit(zk: &impl Transport, mut view: GroupView, change: &Change, id: u64) -> Result<(), AdminError> {
    // Whether an attempt that is based on the current revision has an unknown outcome.
    let mut may_have_won = false;
    let mut refusals = 0;
    loop {
        let ops = transaction(zk, &view, change, change.apply(&view, id)?).await?;
        match zk.request(Request::Multi(ops.clone())).await? {
            Outcome::Ok(_) => return Ok(()),
            Outcome::Unknown(_) => may_have_won = true,
            Outcome::Refused(refusal) => {
                // Losing the ballot to a seal is normal, however often it happens.
                let has_lost_ballot = conflict(&ops, refusal)?.op == 0;
                if !has_lost_ballot {
                    refusals += 1;
                }
                if refusals >= ATTEMPTS_MAX {
                    return Err(AdminError::Inconsistent { path: refused_path(&ops, refusal) });
                }
            }
        }
        let next = read(zk, &view.name).await?;
        let has_won = next.ballot.config.as_ref().is_some_and(|config| config.change_id == id);
        if has_won || change.is_in_force(&next) {
            return Ok(());
        }
        if next.uuid != view.uuid {
            return Err(AdminError::OtherGroup { name: view.name, expected: view.uuid, found: next.uuid });
        }
        match next.ballot.revision().wrapping_sub(view.ballot.revision()) {
            0 => {}
            // The only change since has another id, so every attempt so far has lost.
            1 => may_have_won = false,
            _ if may_have_won => return Err(AdminError::Conflict { name: view.name }),
            _ => {}
        }
        view = next;
    }
}

async fn transaction(
    zk: &impl Transport,
    view: &GroupView,
    change: &Change,
    ballot: Ballot,
) -> Result<Vec<Op>, AdminError> {
    let paths = view.paths();
    if planted!(MembersInUncheckedZnode) && matches!(change, Change::Add(_) | Change::Remove(_)) {
        let voters = ballot.config.unwrap_or_default().members;
        let genesis = Genesis { voters, ..view.genesis.clone() };
        return Ok(vec![view.rewrite_genesis(record::seal(&genesis))]);
    }
    let mut ops = vec![Op::Set { path: paths.ballot(), data: record::seal(&ballot), version: view.version }];
    for node in change.new_readers(view, &ballot) {
        ops.extend(require_support(zk, node, &ballot).await?);
    }
    if change.new_member(view).is_some() {
        // A genesis at version 0 lists every node that has ever been a member. Other nodes need not read the ballot.
        ops.push(view.rewrite_genesis(record::seal(&view.genesis)));
    }
    // Both the check and the creation of the anchor fail if the group has been replaced by one with its own anchor.
    if view.has_anchor {
        ops.push(view.check_anchor());
    } else {
        ops.extend(create_anchor(&paths, view.uuid));
    }
    ops.extend(view.announce());
    Ok(ops)
}

/// Checks that a node can read a group with this ballot, and returns operations that fail if it has registered since.
async fn require_support(zk: &impl Transport, node: u64, ballot: &Ballot) -> Result<Vec<Op>, AdminError> {
    let Some((found, version)) = registration(zk, node).await? else { return create_placeholder(zk, node).await };
    // A stopped node may be started with any release, and its peers refuse an outdated one then.
    if found.is_outdated() && get(zk, &path::live(node)).await?.is_some() {
        return Err(AdminError::OlderRelease { node });
    }
    if ballot.has_priorities() {
        require_priorities(zk, node, &found).await?;
    }
    if found.has_started() && ballot.snapshot_store().is_some() && !found.has_store_client {
        return Err(AdminError::NoStoreClient { node });
    }
    Ok(vec![Op::Check { path: path::node(node), version }])
}

/// Checks that no running member of a new group would be unable to read its priorities.
///
/// # Errors
/// If one would, or a registration cannot be read.
pub async fn check_priorities(zk: &impl Transport, config: &Configuration) -> Result<(), AdminError> {
    if priority::trimmed(&config.priorities, &config.members).is_empty() {
        return Ok(());
    }
    for &node in &config.members {
        if let Some((found, _)) = registration(zk, node).await? {
            require_priorities(zk, node, &found).await?;
        }
    }
    Ok(())
}

async fn require_priorities(zk: &impl Transport, node: u64, found: &Registration) -> Result<(), AdminError> {
    if found.is_at_most_0_1_8() && get(zk, &path::live(node)).await?.is_some() {
        return Err(AdminError::NoPriorities { node });
    }
    Ok(())
}

/// Returns the operations that create the registration of a node that has never been started. ZooKeeper cannot check
/// that a znode is absent, except by creating it. The registration must then stay, because it will have children.
async fn create_placeholder(zk: &impl Transport, node: u64) -> Result<Vec<Op>, AdminError> {
    let create = |path, data| Op::Create { path, data, ephemeral: false };
    if planted!(RegistrationDeleted) {
        return Ok(vec![create(path::node(node), Bytes::new()), Op::Delete { path: path::node(node), version: None }]);
    }
    let (bytes, _) = get(zk, "/").await?.ok_or(AdminError::NoSuchCluster)?;
    let cluster: Cluster = record::open(&bytes, None).map_err(unreadable("/".to_owned()))?;
    Ok(vec![
        create(path::node(node), record::seal(&Registration::placeholder(cluster.uuid))),
        create(path::challenges(node), Bytes::new()),
        create(path::answers(node), Bytes::new()),
    ])
}
