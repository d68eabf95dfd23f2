//! Checks that the running builds support the versions at which a rebirth would begin.

use std::io;
use std::pin::pin;

use bequest_recovery::admin::{self, GroupView, MemberInfo};
use bequest_recovery::entry::Entry;
use bequest_recovery::export::{ExportError, Part, export, export_fallback, fetch};
use bequest_recovery::pack::Pack;
use bequest_recovery::replay::ReplayPart;
use bytes::Bytes;
use futures::TryStreamExt;

use super::report::{Check, Finding};
use super::server::Reached;
use crate::command::{Command, Control, Payload};
use crate::ops::store_access::StoreAccess;
use crate::ops::store_admin::RETRY_TIME;
use crate::state_machine::preamble::Preamble;
use crate::state_machine::version::FIRST_VERSION;

const REMEDY: &str = "keep the nodes' disks until the leader has replaced its snapshots; `bequest status` shows why it \
    has not. Until then, only a build that supports that version can recover the group";

/// Returns `None`, and reads nothing, while every running build supports the first version.
pub(super) async fn check(server: &Reached, view: &GroupView, members: &[MemberInfo]) -> Option<Finding> {
    let lowest = members.iter().filter_map(|member| Some((member.replica.as_ref()?.version_min, member.node)));
    let (lowest, node) = lowest.max().filter(|(lowest, _)| *lowest > FIRST_VERSION)?;
    let check = Check::new("snapshot_version").group(&view.name);
    let gap = |stored| format!("begins at version {stored}, but node {node} supports only {lowest} and later");
    Some(match stored_versions(server, view).await.as_deref() {
        Ok([Some(newest), ..]) if *newest < lowest => {
            check.error(format!("a rebirth would fail: the stored state {}", gap(newest)), REMEDY)
        }
        Ok([_, Some(older), ..]) if *older < lowest => check.warning(format!("the fallback {}", gap(older)), REMEDY),
        Ok(_) if members.iter().any(|member| member.is_live && member.replica.is_none()) => {
            check.unchecked("a running node does not report the versions that it supports", "read that node's status")
        }
        Ok(found) if !found.contains(&None) => check.ok("every running build supports the stored versions"),
        Ok(_) => check.unchecked("a snapshot does not show its version", "run this again after the next snapshot"),
        Err(error) => check.unchecked(format!("cannot read the snapshots: {error}"), "run this again"),
    })
}

/// Returns the version of each snapshot, newest first. A group without one begins at the start of its log.
async fn stored_versions(server: &Reached, view: &GroupView) -> Result<Vec<Option<u32>>, ExportError> {
    let zk = server.connection.operation();
    let mut versions = Vec::new();
    if let Some((catalog, url)) = admin::catalog(&zk, view).await?.zip(view.snapshot_store()) {
        let store = StoreAccess::new(server.connection.credentials()).with_retry_time(RETRY_TIME);
        let firsts = catalog.snapshots.iter().rev().filter_map(|each| Some((each, each.objects(view.uuid).next()?)));
        let mut packs = pin!(fetch(&store, url, firsts));
        while let Some(fetched) = packs.try_next().await? {
            versions.push(if let Pack::Chunks(chunks) = fetched.pack? {
                chunks.iter().find_map(of_chunk)
            } else {
                None
            });
        }
        return Ok(versions);
    }
    for age in 0..admin::snapshots(&zk, view).await?.len().max(1) {
        let mut version = None;
        let mut has_snapshot = false;
        let mut sink = |part: Part<'_>| {
            match part {
                Part::Start { base, .. } => has_snapshot = base.index > 0,
                Part::Entry(entry) if !has_snapshot => version = of_entry(&entry),
                Part::Chunk(chunk) => version = of_chunk(&chunk),
                Part::Entry(_) | Part::Offloaded(_) => {}
            }
            // Once the version is known, an error ends the download.
            if version.is_some() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            Ok(())
        };
        let read = match age {
            0 => Box::pin(export(&zk, None::<&StoreAccess>, &view.name, None, &mut sink)).await,
            _ => Box::pin(export_fallback(&zk, None::<&StoreAccess>, &view.name, &mut sink)).await,
        };
        if version.is_none() {
            read?;
        }
        versions.push(version);
    }
    Ok(versions)
}

/// Returns the version at which a snapshot begins, if this chunk shows it.
///
/// The first snapshot of a restored group may hold only the log of its source.
fn of_chunk(chunk: &Bytes) -> Option<u32> {
    match ReplayPart::open(chunk).ok()? {
        Some(ReplayPart::Entries(log)) if log.after == 0 => log.entries.iter().find_map(of_entry),
        Some(_) => None,
        None => Preamble::version(chunk),
    }
}

/// Returns the version at which a log begins, if this entry shows it and no earlier one has.
fn of_entry(entry: &Entry) -> Option<u32> {
    if entry.kind != 0 || entry.data.is_empty() {
        return None;
    }
    match Payload::decode(&entry.data).ok()? {
        Payload::Control(Control::RaiseVersion(version)) => Some(version),
        Payload::Command(Command::Plain(_) | Command::InSession(..))
        | Payload::Control(Control::Tick(_))
        | Payload::Part(_) => Some(FIRST_VERSION),
        Payload::Command(_) | Payload::Control(_) => None,
    }
}
