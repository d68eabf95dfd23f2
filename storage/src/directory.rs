//! The data directory: its lock, its format, and the quarantine of corrupt files.
//!
//! ```text
//! lock                     held by the process that uses the directory
//! format                   "bequest-storage format=4 crc=..."; written after what it describes
//! rocksdb/                 RocksDB's files (format 4 only)
//! rocksdb/raft/            the groups' logs, with the records that detect a ZooKeeper rollback (`log/files.rs`)
//! rocksdb/machines/        files of other state machines, one directory per group (`store/machines.rs`)
//! rocksdb/node-identity    cluster and node (`identity.rs`)
//! rocksdb/condemned-state  a reason for the next open to quarantine RocksDB's files
//! condemned                a reason for the next open to quarantine all of rocksdb/
//! diverged/                backups of diverged states; never deleted by the program
//! served/                  for each name, the last group that the node has joined; it outlives rocksdb/
//! damaged-<n>/             quarantined files and the reason; never deleted by the program
//! old-*/                   what an operator has renamed rocksdb/ to, which empties the directory
//! ```
//!
//! Quarantined files stay inside the directory, which may be a mount point or have a read-only parent.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::error::StorageError;

pub(crate) const LOCK_FILE: &str = "lock";
pub(crate) const FORMAT_FILE: &str = "format";
pub(crate) const DATABASE: &str = "rocksdb";
pub(crate) const LOG: &str = "raft";
pub(crate) const MACHINES: &str = "machines";
pub(crate) const CONDEMNED_FILE: &str = "condemned";
const DAMAGED_PREFIX: &str = "damaged-";
const OLD_PREFIX: &str = "old-";
pub(crate) const IDENTITY_FILE: &str = "node-identity";
const PRIVATE: u32 = 0o700;
const OTHERS: u32 = 0o007;

/// The formats that this version reads. Lower numbers were never released and are quarantined.
///
/// A new format must carry over the identity and the rollback records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Logs and a complete RocksDB.
    WithDatabase = 4,
    /// Logs only; any RocksDB files are invalid. It needs its own number because version 0.1.0 quarantines the logs of
    /// a format 4 directory that has no RocksDB.
    LogOnly = 5,
}

/// What [`Directory::inspect`] found.
pub(crate) enum Contents {
    Usable(Format),
    /// Empty or corrupt, for this reason.
    Unusable(String),
}

/// A locked data directory.
pub(crate) struct Directory {
    path: PathBuf,
    lock: File,
    condemning: Mutex<()>,
}

/// Quarantined files.
pub(crate) struct Moved {
    pub(crate) to: PathBuf,
    pub(crate) reason: String,
}

impl Directory {
    /// Locks `path`, creating it if necessary, and makes it private.
    pub(crate) fn lock(path: &Path) -> Result<Self, StorageError> {
        // The target of a link is not created, because it may be on a volume that is not mounted.
        if path.is_symlink() {
            fs::metadata(path).map_err(|error| io_error("follow the link to the data directory", path, error))?;
        }
        fs::create_dir_all(path).map_err(|error| io_error("create the data directory", path, error))?;
        if !exists(&path.join(FORMAT_FILE))? {
            // Check before creating the lock file, so that a foreign directory is left untouched.
            refuse_foreign(path)?;
        }
        let directory = Self { path: path.to_owned(), lock: take_lock(path)?, condemning: Mutex::default() };
        directory.make_private();
        Ok(directory)
    }

    /// Closes the directory if every user may enter it. A narrower mode is the operator's choice, and stays.
    ///
    /// Only the owner can change a mode, and some file systems have none. A mount point often belongs to root, so the
    /// directory that holds the data is closed as well.
    fn make_private(&self) {
        for path in [self.path.clone(), self.database()] {
            if fs::metadata(&path).is_ok_and(|found| found.mode() & OTHERS != 0) {
                let _ = fs::set_permissions(&path, fs::Permissions::from_mode(PRIVATE));
            }
        }
    }

    /// Reads the format. Changes nothing.
    pub(crate) fn inspect(&self) -> Result<Contents, StorageError> {
        let marker = read_if_there(&self.path.join(FORMAT_FILE))?;
        let condemned = read_if_there(&self.path.join(CONDEMNED_FILE))?;
        let max = Format::LogOnly as u32;
        let reason = match (marker.as_deref().map(parse_marker), condemned) {
            (Some(Marker::Format(found)), _) if found > max => {
                return Err(StorageError::UnsupportedFormat { found, max });
            }
            (None, _) => "its creation was interrupted, or its format file is missing".to_owned(),
            (Some(Marker::Damaged), _) => "its format file is corrupt".to_owned(),
            (_, Some(reason)) => String::from_utf8_lossy(&reason).into_owned(),
            (Some(Marker::Format(found)), _) => {
                match [Format::WithDatabase, Format::LogOnly].into_iter().find(|format| *format as u32 == found) {
                    Some(format) if exists(&self.log())? => return Ok(Contents::Usable(format)),
                    Some(_) => "its log is missing".to_owned(),
                    None => format!("it is in format {found}, which this version does not read any more"),
                }
            }
        };
        Ok(Contents::Unusable(reason))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of RocksDB's files.
    pub(crate) fn database(&self) -> PathBuf {
        self.path.join(DATABASE)
    }

    /// The directory of the groups' logs.
    pub(crate) fn log(&self) -> PathBuf {
        self.database().join(LOG)
    }

    /// Declares the files of `format` complete: from now on, a missing one is corruption.
    pub(crate) fn set_format(&self, format: Format) -> Result<(), StorageError> {
        self.make_private();
        let body = format!("bequest-storage format={}", format as u32);
        let text = format!("{body} crc={:08x}\n", crc32c::crc32c(body.as_bytes()));
        write_durably(&self.path, FORMAT_FILE, text.as_bytes())
            .map_err(|error| io_error("write the format file", &self.path.join(FORMAT_FILE), error))
    }

    /// Quarantines logs, identity and RocksDB. Returns `None` if there were none.
    pub(crate) fn move_aside(&self, reason: &str) -> Result<Option<Moved>, StorageError> {
        // Without the format file, the next open finishes an interrupted move.
        remove_if_there(&self.path.join(FORMAT_FILE))?;
        let database = self.database();
        let moved = if exists(&database)? {
            let to = self.free_name()?;
            fs::rename(&database, &to).map_err(|error| io_error("move corrupt data aside", &database, error))?;
            tracing::error!(to = %to.display(), reason, "local data is corrupt and was moved aside");
            // The reason is only for the operator.
            let _ = fs::write(to.join("reason"), format!("{reason}\n"));
            Some(Moved { to, reason: reason.to_owned() })
        } else {
            None
        };
        remove_if_there(&self.path.join(CONDEMNED_FILE))?;
        sync_directory(&self.path).map_err(|error| io_error("sync the data directory", &self.path, error))?;
        Ok(moved)
    }

    /// Makes the next open quarantine everything.
    pub(crate) fn condemn(&self, reason: &str) {
        self.mark(&self.path, CONDEMNED_FILE, reason);
    }

    /// Leaves `reason` in a file for the next open. Best effort: the disk has just failed.
    pub(crate) fn mark(&self, dir: &Path, name: &str, reason: &str) {
        if let Err(error) = self.write_mark(dir, name, reason) {
            tracing::error!(%error, reason, "cannot mark the local data as corrupt");
        }
    }

    fn write_mark(&self, dir: &Path, name: &str, reason: &str) -> io::Result<()> {
        // Several threads may find the corruption at once.
        let _one = self.condemning.lock().unwrap_or_else(PoisonError::into_inner);
        write_durably(dir, name, reason.as_bytes())
    }

    /// Fails if the directory's path no longer leads to the files in use.
    pub(crate) fn check_in_place(&self) -> Result<(), StorageError> {
        let vanished = || StorageError::Vanished { dir: self.path.clone() };
        let held = self.lock.metadata().map_err(|_| vanished())?;
        let named = fs::metadata(self.path.join(LOCK_FILE)).map_err(|_| vanished())?;
        if (held.dev(), held.ino()) == (named.dev(), named.ino()) { Ok(()) } else { Err(vanished()) }
    }

    /// An unused name for a quarantine directory.
    pub(crate) fn free_name(&self) -> Result<PathBuf, StorageError> {
        for number in 1..u32::MAX {
            let name = self.path.join(format!("{DAMAGED_PREFIX}{number}"));
            if !exists(&name)? {
                return Ok(name);
            }
        }
        Err(io_error("find a free name", &self.path, ErrorKind::AlreadyExists.into()))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that was just started still has a copy of it.
        let _ = rustix::fs::flock(&self.lock, rustix::fs::FlockOperation::Unlock);
    }
}

enum Marker {
    Format(u32),
    Damaged,
}

fn parse_marker(bytes: &[u8]) -> Marker {
    let parse = || {
        let (body, crc) = std::str::from_utf8(bytes).ok()?.trim_end().rsplit_once(" crc=")?;
        let whole = u32::from_str_radix(crc, 16).ok()? == crc32c::crc32c(body.as_bytes());
        let format = body.strip_prefix("bequest-storage format=")?.parse().ok()?;
        whole.then_some(Marker::Format(format))
    };
    parse().unwrap_or(Marker::Damaged)
}

fn refuse_foreign(path: &Path) -> Result<(), StorageError> {
    let list = |error| io_error("list the data directory", path, error);
    let mut names = Vec::new();
    for entry in fs::read_dir(path).map_err(list)? {
        names.push(entry.map_err(list)?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    let ours = |name: &str| {
        matches!(name, LOCK_FILE | DATABASE | CONDEMNED_FILE | "diverged" | "served")
            // These belong to a file system that is mounted here.
            || matches!(name, "lost+found" | ".snapshot" | ".snapshots" | ".zfs")
            || name.starts_with(OLD_PREFIX)
            || name.starts_with(DAMAGED_PREFIX)
            || name == temporary(FORMAT_FILE)
            || name == temporary(CONDEMNED_FILE)
    };
    match names.into_iter().find(|name| !ours(name)) {
        Some(found) => Err(StorageError::ForeignDirectory { dir: path.to_owned(), found }),
        None => Ok(()),
    }
}

fn take_lock(path: &Path) -> Result<File, StorageError> {
    let name = path.join(LOCK_FILE);
    let file = File::options().create(true).truncate(false).write(true).open(&name);
    let file = file.map_err(|error| io_error("open the lock file", &name, error))?;
    match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(StorageError::InUse { dir: path.to_owned() }),
        Err(error) => Err(io_error("lock the data directory", &name, error.into())),
    }
}

fn temporary(name: &str) -> String {
    format!("{name}.new")
}

/// Atomically and durably replaces the file `dir/name` with `bytes`. A crash leaves either the old or the new content.
pub(crate) fn write_durably(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let new = dir.join(temporary(name));
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, dir.join(name))?;
    sync_directory(dir)
}

/// Makes the names in `dir` durable.
pub(crate) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(crate) fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("read", path, error)),
    }
}

pub(crate) fn remove_if_there(path: &Path) -> Result<(), StorageError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", path, error)),
        _ => Ok(()),
    }
}

pub(crate) fn exists(path: &Path) -> Result<bool, StorageError> {
    path.try_exists().map_err(|error| io_error("look at", path, error))
}

pub(crate) fn io_error(what: &'static str, path: &Path, source: io::Error) -> StorageError {
    match source.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            StorageError::DiskFull { dir: path.to_owned(), cause: source.to_string() }
        }
        _ => StorageError::Io { what, path: path.to_owned(), source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_that_many_threads_meet_at_once_is_noted_by_each() {
        let scratch = tempfile::tempdir().expect("scratch directory");
        let directory = Directory::lock(&scratch.path().join("data")).expect("opens");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    (0..50).for_each(|_| {
                        directory.write_mark(directory.path(), CONDEMNED_FILE, "a bad block").expect("is noted");
                    });
                });
            }
        });
    }
}
