//! The replicated state machine: etcd's keys, revisions, leases and alarms on RocksDB.
//!
//! [`Store`] has the methods of bequest's `StateMachine` trait. It applies each [`Command`] and returns an [`Answer`].
//! A [`Reader`] serves reads and watch events on other threads.
//!
//! RocksDB holds each version of each key under its revision. An index in memory, rebuilt at every start, maps keys to
//! their versions. A read at a revision is unaffected by later writes, so it locks the index only in short steps.
//!
//! ```
//! use bequest_etcd::proto::{PutRequest, RangeRequest};
//! use bequest_etcd::store::{Answer, Command, Store};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let mut store = Store::open(directory.path(), 512 << 20)?;
//! let put = Command::Put(PutRequest { key: "color".into(), value: "blue".into(), ..Default::default() });
//! let answer = store.try_apply(1, &put.encode()?)?;
//! store.commit(1, &[])?;
//! assert!(matches!(Answer::decode(answer)?, Answer::Put(_)));
//!
//! let range = store.reader().range(&RangeRequest { key: "color".into(), ..Default::default() }, 1 << 20)?;
//! assert_eq!((&range.kvs[0].value[..], range.kvs[0].mod_revision), (&b"blue"[..], 2));
//! # Ok(())
//! # }
//! ```

pub(crate) mod admission;
mod allowance;
pub(crate) mod check;
mod chunk;
mod command;
mod database;
mod directory;
mod draft;
mod error;
mod events;
mod histories;
mod index;
mod keyspace;
mod leases;
mod limits;
mod machine;
mod plan;
mod published;
mod range;
mod reader;
mod remainders;
mod retention;
mod rows;
mod saved;
mod selection;
mod snapshot;
mod state;
mod sweep;
mod view;

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;

use self::chunk::ChunkReader;
use self::database::{Caching, Database};
use self::directory::Directory;
use self::keyspace::Keyspace;
use self::machine::Machine;
use self::published::Published;
use self::rows::LIBRARY;
use self::state::{Loader, State};

pub(crate) use self::allowance::{Allowance, Fit};
pub use self::check::is_read_only;
pub use self::command::{Answer, Command, LeaseRenewRequest, LeaseRenewResponse};
pub use self::error::{Fault, StoreError};
pub use self::events::{Events, Feed, Interest};
pub use self::limits::{
    ANSWER_BYTES_MAX, LEASES_MAX, NESTED_OPERATIONS_MAX, NESTING_MAX, OPERATIONS_MAX, RENEWALS_MAX,
};
pub use self::reader::Reader;
pub use self::saved::SavedState;
pub(crate) use self::saved::StreamWriter;
pub use self::snapshot::Snapshot;

/// A quiet store would take days to fill its write buffer. After a crash its state would then be older than the local
/// log, and would have to be restored from ZooKeeper.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

/// The state of one replica. After a [`Fault`] in a command or commit, every later one fails too.
///
/// Dropping it flushes and closes the database once the reads in progress have ended.
pub struct Store {
    machine: Machine,
    directory: Directory,
    published: Published,
    revisions: watch::Sender<i64>,
    last_flush: Instant,
}

impl Store {
    /// Opens the store that owns `directory`, or creates it. `state_bytes_max` is the limit that the group was created with.
    ///
    /// A corrupt database is moved aside, and the store starts empty. The group then restores it from ZooKeeper.
    ///
    /// # Errors
    /// If the disk fails, the directory is in use, or a newer release wrote it.
    pub fn open(directory: &Path, state_bytes_max: u64) -> Result<Self, Fault> {
        let mut directory = Directory::new(directory)?;
        let (state, meta) = match directory.open().and_then(State::load) {
            Err(Fault::Corrupt(cause)) => {
                let aside = directory.move_aside()?;
                tracing::warn!(cause, moved_to = %aside.display(), "etcd store is corrupt; recovering from ZooKeeper");
                State::load(directory.open()?)?
            }
            loaded => loaded?,
        };
        let keys = Keyspace::new(state, meta, state_bytes_max)?;
        let published = Published::new(&keys.state, &keys.meta, keys.size_bytes());
        let revisions = watch::Sender::new(keys.meta.revision);
        Ok(Self { machine: Machine::new(keys), directory, published, revisions, last_flush: Instant::now() })
    }

    /// Returns a handle for reads from other threads. It stays valid across restores.
    pub fn reader(&self) -> Reader {
        Reader { published: self.published.clone(), revisions: self.revisions.subscribe() }
    }

    /// Returns the applied index and the library's rows, as of the last commit.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn recover(&self) -> Result<(u64, Vec<(Bytes, Bytes)>), Fault> {
        let mut rows = Vec::new();
        self.database().scan((&[LIBRARY], &[LIBRARY + 1]), Caching::Bypass, |key, value| {
            rows.push((Bytes::copy_from_slice(&key[1..]), Bytes::copy_from_slice(value)));
            Ok::<_, Fault>(true)
        })?;
        Ok((self.machine.keys.meta.applied, rows))
    }

    /// Applies an encoded [`Command`] and returns its encoded [`Answer`]. Pass that on only after the next commit.
    ///
    /// # Errors
    /// If the database cannot be read, or this release does not know the command. Skipping it would diverge from the
    /// replicas that do.
    pub fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, Fault> {
        self.database().check()?;
        let applied = match Command::decode(command) {
            Some(command) => self.machine.apply(index, &command),
            None => Err(Fault::Unsupported(format!("the command at log index {index}"))),
        };
        applied.map(|result| Answer::encode(&result)).map_err(|fault| self.database().fail(fault))
    }

    /// Sets the group time, and ends the leases whose deadline it has reached.
    ///
    /// # Errors
    /// If the store has failed.
    pub fn advance_time(&mut self, index: u64, now: Duration) -> Result<(), Fault> {
        self.database().check()?;
        self.machine.advance_time(index, now);
        Ok(())
    }

    /// Returns the earliest group time at which [`advance_time`](Self::advance_time) has work to do.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.machine.next_deadline()
    }

    /// Continues at `index` after a backup that may lack writes. Its leases run out, and cannot be used any more.
    ///
    /// # Errors
    /// If the store has failed.
    pub fn writes_lost(&mut self, index: u64) -> Result<(), Fault> {
        self.database().check()?;
        self.machine.writes_lost(index);
        Ok(())
    }

    /// Sets the state limit for the commands that follow. The store does not keep it across a restart.
    pub fn set_state_limit(&mut self, bytes: u64) {
        self.machine.keys.state_bytes_max = bytes;
    }

    /// Returns the size of the keys and their history. Each version counts 128 bytes more than its key and value.
    pub fn state_size_bytes(&self) -> u64 {
        self.machine.keys.size_bytes()
    }

    /// Atomically stores the effects since the last commit, `applied` and the changes to the library's rows, and shows
    /// them to readers. A crash may lose the most recent commits, each as a whole.
    ///
    /// # Errors
    /// If the database cannot be written, or a read has found it corrupt.
    pub fn commit(&mut self, applied: u64, rows: &[(Bytes, Option<Bytes>)]) -> Result<(), Fault> {
        let changes = self.machine.keys.pending.len();
        let epoch = self.machine.keys.meta.epoch;
        self.machine.commit(applied, rows)?;
        // The log of a restored group starts here, so an earlier state could not be rescued after a crash.
        if self.machine.keys.meta.epoch > epoch {
            self.database().flush()?;
        }
        let oldest = self.machine.keys.oldest_readable(Instant::now());
        let keys = &self.machine.keys;
        self.published.advance(&keys.meta, keys.size_bytes(), oldest, keys.trimmed);
        let revision = keys.meta.revision;
        self.revisions.send_if_modified(|shown| std::mem::replace(shown, revision) != revision);
        keys.state.bury_deleted();
        if self.last_flush.elapsed() >= FLUSH_INTERVAL {
            self.last_flush = Instant::now();
            self.database().begin_flush()?;
        }
        // Sweeping faster than versions are added bounds the backlog, and no commit waits for a whole compaction.
        self.sweep(1 + 2 * changes)
    }

    /// Makes commits keep compacted rows on disk until [`Reader::end_replay`], within the bound on retained history.
    pub fn begin_replay(&mut self) {
        self.published.set_replaying(true);
    }

    /// Returns a job that makes all commits so far durable. It can run on another thread, and keeps the database open.
    pub fn flush_job(&self) -> impl FnOnce() -> Result<(), Fault> + Send + use<> {
        let state = self.machine.keys.state.clone();
        move || state.database.flush()
    }

    /// Takes a view of the last commit. The time that it takes depends only on the number of leases.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn snapshot(&self) -> Result<Snapshot, Fault> {
        match self.published.read() {
            Ok(reading) => Snapshot::take(reading),
            Err(_) => Err(self.database().check().expect_err("an open store refuses reads only after a fault")),
        }
    }

    /// Starts replacing the state. The old state stays in use until [`Restore::finish`] succeeds.
    ///
    /// # Errors
    /// If the new database cannot be created.
    pub fn restore(&mut self) -> Result<Restore<'_>, Fault> {
        let database = self.directory.create_next()?;
        Ok(Restore { store: self, database, chunks: ChunkReader::default(), loader: Loader::default() })
    }

    fn sweep(&self, count: usize) -> Result<(), Fault> {
        let Some((state, horizon)) = self.published.begin_sweep() else { return Ok(()) };
        let Some(mut sweeper) = state.idle_sweeper() else { return Ok(()) };
        if !self.published.is_replaying() {
            return sweeper.sweep(&state, horizon, count);
        }
        sweeper.sweep_in_replay(&state, horizon, count, retention::bytes_max(self.machine.keys.state_bytes_max))
    }

    fn database(&self) -> &Database {
        &self.machine.keys.state.database
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.published.close();
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Store").field("revision", &self.machine.keys.meta.revision).finish_non_exhaustive()
    }
}

/// Builds a new state from the chunks of a [`Snapshot`]. Dropping it discards that state.
pub struct Restore<'a> {
    store: &'a mut Store,
    database: Database,
    chunks: ChunkReader,
    loader: Loader,
}

impl Restore<'_> {
    /// Adds the next chunk.
    ///
    /// # Errors
    /// If the chunk is invalid or cannot be stored. The restore cannot finish then.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), Fault> {
        let written = self.chunks.read(chunk).and_then(|rows| {
            rows.iter().try_for_each(|(key, value)| self.loader.add(key, value))?;
            self.database.write(|batch| rows.iter().for_each(|(key, value)| batch.put(key, value)))
        });
        written.map_err(|fault| self.database.fail(fault))
    }

    /// Durably installs the new state at the index `applied`, with exactly these rows of the library.
    ///
    /// # Errors
    /// If the snapshot is incomplete or cannot be stored.
    pub fn finish(self, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), Fault> {
        let Self { store, database, chunks, loader } = self;
        database.check()?;
        chunks.finish()?;
        let (state, meta) = loader.finish(database)?;
        let mut machine = Machine::new(Keyspace::new(state, meta, store.machine.keys.state_bytes_max)?);
        let rows: Vec<_> = rows.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        machine.commit(applied, &rows)?;
        let keys = &machine.keys;
        store.directory.switch_to(&keys.state.database)?;
        store.database().keep(false);
        store.published.replace(&keys.state, &keys.meta, keys.size_bytes());
        store.revisions.send_replace(keys.meta.revision);
        store.machine = machine;
        Ok(())
    }
}

impl std::fmt::Debug for Restore<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Restore").finish_non_exhaustive()
    }
}
