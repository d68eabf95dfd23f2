//! Creates a group from an existing state, by writing that as a backup and restoring it.

use std::io::BufWriter;

use bequest_recovery::admin::{self, AdminError};
use bequest_recovery::backup::{FileWriter, Metadata, RestoreError};
use bequest_recovery::epoch::epoch_of;
use bequest_storage::SyncingWriter;
use bytes::Bytes;
use prost::Message;
use tempfile::NamedTempFile;

use super::background::{self, Observer, Reporter, Stage};
use super::error::BackupError;
use super::pipe::in_scratch;
use super::progress_log::ProgressLog;
use super::restore::RestoreJob;
use crate::ops::admin::Admin;
use crate::ops::bootstrap::{Bootstrapped, NewGroup};
use crate::ops::group_builder::GroupBuilder;
use crate::state_machine::preamble::{Header, write_preamble};
use crate::state_machine::traits::{MachineError, StateMachine};

/// Versions the hash that a group stores of its first state. No hash of another version matches it.
const STATE_HASH_CONTEXT: &str = "bequest create_from 2";

/// Creates a group whose first state is that of `machine`, and returns once ZooKeeper or the store has all of it.
///
/// The state must be at the highest version that `machine` supports, and must not belong to a group. It is only read.
/// The nodes then start with empty states, and restore it. The progress is logged every five seconds.
///
/// The snapshot passes through a file in [`std::env::temp_dir`]. The group begins in epoch 1, like a
/// [restored](RestoreJob) one, or above the epoch of a deleted group of its name.
///
/// If the call is interrupted, repeat it: it replaces what an unfinished call has left. If the earlier call had
/// finished, it returns [`Bootstrapped::AlreadyThere`], provided that the settings and the state are the same. The
/// state is the same if its snapshot has the same bytes. A [`Typed`](crate::Typed) state may also differ in the order of
/// a `HashMap` or `HashSet`, unless release 0.1.3 or earlier created the group. In any other case the call fails with
/// [`RestoreError::Exists`]. To make your own snapshots compare equal, write them in a fixed order and without timestamps.
///
/// # Errors
/// [`BackupError::State`], or as for [`Admin::create`] and [`RestoreJob::run`]. An existing group is never overwritten.
pub async fn create_from(
    admin: &Admin,
    group: GroupBuilder,
    machine: impl StateMachine,
) -> Result<Bootstrapped, BackupError> {
    let metadata = NewGroup::new(&group)?.into_metadata();
    let log = ProgressLog::new(&metadata.name, "creating the group from a state");
    log.during(Box::pin(create(admin, &group, metadata, machine, &log))).await
}

async fn create(
    admin: &Admin,
    group: &GroupBuilder,
    metadata: Metadata,
    mut machine: impl StateMachine,
    log: &ProgressLog,
) -> Result<Bootstrapped, BackupError> {
    let epoch = match admin::read(&admin.connection.operation(), &metadata.name).await {
        Ok(view) if view.ballot.is_deleted() || view.ballot.is_restoring() => view.ballot.epoch_max() + 1,
        Ok(view) => epoch_of(view.ballot.term).max(1),
        // The restore reports any other cause than a missing group.
        Err(_) => 1,
    };
    let store = metadata.snapshot_store.clone();
    let (file, state) = background::run(Observer::new(log.observer()), move |mut reporter| {
        write(&mut machine, &metadata, &mut reporter).map_err(|error| BackupError::State { cause: error.to_string() })
    })
    .await?;
    loop {
        let mut job = RestoreJob::new(file.path(), epoch);
        if let Some(url) = &store {
            job = job.snapshot_store(url);
        }
        job = job.compression(group.wants_compression).on_progress(log.observer());
        job.state = state.clone();
        match job.run(admin).await {
            Ok((restored, _)) if restored.was_complete => return Ok(Bootstrapped::AlreadyThere),
            // The restore deletes an unfinished attempt only in ZooKeeper.
            Err(BackupError::Restore(RestoreError::Admin(AdminError::ObjectsRemain { name, uuid, .. }))) => {
                admin.delete_group(&name, uuid).await.map_err(|error| BackupError::Restore(error.into()))?;
            }
            result => return result.map(|_| Bootstrapped::Created),
        }
    }
}

/// Returns the file, and a hash of the state, its version and the group's settings.
fn write(
    machine: &mut dyn StateMachine,
    group: &Metadata,
    job: &mut Reporter,
) -> Result<(NamedTempFile, Bytes), MachineError> {
    let applied = machine.recover()?.applied;
    if applied > 0 {
        let remedy = "copy that group with `bequest backup` and `bequest restore`";
        return Err(MachineError::new(format!("it belongs to a group: applied={applied}; {remedy}")));
    }
    let limit = group.limits.state_bytes;
    let reported = machine.state_size_bytes();
    let unwritable = |error| MachineError::new(in_scratch(error).to_string());
    let file = NamedTempFile::with_prefix("bequest-state-").map_err(unwritable)?;
    let mut writer = FileWriter::new(BufWriter::new(SyncingWriter::new(file.as_file())), 1).map_err(unwritable)?;
    // The reported size may include free space, and a snapshot has some overhead, so both must exceed the limit.
    let mut add = |chunk: Bytes| match reported.unwrap_or(u64::MAX).min(writer.bytes() + chunk.len() as u64) {
        bytes if bytes > limit => Err(MachineError::new(format!(
            "it is too large: bytes={bytes} or more, limit={limit}; raise the state limit, or use a snapshot store"
        ))),
        _ => writer.chunk(&chunk).map(|()| writer.bytes()).map_err(unwritable),
    };
    let version = *machine.supported_versions().end();
    write_preamble(Header { applied: 1, state_limit: None, time_nanos: None, version }, &[], &mut |chunk| {
        add(chunk).map(drop)
    })?;
    let snapshot = machine.snapshot()?;
    let mut written = blake3::Hasher::new();
    let content_hash = snapshot.content_hash();
    snapshot.write_to(&mut |chunk| {
        written.update(&chunk);
        job.report(Stage::Writing, add(chunk)?, None).map_err(unwritable)
    })?;
    writer.finish(group).map_err(unwritable)?;
    Ok((file, state_hash(content_hash.unwrap_or_else(|| written.finalize().into()), version, group)))
}

fn state_hash(content: [u8; 32], version: u32, group: &Metadata) -> Bytes {
    let mut hasher = blake3::Hasher::new_derive_key(STATE_HASH_CONTEXT);
    hasher.update(&content).update(&version.to_le_bytes()).update(&group.encode_to_vec());
    Bytes::copy_from_slice(&hasher.finalize().as_bytes()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_state_hash_still_matches() {
        let group = Metadata { name: "kv".to_owned(), ..Metadata::default() };
        assert_eq!(state_hash([7; 32], 3, &group), include_bytes!("fixtures/state-hash-2.bin")[..]);
    }
}
