//! Makes a backup of a running etcd cluster.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::time::Duration;

use bequest_etcd::client::{self, Client, Streaming};
use bequest_etcd::proto::event::EventType;
use bequest_etcd::proto::{
    Event, LeaseTimeToLiveRequest, RangeRequest, ResponseHeader, SnapshotRequest, SnapshotResponse, WatchCreateRequest,
    path,
};
use bequest_recovery::admin::AdminError;
use bequest_recovery::backup::EtcdSource;
use bequest_recovery::path::valid_group_name;
use bequest_storage::SyncingWriter;

use super::background::{self, Observer, Progress, Reporter, Stage};
use super::convert::Conversion;
use super::error::BackupError;
use super::info::BackupInfo;
use super::output::Output;
use crate::backup::RestoreError;
use crate::driver::runtime::timeout;

/// How long etcd may send nothing of its snapshot.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A compaction can hide the last events, which then never arrive.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes the keys and leases of a running etcd cluster to a backup of a group with etcd's API. Requires the `etcd`
/// feature.
///
/// The backup is made from a snapshot of one member, so writes and compactions do not disturb it. It contains every
/// write that was acknowledged before it began, but no history, users or roles. The snapshot is kept in a temporary
/// file beside the output. Memory grows by about 100 bytes for each key.
///
/// The group is named `kv`, and has the members 1 and 2 and the [default limits](crate::limits::default_limits). With more than
/// 256 MiB of keys, it has [those for a snapshot store](crate::limits::default_limits_with_store).
#[derive(Debug)]
#[must_use]
pub struct ImportJob {
    client: Client,
    output: PathBuf,
    name: Option<String>,
    overwrites: bool,
    observer: Observer,
}

impl ImportJob {
    /// Prepares a backup to the file `output`. If etcd has authentication enabled, `client` needs the role `root`.
    pub fn new(client: Client, output: impl Into<PathBuf>) -> Self {
        Self { client, output: output.into(), name: None, overwrites: false, observer: Observer::default() }
    }

    /// Sets the group's name.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Replaces the output file whatever it holds, like [`BackupJob::overwrite`](super::BackupJob::overwrite). By default,
    /// an import replaces an earlier one from the same etcd cluster.
    pub fn overwrite(self, overwrites: bool) -> Self {
        Self { overwrites, ..self }
    }

    /// Calls `observe` frequently, on the job's thread.
    pub fn on_progress(self, observe: impl FnMut(Progress) + Send + 'static) -> Self {
        Self { observer: Observer::new(observe), ..self }
    }

    /// Makes the backup.
    ///
    /// # Errors
    /// [`BackupError::Import`], [`BackupError::Exists`] or [`BackupError::Write`], or [`BackupError::Restore`] if no group
    /// can have the name.
    pub async fn run(self) -> Result<BackupInfo, BackupError> {
        let Self { client, output: path, name, overwrites, observer } = self;
        if let Some(name) = name.clone().filter(|name| !valid_group_name(name)) {
            return Err(BackupError::Restore(RestoreError::Admin(AdminError::Name { name })));
        }
        background::run(observer, move |mut reporter| {
            let caller = reporter.caller();
            let output = Output::create(&path, &caller)?.overwrite(overwrites);
            let unusable = |cause: io::Error| match cause.kind() {
                ErrorKind::InvalidData => BackupError::Import { cause: cause.to_string() },
                _ => output.error(cause),
            };
            let ResponseHeader { cluster_id, revision: acknowledged, .. } = caller.block_on(header(&client))??;
            let mut saved = caller.block_on(download(&client, &output, &mut reporter))??;
            // The snapshot is usable even if etcd has just stopped, or the login has expired.
            let downloaded = caller.block_on(header(&client))?.ok();
            let mut conversion = Conversion::new(&mut saved, &mut reporter).map_err(unusable)?;
            conversion.metadata.name = name.unwrap_or(conversion.metadata.name);
            let source = EtcdSource { cluster: cluster_id, revision: conversion.revision() };
            let writer = output.start(conversion.index).map_err(unusable)?.imported(source);
            let mut imported = conversion.write(writer, |cause| cause, &mut reporter).map_err(unusable)?;
            if imported.revision < acknowledged {
                let behind = format!("the member is behind: revision={} expected={acknowledged}", imported.revision);
                return Err(interrupted(&behind));
            }
            let converted = caller.block_on(header(&client))?.ok();
            imported.may_miss_revisions = converted.is_none();
            let latest = converted.or(downloaded).map_or(0, |header| header.revision);
            imported.missed_revisions = latest.saturating_sub(imported.revision).try_into().unwrap_or(0);
            if imported.missed_revisions > 0 {
                match caller.block_on(timeout(SEARCH_TIMEOUT, find_write(&client, imported.revision, latest)))? {
                    Ok(Ok(is_found)) => imported.has_missed_writes = is_found,
                    _ => imported.may_miss_revisions = true,
                }
            }
            let info =
                BackupInfo::new(conversion.metadata, conversion.marks, conversion.index, output.commit(&caller)?);
            Ok(BackupInfo { imported: Some(imported), ..info })
        })
        .await
    }
}

/// Returns the cluster's ID and revision. The read is linearizable, so the member that answers has caught up with it.
async fn header(client: &Client) -> Result<ResponseHeader, BackupError> {
    let request = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    Ok(client.call(request).await.map_err(refused)?.header.unwrap_or_default())
}

/// Returns whether a client has written after `copied`, up to `latest`. The end of a lease also makes a revision.
async fn find_write(client: &Client, copied: i64, latest: i64) -> Result<bool, client::Error> {
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..WatchCreateRequest::default() };
    let mut watch = client.watch(WatchCreateRequest { start_revision: copied + 1, prev_kv: true, ..all }).await?;
    loop {
        let events = watch.next().await?;
        let deleted_with = |event: &Event| match event.r#type() {
            EventType::Delete => event.prev_kv.as_ref().map_or(0, |kv| kv.lease),
            EventType::Put => 0,
        };
        for id in BTreeSet::from_iter(events.iter().map(deleted_with)) {
            if id == 0 || client.call(LeaseTimeToLiveRequest { id, keys: false }).await?.ttl >= 0 {
                return Ok(true);
            }
        }
        if events.iter().filter_map(|event| event.kv.as_ref()).any(|kv| kv.mod_revision >= latest) {
            return Ok(false);
        }
    }
}

async fn download(client: &Client, output: &Output, reporter: &mut Reporter) -> Result<File, BackupError> {
    let mut file = SyncingWriter::new(tempfile::tempfile_in(output.directory()).map_err(|cause| output.error(cause))?);
    let mut bytes = 0;
    let request = futures::stream::iter([SnapshotRequest::default()]);
    let mut parts: Streaming<SnapshotResponse> = client.stream(path::SNAPSHOT, request).await.map_err(refused)?;
    loop {
        let part = tokio::time::timeout(SILENCE_MAX, parts.message()).await;
        let part = part.map_err(|_| interrupted(&format!("no data for {SILENCE_MAX:?}")))?;
        let Some(part) = part.map_err(|status| interrupted(status.message()))? else { return Ok(file.into_inner()) };
        bytes += part.blob.len() as u64;
        let written = file.write_all(&part.blob).and_then(|()| reporter.report(Stage::Downloading, bytes, None));
        written.map_err(|cause| output.error(cause))?;
    }
}

fn refused(error: client::Error) -> BackupError {
    failed(error.to_string())
}

fn interrupted(cause: &str) -> BackupError {
    failed(format!("the snapshot failed: {cause}; try again, or with another endpoint"))
}

fn failed(cause: String) -> BackupError {
    // etcd's versions give these refusals different codes.
    if ["permission denied", "user name is empty", "user name not found"].iter().any(|text| cause.contains(text)) {
        let cause = "permission denied; log in as a user with the role root (--user), or use its certificate (--cert)";
        return BackupError::Import { cause: cause.to_owned() };
    }
    BackupError::Import { cause }
}
