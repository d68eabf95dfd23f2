//! Opens the RocksDB of the key-value states, and replaces a corrupt one without touching the logs.

use std::collections::HashSet;
use std::sync::Arc;

use rocksdb::WriteBatch;

use crate::directory::{Directory, Format, Moved};
use crate::error::StorageError;
use crate::identity;
use crate::ids::Identity;
use crate::kv::database::{Database, META, files};
use crate::kv::generation::{groups_with_state, read_generation, read_mark, remove_space, spaces};
use crate::kv::space::Space;
use crate::latch::Latch;
use crate::options::Options;
use crate::record;

/// Opens or creates RocksDB in a directory of `format`. Also returns what was quarantined.
///
/// The directory is in the log-only format from before the first file is moved until the new RocksDB is complete. After
/// a crash in between, the next open quarantines whatever RocksDB files it finds and starts again.
pub(crate) fn open(
    directory: &Arc<Directory>,
    format: Format,
    options: &Options,
) -> Result<(Database, Option<Moved>), StorageError> {
    let reason = match (format, files::condemned(directory)?) {
        (_, Some(reason)) => reason,
        (Format::LogOnly, None) => "its creation or replacement was interrupted".to_owned(),
        (Format::WithDatabase, None) => match Database::open(Latch::new(directory), options, false).and_then(checked) {
            Err(StorageError::Damaged { what, key }) => format!("{what}, key={key}"),
            opened => return Ok((opened?, None)),
        },
    };
    if format == Format::WithDatabase {
        directory.set_format(Format::LogOnly)?;
    }
    let moved = files::move_aside(directory, reason)?;
    // Corruption in a new database means a failing disk. Another attempt would hide that.
    let created = Database::open(Latch::new(directory), options, true)
        .and_then(checked)
        .and_then(|database| directory.set_format(Format::WithDatabase).map(|()| database));
    Ok((created.inspect_err(|_| files::discard(directory))?, moved))
}

/// Durably writes RocksDB's copy of the identity.
pub(crate) fn write_identity(database: &Database, identity: Identity) -> Result<(), StorageError> {
    let mut batch = WriteBatch::default();
    batch.put_cf(&database.family(META)?, identity::KEY, identity::encode(identity));
    database.write(&batch, true)
}

fn checked(database: Database) -> Result<Database, StorageError> {
    // The identity comes first, so that it is in its file before a corrupt state is found.
    reconcile_identity(&database)?;
    check_states(&database)?;
    Ok(database)
}

/// Restores either copy of the identity from the other.
fn reconcile_identity(database: &Database) -> Result<(), StorageError> {
    let directory = database.store_latch.directory();
    let copy = database.get(META, identity::KEY)?.as_deref().map(identity::decode).transpose()?;
    match (identity::read(directory)?, copy) {
        (None, Some(copy)) => identity::write(directory, copy),
        (Some(file), None) => write_identity(database, file),
        (file, copy) if file == copy => Ok(()),
        _ => Err(record::damaged("identity", "the state belongs to another node than the log", identity::KEY)),
    }
}

/// Reads every generation record and mark, to find corruption at startup. Removes the remains of interrupted restores.
fn check_states(database: &Database) -> Result<(), StorageError> {
    let mut live = HashSet::new();
    for group in groups_with_state(database)? {
        if let Some(space) = read_generation(database, group)? {
            // Otherwise a missing live generation would be noticed only when its group starts.
            read_mark(database, space)?;
            live.insert(space);
        }
    }
    for space in spaces(database)?.into_iter().filter(|space| !live.contains(space)) {
        let Space { group, generation } = space;
        tracing::info!(group = hex::encode(group), generation, "removing the remains of an interrupted restore");
        remove_space(database, space)?;
    }
    Ok(())
}
