//! Replacing the state by that of a snapshot: a new generation is filled beside the live one, and takes its place at once.
//!
//! A small state goes through RocksDB's write buffer, so that it is in force without waiting for the disk. Whatever
//! exceeds one buffer is [ingested](super::ingest).
//!
//! Named as the live one it is by a thread of its own, once RocksDB has flushed it: nobody need wait for that. A death
//! before it leaves the old state, which the next life restores again.

use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::error::StorageError;
use crate::kv::chunk::Reader;
use crate::kv::database::STATE;
use crate::kv::generation::{put_mark, remove_space, Mark};
use crate::kv::ingest::Ingester;
use crate::kv::live::Live;
use crate::kv::space::{Space, PAIR, ROW};

/// A state on its way in. Dropping it leaves the old one in force; if the process dies, the next open of the store
/// removes what was written.
pub struct KvRestore<'a> {
    live: &'a mut Live,
    space: Space,
    reader: Reader,
    /// Bytes of the chunks that went to the write buffer.
    buffered_bytes: usize,
    ingester: Option<Ingester>,
    finished: bool,
}

impl<'a> KvRestore<'a> {
    pub(super) fn begin(live: &'a mut Live) -> Result<Self, StorageError> {
        live.database.rocks()?;
        // One after the other: of two that are not named yet, the older one could be named last.
        live.keeping = None;
        // Not the generation of a restore that was given up: what was written for that is deleted, and is gone only when
        // RocksDB gets to it.
        live.newest += 1;
        let space = Space { generation: live.newest, ..live.space };
        Ok(Self { live, space, reader: Reader::default(), buffered_bytes: 0, ingester: None, finished: false })
    }

    /// Takes the next chunk, exactly as [`KvSnapshot::write_to`](crate::KvSnapshot::write_to) gave it.
    ///
    /// # Errors
    /// [`StorageError::ChunkDamaged`]: give this restore up. Any other: the disk failed.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        let database = &self.live.database;
        database.pace(chunk.len())?;
        let buffer_bytes = database.tuning.write_buffer_bytes();
        if self.buffered_bytes < buffer_bytes {
            return self.buffer(chunk);
        }
        let ingester = self.ingester.get_or_insert_with(|| Ingester::new(self.space, buffer_bytes));
        self.reader.read(chunk, &mut |key, value| ingester.add(key, value))?;
        ingester.write_if_full(&self.live.database)
    }

    fn buffer(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        self.buffered_bytes += chunk.len();
        let database = &self.live.database;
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
    /// store. After a death of the process soon behind this, `KvMachine::recover` may give the old state.
    ///
    /// # Errors
    /// [`StorageError::ChunkDamaged`] if chunks are missing, or the disk failed: the old state stays in force.
    pub fn finish(mut self, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), StorageError> {
        let mark = Mark { applied, state_bytes: self.reader.finish()? };
        self.write_files()?;
        self.fill(mark, rows)?;
        self.live.replace(self.space, mark);
        self.finished = true;
        Ok(())
    }

    /// Waits until every pair so far is in RocksDB.
    pub(super) fn write_files(&mut self) -> Result<(), StorageError> {
        self.ingester.as_mut().map_or(Ok(()), |ingester| ingester.finish(&self.live.database))
    }

    fn fill(&self, mark: Mark, rows: &[(Bytes, Bytes)]) -> Result<(), StorageError> {
        let database = &self.live.database;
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
                self.live.database.recent.forget_lengths();
            }
            if let Err(error) = remove_space(&self.live.database, self.space) {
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
