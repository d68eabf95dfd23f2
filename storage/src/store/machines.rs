//! Directories in which state machines keep their own files: `rocksdb/machines/<uuid>.<api>`.
//!
//! They are inside the directory that a corrupt log takes into quarantine, so a state never outlives the identity.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use super::Store;
use crate::directory::{MACHINES, exists, io_error, read_if_there, remove_if_there, sync_directory, write_durably};
use crate::error::StorageError;
use crate::ids::GroupUuid;

/// Returns the directory of the state machine of `group`, and creates it if necessary. `api` becomes part of its name.
pub fn create_dir(store: &Store, group: GroupUuid, api: &str) -> Result<PathBuf, StorageError> {
    let path = root(store).join(format!("{}{api}", prefix(group)));
    fs::create_dir_all(&path).map_err(|error| io_error("create a state machine's directory", &path, error))?;
    Ok(path)
}

/// Returns the API and the path of a group's directory, if it has one.
pub fn find_dir(store: &Store, group: GroupUuid) -> Result<Option<(String, PathBuf)>, StorageError> {
    let root = root(store);
    let prefix = prefix(group);
    if !exists(&root)? {
        return Ok(None);
    }
    let failed = |error| io_error("list the state machines' directories", &root, error);
    let mut found = Vec::new();
    for entry in fs::read_dir(&root).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if let Some(api) = entry.file_name().to_string_lossy().strip_prefix(&prefix) {
            found.push((api.to_owned(), entry.path()));
        }
    }
    // A group has one directory. An operator's copy of it has a longer name, such as `<uuid>.<api>.bak`.
    Ok(found.into_iter().min_by_key(|(api, _)| api.len()))
}

pub(super) fn remove_dir(store: &Store, group: GroupUuid) -> Result<(), StorageError> {
    let Some((_, path)) = find_dir(store, group)? else { return Ok(()) };
    match fs::remove_dir_all(&path).and_then(|()| sync_directory(&root(store))) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", &path, error)),
        _ => Ok(()),
    }
}

/// Returns what [`set_marks`] has last stored for `group`. The file `marks-<uuid>` exists only if it is not empty.
pub fn marks(store: &Store, group: GroupUuid) -> Result<Vec<u8>, StorageError> {
    Ok(read_if_there(&root(store).join(marks_name(group)))?.unwrap_or_default())
}

/// Durably stores a small record beside the log of `group`.
pub fn set_marks(store: &Store, group: GroupUuid, bytes: &[u8]) -> Result<(), StorageError> {
    let root = root(store);
    let name = marks_name(group);
    if bytes.is_empty() {
        return remove_if_there(&root.join(name));
    } else if marks(store, group)? == bytes {
        return Ok(());
    }
    (fs::create_dir_all(&root).and_then(|()| sync_directory(&store.shared.latch.directory().database())))
        .and_then(|()| write_durably(&root, &name, bytes))
        .map_err(|error| io_error("write", &root.join(name), error))
}

fn marks_name(group: GroupUuid) -> String {
    format!("marks-{:032x}", u128::from_be_bytes(group))
}

fn root(store: &Store) -> PathBuf {
    store.shared.latch.directory().database().join(MACHINES)
}

fn prefix(group: GroupUuid) -> String {
    format!("{:032x}.", u128::from_be_bytes(group))
}
