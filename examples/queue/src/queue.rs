//! One queue, as a durable state machine in a redb file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bequest::durable::{CopyJob, DurableStateMachine, FlushJob, Received, Result};
use bequest::{RowChange, Stamp};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, ReadableTableMetadata};
use redb::{TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};

/// These keep a queue within its group's state limit.
const JOBS_MAX: u64 = 10_000;
const JOB_BYTES_MAX: usize = 1024;

/// The jobs that wait, by the log index of their push.
const READY: TableDefinition<u64, &str> = TableDefinition::new("ready");
const TAKEN: TableDefinition<Receipt, &str> = TableDefinition::new("taken");
/// The group time in milliseconds.
const NOW: TableDefinition<(), u64> = TableDefinition::new("now");
/// The library's rows, such as the applied index and the producers' sessions.
const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");

/// Names one delivery of a job, by the group time at which it expires and the job's ID.
pub type Receipt = (u64, u64);

/// A change to a queue.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    /// Appends a job.
    Push(String),
    /// Hides the oldest job for this many milliseconds. It returns unless it is acknowledged by then.
    Take(u64),
    /// Deletes a job that was taken.
    Ack(Receipt),
}

/// The result of a [`Command`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The job was pushed, or deleted.
    Done,
    /// The job that was taken.
    Job(Receipt, String),
    /// No job waits, or the receipt has expired.
    NotFound,
    /// The job or the queue is too large.
    Refused(String),
}

/// The state machine.
pub struct Queue {
    path: PathBuf,
    /// The commands since the last commit. It is declared first, because it must end before the database closes.
    batch: Option<WriteTransaction>,
    database: Arc<Database>,
}

impl Queue {
    /// Opens or creates a queue's file.
    pub fn open(path: &Path) -> Result<Self> {
        let database = Arc::new(Database::builder().set_cache_size(1 << 20).create(path)?);
        let mut queue = Self { path: path.to_owned(), batch: None, database };
        // Reads fail on a table that has never been opened for writing.
        let batch = queue.batch()?;
        drop((batch.open_table(READY)?, batch.open_table(TAKEN)?));
        queue.commit(&[])?;
        Ok(queue)
    }

    fn batch(&mut self) -> Result<&mut WriteTransaction> {
        let batch = self.batch.take().map_or_else(|| self.database.begin_write(), Ok)?;
        Ok(self.batch.insert(batch))
    }
}

impl DurableStateMachine for Queue {
    type Command = Command;
    type Answer = Answer;
    type Query = ();
    /// The numbers of ready and of taken jobs.
    type QueryAnswer = (u64, u64);

    fn apply(&mut self, index: u64, command: Command, _: Stamp) -> Result<Answer> {
        let batch = self.batch()?;
        let mut ready = batch.open_table(READY)?;
        let mut taken = batch.open_table(TAKEN)?;
        match command {
            Command::Push(job) if job.len() > JOB_BYTES_MAX || ready.len()? + taken.len()? >= JOBS_MAX => {
                Ok(Answer::Refused(format!("a queue holds {JOBS_MAX} jobs of up to {JOB_BYTES_MAX} bytes")))
            }
            Command::Push(job) => Ok(ready.insert(index, &*job).map(|_| Answer::Done)?),
            Command::Take(millis) => {
                let Some((id, job)) = ready.pop_first()? else { return Ok(Answer::NotFound) };
                let now = batch.open_table(NOW)?.get(())?.map_or(0, |now| now.value());
                let receipt = (now.saturating_add(millis.max(1)), id.value());
                taken.insert(receipt, job.value())?;
                Ok(Answer::Job(receipt, job.value().to_owned()))
            }
            Command::Ack(receipt) => Ok(taken.remove(receipt)?.map_or(Answer::NotFound, |_| Answer::Done)),
        }
    }

    fn uses_time(&self) -> bool {
        true
    }

    fn advance_time(&mut self, _: u64, now: Duration) -> Result<()> {
        let now = u64::try_from(now.as_millis())?;
        let batch = self.batch()?;
        batch.open_table(NOW)?.insert((), now)?;
        let mut ready = batch.open_table(READY)?;
        for expired in batch.open_table(TAKEN)?.extract_if(..=(now, u64::MAX), |_, _| true)? {
            let (receipt, job) = expired?;
            ready.insert(receipt.value().1, job.value())?;
        }
        Ok(())
    }

    fn next_deadline(&self) -> Option<Duration> {
        let taken = self.database.begin_read().ok()?.open_table(TAKEN).ok()?;
        let (expiry, _) = taken.first().ok()??.0.value();
        Some(Duration::from_millis(expiry))
    }

    fn commit(&mut self, rows: &[RowChange]) -> Result<()> {
        let mut table = self.batch()?.open_table(ROWS)?;
        for (key, value) in rows {
            match value {
                Some(value) => table.insert(&key[..], &value[..])?,
                None => table.remove(&key[..])?,
            };
        }
        drop(table);
        let mut batch = self.batch.take().expect("it has just been used");
        // The log has these commands, and keeps them until a flush.
        batch.set_durability(Durability::None)?;
        Ok(batch.commit()?)
    }

    fn begin_flush(&mut self) -> Option<FlushJob> {
        let database = self.database.clone();
        Some(Box::new(move || Ok(database.begin_write()?.commit()?)))
    }

    fn rows(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let table = self.database.begin_read()?.open_table(ROWS)?;
        table.iter()?.map(|row| Ok(row.map(|(key, value)| (key.value().to_vec(), value.value().to_vec()))?)).collect()
    }

    fn has_data(&self) -> Result<Option<bool>> {
        Ok(Some(self.query(())? != (0, 0)))
    }

    fn query(&self, (): ()) -> Result<(u64, u64)> {
        let view = self.database.begin_read()?;
        Ok((view.open_table(READY)?.len()?, view.open_table(TAKEN)?.len()?))
    }

    /// A queue is small, so its file is copied at once. That keeps redb's checksums for `verify_copy`.
    fn snapshot(&mut self, to: PathBuf) -> Result<CopyJob> {
        self.database.begin_write()?.commit()?;
        let _no_flush_meanwhile = self.database.begin_write()?;
        std::fs::copy(&self.path, to)?;
        Ok(Box::new(|| Ok(())))
    }

    fn verify_copy(path: &Path) -> Result<()> {
        let is_intact = Database::open(path)?.check_integrity()?;
        if is_intact { Ok(()) } else { Err("redb had to repair the copy".into()) }
    }

    fn open_copy(&self, path: &Path) -> Result<Self> {
        Self::open(path)
    }

    fn restore(&mut self, copy: Received) -> Result<()> {
        copy.move_to(&self.path)?;
        *self = Self::open(&self.path)?;
        Ok(())
    }
}
