//! The journal's files, which are numbered, written in sequence, and recycled.
//!
//! ```text
//! <16 hex digits>          the file of that number
//! spare-<16 hex digits>    a file that waits to be recycled
//! ```
//!
//! The last four hex digits of a number are random. A power loss can undo a file's rename but keep the data that was
//! written to it. Checksums cover the file's number, so the next use of that file does not mistake that data for its
//! own.
//!
//! Files are recycled because overwriting allocated blocks is cheaper than growing a file. The file system has no
//! metadata to journal, so a sync need not wait for that. Nor do the syncs of a ZooKeeper server on the same disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::directory::sync_directory;
use crate::error::StorageError;
use crate::log::block::{Block, PAGE_BYTES, Place};
use crate::record;

const SPARE: &str = "spare-";
/// The maximum number of files kept for recycling. Under full load, a log compaction frees about six.
const SPARE_MAX: usize = 8;
/// The number of random bits in a file's number.
const RANDOM_BITS: u32 = 16;
/// The size of a read that fetches neighbouring blocks too.
const WINDOW_BYTES: u64 = 256 << 10;
/// A block that begins within this distance of the previously read one triggers such a read.
const NEAR_BYTES: u64 = 4 << 10;

pub(super) struct Files {
    folder: PathBuf,
    /// The numbers of all files that may hold needed data. The last is the one being written.
    numbers: BTreeSet<u64>,
    /// The current file and those with unsynced data. Others are opened only for a read, because there can be many.
    open: BTreeMap<u64, Arc<File>>,
    spare: Vec<u64>,
    /// The position after the last record.
    end: Place,
    /// All needed data before this position is durable.
    synced: Place,
    /// The last file whose directory entry is durable.
    named: u64,
}

/// The work of one sync, which runs without the journal's lock.
pub(crate) struct Unsynced {
    folder: PathBuf,
    /// Whether the directory must be synced, because a file was started.
    names: bool,
    files: Vec<Arc<File>>,
    end: Place,
    /// The files that are no longer needed once the sync is done. Up to `wanted` of them are recycled.
    empty: Vec<u64>,
    wanted: usize,
    /// The files that the sync has renamed for recycling.
    spare: Vec<u64>,
}

impl Files {
    /// Lists the files in `folder`, and creates the folder if necessary.
    pub(super) fn open(folder: &Path) -> Result<Self, StorageError> {
        let refused = |error| refused("list", folder, &error);
        fs::create_dir_all(folder).map_err(refused)?;
        folder.parent().map_or(Ok(()), sync_directory).map_err(refused)?;
        // The previous process may not have synced the directory, and `begin` assumes that all earlier names are
        // durable.
        sync_directory(folder).map_err(refused)?;
        let mut numbers = BTreeSet::new();
        let mut spare = Vec::new();
        for entry in fs::read_dir(folder).map_err(refused)? {
            let name = entry.map_err(refused)?.file_name().to_string_lossy().into_owned();
            // Another file may have a name such as `2026`.
            let number =
                |digits: &str| u64::from_str_radix(digits, 16).ok().filter(|it| format!("{it:016x}") == digits);
            if let Some(number) = name.strip_prefix(SPARE).and_then(number) {
                spare.push(number);
            } else if let Some(number) = number(&name) {
                numbers.insert(number);
            }
        }
        let nowhere = Place::default();
        let folder = folder.to_owned();
        Ok(Self { folder, numbers, open: BTreeMap::new(), spare, end: nowhere, synced: nowhere, named: 0 })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The numbers of all files that may hold needed data, in ascending order.
    pub(super) fn numbers(&self) -> impl DoubleEndedIterator<Item = u64> + '_ {
        self.numbers.iter().copied()
    }

    /// The position after the last record.
    pub(super) fn end(&self) -> Place {
        self.end
    }

    pub(super) fn synced(&self) -> Place {
        self.synced
    }

    /// Starts a new file, with a higher number than all earlier ones.
    ///
    /// A crash right after this leaves a file without a valid record, which recovery skips.
    pub(super) fn begin(&mut self) -> Result<(), StorageError> {
        if self.end.file > self.named {
            // Otherwise a power loss could keep the new file's name and lose its predecessor's.
            sync_directory(&self.folder).map_err(|error| refused("sync", &self.folder, &error))?;
            self.named = self.end.file;
        }
        let before = self.numbers.last().map_or(0, |last| last >> RANDOM_BITS);
        let random = RandomState::new().hash_one(before) >> (u64::BITS - RANDOM_BITS);
        let number = (before + 1) << RANDOM_BITS | random;
        let path = path(&self.folder, number);
        if let Some(spare) = self.spare.pop() {
            let old = spare_path(&self.folder, spare);
            fs::rename(&old, &path).map_err(|error| refused("rename", &old, &error))?;
        }
        let file = File::options().write(true).create(true).truncate(false).open(&path);
        self.open.insert(number, Arc::new(file.map_err(|error| refused("open", &path, &error))?));
        self.numbers.insert(number);
        self.end = Place { file: number, offset: 0 };
        Ok(())
    }

    /// Gives up all spare files but one. The caller deletes them.
    pub(super) fn take_spare(&mut self) -> Vec<PathBuf> {
        self.spare.drain(self.spare.len().min(1)..).map(|number| spare_path(&self.folder, number)).collect()
    }

    /// Whether `later` directly follows `earlier`, with no file missing between them.
    pub(super) fn follow(later: u64, earlier: u64) -> bool {
        later >> RANDOM_BITS <= (earlier >> RANDOM_BITS) + 1
    }

    /// Records that all needed data before the current file is durable.
    pub(super) fn note_earlier_files_synced(&mut self) {
        self.synced = Place { file: self.end.file, offset: 0 };
    }

    /// Deletes the last file, which holds nothing yet. Best effort: the disk has just failed, or is full.
    pub(super) fn abandon(&self) {
        let _ = fs::remove_file(path(&self.folder, self.end.file));
    }

    /// Appends `record`. On return it survives a process crash.
    pub(super) fn append(&mut self, record: &mut Vec<u8>) -> Result<(), StorageError> {
        let length = record.len();
        // Pad the write to a page boundary. For a partial page that is not cached, the kernel would first read the rest
        // from the disk. The next record overwrites the padding.
        let page = (self.end.offset + length as u64).next_multiple_of(PAGE_BYTES);
        record.resize((page - self.end.offset) as usize, 0);
        let path = || path(&self.folder, self.end.file);
        let missing = || refused("write", &path(), &io::ErrorKind::NotFound.into());
        let file = self.open.get(&self.end.file).ok_or_else(missing)?;
        file.write_all_at(record, self.end.offset).map_err(|error| refused("write", &path(), &error))?;
        self.end.offset += length as u64;
        Ok(())
    }

    /// Reads a whole file.
    pub(super) fn read_all(&self, number: u64) -> Result<Vec<u8>, StorageError> {
        let path = path(&self.folder, number);
        fs::read(&path).map_err(|error| unreadable(&path, &error))
    }

    /// Whether there is a file of that number.
    pub(super) fn has(&self, number: u64) -> bool {
        self.numbers.contains(&number)
    }

    /// Prepares a sync of all writes so far. The files in `empty` are not needed once it is done.
    pub(super) fn unsynced(&self, empty: Vec<u64>) -> Unsynced {
        let files = self.open.values().cloned().collect();
        let names = self.end.file > self.named;
        let wanted = SPARE_MAX.saturating_sub(self.spare.len());
        Unsynced { folder: self.folder.clone(), names, files, end: self.end, empty, wanted, spare: Vec::new() }
    }

    /// Records a finished sync and the files that it has freed. Returns the handles to close, which can be slow.
    pub(super) fn note_synced(&mut self, unsynced: Unsynced) -> Vec<Arc<File>> {
        self.synced = self.synced.max(unsynced.end);
        self.named = self.named.max(unsynced.end.file);
        self.spare.extend(unsynced.spare);
        self.numbers.retain(|number| !unsynced.empty.contains(number));
        let still_open = self.open.split_off(&self.synced.file);
        std::mem::replace(&mut self.open, still_open).into_values().chain(unsynced.files).collect()
    }
}

impl Unsynced {
    /// Makes the writes durable, and then recycles or deletes the files that are no longer needed.
    ///
    /// That order is safe: no durable entry is in those files, and a later file's checkpoint has all the metadata. A
    /// crash in between leaves a file that is either spare, or found to be unneeded by the next open.
    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        for file in &self.files {
            file.sync_data().map_err(|error| refused("sync", &self.folder, &error))?;
        }
        if self.names {
            sync_directory(&self.folder).map_err(|error| refused("sync", &self.folder, &error))?;
        }
        for number in &self.empty {
            let path = path(&self.folder, *number);
            let is_wanted = self.spare.len() < self.wanted;
            let freed = match is_wanted {
                true => fs::rename(&path, spare_path(&self.folder, *number)),
                false => fs::remove_file(&path),
            };
            match freed {
                Ok(()) if is_wanted => self.spare.push(*number),
                Ok(()) => {}
                // The file only wastes space, and the next open frees it.
                Err(error) => tracing::warn!(path = %path.display(), %error, "cannot free a file of the log"),
            }
        }
        Ok(())
    }
}

/// Reads blocks. While successive blocks are close together, it reads a larger window and serves the next ones from it.
pub(super) struct Reader<'a> {
    files: &'a Files,
    open: Option<(u64, File)>,
    /// The location of the last block that was read.
    last: Place,
    start: Place,
    bytes: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(files: &'a Files) -> Self {
        Self { files, open: None, last: Place::default(), start: Place::default(), bytes: Vec::new() }
    }

    /// Creates a reader that has already loaded the whole file `number`.
    pub(super) fn of(files: &'a Files, number: u64) -> Result<Self, StorageError> {
        let start = Place { file: number, offset: 0 };
        Ok(Self { files, open: None, last: start, start, bytes: files.read_all(number)? })
    }

    /// Returns the unverified bytes of `block`. They are short if the file ends early.
    pub(super) fn read(&mut self, block: &Block) -> Result<&[u8], StorageError> {
        let first = block.offset;
        let end = block.offset.saturating_add(u64::from(block.bytes));
        let is_here = self.start.file == block.file
            && self.start.offset <= first
            && end - self.start.offset <= self.bytes.len() as u64;
        if !is_here {
            let near = self.last.file == block.file && self.last.offset.abs_diff(first) < NEAR_BYTES;
            let (start, least) = if near { (first - first % WINDOW_BYTES, WINDOW_BYTES) } else { (first, 0) };
            self.bytes.resize((end - start).max(least) as usize, 0);
            let path = path(&self.files.folder, block.file);
            let unreadable = |error| unreadable(&path, &error);
            let file = match self.open.take().filter(|(number, _)| *number == block.file) {
                Some((_, file)) => file,
                None => File::open(&path).map_err(unreadable)?,
            };
            let read = read_at(&file, &mut self.bytes, start).map_err(unreadable)?;
            self.open = Some((block.file, file));
            self.bytes.truncate(read);
            self.start = Place { file: block.file, offset: start };
        }
        self.last = block.place();
        let behind = self.bytes.get((first - self.start.offset) as usize..).unwrap_or_default();
        Ok(&behind[..behind.len().min(block.bytes as usize)])
    }
}

/// Reads into `bytes` from `offset` until they are full or the file ends. Returns the number of bytes read.
fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match file.read_at(&mut bytes[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

fn path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:016x}"))
}

/// The path of a file that waits to be recycled.
fn spare_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{SPARE}{number:016x}"))
}

fn refused(what: &str, path: &Path, error: &io::Error) -> StorageError {
    let dir = path.to_owned();
    let cause = format!("cannot {what} the log: {error}");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::DiskFull { dir, cause },
        _ => StorageError::Database { dir, cause },
    }
}

/// A missing file or an I/O error of the disk counts as corruption. Other errors say nothing about the file's contents.
fn unreadable(path: &Path, error: &io::Error) -> StorageError {
    if error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) {
        record::damaged("log", &format!("a file cannot be read: {error}"), path.as_os_str().as_encoded_bytes())
    } else {
        refused("read", path, error)
    }
}
