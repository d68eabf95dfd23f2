//! Finds out which kind of state machine a group without an API label runs, and lets an operator set it.

use std::time::Duration;

use bequest_recovery::admin::{self, AdminError, GroupView, Transport, Walk};
use bequest_recovery::catalog::Extent;
use bequest_recovery::export::ObjectStore;
use bequest_recovery::kind::{GroupKind, KindRecord};
use bequest_recovery::pack::Pack;
use bequest_recovery::record::SnapshotName;
use bequest_recovery::store::{Reply, Request};

use super::admin::Admin;
use super::store_access::StoreAccess;
use crate::driver::runtime;
use crate::security::Credentials;
use crate::state_machine::kind::{Evidence, Sample, kind_of};

/// This many commands decide by majority, if nothing proves the kind.
const COMMANDS_MAX: usize = 100;
/// An unreachable store must not lock out a replica that can do without it.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of a group's data is examined.
#[derive(Clone, Copy)]
pub(crate) enum Depth<'a> {
    /// The first command, unless the WAL has been trimmed. That is enough to confirm a record.
    FirstCommand,
    /// A snapshot and the WAL, as far as they are in ZooKeeper.
    ZooKeeper,
    /// Also a snapshot in the store.
    Store(&'a Credentials),
}

/// Reads a group's data until it shows the kind.
///
/// # Errors
/// Only if ZooKeeper does not answer. Whoever needs a corrupt or forbidden znode reports it, or has it repaired.
pub(crate) async fn examine(zk: &impl Transport, view: &GroupView, depth: Depth<'_>) -> Result<Evidence, AdminError> {
    match Box::pin(read_evidence(zk, view, depth)).await {
        Err(error @ AdminError::NoAnswer { .. }) => Err(error),
        evidence => Ok(evidence.unwrap_or(Evidence::Unreadable)),
    }
}

async fn read_evidence(zk: &impl Transport, view: &GroupView, depth: Depth<'_>) -> Result<Evidence, AdminError> {
    let before = admin::pointer(zk, view).await?;
    if matches!(depth, Depth::FirstCommand) {
        let is_trimmed = before.previous.is_some();
        return if is_trimmed { Ok(Evidence::Unreadable) } else { examine_wal(zk, view, 1).await };
    }
    let mut in_snapshot = Evidence::Empty;
    for name in [before.newest, before.previous].into_iter().flatten() {
        in_snapshot = examine_snapshot(zk, view, name, depth).await?;
        if in_snapshot != Evidence::Unreadable || view.snapshot_store().is_some() {
            break;
        }
    }
    if in_snapshot.kind().is_some() {
        return Ok(in_snapshot);
    }
    let in_wal = examine_wal(zk, view, COMMANDS_MAX).await?;
    if in_snapshot == Evidence::Empty && admin::pointer(zk, view).await? == before {
        return Ok(in_wal);
    }
    // The group's first commands may have been trimmed.
    Ok(in_wal.kind().map_or(Evidence::Unreadable, Evidence::Suggests))
}

async fn examine_wal(zk: &impl Transport, view: &GroupView, commands_max: usize) -> Result<Evidence, AdminError> {
    let mut sample = Sample::new(commands_max);
    let walk = admin::walk_wal(zk, view, |entry| sample.entry(entry)).await?;
    Ok(match sample.evidence() {
        Evidence::Empty if walk != Walk::Done => Evidence::Unreadable,
        evidence => evidence,
    })
}

async fn examine_snapshot(
    zk: &impl Transport,
    view: &GroupView,
    name: SnapshotName,
    depth: Depth<'_>,
) -> Result<Evidence, AdminError> {
    let mut sample = Sample::new(COMMANDS_MAX);
    let walk = admin::walk_snapshot(zk, view, name, |chunk| sample.chunk(&chunk)).await?;
    let is_read = match (walk, depth) {
        (Walk::InStore(snapshot), Depth::Store(credentials)) => {
            let read = Box::pin(read_objects(view, snapshot, credentials, &mut sample));
            runtime::timeout(STORE_TIMEOUT, read).await.unwrap_or(false)
        }
        _ => walk == Walk::Done,
    };
    if !is_read {
        return Ok(Evidence::Unreadable);
    }
    sample.end_snapshot();
    Ok(match sample.evidence() {
        // The store may also have commands that the WAL no longer has.
        Evidence::Empty if walk != Walk::Done => Evidence::Unreadable,
        evidence => evidence,
    })
}

/// Returns whether the sample has got all the chunks that it wanted.
async fn read_objects(view: &GroupView, snapshot: Extent, credentials: &Credentials, sample: &mut Sample) -> bool {
    let Some(url) = view.snapshot_store() else { return false };
    let store = StoreAccess::new(credentials);
    for name in snapshot.objects(view.uuid) {
        let Ok(Reply::Pack(Pack::Chunks(chunks))) = store.request(url, Request::Get(name)).await else { return false };
        if chunks.iter().try_for_each(|chunk| sample.chunk(chunk)).is_break() {
            break;
        }
    }
    true
}

/// Returns the kind of a group, unless it has an API label or ZooKeeper has nothing that shows the kind.
pub(super) async fn find(zk: &impl Transport, view: &GroupView) -> Result<Option<GroupKind>, AdminError> {
    let (record, evidence) = record_and_evidence(zk, view).await?;
    Ok(kind_of(record, evidence))
}

/// Like [`find`], but without a guess. A restore records this kind, and so refuses the other.
pub(super) async fn find_certain(zk: &impl Transport, view: &GroupView) -> Result<Option<GroupKind>, AdminError> {
    let (record, evidence) = record_and_evidence(zk, view).await?;
    Ok(kind_of(record, evidence.certain()))
}

async fn record_and_evidence(
    zk: &impl Transport,
    view: &GroupView,
) -> Result<(Option<KindRecord>, Evidence), AdminError> {
    if view.genesis.api.is_some() {
        return Ok((None, Evidence::Empty));
    }
    let record = admin::stored_kind(zk, view).await?.record;
    let depth = if record.is_some() { Depth::FirstCommand } else { Depth::ZooKeeper };
    Ok((record, examine(zk, view, depth).await?))
}

/// Whether a change of the kind heeds the group's data and its running members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Checked,
    Forced,
}

pub(super) async fn set(admin: &Admin, name: &str, kind: GroupKind, change: Change) -> Result<bool, AdminError> {
    let zk = admin.connection.operation();
    let new = KindRecord { kind, is_chosen: true };
    let mut has_tried = false;
    loop {
        let view = admin::read(&zk, name).await?;
        if let Some(api) = view.genesis.api {
            return Err(AdminError::Labelled { name: view.name, api });
        }
        let old = admin::stored_kind(&zk, &view).await?;
        if old.record == Some(new) {
            return Ok(has_tried);
        }
        if change == Change::Checked {
            check_change(admin, &view, old.record, kind).await?;
        }
        if admin::replace_kind(&zk, &view, old, new).await? {
            return Ok(true);
        }
        has_tried = true;
    }
}

async fn check_change(
    admin: &Admin,
    view: &GroupView,
    old: Option<KindRecord>,
    kind: GroupKind,
) -> Result<(), AdminError> {
    let zk = admin.connection.operation();
    let name = view.name.clone();
    if old.is_some_and(|old| old.kind != kind) {
        let members = admin::members(&zk, &name).await?;
        let nodes = Vec::from_iter(members.iter().filter(|member| member.is_running()).map(|member| member.node));
        if !nodes.is_empty() {
            return Err(AdminError::MembersRunning { name, nodes });
        }
    }
    let evidence = examine(&zk, view, Depth::Store(admin.connection.credentials())).await?;
    // The shape of commands counts against an operator only if a join has recorded the same kind.
    let is_confirmed = old.is_some_and(|old| Some(old.kind) == evidence.kind());
    let evidence = if is_confirmed { evidence } else { evidence.certain() };
    match evidence.kind() {
        Some(found) if found != kind => Err(AdminError::OtherKind { name, given: kind, found }),
        _ => Ok(()),
    }
}
