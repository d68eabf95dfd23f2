//! Creates a group from an existing state, by writing that as a backup and restoring it.

use std::io::BufWriter;

use bequest_recovery::admin::{self, AdminError};
use bequest_recovery::backup::{FileWriter, Metadata, RestoreError};
use bequest_recovery::epoch::epoch_of;
use bytes::Bytes;
use prost::Message;
use tempfile::NamedTempFile;

use super::background::{self, Observer, Reporter, Stage};
use super::error::BackupError;
use super::pipe::in_scratch;
use super::restore::RestoreJob;
use crate::ops::admin::Admin;
use crate::ops::bootstrap::{Bootstrapped, NewGroup};
use crate::ops::group_builder::GroupBuilder;
use crate::state_machine::preamble::{write_preamble, Header};
use crate::state_machine::traits::{MachineError, StateMachine};

/// Creates a group whose first state is that of `machine`, and returns once ZooKeeper or the store has all of it.
///
/// The state must be at the highest version that `machine` supports, and must not belong to a group. It is only read.
/// The nodes then start with empty states, and restore it.
///
/// The snapshot passes through a file in [`std::env::temp_dir`]. The group begins in epoch 1, like a
/// [restored](RestoreJob) one, or above the epoch of a deleted group of its name.
///
/// If the call is interrupted, repeat it: it replaces what an unfinished call has left. If the earlier call had
/// finished, it returns [`Bootstrapped::AlreadyThere`], provided that the snapshot has the same bytes in any order.
///
/// # Errors
/// [`BackupError::State`], or as for [`Admin::create`] and [`RestoreJob::run`]. An existing group is never overwritten.
pub async fn create_from(
    admin: &Admin,
    group: GroupBuilder,
    mut machine: impl StateMachine,
) -> Result<Bootstrapped, BackupError> {
    let metadata = NewGroup::new(&group)?.into_metadata()?;
    let epoch = match admin::read(&admin.connection.operation(), &metadata.name).await {
        Ok(view) if view.ballot.is_deleted() || view.ballot.is_restoring() => epoch_of(view.ballot.term) + 1,
        Ok(view) => epoch_of(view.ballot.term).max(1),
        // The restore reports any other cause than a missing group.
        Err(_) => 1,
    };
    let store = metadata.snapshot_store.clone();
    let (file, state) = background::run(Observer::default(), move |mut reporter| {
        write(&mut machine, &metadata, &mut reporter).map_err(|error| BackupError::State { cause: error.to_string() })
    })
    .await?;
    loop {
        let mut job = store.iter().fold(RestoreJob::new(file.path(), epoch), RestoreJob::snapshot_store);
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

/// Returns the file, and a fingerprint that does not depend on the order in which a hash map is written.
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
    let (limit, reported) = (group.limits.state_bytes, machine.state_size_bytes());
    let unwritable = |error| MachineError::new(in_scratch(error).to_string());
    let file = NamedTempFile::with_prefix("bequest-state-").map_err(unwritable)?;
    let mut writer = FileWriter::new(BufWriter::new(file.as_file()), 1).map_err(unwritable)?;
    let mut add = |chunk: Bytes| match reported.unwrap_or(writer.bytes() + chunk.len() as u64) {
        bytes if bytes > limit => Err(MachineError::new(format!(
            "it is too large: bytes={bytes} or more, limit={limit}; raise the state limit, or use a snapshot store"
        ))),
        _ => writer.chunk(&chunk).and_then(|()| job.report(Stage::Writing, writer.bytes(), None)).map_err(unwritable),
    };
    let version = *machine.supported_versions().end();
    write_preamble(Header { applied: 1, state_limit: None, time_nanos: None, version }, &[], &mut add)?;
    let (mut counts, mut checksum_bytes, mut last) = ([0u64; 256], None, Bytes::new());
    machine.snapshot()?.write_to(&mut |chunk| {
        chunk.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
        // A snapshot of files ends with a checksum, which depends on the order.
        checksum_bytes.get_or_insert(if chunk.starts_with(b"bqfiles") { 8 } else { 0 });
        last = chunk.clone();
        add(chunk)
    })?;
    last.iter().rev().take(checksum_bytes.unwrap_or(0)).for_each(|byte| counts[usize::from(*byte)] -= 1);
    writer.finish(group).map_err(unwritable)?;
    let mut hasher = blake3::Hasher::new();
    hasher.update(counts.map(u64::to_le_bytes).as_flattened()).update(&version.to_le_bytes());
    Ok((file, Bytes::copy_from_slice(&hasher.update(&group.encode_to_vec()).finalize().as_bytes()[..16])))
}
