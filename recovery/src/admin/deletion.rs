//! Removes the data of a deleted group, and reuses its name.
//!
//! Every transaction is fenced by the tombstone's version, so anyone can resume after a crash, and a late request
//! cannot harm the next group. The ballot is never removed: its version would restart, and old fences would pass again.
//!
//! Only the tombstone records where a deleted group's objects are. Its name therefore cannot be reused until
//! [`release_store`] has marked them as dealt with.

use bytes::Bytes;

use super::error::AdminError;
use super::rules::Change;
use super::transport::{children, refused_path, transact, Transport};
use super::view::{read, GroupView};
use crate::format::level::{Configuration, StoredBallot};
use crate::format::record::{Limits, Uuid};
use crate::genesis::{create_empty_log, first_ballot, first_configuration, genesis_record};
use crate::planted;
use crate::store::Location;
use crate::zk::keeper::{Op, Reason, Refusal};

/// Deletions per transaction. This stays far below ZooKeeper's request size limit.
const BATCH_MAX: usize = 128;

/// Replaces a deleted group by a new one at level 2. `members` ascend.
///
/// Returns `false` if `view` is not, or no longer, that of a deleted group. Read it again: if a reply was lost, it has
/// this `uuid`.
///
/// # Errors
/// If the deleted group's store has not been released, or ZooKeeper refuses or does not answer.
pub async fn reuse_name(
    zk: &impl Transport,
    view: &GroupView,
    uuid: Uuid,
    members: &[u64],
    limits: Limits,
    api: Option<&str>,
    store: Option<&Location>,
) -> Result<bool, AdminError> {
    let genesis = genesis_record(uuid, members, limits.clone(), api);
    replace_deleted(zk, view, uuid, genesis, first_configuration(members, limits, store), 0).await
}

/// As [`reuse_name`], with any genesis, configuration and first term.
pub(crate) async fn replace_deleted(
    zk: &impl Transport,
    view: &GroupView,
    uuid: Uuid,
    genesis: Bytes,
    config: Configuration,
    term: u64,
) -> Result<bool, AdminError> {
    let Some(old) = view.ballot.config.as_ref().filter(|_| view.ballot.is_deleted()) else { return Ok(false) };
    if let Some(url) = view.snapshot_store().filter(|_| !old.is_store_released) {
        let (name, url, cause) = (view.name.clone(), url.to_owned(), "its deletion is unfinished".to_owned());
        return Err(AdminError::ObjectsRemain { name, url, uuid: view.uuid, cause });
    }
    purge(zk, view).await?;
    let paths = view.paths();
    // A node that was down during the deletion still needs its tombstone.
    let config = Configuration { tombstones: old.tombstones.clone(), ..config };
    let mut ops = vec![
        Op::Set { path: paths.ballot(), data: first_ballot(uuid, Some(config), term), version: view.version },
        view.rewrite_genesis(genesis),
        Op::Delete { path: paths.anchor(view.uuid), version: None },
        Op::Create { path: paths.anchor(uuid), data: Bytes::new(), ephemeral: false },
    ];
    ops.extend(create_empty_log(&paths, uuid));
    match transact(zk, &ops).await? {
        Ok(()) => Ok(true),
        Err(Refusal { op: 0, .. }) => Ok(false),
        Err(refusal) => Err(AdminError::Inconsistent { path: refused_path(&ops, refusal) }),
    }
}

/// Writes the tombstone of a group without a leader, unless its ballot has changed since `view`. Read it again.
pub(crate) async fn delete_if_unchanged(zk: &impl Transport, view: &GroupView) -> Result<(), AdminError> {
    set_configuration(zk, view, Change::Delete(view.uuid).apply(view, 0)?).await.map(drop)
}

/// Returns `false` if the ballot has changed since `view`.
async fn set_configuration(zk: &impl Transport, view: &GroupView, config: Configuration) -> Result<bool, AdminError> {
    let data = StoredBallot::new(view.ballot.record.clone(), Some(config)).encode();
    let ops = [Op::Set { path: view.paths().ballot(), data, version: view.version }, view.check_anchor()];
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
        let is_held = view.uuid == uuid && view.snapshot_store().is_some();
        let Some(old) = view.ballot.config.clone().filter(|old| is_held && !old.is_store_released) else {
            return Ok(());
        };
        // The write below fences concurrent purges, which take that as proof that nothing is left.
        purge(zk, &view).await?;
        let config = Configuration { is_store_released: true, ..old };
        if set_configuration(zk, &view, config).await? {
            return Ok(());
        }
    }
}

/// Removes everything of a deleted group but its genesis, ballot and anchor. Nodes need those to find the tombstone.
pub(super) async fn purge(zk: &impl Transport, view: &GroupView) -> Result<(), AdminError> {
    if !view.ballot.is_deleted() {
        return Err(AdminError::Conflict { name: view.name.clone() });
    }
    let paths = view.paths();
    let mut stack = vec![paths.pins(), paths.pointer(), paths.manifests(), paths.chunks(), paths.wals()];
    while let Some(parent) = stack.last() {
        let names = children(zk, parent).await?;
        let mut targets: Vec<_> = names.iter().map(|name| format!("{parent}/{name}")).collect();
        targets.push(parent.clone());
        match delete(zk, view, &targets).await? {
            Progress::Done => drop(stack.pop()),
            Progress::Missing(path) if path == *parent => drop(stack.pop()),
            Progress::HasChildren(path) if path != *parent => stack.push(path),
            // The listing was stale.
            Progress::Missing(_) | Progress::HasChildren(_) => {}
            // The store has been released or the name reused. Both require a complete purge.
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
        let Err(refusal) = transact(zk, &ops).await? else { continue };
        let path = refused_path(&ops, refusal);
        return match (refusal.op, refusal.reason) {
            (0, _) => Ok(Progress::Fenced),
            (1, _) => Err(AdminError::Inconsistent { path }),
            (_, Reason::NotEmpty) => Ok(Progress::HasChildren(path)),
            _ => Ok(Progress::Missing(path)),
        };
    }
    Ok(Progress::Done)
}
