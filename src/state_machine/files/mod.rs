//! Snapshots of a file or a directory, streamed through temporary files.
//!
//! Such a snapshot is one byte stream, which [`pack`] cuts into chunks and [`unpack`] reads however it was cut:
//!
//! ```text
//! stream = "bqfiles" format:u8 entry... end
//! entry  = kind:u8 name_bytes:u16 data_bytes:u64 name data       kind 1 is a file, and 2 a directory without data
//! end    = 0:u8 0:u16 crc:u64                                    the CRC32C of everything before `end`
//! ```
//!
//! Integers are little-endian. The first entry is the root, whose name is empty. Other names are UTF-8 paths below it,
//! each after its directory. There are no links, so no name can lead out of the root.

mod install;
mod leftovers;
mod pack;
mod snapshot;
mod unpack;
mod verdict;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;

use self::leftovers::{Leftovers, Purpose};
pub(crate) use self::snapshot::CopyChecks;
use self::snapshot::FileSnapshot;
use self::unpack::Unpacker;
pub use self::verdict::CouldNotCheck;
use super::traits::{ChooseRows, CopyIndex, MachineError, Recovered, Restore, Snapshot};

const MAGIC: &[u8] = b"bqfiles";
const FORMAT: u8 = 1;
const END: u8 = 0;
const FILE: u8 = 1;
const DIRECTORY: u8 = 2;
const ENTRY_HEADER_BYTES: usize = 1 + 2 + 8;

const STAGING_NAME: &str = "bequest-tmp";
const COPY_NAME: &str = "state";

/// A local failure of a state machine or its storage.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The result of an operation on a state machine's storage.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Copies a view of the state to disk, on the snapshot's thread. It is dropped unused if the snapshot is cancelled.
pub type CopyJob = Box<dyn FnOnce() -> Result<()> + Send>;

/// A directory for temporary copies of a state, which turns them into snapshots and back.
///
/// Call its methods from [`StateMachine::snapshot`](crate::StateMachine::snapshot) and
/// [`StateMachine::restore`](crate::StateMachine::restore). Both hold about one chunk in memory, and need disk space for
/// one copy. The copy is deleted when they end, fail or are cancelled.
#[derive(Clone, Debug)]
pub struct Staging {
    dir: PathBuf,
    /// A new copy waits for their deletion, because the disk may have room for only one.
    leftovers: Arc<Leftovers>,
}

impl Staging {
    /// Creates `dir/bequest-tmp`, and deletes the copies that a crash has left there. Other files in it stay.
    ///
    /// `dir` must belong to one state machine. It must be on the state's file system, but not inside the state.
    ///
    /// # Errors
    /// If the directory cannot be created, or a copy cannot be deleted.
    pub fn open(dir: &Path) -> Result<Self, MachineError> {
        let dir = dir.join(STAGING_NAME);
        create_staging(&dir).map_err(|error| machine_error(failed("create", &dir)(error)))?;
        leftovers::delete_now(&dir).map_err(|error| machine_error(failed("clear", &dir)(error)))?;
        Ok(Self { dir, leftovers: Arc::default() })
    }

    /// Like [`open`](Self::open), but deletes in the background, so that a restart does not take longer for a large state.
    pub(crate) fn open_without_waiting(parent: &Path) -> Result<Self, MachineError> {
        let dir = parent.join(STAGING_NAME);
        match Leftovers::delete(&dir) {
            Ok(leftovers) => Ok(Self { dir, leftovers: Arc::new(leftovers) }),
            // The directory may not exist yet, or the disk may be too full to move anything aside.
            Err(_) => Self::open(parent),
        }
    }

    /// Takes a snapshot of a file or directory.
    ///
    /// `view` is called at once with a path that does not exist, and must be fast. When its job returns, that path must
    /// hold a closed copy of the state, made of regular files and directories with UTF-8 names. Hard links to immutable
    /// files will do. Permissions and times are not kept.
    ///
    /// Files are cut at multiples of 256 KiB and small ones share chunks, so data that stays in place gives the same
    /// chunks again. Without a snapshot store, the limit on chunks allows 1.4 GiB in any files, or 2.8 GiB in large ones.
    ///
    /// # Errors
    /// If `view` fails, or no temporary directory can be created.
    pub fn snapshot(&self, view: impl FnOnce(PathBuf) -> Result<CopyJob>) -> Result<Box<dyn Snapshot>, MachineError> {
        self.checked_snapshot(view, CopyChecks::NONE)
    }

    /// Like [`snapshot`](Self::snapshot), but publishes the copy only if it passes `checks`.
    pub(crate) fn checked_snapshot(
        &self,
        view: impl FnOnce(PathBuf) -> Result<CopyJob>,
        checks: CopyChecks,
    ) -> Result<Box<dyn Snapshot>, MachineError> {
        let dir = self.temporary(Purpose::Snapshot)?;
        let job = view(dir.path().join(COPY_NAME)).map_err(machine_error)?;
        Ok(Box::new(FileSnapshot::new(job, dir, checks, self.leftovers.clone())))
    }

    /// Starts receiving a snapshot that [`snapshot`](Self::snapshot) took.
    ///
    /// `install` is called once the copy is complete, verified and synced. It has the arguments and the duties of
    /// [`Restore::finish`]: write the index and the rows into the copy, then [move it](Received::move_to) into place.
    ///
    /// # Errors
    /// If no temporary directory can be created.
    pub fn restore<'a>(
        &self,
        install: impl FnOnce(Received, u64, &[(Bytes, Bytes)]) -> Result<()> + 'a,
    ) -> Result<Box<dyn Restore + 'a>, MachineError> {
        self.restore_choosing(|copy, choose| {
            let Recovered { applied, rows } = choose(CopyIndex::Unknown)?;
            install(copy, applied, &rows)
        })
    }

    /// Like [`restore`](Self::restore), for an `install` that can read the copy's own index and rows.
    pub(crate) fn restore_choosing<'a>(
        &self,
        install: impl FnOnce(Received, &mut ChooseRows<'_>) -> Result<()> + 'a,
    ) -> Result<Box<dyn Restore + 'a>, MachineError> {
        self.leftovers.wait();
        let dir = self.temporary(Purpose::Restore)?;
        let path = dir.path().join(COPY_NAME);
        Ok(Box::new(FileRestore { unpacker: Unpacker::new(path.clone()), copy: Received { path, _dir: dir }, install }))
    }

    /// Keeps a copy of the state at `to`, which appears only once it is complete.
    pub(crate) fn keep(&self, view: impl FnOnce(PathBuf) -> Result<CopyJob>, to: &Path) -> Result<()> {
        self.leftovers.wait();
        let dir = self.temporary(Purpose::Snapshot)?;
        let copy = Received { path: dir.path().join(COPY_NAME), _dir: dir };
        view(copy.path.clone())?()?;
        copy.move_to(to)
    }

    fn temporary(&self, purpose: Purpose) -> Result<TempDir, MachineError> {
        purpose.create_in(&self.dir).map_err(|error| machine_error(failed("write to", &self.dir)(error)))
    }
}

fn create_staging(dir: &Path) -> io::Result<()> {
    if dir.is_symlink() && !dir.is_dir() {
        tracing::warn!(path = %dir.display(), "the link for temporary copies leads to no directory, and is replaced by one");
        fs::remove_file(dir)?;
    }
    fs::create_dir_all(dir)
}

/// A received copy of a state: the file or directory of which a snapshot was taken. Dropping it deletes it.
#[derive(Debug)]
pub struct Received {
    path: PathBuf,
    _dir: TempDir,
}

impl Received {
    /// Returns where the copy is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Syncs the copy, atomically and durably puts it in the place of `target`, and deletes what was there.
    ///
    /// Close an engine that uses `target` first, so that it leaves no journal of the old state beside the new one.
    /// If `target` is a symbolic link, what it points to is replaced. On another file system, that takes one more copy.
    ///
    /// # Errors
    /// If `target` is a dangling link or a mount point, or its file system cannot exchange directories, like NFS.
    pub fn move_to(self, target: &Path) -> Result<()> {
        self.sync()?;
        install::install(&self.path, target)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        walk(&self.path, "", &mut |path, _, _| sync(path))
    }
}

struct FileRestore<F> {
    unpacker: Unpacker,
    copy: Received,
    install: F,
}

impl<F: FnOnce(Received, &mut ChooseRows<'_>) -> Result<()>> Restore for FileRestore<F> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.unpacker.write(&chunk).map_err(machine_error)
    }

    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        // Only a wrapper around the adapter gets here, and its caller would apply the later commands again.
        self.finish_choosing(&mut |own| match own {
            CopyIndex::Exact(copy) | CopyIndex::Late(Recovered { applied: copy, .. }) if copy > applied => {
                Err(MachineError::new(format!(
                    "the copy has later commands than its snapshot: copy={copy} snapshot={applied}; take the view in \
                     `snapshot` and not in its job, or return the adapter's `Restore` without a wrapper"
                )))
            }
            _ => Ok(Recovered { applied, rows: rows.to_vec() }),
        })
    }

    fn finish_choosing(self: Box<Self>, choose: &mut ChooseRows<'_>) -> Result<(), MachineError> {
        let Self { unpacker, copy, install } = *self;
        unpacker.finish().and_then(|()| copy.sync()).and_then(|()| install(copy, choose)).map_err(machine_error)
    }
}

/// Visits `path` and everything below it in the order of their names, with the name in the snapshot and the kind.
fn walk(path: &Path, name: &str, visit: &mut dyn FnMut(&Path, &str, u8) -> Result<()>) -> Result<()> {
    let kind = fs::symlink_metadata(path).map_err(failed("read", path))?.file_type();
    if kind.is_file() {
        return visit(path, name, FILE);
    }
    if !kind.is_dir() {
        return Err(format!("snapshot has a symbolic link or special file: path={path:?}; copy its contents").into());
    }
    visit(path, name, DIRECTORY)?;
    let children = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let mut children: Vec<_> = children.map_err(failed("list", path))?;
    children.sort_unstable();
    for child in children {
        let path = path.join(&child);
        let child =
            child.to_str().ok_or_else(|| format!("snapshot has a name that is not UTF-8: {path:?}; rename it"))?;
        walk(&path, &if name.is_empty() { child.to_owned() } else { format!("{name}/{child}") }, visit)?;
    }
    Ok(())
}

fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(failed("sync", path))
}

fn failed<'a>(action: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |error| format!("cannot {action} {path:?}: {error}").into()
}

/// Returns the message of `error`, followed by those of its sources that it does not include.
pub(crate) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let sources = std::iter::successors(error.source(), |error| error.source()).map(ToString::to_string);
    sources
        .fold(error.to_string(), |text, source| if text.contains(&source) { text } else { format!("{text}: {source}") })
}

pub(crate) fn machine_error(error: impl Into<Error>) -> MachineError {
    error.into().downcast().map_or_else(|other| MachineError::new(describe(&*other)), |error| *error)
}
