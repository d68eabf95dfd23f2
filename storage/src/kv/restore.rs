//! Restores a snapshot: fills a new generation beside the live one, and then switches to it atomically.
//!
//! A small state goes through RocksDB's write buffer, so that it is usable without waiting for the disk. Whatever
//! exceeds one buffer is [ingested](super::ingest).
//!
//! A background thread records the new generation as live once RocksDB has flushed it, and callers need not wait for
//! that. A crash before then leaves the old state, and the next start restores the snapshot again.

use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::error::StorageError;
use crate::kv::chunk::Reader;
use crate::kv::database::STATE;
use crate::kv::generation::{Mark, put_mark, remove_space};
use crate::kv::ingest::Ingester;
use crate::kv::live::Live;
use crate::kv::space::{PAIR, ROW, Space};

/// A restore in progress. Dropping it keeps the old state. After a crash, the next open of the store removes the
/// partial state.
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
        // Wait until the previous restore is recorded as live. Otherwise it could be recorded after this one.
        live.persisting = None;
        // Do not reuse the generation of an abandoned restore: its deleted keys remain until RocksDB compacts them.
        live.newest += 1;
        let space = Space { generation: live.newest, ..live.space };
        Ok(Self { live, space, reader: Reader::default(), buffered_bytes: 0, ingester: None, finished: false })
    }

    /// Adds the next chunk, exactly as [`KvSnapshot::write_to`](crate::KvSnapshot::write_to) produced it.
    ///
    /// # Errors
    /// After [`StorageError::ChunkDamaged`], abandon this restore. Any other error is a disk failure.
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
        let mut place = Vec::new();
        let space = self.space;
        let mut batch = WriteBatch::with_capacity_bytes(chunk.len() + chunk.len() / 4);
        self.reader.read(chunk, &mut |key, value| {
            space.set_key(&mut place, PAIR, key);
            batch.put_cf(&family, &place, value);
        })?;
        // This generation is not recorded as live until it has been flushed, so logging it would only double the
        // writes.
        database.write_unlogged(&batch)
    }

    /// Switches to the new state, with the applied index `applied` and exactly these rows. The switch survives a
    /// graceful close of the store. After a crash shortly afterwards, `KvMachine::recover` may return the old state.
    ///
    /// # Errors
    /// [`StorageError::ChunkDamaged`] if chunks are missing, or a disk failure. The old state then stays live.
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
