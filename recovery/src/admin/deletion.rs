//! Removes the data of a deleted group, and reuses its name.
//!
//! Every transaction is fenced by the tombstone's version, so anyone can resume after a crash, and a late request
//! cannot harm the next group. The ballot is never removed: its version would restart, and old fences would pass again.
//!
//! The parents of the WALs, chunks, manifests and pins stay too, and the next group's WALs have new names, because
//! ZooKeeper can lose the children of a znode that was deleted and created again.
//!
//! Only the tombstone records where a deleted group's objects are. Its name therefore cannot be reused until
//! [`release_store`] has marked them as dealt with.

use bytes::Bytes;

use super::error::AdminError;
use super::rules::Change;
use super::transport::{Transport, children, get, refused_path, transact};
use super::view::{ATTEMPTS_MAX, GroupView, read};
use crate::format::configuration::Configuration;
use crate::format::entry::Position;
use crate::format::history::Successor;
use crate::format::path::ROOT;
use crate::format::record::{self, Ballot, Uuid};
use crate::genesis::{NewGroup, create_first_wal, create_pointer, first_ballot, first_term};
use crate::planted;
use crate::zk::keeper::{Op, Reason, Refusal};

/// Deletions per transaction. This stays far below ZooKeeper's request size limit.
const BATCH_MAX: usize = 128;

/// Replaces a deleted group by a new one. That inherits the tombstones, and the memory of their epochs.
///
/// Returns `false` if `view` is not, or no longer, that of a deleted group, or the cluster's record has changed. The
/// caller should then read both again: if a reply was lost, the group already has the new UUID.
///
/// # Errors
/// If the deleted group's store has not been released, or ZooKeeper refuses or does not answer.
pub async fn reuse_name(zk: &impl Transport, view: &GroupView, group: &NewGroup) -> Result<bool, AdminError> {
    if !view.ballot.is_deleted() {
        return Ok(false);
    }
    let Some(old) = &view.ballot.config else { return Ok(false) };
    if !old.is_store_released
        && let Some(url) = view.snapshot_store()
    {
        let name = view.name.clone();
        let url = url.to_owned();
        let cause = "its deletion is unfinished".to_owned();
        return Err(AdminError::ObjectsRemain { name, url, uuid: view.uuid, cause });
    }
    let paths = view.paths();
    let uuid = group.uuid;
    let is_restoring = group.config.is_restoring;
    // A node that was down during the deletion still needs its tombstone.
    let tombstones = old.tombstones.clone();
    let config = Configuration { tombstones, earlier_epoch: view.ballot.epoch_max(), ..group.config.clone() };
    // A restore begins its log later. Until then the old term stays, so its epoch is known if the restore is discarded.
    let term = if is_restoring { view.ballot.term } else { first_term(0, view.version) };
    let ballot = first_ballot(uuid, config, term);
    let mut refusals = 0;
    loop {
        purge(zk, view).await?;
        let mut ops = vec![
            Op::Set { path: paths.ballot(), data: record::seal(&ballot), version: view.version },
            view.rewrite_genesis(group.genesis()),
            Op::Delete { path: paths.anchor(view.uuid), version: None },
            create_empty(paths.anchor(uuid)),
            create_pointer(&paths, uuid),
        ];
        for parent in paths.parents() {
            ops.push(require_parent(zk, parent).await?);
        }
        // Only the anchor fences a replica's notes, so a replica can write them after the purge. Creating and deleting
        // the znode makes the transaction fail in that case.
        ops.extend([create_empty(paths.notes()), Op::Delete { path: paths.notes(), version: None }]);
        if !is_restoring {
            ops.extend(create_first_wal(&paths, uuid, &ballot, Position::START));
        }
        ops.extend(group.publish(&view.name));
        match transact(zk, &ops).await? {
            Ok(()) => return Ok(true),
            Err(refusal) if refusal.op == 0 || refused_path(&ops, refusal) == ROOT => return Ok(false),
            Err(_) if refusals < ATTEMPTS_MAX => refusals += 1,
            Err(refusal) => return Err(AdminError::Inconsistent { path: refused_path(&ops, refusal) }),
        }
    }
}

/// Returns an operation that ensures that the parent znode `path` exists, or fails. The parent may be missing, because
/// the purge of release 0.1.5 and earlier deletes it.
async fn require_parent(zk: &impl Transport, path: String) -> Result<Op, AdminError> {
    Ok(match get(zk, &path).await? {
        Some((_, stat)) => Op::Check { path, version: stat.version },
        None => create_empty(path),
    })
}

fn create_empty(path: String) -> Op {
    Op::Create { path, data: Bytes::new(), ephemeral: false }
}

/// Makes a change, unless the ballot has changed since `view`. The caller must read the group again to learn the result.
///
/// # Errors
/// If the group does not allow the change, or ZooKeeper refuses or does not answer.
pub async fn change_if_unchanged(zk: &impl Transport, view: &GroupView, change: &Change) -> Result<(), AdminError> {
    set_ballot(zk, view, &change.apply(view, 0)?).await.map(drop)
}

/// Records the successor of the deleted group `uuid` in its tombstone, unless its name has been reused.
///
/// # Errors
/// If the group has not been deleted, or ZooKeeper refuses or does not answer.
pub async fn name_successor(
    zk: &impl Transport,
    name: &str,
    uuid: Uuid,
    successor: &Successor,
) -> Result<(), AdminError> {
    loop {
        let view = read(zk, name).await?;
        if view.uuid != uuid || view.ballot.successor() == Some(successor) {
            return Ok(());
        }
        // The write below fences concurrent purges, which take that as proof that nothing is left.
        purge(zk, &view).await?;
        let config = Configuration { successor: Some(Box::new(successor.clone())), ..view.configuration() };
        set_ballot(zk, &view, &view.ballot.clone().configured(config)).await?;
    }
}

/// Replaces the ballot. Returns `false` if it has changed since `view`.
async fn set_ballot(zk: &impl Transport, view: &GroupView, ballot: &Ballot) -> Result<bool, AdminError> {
    let data = record::seal(ballot);
    let mut ops = vec![Op::Set { path: view.paths().ballot(), data, version: view.version }, view.check_anchor()];
    ops.extend(view.announce());
    match transact(zk, &ops).await? {
        Ok(()) => Ok(true),
        Err(Refusal { op: 0, .. }) => Ok(false),
        Err(refusal) => Err(AdminError::Inconsistent { path: refused_path(&ops, refusal) }),
    }
}

/// Records that the objects of the deleted group `uuid` have been removed, or are left behind on purpose.
///
/// Does nothing if the group had no store, or its name has been reused.
///
/// # Errors
/// If the group has not been deleted, or ZooKeeper refuses or does not answer.
pub async fn release_store(zk: &impl Transport, name: &str, uuid: Uuid) -> Result<(), AdminError> {
    loop {
        let view = read(zk, name).await?;
        if view.uuid != uuid || view.snapshot_store().is_none() {
            return Ok(());
        }
        let Some(old) = view.ballot.config.clone().filter(|old| !old.is_store_released) else { return Ok(()) };
        // The write below fences concurrent purges, which take that as proof that nothing is left.
        purge(zk, &view).await?;
        let config = Configuration { is_store_released: true, ..old };
        if set_ballot(zk, &view, &view.ballot.clone().configured(config)).await? {
            return Ok(());
        }
    }
}

/// Purges the deleted group `uuid`, unless its name has been reused.
pub(super) async fn finish(zk: &impl Transport, name: &str, uuid: Uuid) -> Result<(), AdminError> {
    let view = read(zk, name).await?;
    if view.uuid != uuid {
        return Ok(());
    }
    purge(zk, &view).await
}

/// Removes a deleted group's data. Nodes need its genesis, ballot and anchor to find the tombstone.
async fn purge(zk: &impl Transport, view: &GroupView) -> Result<(), AdminError> {
    if !view.ballot.is_deleted() {
        return Err(AdminError::Conflict { name: view.name.clone() });
    }
    let paths = view.paths();
    let mut stack = Vec::from_iter(paths.parents().into_iter().chain([paths.pointer()]));
    let kept = if planted!(ParentsDeleted | BallotDeleted) { Vec::new() } else { paths.parents().to_vec() };
    while let Some(parent) = stack.last() {
        let names = children(zk, parent).await?;
        let mut targets: Vec<_> = names.iter().map(|name| format!("{parent}/{name}")).collect();
        let is_kept = kept.contains(parent);
        if !is_kept {
            targets.push(parent.clone());
        }
        let progress = match delete(zk, view, &targets).await? {
            Progress::Done if is_kept => confirm_empty(zk, view, parent).await?,
            progress => progress,
        };
        match progress {
            Progress::Done => {
                stack.pop();
            }
            Progress::Missing(path) if path == *parent => {
                stack.pop();
            }
            Progress::HasChildren(path) if path != *parent => stack.push(path),
            // The listing was stale.
            Progress::Missing(_) | Progress::HasChildren(_) => {}
            // Every write to the ballot of a deleted group requires a complete purge.
            Progress::Fenced => return Ok(()),
        }
    }
    if planted!(BallotDeleted) {
        let rest = [paths.anchor(view.uuid), paths.anchor_parent(), paths.ballot(), paths.genesis().to_owned()];
        delete(zk, view, &rest).await?;
    }
    Ok(())
}

enum Progress {
    Done,
    Missing(String),
    HasChildren(String),
    Fenced,
}

/// Deletes znodes in order, up to the first batch that fails.
async fn delete(zk: &impl Transport, view: &GroupView, targets: &[String]) -> Result<Progress, AdminError> {
    for batch in targets.chunks(BATCH_MAX) {
        let mut ops = vec![view.check_ballot(), view.check_anchor()];
        ops.extend(batch.iter().map(|path| Op::Delete { path: path.clone(), version: None }));
        if let Err(refusal) = transact(zk, &ops).await? {
            return refused(&ops, refusal);
        }
    }
    Ok(Progress::Done)
}

/// Checks that a znode has no children, which a listing from a lagging server cannot show.
///
/// Only a deletion tests that. The last operation contradicts the first, so the transaction is always rolled back.
async fn confirm_empty(zk: &impl Transport, view: &GroupView, path: &str) -> Result<Progress, AdminError> {
    let ops = [
        view.check_ballot(),
        view.check_anchor(),
        Op::Delete { path: path.to_owned(), version: None },
        Op::Check { path: view.paths().ballot(), version: i32::from(view.version == 0) },
    ];
    match transact(zk, &ops).await? {
        Err(Refusal { op: 3, .. }) => Ok(Progress::Done),
        Err(refusal) => refused(&ops, refusal),
        Ok(()) => Err(AdminError::Inconsistent { path: path.to_owned() }),
    }
}

/// Interprets the refusal of a transaction that checks the ballot and the anchor, and then deletes.
fn refused(ops: &[Op], refusal: Refusal) -> Result<Progress, AdminError> {
    let path = refused_path(ops, refusal);
    match (refusal.op, refusal.reason) {
        (0, _) => Ok(Progress::Fenced),
        (1, _) => Err(AdminError::Inconsistent { path }),
        (_, Reason::NotEmpty) => Ok(Progress::HasChildren(path)),
        _ => Ok(Progress::Missing(path)),
    }
}
