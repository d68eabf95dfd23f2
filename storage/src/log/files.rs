//! The files of the log: numbered, written one after the other, and used again.
//!
//! ```text
//! <16 hex digits>          the file of that number
//! spare-<16 hex digits>    one that holds nothing any more
//! ```
//!
//! The last four digits of a number are random: if a loss of power takes a file's name and leaves what was written to it, the next file
//! does not mistake that for its own.
//!
//! To write to what is on the disk already is cheaper than to let a file grow: the file system has nothing to write down for it, and a
//! sync, of ZooKeeper's log too where that is on the same disk, need not wait for that (`docs/internals/local-storage.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::directory::sync_directory;
use crate::error::StorageError;
use crate::log::block::{Block, Place, PAGE_BYTES};
use crate::record;

const SPARE: &str = "spare-";
/// Files that are kept to be used again. A compaction of a log at full speed sets half a dozen free.
const SPARE_MAX: usize = 8;
/// Bits of a file's number that are drawn.
const DRAWN_BITS: u32 = 16;
/// Bytes that are read at once where small blocks lie side by side.
const WINDOW_BYTES: u64 = 256 << 10;
/// Where the last one that was read begins so near, they do.
const NEAR_BYTES: u64 = 4 << 10;

pub(super) struct Files {
    folder: PathBuf,
    /// All that may hold something. The last one is written to.
    numbers: BTreeSet<u64>,
    /// Those that are not synced yet. The others are opened when they are read, however many there are.
    open: BTreeMap<u64, Arc<File>>,
    spare: Vec<u64>,
    /// Behind the last record.
    end: Place,
    /// Everything before it that is needed is durable.
    synced: Place,
    /// The last file whose name is durable.
    named: u64,
}

/// What a sync is to make durable.
pub(crate) struct Unsynced {
    folder: PathBuf,
    /// Whether files were begun.
    names: bool,
    files: Vec<Arc<File>>,
    end: Place,
    /// Files that hold nothing any more once it is done, and how many of them there is use for.
    empty: Vec<u64>,
    wanted: usize,
    /// Those that are kept to be used again.
    spare: Vec<u64>,
}

impl Files {
    /// Finds the files in `folder`, or makes it.
    pub(super) fn open(folder: &Path) -> Result<Self, StorageError> {
        let refused = |error| refused("list", folder, &error);
        fs::create_dir_all(folder).map_err(refused)?;
        folder.parent().map_or(Ok(()), sync_directory).map_err(refused)?;
        // Also the names that the last life gave: `begin` counts on those of all files before.
        sync_directory(folder).map_err(refused)?;
        let (mut numbers, mut spare) = (BTreeSet::new(), Vec::new());
        for entry in fs::read_dir(folder).map_err(refused)? {
            let name = entry.map_err(refused)?.file_name().to_string_lossy().into_owned();
            let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
            if let Some(number) = name.strip_prefix(SPARE).and_then(number) {
                spare.push(number);
            } else if let Some(number) = number(&name) {
                numbers.insert(number);
            }
        }
        let nowhere = Place::default();
        let (folder, open) = (folder.to_owned(), BTreeMap::new());
        Ok(Self { folder, numbers, open, spare, end: nowhere, synced: nowhere, named: 0 })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The numbers of all files that may hold something, ascending.
    pub(super) fn numbers(&self) -> impl DoubleEndedIterator<Item = u64> + '_ {
        self.numbers.iter().copied()
    }

    /// Behind the last record.
    pub(super) fn end(&self) -> Place {
        self.end
    }

    pub(super) fn synced(&self) -> Place {
        self.synced
    }

    /// Goes on in another file, whose number is greater than all before.
    ///
    /// A crash behind this leaves a file without a record, which is passed over.
    pub(super) fn begin(&mut self) -> Result<(), StorageError> {
        if self.end.file > self.named {
            // Or a loss of power might leave this one's name alone.
            sync_directory(&self.folder).map_err(|error| refused("sync", &self.folder, &error))?;
            self.named = self.end.file;
        }
        let before = self.numbers.last().map_or(0, |last| last >> DRAWN_BITS);
        let drawn = RandomState::new().hash_one(before) >> (u64::BITS - DRAWN_BITS);
        let number = (before + 1) << DRAWN_BITS | drawn;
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

    /// Whether no file was between these two, the later one first.
    pub(super) fn follow(later: u64, earlier: u64) -> bool {
        later >> DRAWN_BITS <= (earlier >> DRAWN_BITS) + 1
    }

    /// Takes note that all files before the last are durable, as far as they are needed.
    pub(super) fn all_before_is_synced(&mut self) {
        self.synced = Place { file: self.end.file, offset: 0 };
    }

    /// Deletes the last file, which holds nothing yet. Best effort: the disk has just failed, or is full.
    pub(super) fn abandon(&self) {
        let _ = fs::remove_file(path(&self.folder, self.end.file));
    }

    /// Writes `record` behind all others. It survives the death of the process.
    pub(super) fn append(&mut self, record: &mut Vec<u8>) -> Result<(), StorageError> {
        let length = record.len();
        // Whole pages: of one that is written in part, the system first reads the rest, if that has left its memory. The next
        // record begins where this one ends.
        let page = (self.end.offset + length as u64).next_multiple_of(PAGE_BYTES);
        record.resize((page - self.end.offset) as usize, 0);
        let path = || path(&self.folder, self.end.file);
        let missing = || refused("write", &path(), &io::ErrorKind::NotFound.into());
        let file = self.open.get(&self.end.file).ok_or_else(missing)?;
        file.write_all_at(record, self.end.offset).map_err(|error| refused("write", &path(), &error))?;
        self.end.offset += length as u64;
        Ok(())
    }

    /// All bytes of a file.
    pub(super) fn read_all(&self, number: u64) -> Result<Vec<u8>, StorageError> {
        let path = path(&self.folder, number);
        fs::read(&path).map_err(|error| unreadable(&path, &error))
    }

    /// Whether there is a file of that number.
    pub(super) fn has(&self, number: u64) -> bool {
        self.numbers.contains(&number)
    }

    /// What to sync for all that was written so far. Once that is done, nothing is needed any more of the files that are `empty`.
    pub(super) fn unsynced(&self, empty: Vec<u64>) -> Unsynced {
        let files = self.open.values().cloned().collect();
        let names = self.end.file > self.named;
        let wanted = SPARE_MAX.saturating_sub(self.spare.len());
        Unsynced { folder: self.folder.clone(), names, files, end: self.end, empty, wanted, spare: Vec::new() }
    }

    /// Takes note that a sync is done, and of the files it has set free. Gives back those that are closed by that: it takes time.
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
    /// Returns when it is on the disk. Files that are set free by that have the names of spare ones then, or are deleted.
    ///
    /// Nothing that is durable needs what lies in those: not the logs, and a file that was begun later has all else. A crash
    /// between two steps leaves a file that is found empty, or spare.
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
                // It only takes room. The next open finds it empty.
                Err(error) => tracing::warn!(path = %path.display(), %error, "cannot free a file of the log"),
            }
        }
        Ok(())
    }
}

/// Reads blocks, and with small ones what lies around them if the next one is likely to be there.
pub(super) struct Reader<'a> {
    files: &'a Files,
    open: Option<(u64, File)>,
    /// Where the block that was read last lies.
    last: Place,
    start: Place,
    bytes: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(files: &'a Files) -> Self {
        Self { files, open: None, last: Place::default(), start: Place::default(), bytes: Vec::new() }
    }

    /// One that has the whole of a file already.
    pub(super) fn of(files: &'a Files, number: u64) -> Result<Self, StorageError> {
        let start = Place { file: number, offset: 0 };
        Ok(Self { files, open: None, last: start, start, bytes: files.read_all(number)? })
    }

    /// The bytes of `block`, not checked, or fewer if the file ends before.
    pub(super) fn read(&mut self, block: &Block) -> Result<&[u8], StorageError> {
        let (first, end) = (block.offset, block.offset.saturating_add(u64::from(block.bytes)));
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

/// Fills `bytes` from `offset` on as far as the file goes.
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

/// Where a file lies once nothing in it is needed.
fn spare_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{SPARE}{number:016x}"))
}

fn refused(what: &str, path: &Path, error: &io::Error) -> StorageError {
    let (dir, cause) = (path.to_owned(), format!("cannot {what} the log: {error}"));
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::DiskFull { dir, cause },
        _ => StorageError::Database { dir, cause },
    }
}

/// What is missing, or what the disk cannot read, is as damaged as what is wrong. Any other error says nothing of the file.
fn unreadable(path: &Path, error: &io::Error) -> StorageError {
    if error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) {
        record::damaged("log", &format!("a file cannot be read: {error}"), path.as_os_str().as_encoded_bytes())
    } else {
        refused("read", path, error)
    }
}
