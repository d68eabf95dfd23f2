//! Replacing the state by that of a snapshot: a new generation is filled beside the live one, and takes its place at once.
//!
//! A small state goes through RocksDB's write buffer, so that it is in force without waiting for the disk. Whatever
//! exceeds one buffer is [ingested](super::ingest).
//!
//! Named as the live one it is by a thread of its own, once RocksDB has flushed it: nobody need wait for that. A death
//! before it leaves the old state, which the next life restores again.

use std::thread::JoinHandle;

use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::database::{Database, STATE};
use crate::error::StorageError;
use crate::generation::put_generation;
use crate::kv::chunk::Reader;
use crate::kv::ingest::Ingester;
use crate::kv::{put_mark, KvMachine, Mark, PAIR, ROW};
use crate::space::Space;
use crate::store::Store;

/// A state on its way in. Dropping it leaves the old one in force; if the process dies, the next open of the store
/// removes what was written.
pub struct KvRestore<'a> {
    machine: &'a mut KvMachine,
    space: Space,
    reader: Reader,
    /// Bytes of the chunks that went to the write buffer.
    buffered_bytes: usize,
    ingester: Option<Ingester>,
    finished: bool,
}

impl<'a> KvRestore<'a> {
    pub(super) fn begin(machine: &'a mut KvMachine) -> Result<Self, StorageError> {
        machine.database().rocks()?;
        // One after the other: of two that are not named yet, the older one could be named last.
        machine.keeping = None;
        // Not the generation of a restore that was given up: what was written for that is deleted, and is gone only when
        // RocksDB gets to it.
        machine.newest += 1;
        let space = Space { generation: machine.newest, ..machine.space };
        Ok(Self { machine, space, reader: Reader::default(), buffered_bytes: 0, ingester: None, finished: false })
    }

    /// Takes the next chunk, exactly as [`KvSnapshot::write_to`](crate::KvSnapshot::write_to) gave it.
    ///
    /// # Errors
    /// [`StorageError::ChunkDamaged`]: give this restore up. Any other: the disk failed.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        let database = self.machine.database();
        database.pace(chunk.len())?;
        let buffer_bytes = database.tuning.write_buffer_bytes();
        if self.buffered_bytes < buffer_bytes {
            return self.buffer(chunk);
        }
        let ingester = self.ingester.get_or_insert_with(|| Ingester::new(self.space, buffer_bytes));
        self.reader.read(chunk, &mut |key, value| ingester.add(key, value))?;
        ingester.write_if_full(&self.machine.store)
    }

    fn buffer(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        self.buffered_bytes += chunk.len();
        let database = self.machine.database();
        let family = database.family(STATE)?;
        let (mut place, space) = (Vec::new(), self.space);
        let mut batch = WriteBatch::with_capacity_bytes(chunk.len() + chunk.len() / 4);
        self.reader.read(chunk, &mut |key, value| {
            space.set_key(&mut place, PAIR, key);
            batch.put_cf(&family, &place, value);
        })?;
        // Nothing on disk names this generation before it was flushed whole: RocksDB's log would only double the work.
        database.write_unlogged(&batch)
    }

    /// Puts the new state in force, at index `applied` and with exactly these rows. It survives an orderly close of the
    /// store. After a death of the process soon behind this, [`KvMachine::recover`] may give the old state.
    ///
    /// # Errors
    /// [`StorageError::ChunkDamaged`] if chunks are missing, or the disk failed: the old state stays in force.
    pub fn finish(mut self, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), StorageError> {
        let mark = Mark { applied, state_bytes: self.reader.finish()? };
        self.write_files()?;
        self.fill(mark, rows)?;
        let keeping = Keeping::begin(self.machine.store.clone(), self.machine.space, self.space);
        self.finished = true;
        let machine = &mut *self.machine;
        machine.keeping = Some(keeping);
        machine.space = self.space;
        (machine.mark, machine.state_bytes) = (mark, mark.state_bytes);
        machine.failed = None;
        Ok(())
    }

    /// Waits until every pair so far is in RocksDB.
    pub(super) fn write_files(&mut self) -> Result<(), StorageError> {
        self.ingester.as_mut().map_or(Ok(()), |ingester| ingester.finish(&self.machine.store))
    }

    fn fill(&self, mark: Mark, rows: &[(Bytes, Bytes)]) -> Result<(), StorageError> {
        let database = self.machine.database();
        let family = database.family(STATE)?;
        let mut batch = WriteBatch::default();
        for (key, value) in rows {
            batch.put_cf(&family, self.space.key(ROW, key), value);
        }
        put_mark(database, &mut batch, self.space, mark)?;
        database.write_unlogged(&batch)
    }
}

impl Drop for KvRestore<'_> {
    fn drop(&mut self) {
        if !self.finished {
            if let Some(ingester) = self.ingester.take() {
                // No file may arrive after the deletion.
                drop(ingester);
                // The group's next machine may use this generation again.
                self.machine.database().recent.forget_lengths();
            }
            if let Err(error) = self.space.remove(self.machine.database()) {
                tracing::debug!(%error, "cannot remove an abandoned restore");
            }
        }
    }
}

impl std::fmt::Debug for KvRestore<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("KvRestore").field("generation", &self.space.generation).finish_non_exhaustive()
    }
}

/// The thread that makes a restored state durable. Dropping it waits for that.
pub(super) struct Keeping {
    thread: Option<JoinHandle<()>>,
}

impl Keeping {
    fn begin(store: Store, old: Space, new: Space) -> Self {
        let here = store.clone();
        let keep = move |store: &Store| {
            if let Err(error) = keep(&store.shared.database, old, new) {
                // A disk that fails has ended the store, and whoever uses it next is told. The next open removes what is left.
                tracing::warn!(%error, generation = new.generation, "cannot keep a restored state");
            }
        };
        let thread = std::thread::Builder::new().name("kv-restored".to_owned()).spawn(move || keep(&store));
        if thread.is_err() {
            // The system has no thread left: it takes longer then.
            keep(&here);
        }
        Self { thread: thread.ok() }
    }
}

impl Drop for Keeping {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            // It does not panic, or the hook has told it.
            let _ = thread.join();
        }
    }
}

/// Names `new` the live generation once all of it is in files, with what was committed to it since, and removes `old`.
fn keep(database: &Database, old: Space, new: Space) -> Result<(), StorageError> {
    database.flush_states()?;
    let mut batch = WriteBatch::default();
    put_generation(database, &mut batch, new)?;
    database.write(&batch, true)?;
    old.remove(database)
}
