//! Verifies that a group can be recovered through every server, by reading it as a node without a disk would.

use bequest_recovery::admin::{self, GroupView};
use bequest_recovery::export::{ExportError, Summary, export, export_fallback};

use super::report::{Check, Finding};
use super::server::Reached;
use super::store;
use crate::ops::store_access::StoreAccess;

const REBUILD: &str = "another server has the data: while all others serve, resynchronize this one as in \
    docs/guides/three-hosts.md#replace-a-disk";
const RESCUE: &str = "keep the nodes and their data directories, rescue the group with `bequest backup --data-dir`, \
    and restore it under a new path";

pub(super) async fn check(servers: &[Reached], view: &GroupView, store_read_bytes: u64) -> Vec<Finding> {
    // A server that lacks the end of the WAL looks consistent by itself. Each read begins with a transaction, so it must
    // include whatever any server has listed before.
    let mut listed = 0;
    let mut unlisted = Vec::new();
    for server in servers {
        let check = Check::new("rebirth").server(&server.server).group(&view.name);
        match admin::last_listed_index(&server.connection.operation(), view).await {
            Ok(index) => listed = listed.max(index),
            Err(error) => unlisted.push(check.unchecked(format!("cannot list the WAL: {error}"), "run this again")),
        }
    }
    // One server at a time, to limit the load on the ensemble.
    let mut reads = Vec::new();
    for server in servers {
        let zk = server.connection.operation();
        reads.push(Box::pin(export(&zk, None::<&StoreAccess>, &view.name, None, &mut |_| Ok(()))).await);
    }
    let is_whole = |read: &Summary| read.fallback.is_none() && read.end.index >= listed;
    let good_copy = reads.iter().position(|read| read.as_ref().is_ok_and(is_whole));
    let mut fallbacks = Vec::new();
    for (server, _) in servers.iter().zip(&reads).filter(|(_, read)| read.as_ref().is_ok_and(is_whole)) {
        fallbacks.extend(Box::pin(check_fallback(server, view)).await);
    }
    // The objects are the same through every server, so they are read once.
    let readable = good_copy.or_else(|| reads.iter().position(Result::is_ok));
    let in_store = match readable {
        Some(server) => Box::pin(store::check(&servers[server], view, store_read_bytes)).await,
        None => Vec::new(),
    };
    let judge = |(server, read): (&Reached, _)| {
        judge(&Check::new("rebirth").server(&server.server).group(&view.name), read, listed, good_copy.is_some())
    };
    servers.iter().zip(reads).map(judge).chain(unlisted).chain(fallbacks).chain(in_store).collect()
}

/// Reads the previous snapshot or manifest, if there is one, and the WAL from there.
async fn check_fallback(server: &Reached, view: &GroupView) -> Option<Finding> {
    let check = Check::new("fallback").server(&server.server).group(&view.name);
    let zk = server.connection.operation();
    if admin::snapshots(&zk, view).await.is_ok_and(|snapshots| snapshots.len() < 2) {
        return None;
    }
    Some(match export_fallback(&zk, None::<&StoreAccess>, &view.name, &mut |_| Ok(())).await {
        Ok(Summary { catalog: Some(_), .. }) => check.ok("verified the previous manifest and the WAL after it"),
        Ok(read) => {
            check.ok(format!("verified the previous snapshot at index {} and the WAL after it", read.base.index))
        }
        Err(ExportError::Corrupt(defect)) => check.warning(
            format!("a rebirth would fail if the newest snapshot were corrupt too: {defect}"),
            "the leader's next snapshot replaces the fallback; until then, keep a recent `bequest backup`",
        ),
        Err(error @ ExportError::Overtaken) => check.unchecked(error, "run this again under less write load"),
        Err(error) => check.failed(error),
    })
}

fn judge(check: &Check, read: Result<Summary, ExportError>, listed: u64, has_good_copy: bool) -> Finding {
    let remedy = |otherwise| if has_good_copy { REBUILD } else { otherwise };
    match read {
        Err(ExportError::Corrupt(defect)) => check.error(format!("a rebirth would fail: {defect}"), remedy(RESCUE)),
        Err(error @ ExportError::Overtaken) => check.unchecked(error, "run this again under less write load"),
        Err(error) => check.failed(error),
        Ok(read) if read.view.is_recreated => check.error(
            "nodes refuse this group, because its znodes were copied or created again",
            "move it with `bequest backup` and `bequest restore` instead",
        ),
        Ok(read) if read.end.index < listed => {
            let message = format!("the WAL ends at index {}, but a server lists index {listed}", read.end.index);
            check.error(format!("a rebirth would lose writes: {message}"), remedy(RESCUE))
        }
        Ok(Summary { fallback: Some(defect), .. }) => check.error(
            format!("the newest snapshot is corrupt, and a rebirth depends on the previous one: {defect}"),
            remedy("run `bequest backup` now, then `bequest drill`: a new leader verifies every chunk of its next snapshot"),
        ),
        Ok(Summary { catalog: Some(catalog), end, .. }) => {
            let manifest = catalog.end().index;
            check.ok(format!("verified the WAL up to index {} and the manifest at index {manifest}", end.index))
        }
        Ok(Summary { base, end, snapshot_bytes, .. }) => {
            let snapshot = match base.index {
                0 => "; there is no snapshot yet".to_owned(),
                index => format!(" and the snapshot at index {index} ({snapshot_bytes} bytes)"),
            };
            check.ok(format!("verified the WAL up to index {}{snapshot}", end.index))
        }
    }
}
