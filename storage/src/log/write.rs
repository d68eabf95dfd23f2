//! Writing the log: many groups' changes checked against what is there, then written as one.

use crate::error::StorageError;
use crate::log::check::check;
use crate::log::LogBatch;
use crate::store::Store;

impl Store {
    /// Writes all of `batches`, in order, or nothing. On return it survives the death of the process; with `sync`, or after
    /// [`Store::sync`], also that of the machine.
    ///
    /// # Errors
    /// [`StorageError::Gap`], [`StorageError::InvalidBatch`], [`StorageError::UnknownGroup`]: nothing was written and
    /// the store is well. Any other error stops the store, unless it is that the entry which a compaction names cannot be read: then
    /// nothing was written. See [`Store::load`].
    pub fn write(&self, batches: &[LogBatch], sync: bool) -> Result<(), StorageError> {
        let mut log = self.shared.log()?;
        check(&log, batches)?;
        let before: Vec<u64> = batches.iter().map(|batch| log.base(&batch.group)).collect();
        log.write(batches).map_err(|error| self.shared.latch.stop(error))?;
        let compacted = batches.iter().zip(before).any(|(batch, base)| log.base(&batch.group) > base);
        drop(log);
        if compacted {
            // States are durable later than the log, and the next compaction may drop the entries of what is applied by
            // now. Not all is flushed in time for certain: a state that is found behind its log is restored.
            #[cfg(feature = "rocksdb")]
            self.shared.database.begin_flush_of_states()?;
        }
        if sync {
            self.sync()?;
        }
        Ok(())
    }

    /// Makes everything that [`Store::write`] wrote so far survive the death of the machine, of all groups alike. Not what
    /// `KvMachine::commit` put in force: that is durable once RocksDB has flushed it, which
    /// each compaction of a log begins and an orderly close waits for. What a death takes of it is applied again.
    ///
    /// # Errors
    /// Any error stops the store: what is on disk is not known, and a second sync may wrongly succeed. Also
    /// [`StorageError::Vanished`] if the directory was removed under the running node.
    pub fn sync(&self) -> Result<(), StorageError> {
        // One at a time: after one that failed, the next would succeed for pages that the system has dropped.
        let _one = self.shared.one_sync();
        let mut unsynced = self.shared.log()?.unsynced();
        // Not while others wait for the log.
        self.shared.latch.sync(|| unsynced.sync())?;
        let freed = self.shared.log()?.note_synced(unsynced);
        // Not before the log is let go of.
        drop(freed);
        Ok(())
    }
}
