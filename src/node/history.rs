//! Runs a [`SessionAudit`] over the local log, the snapshots, and the log in a snapshot store.
//!
//! Entries that are in none of them are replayed from the WAL, and the event loop audits them as they arrive.

use std::ops::Range;
use std::time::Duration;

use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::compression::open_chunk;
use bequest_recovery::export::{ObjectStore, fetch};
use bequest_recovery::keeper::{Outcome, Reply, Request};
use bequest_recovery::pack::Pack;
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Ballot, Manifest, Pointer, Uuid};
use bequest_recovery::replay::ReplayPart;
use bequest_recovery::store;
use bequest_storage::Store;
use bytes::Bytes;
use futures::StreamExt;

use super::error::JoinError;
use crate::driver::requester::Requester;
use crate::driver::runtime;
use crate::error::GroupError;
use crate::ops::store_access::StoreAccess;
use crate::replica::LocalGroup;
use crate::security::Credentials;
use crate::state_machine::audit::SessionAudit;
use crate::state_machine::preamble::Preamble;
use crate::state_machine::sessions::SessionTable;

const PAGE_BYTES: u64 = 4 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A leader may delete a snapshot while it is being read, so a failed read starts again from the pointer.
const SNAPSHOT_ATTEMPTS: usize = 3;

pub(super) async fn audit_local_log(audit: &SessionAudit, store: &Store, log: &LocalGroup) -> Result<(), JoinError> {
    let mut next = audit.indexes().start.max(log.entries.base().index + 1);
    let end = audit.indexes().end.min(log.entries.last().index + 1);
    let audit = audit.clone();
    let store = store.clone();
    let group = log.uuid.0;
    let scan = runtime::spawn_blocking(move || {
        while next < end {
            let page = store.entries(group, next, end, PAGE_BYTES);
            for entry in page.map_err(|error| GroupError::Failed { message: error.to_string() })? {
                audit.check_entry(entry.index, entry.kind.into(), &entry.data)?;
                next = entry.index + 1;
            }
        }
        Ok(())
    });
    scan.await.map_err(|error| JoinError::Thread { message: error.to_string() })?
}

pub(super) async fn audit_snapshots(
    audit: &SessionAudit,
    requester: &Requester,
    credentials: &Credentials,
    name: &str,
    group: Uuid,
    log: Option<&LocalGroup>,
) -> Result<(), JoinError> {
    let in_local_log = log.map_or(0..0, |log| log.entries.base().index + 1..log.entries.last().index + 1);
    let snapshots = Snapshots {
        requester,
        paths: GroupPaths::new(name),
        group,
        in_local_log,
        store: StoreAccess::new(credentials),
    };
    for _ in 0..SNAPSHOT_ATTEMPTS {
        if Box::pin(snapshots.audit(audit)).await? {
            return Ok(());
        }
    }
    // A corrupt snapshot or an unreachable store must not lock out the replica that can do without it.
    tracing::warn!(group = name, "cannot read a snapshot to verify the state machine's client sessions");
    Ok(())
}

struct Snapshots<'a> {
    requester: &'a Requester,
    paths: GroupPaths,
    group: Uuid,
    /// These entries have been audited already.
    in_local_log: Range<u64>,
    store: StoreAccess,
}

impl Snapshots<'_> {
    /// Audits every readable snapshot, and returns whether all were readable.
    async fn audit(&self, audit: &SessionAudit) -> Result<bool, GroupError> {
        let pointer = self.get(self.paths.pointer()).await;
        let Some(Ok(Pointer { newest, previous, .. })) = pointer.map(|bytes| record::open(&bytes, Some(self.group)))
        else {
            return Ok(false);
        };
        let mut are_all_readable = true;
        let mut has_catalog = false;
        for name in [newest, previous].into_iter().flatten() {
            let stored = self.get(self.paths.manifest(name.index, name.term)).await;
            let is_readable = match stored.and_then(|bytes| record::open::<Manifest>(&bytes, Some(self.group)).ok()) {
                Some(manifest) => match manifest.catalog() {
                    None => check(audit, self.sessions_in_zookeeper(manifest).await)?,
                    // Consecutive catalogs share nearly all their objects.
                    Some(_) if has_catalog => true,
                    Some(catalog) => {
                        has_catalog = true;
                        self.audit_catalog(audit, &catalog).await?
                    }
                },
                None => false,
            };
            if !is_readable {
                are_all_readable = false;
            }
        }
        Ok(are_all_readable)
    }

    /// Reads a snapshot only as far as its session table. Returns `None` if the table cannot be read.
    async fn sessions_in_zookeeper(&self, manifest: Manifest) -> Option<SessionTable> {
        let mut preamble = Preamble::Header;
        for chunk in manifest.chunks {
            let stored = self.get(self.paths.chunk(&chunk.hash)).await?;
            if let Some(table) = read_sessions(&mut preamble, &open_chunk(&stored, &chunk)?)? {
                return Some(table);
            }
        }
        None
    }

    /// Audits the snapshots and the log in a snapshot store, and returns whether all that was needed was readable.
    async fn audit_catalog(&self, audit: &SessionAudit, catalog: &Catalog) -> Result<bool, GroupError> {
        let ballot = self.get(self.paths.ballot()).await;
        let ballot = ballot.and_then(|bytes| record::open::<Ballot>(&bytes, Some(self.group)).ok());
        let Some(url) = ballot.as_ref().and_then(Ballot::snapshot_store) else { return Ok(false) };
        for snapshot in &catalog.snapshots {
            if !check(audit, self.sessions_in_store(url, snapshot).await)? {
                return Ok(false);
            }
        }
        // The last snapshot that the state includes shows what the entries before it did.
        let claimed = audit.indexes();
        let shown = catalog.snapshots.iter().map(|snapshot| snapshot.end.index).rfind(|index| *index < claimed.end);
        let first = claimed.start.max(shown.map_or(0, |index| index + 1));
        let is_needed = |log: &&Extent| {
            let start = first.max(log.after + 1);
            let end = claimed.end.min(log.end.index + 1);
            if start >= end {
                return false;
            }
            let is_audited = self.in_local_log.contains(&start) && self.in_local_log.contains(&(end - 1));
            !is_audited
        };
        let mut objects = Vec::new();
        for log in catalog.logs.iter().filter(is_needed) {
            objects.extend(log.objects(self.group).map(|name| (log, name)));
        }
        let mut packs = fetch(&self.store, url, objects.into_iter()).boxed();
        while let Some(fetched) = packs.next().await {
            let Ok(Ok(Pack::Log(log))) = fetched.map(|fetched| fetched.pack) else { return Ok(false) };
            for entry in &log.entries {
                audit.check_entry(entry.index, entry.kind, &entry.data)?;
            }
        }
        Ok(true)
    }

    async fn sessions_in_store(&self, url: &str, snapshot: &Extent) -> Option<SessionTable> {
        let mut preamble = Preamble::Header;
        for name in snapshot.objects(self.group) {
            let reply = self.store.request(url, store::Request::Get(name)).await.ok()?;
            let store::Reply::Pack(Pack::Chunks(chunks)) = reply else { return None };
            for chunk in chunks {
                if let Some(table) = read_sessions(&mut preamble, &chunk)? {
                    return Some(table);
                }
            }
        }
        None
    }

    async fn get(&self, path: String) -> Option<Bytes> {
        loop {
            match self.requester.request(Request::Get { path: path.clone(), watch: false }).await {
                Outcome::Ok(Reply::Data(Some((data, _)))) => return Some(data),
                Outcome::Unknown(_) => runtime::sleep(RETRY_INTERVAL).await,
                Outcome::Ok(_) | Outcome::Refused(_) => return None,
            }
        }
    }
}

/// Audits a snapshot's session table, and returns whether the table was readable.
fn check(audit: &SessionAudit, table: Option<SessionTable>) -> Result<bool, GroupError> {
    let Some(table) = table else { return Ok(false) };
    audit.check_snapshot(&table)?;
    Ok(true)
}

/// Takes a snapshot's next chunk, and returns its sessions once they are complete. Returns `Some(None)` while they need
/// more chunks, and `None` if the snapshot is corrupt.
fn read_sessions(preamble: &mut Preamble, chunk: &Bytes) -> Option<Option<SessionTable>> {
    // A restored group starts without sessions.
    if matches!(preamble, Preamble::Header) && ReplayPart::open(chunk).ok()?.is_some() {
        return Some(Some(SessionTable::default()));
    }
    preamble.read(chunk).ok()?;
    match preamble {
        Preamble::Done { header, rows } => SessionTable::from_rows(rows, header.applied).ok().map(Some),
        _ => Some(None),
    }
}
