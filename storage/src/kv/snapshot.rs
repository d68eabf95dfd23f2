//! A consistent view of the committed state, cut into chunks on a thread of its own.
//!
//! A RocksDB iterator borrows the database, so it cannot be stored in an owned value. It lives on the stack of a thread
//! instead, which creates it before [`KvSnapshot::take`] returns, and then produces chunks on demand.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;

use crate::error::StorageError;
use crate::kv::chunk::{Cutter, Reader};
use crate::kv::database::{Database, STATE};
use crate::kv::generation::read_mark;
use crate::kv::space::{PAIR, Space, kind};

/// How much a snapshot reads from the disk at once.
const READAHEAD_BYTES: usize = 1 << 20;

/// A consistent view of a [`KvMachine`](crate::KvMachine)'s committed state. While it lives, the store stays open and
/// RocksDB keeps what the view needs. Dropping it ends its thread.
pub struct KvSnapshot {
    applied: u64,
    reader: Option<(Receiver<Read>, JoinHandle<()>)>,
}

/// A message from the reading thread.
enum Read {
    /// The iterator exists, so later commits do not affect the snapshot.
    Ready,
    Chunk(Bytes),
    End,
    Failed(StorageError),
}

impl KvSnapshot {
    pub(super) fn take(database: Arc<Database>, space: Space, applied: u64) -> Result<Self, StorageError> {
        // One chunk is read ahead while the one before is uploaded.
        let (sender, receiver) = sync_channel(1);
        let path = database.path().to_owned();
        let thread = std::thread::Builder::new().name("kv-snapshot".to_owned());
        let spawned = thread.spawn(move || {
            if let Err(Stop::Failed(error)) = read(&database, space, applied, &sender) {
                // The send fails only if the snapshot was dropped.
                let _ = sender.send(Read::Failed(error));
            }
        });
        let what = "start the thread of a snapshot";
        let worker = spawned.map_err(|source| StorageError::Io { what, path, source })?;
        let snapshot = Self { applied, reader: Some((receiver, worker)) };
        match snapshot.next() {
            Read::Ready => Ok(snapshot),
            Read::Failed(error) => Err(error),
            Read::Chunk(_) | Read::End => unreachable!("the snapshot thread sends Ready first"),
        }
    }

    /// The index of the last entry that the snapshot reflects.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Passes the state to `sink` in chunks of at most [`CHUNK_BYTES_MAX`](crate::CHUNK_BYTES_MAX) bytes. A restore
    /// needs them in the same order. The same state gives the same chunks on every node.
    ///
    /// # Errors
    /// The first error of `sink`, a failure to read the state, or a pair that a restore would refuse.
    pub fn write_to<E: From<StorageError>>(self, sink: &mut dyn FnMut(Bytes) -> Result<(), E>) -> Result<(), E> {
        loop {
            match self.next() {
                Read::Chunk(chunk) => sink(chunk)?,
                Read::End => return Ok(()),
                Read::Failed(error) => return Err(error.into()),
                Read::Ready => unreachable!("the snapshot thread sends Ready only once"),
            }
        }
    }

    fn next(&self) -> Read {
        let received = self.reader.as_ref().and_then(|(receiver, _)| receiver.recv().ok());
        received.unwrap_or_else(|| {
            Read::Failed(StorageError::Poisoned { cause: "the thread of a snapshot ended early".to_owned() })
        })
    }
}

impl Drop for KvSnapshot {
    fn drop(&mut self) {
        if let Some((receiver, worker)) = self.reader.take() {
            // Without a receiver, the thread ends at its next chunk. Joining it ensures that it has released the store.
            drop(receiver);
            let _ = worker.join();
        }
    }
}

impl std::fmt::Debug for KvSnapshot {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("KvSnapshot").field("applied", &self.applied).finish_non_exhaustive()
    }
}

/// Why reading ended early.
enum Stop {
    Failed(StorageError),
    Dropped,
}

impl From<StorageError> for Stop {
    fn from(error: StorageError) -> Self {
        Self::Failed(error)
    }
}

fn read(database: &Database, space: Space, applied: u64, sender: &SyncSender<Read>) -> Result<(), Stop> {
    let send = |read| sender.send(read).map_err(|_| Stop::Dropped);
    let family = database.family(STATE)?;
    // The state machine cannot commit until `Ready` is sent, so the mark and the iterator see the same state.
    let mark = read_mark(database, space)?;
    assert_eq!(mark.applied, applied, "a snapshot is taken between two commits");
    let mut options = kind(space, PAIR);
    options.set_readahead_size(READAHEAD_BYTES);
    // A full scan must not evict the blocks that clients read.
    options.fill_cache(false);
    // The iterator is the consistent view: it pins its files, even if a restore replaces the state and deletes them. A
    // RocksDB snapshot would also keep overwritten values in new files, and its release would rewrite the lowest level.
    let mut iterator = database.rocks()?.raw_iterator_cf_opt(&family, options);
    send(Read::Ready)?;
    // The WAL is trimmed behind a snapshot, so each chunk must first pass the reader of a restore.
    let mut reader = Reader::default();
    let mut sink = |chunk: Bytes| {
        reader.read(&chunk, &mut |_, _| {})?;
        send(Read::Chunk(chunk))
    };
    let mut cutter = Cutter::new(&mut sink);
    iterator.seek_to_first();
    while let Some((key, value)) = iterator.item() {
        cutter.add(Space::name(key), value)?;
        iterator.next();
    }
    iterator.status().map_err(|error| database.latch(error))?;
    cutter.finish()?;
    send(Read::End)
}
