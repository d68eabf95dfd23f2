//! Writes the sorted pairs of a large restore straight into RocksDB's data files.
//!
//! The files overlap nothing, so RocksDB puts them in its lowest level. Each byte is written once, and the write
//! buffers stay free for the other groups.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::error::StorageError;
use crate::kv::chunk::CHUNK_BYTES_MAX;
use crate::kv::database::Database;
use crate::kv::space::{PAIR, Space};

/// Files that are written at once. One waits for its sync while the other is built.
const WRITERS_MAX: usize = 2;
/// The lengths of values from this size on are cached, so that replaying the log need not read what it overwrites. A
/// large state has far more short values than the cache holds.
const CACHED_BYTES_MIN: usize = 512;

/// Collects pairs, and writes each full file on a thread of its own. Holds at most three files in memory. Dropping it
/// waits for the threads.
pub(super) struct Ingester {
    space: Space,
    file_bytes: usize,
    filling: Pairs,
    writers: VecDeque<Writer>,
}

struct Writer {
    pairs: Arc<Pairs>,
    thread: JoinHandle<Result<(), StorageError>>,
}

impl Ingester {
    pub(super) fn new(space: Space, file_bytes: usize) -> Self {
        Self { space, file_bytes, filling: Pairs::default(), writers: VecDeque::new() }
    }

    /// Adds a pair whose key is above all earlier ones.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        if self.filling.0.capacity() == 0 {
            // A file ends with the chunk that fills it.
            self.filling.0.reserve(self.file_bytes + 2 * CHUNK_BYTES_MAX);
        }
        self.filling.push(key, value);
    }

    /// Starts writing a file if there are enough pairs. Waits for an earlier file if all writers are busy.
    pub(super) fn write_if_full(&mut self, database: &Arc<Database>) -> Result<(), StorageError> {
        if self.filling.0.len() >= self.file_bytes {
            self.write(database)?;
        }
        Ok(())
    }

    /// Writes the remaining pairs, and waits until all are in RocksDB.
    pub(super) fn finish(&mut self, database: &Arc<Database>) -> Result<(), StorageError> {
        if !self.filling.0.is_empty() {
            self.write(database)?;
        }
        self.writers.drain(..).map(|writer| writer.join().map(drop)).fold(Ok(()), Result::and)
    }

    fn write(&mut self, database: &Arc<Database>) -> Result<(), StorageError> {
        let oldest = if self.writers.len() == WRITERS_MAX { self.writers.pop_front() } else { None };
        let empty = oldest.map(Writer::join).transpose()?.unwrap_or_default();
        let pairs = Arc::new(std::mem::replace(&mut self.filling, empty));
        let space = self.space;
        let write_file = {
            let database = database.clone();
            let pairs = pairs.clone();
            move || ingest(&database, space, &pairs)
        };
        let thread = std::thread::Builder::new().name("kv-ingest".to_owned());
        match thread.spawn(write_file) {
            Ok(thread) => self.writers.push_back(Writer { pairs, thread }),
            // If no thread can be started, this thread writes the file, which only takes longer.
            Err(_) => ingest(database, space, &pairs)?,
        }
        Ok(())
    }
}

impl Drop for Ingester {
    fn drop(&mut self) {
        // A failed writer has stopped the store, which reports the cause to its next caller.
        self.writers.drain(..).for_each(|writer| drop(writer.thread.join()));
    }
}

impl Writer {
    /// Returns the emptied buffer. Reusing it saves a page fault for every page.
    fn join(self) -> Result<Pairs, StorageError> {
        let panicked = |_| StorageError::Poisoned { cause: "a thread of a restore panicked".to_owned() };
        self.thread.join().map_err(panicked)??;
        let mut pairs = Arc::into_inner(self.pairs).unwrap_or_default();
        pairs.0.clear();
        Ok(pairs)
    }
}

fn ingest(database: &Database, space: Space, pairs: &Pairs) -> Result<(), StorageError> {
    let mut place = Vec::new();
    database.ingest(|file| {
        pairs.iter().try_for_each(|(key, value)| {
            space.set_key(&mut place, PAIR, key);
            if value.len() >= CACHED_BYTES_MIN {
                database.recent.remember_length(&place, value.len());
            }
            file.put(&place, value)
        })
    })
}

/// Keys and values in turn, each behind its length.
#[derive(Default)]
struct Pairs(Vec<u8>);

impl Pairs {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        for bytes in [key, value] {
            let length = u32::try_from(bytes.len()).expect("the chunk reader bounds keys and values");
            self.0.extend_from_slice(&length.to_le_bytes());
            self.0.extend_from_slice(bytes);
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.0[..];
        let mut next = move || {
            let (length, behind) = rest.split_first_chunk()?;
            let bytes;
            (bytes, rest) = behind.split_at(u32::from_le_bytes(*length) as usize);
            Some(bytes)
        };
        std::iter::from_fn(move || Some((next()?, next()?)))
    }
}
