//! Moves a complete backup to its path, unless that would destroy a file which it does not supersede.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bequest_recovery::backup::{FileError, Outlined};
use tempfile::TempPath;

use super::background::{Caller, cancelled};
use super::error::BackupError;
use super::pipe;

/// Renames `temporary`, which names the backup `new`, to `path`.
///
/// Concurrent backups take turns by locking the file that they would replace, so each is compared with its predecessor.
pub(super) fn unless_better(
    new: &File,
    mut temporary: TempPath,
    path: &Path,
    caller: &Caller,
) -> Result<(), BackupError> {
    let unwritable = |cause| BackupError::write(path, cause);
    while !caller.has_left() {
        let old = match File::open(path) {
            Ok(old) => old,
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {
                match temporary.persist_noclobber(path) {
                    Ok(()) => return Ok(()),
                    Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => temporary = failed.path,
                    // The file system has neither an exclusive rename nor links.
                    Err(failed) => return failed.path.persist(path).map_err(|failed| unwritable(failed.error)),
                }
                continue;
            }
            Err(error) => return Err(unreadable(path, &error.into())),
        };
        lock(&old, caller).map_err(unwritable)?;
        let checked = check(&old, new, path, caller);
        if is_at(&old, path).map_err(unwritable)? {
            checked?;
            return temporary.persist(path).map_err(|failed| unwritable(failed.error));
        }
    }
    Err(BackupError::Cancelled)
}

/// Waits for the lock on `file`. Some network file systems have none, and only [`is_at`] then notices another backup.
fn lock(file: &File, caller: &Caller) -> io::Result<()> {
    let shared = file.try_clone()?;
    pipe::detached(caller, move |_| {
        if let Err(fs::TryLockError::WouldBlock) = shared.try_lock() {
            tracing::info!("waiting for another process to unlock the output file");
            shared.lock()?;
        }
        Ok(())
    })
}

fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let opened = file.metadata()?;
    match fs::metadata(path) {
        Ok(found) => Ok((found.dev(), found.ino()) == (opened.dev(), opened.ino())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn check(old: &File, new: &File, path: &Path, caller: &Caller) -> Result<(), BackupError> {
    // `mktemp` makes such a file.
    if old.metadata().is_ok_and(|found| found.len() == 0) {
        return Ok(());
    }
    let mut old = Outlined::read(Cancellable { file: old, caller }).map_err(|cause| unreadable(path, &cause))?;
    let new = Outlined::read(Cancellable { file: new, caller });
    let mut new = new.map_err(|cause| BackupError::write(path, io::Error::other(cause)))?;
    match new.conflict_with(&mut old).map_err(|cause| unreadable(path, &cause))? {
        None => Ok(()),
        Some(conflict) => {
            let cause = format!("{conflict}; the file has {}, and the new backup {}", old.outline(), new.outline());
            Err(BackupError::Exists { path: path.to_owned(), cause })
        }
    }
}

/// A file that cannot be compared may be the only copy of something.
fn unreadable(path: &Path, cause: &FileError) -> BackupError {
    let cause = match cause {
        FileError::NotABackup => "it is not a bequest backup".to_owned(),
        FileError::UnsupportedFormat { found } => format!("a newer release has written it: format={found}"),
        FileError::Io(error) => format!("it cannot be read: {error}"),
        _ => "it is a truncated or corrupt backup".to_owned(),
    };
    BackupError::Exists { path: path.to_owned(), cause }
}

/// A file whose reads fail once the job is cancelled.
struct Cancellable<'a> {
    file: &'a File,
    caller: &'a Caller,
}

impl Read for Cancellable<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.caller.has_left() {
            return Err(cancelled());
        }
        self.file.read(buffer)
    }
}

impl Seek for Cancellable<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
