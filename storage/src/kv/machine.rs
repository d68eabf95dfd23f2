//! Applies commands to one group's state, commits them, and answers queries.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use prost::Message;

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::kv::command::{Answers, KEY_BYTES_MAX, check, check_key, kv_command, kv_query};
use crate::kv::command::{KvAnswer, KvCommand, KvPair, KvQuery, KvResponse};
use crate::kv::database::{Database, STATE};
use crate::kv::space::{MARK, PAIR, ROW, Space, kind, successor};
use crate::kv::{gaps::Gaps, generation::Mark, live::Live, restore::KvRestore, snapshot::KvSnapshot};
use crate::unstable::EPOCH_SHIFT;

/// The maximum number of pairs in the answer to a scan.
pub const SCAN_PAIRS_MAX: u32 = 10_000;
/// The maximum size of the pairs in the answer to a scan. The first pair is always included.
pub const SCAN_BYTES_MAX: usize = 1 << 20;

/// The limits of a key-value state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvOptions {
    /// The limit on the total size of all keys and values. It affects the result of commands, so it must be the same on
    /// all nodes of the group at each index.
    pub state_bytes_max: u64,
}

impl Default for KvOptions {
    fn default() -> Self {
        Self { state_bytes_max: 512 << 20 }
    }
}

/// The position of a state machine's stored state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The index of the last entry that the state reflects, or 0 for a new state.
    pub applied: u64,
    /// The caller's rows as of that index, in the order of their keys.
    pub rows: Vec<(Bytes, Bytes)>,
}

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// The bytes are not a valid query.
    #[error("query is malformed: reason={reason}")]
    Malformed {
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The state could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The key-value state of one group. At most one `KvMachine` per group may be open at a time.
pub struct KvMachine {
    pub(super) live: Live,
    options: KvOptions,
    /// Changes that were applied but not yet committed. Later commands see them.
    pub(super) pending: HashMap<Bytes, Option<Bytes>, ahash::RandomState>,
    /// The total size of the commands applied since the last commit.
    command_bytes: usize,
    /// A scratch buffer for building keys.
    key_buffer: Vec<u8>,
    answers: Answers,
    gaps: Mutex<Gaps>,
}

impl KvMachine {
    pub(crate) fn new(database: Arc<Database>, group: GroupUuid, options: KvOptions) -> Result<Self, StorageError> {
        Ok(Self {
            live: Live::open(database, group)?,
            options,
            pending: Default::default(),
            command_bytes: 0,
            key_buffer: Default::default(),
            answers: Default::default(),
            gaps: Default::default(),
        })
    }

    /// Returns the applied index of the stored state, and the rows stored with it.
    ///
    /// # Errors
    /// [`StorageError::Damaged`], or a disk failure.
    pub fn recover(&self) -> Result<Recovered, StorageError> {
        let database = &self.live.database;
        database.write_back()?;
        let family = database.family(STATE)?;
        let mut iterator = database.rocks()?.raw_iterator_cf_opt(&family, kind(self.live.space, ROW));
        let mut rows = Vec::new();
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            rows.push((Bytes::copy_from_slice(Space::name(key)), Bytes::copy_from_slice(value)));
            iterator.next();
        }
        iterator.status().map_err(|error| database.latch(error))?;
        Ok(Recovered { applied: self.live.mark.applied, rows })
    }

    /// Applies the encoded [`KvCommand`] of the entry at `index`, and returns the encoded [`KvResponse`]. Bytes that
    /// are not a valid command get the response `Invalid`, which is the same on every node.
    ///
    /// If the state cannot be read, the response is empty, and the next [`KvMachine::commit`] fails with the cause. The
    /// caller must therefore not deliver a response before that commit has succeeded.
    pub fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        if self.live.failed.is_some() {
            return Bytes::new();
        }
        self.command_bytes += command.len();
        match self.respond(index, command) {
            Ok(response) => self.answers.encode(&response),
            Err(error) => {
                self.live.failed = Some(error);
                Bytes::new()
            }
        }
    }

    /// Atomically commits the applied changes, the applied index and the changed rows. A row of `None` is deleted.
    ///
    /// The commit survives a graceful close of the store. After a crash, [`KvMachine::recover`] may return the index
    /// and state of an earlier commit, and the caller must apply the later entries again.
    ///
    /// # Errors
    /// After [`StorageError::MarkBackwards`], nothing was written. After any other error, the state machine is
    /// unusable.
    pub fn commit(&mut self, applied: u64, rows: &[(Bytes, Option<Bytes>)]) -> Result<(), StorageError> {
        if let Some(error) = self.live.failed.take() {
            // The pending changes lack the effects of the failed command, so they must never be written.
            self.live.failed = Some(StorageError::Poisoned { cause: error.to_string() });
            return Err(error);
        }
        if applied < self.live.mark.applied {
            return Err(StorageError::MarkBackwards { applied: self.live.mark.applied, given: applied });
        }
        let mark = Mark { applied, state_bytes: self.live.state_bytes };
        let mut written = self.write_commit(mark, rows);
        // The log of a restored group starts here, so an earlier state could not be rescued after a crash.
        if applied >> EPOCH_SHIFT > self.live.mark.applied >> EPOCH_SHIFT {
            self.live.persisting = None;
            written = written.and_then(|()| self.live.database.flush_states());
        }
        if let Err(error) = &written {
            self.live.failed = Some(StorageError::Poisoned { cause: error.to_string() });
        } else {
            self.live.mark = mark;
            self.pending.clear();
            self.command_bytes = 0;
        }
        written
    }

    /// Starts to make the commits so far durable, without waiting for that. If RocksDB is busy, a later
    /// [`Store::check`](crate::Store::check) starts the flush.
    ///
    /// # Errors
    /// If the disk has failed.
    pub fn begin_flush(&self) -> Result<(), StorageError> {
        self.live.database.begin_flush_of_states()
    }

    /// Answers the encoded [`KvQuery`] from the committed state with an encoded [`KvAnswer`].
    ///
    /// # Errors
    /// [`KvError::Malformed`], or the state cannot be read.
    pub fn query(&self, query: &[u8]) -> Result<Bytes, KvError> {
        let query = KvQuery::decode(query).map_err(|_| KvError::Malformed { reason: "undecodable" })?;
        let answer = match query.query {
            Some(kv_query::Query::Get(get)) => {
                check_key(&get.key).map_err(|reason| KvError::Malformed { reason })?;
                KvAnswer::value(self.committed(&get.key)?)
            }
            Some(kv_query::Query::Scan(scan)) => self.scan(&scan)?,
            None => return Err(KvError::Malformed { reason: "no query" }),
        };
        Ok(answer.encode_to_vec().into())
    }

    /// Replaces [`KvOptions::state_bytes_max`] for later commands. The limit is not stored: the caller must set it at
    /// the same index on every node and in every replay.
    pub fn set_state_limit(&mut self, bytes: u64) {
        self.options.state_bytes_max = bytes;
    }

    /// The applied index of the last commit.
    pub fn applied(&self) -> u64 {
        self.live.mark.applied
    }

    /// The total size of all keys and values, as of the last commit.
    pub fn state_bytes(&self) -> u64 {
        self.live.mark.state_bytes
    }

    /// Takes a consistent view of the committed state.
    ///
    /// # Errors
    /// If the store is stopped, or no thread can be started.
    pub fn snapshot(&self) -> Result<KvSnapshot, StorageError> {
        self.live.database.write_back()?;
        KvSnapshot::take(self.live.database.clone(), self.live.space, self.live.mark.applied)
    }

    /// Starts to replace the state with a snapshot, and discards uncommitted changes. The old state stays intact until
    /// [`KvRestore::finish`].
    ///
    /// # Errors
    /// If the disk has failed.
    pub fn restore(&mut self) -> Result<KvRestore<'_>, StorageError> {
        self.pending.clear();
        self.command_bytes = 0;
        self.live.state_bytes = self.live.mark.state_bytes;
        KvRestore::begin(&mut self.live)
    }

    fn respond(&mut self, index: u64, command: &Bytes) -> Result<KvResponse, StorageError> {
        use kv_command::Command;
        let Ok(command) = KvCommand::decode(command.clone()) else { return Ok(KvResponse::invalid("undecodable")) };
        let Some(command) = command.command else { return Ok(KvResponse::invalid("no command")) };
        if let Err(reason) = check(&command) {
            return Ok(KvResponse::invalid(reason));
        }
        match command {
            Command::Put(put) => {
                let before = self.current_length(&put.key)?;
                Ok(self.change(index, put.key, before, Some(put.value)))
            }
            Command::Delete(delete) => {
                let before = self.current_length(&delete.key)?;
                Ok(self.change(index, delete.key, before, None))
            }
            Command::CompareAndSet(set) => {
                let current = self.current(&set.key)?;
                if current != set.expected {
                    return Ok(KvResponse::conflict(current));
                }
                let before = current.map(|value| value.len());
                Ok(self.change(index, set.key, before, set.value))
            }
        }
    }

    /// Changes `key`, whose value has `before` bytes, unless the state would grow beyond its limit.
    fn change(&mut self, index: u64, key: Bytes, before: Option<usize>, after: Option<Bytes>) -> KvResponse {
        let size = |value: Option<usize>| value.map_or(0, |value| (key.len() + value) as u64);
        let old = size(before);
        let new = size(after.as_ref().map(Bytes::len));
        let total = self.live.state_bytes - old + new;
        // A change that does not grow the state is allowed even above the limit, or a full state could never shrink.
        if new > old && total > self.options.state_bytes_max {
            return KvResponse::state_full(self.live.state_bytes, self.options.state_bytes_max);
        }
        if before.is_some() || after.is_some() {
            self.live.state_bytes = total;
            self.pending.insert(key, after);
        }
        KvResponse::done(index)
    }

    fn current(&self, key: &Bytes) -> Result<Option<Bytes>, StorageError> {
        match self.pending.get(key) {
            Some(pending) => Ok(pending.clone()),
            None => self.committed(key),
        }
    }

    fn current_length(&mut self, key: &Bytes) -> Result<Option<usize>, StorageError> {
        if let Some(pending) = self.pending.get(key) {
            return Ok(pending.as_ref().map(Bytes::len));
        }
        self.live.space.set_key(&mut self.key_buffer, PAIR, key);
        let database = &self.live.database;
        if let Some(length) = database.recent.length(&self.key_buffer) {
            return Ok(length);
        }
        let family = database.family(STATE)?;
        let found = database.rocks()?.get_pinned_cf(&family, &self.key_buffer);
        Ok(found.map_err(|error| database.latch(error))?.map(|value| value.len()))
    }

    pub(super) fn committed(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let database = &self.live.database;
        let key = self.live.space.key(PAIR, key);
        match database.recent.value(&key) {
            // A stopped store must not serve its cache, which may hold changes that will never reach the disk.
            Some(value) => database.rocks().map(|_| value),
            None => Ok(database.get(STATE, &key)?.map(Bytes::from)),
        }
    }

    fn scan(&self, scan: &kv_query::Scan) -> Result<KvAnswer, KvError> {
        if scan.prefix.len() > KEY_BYTES_MAX {
            return Err(KvError::Malformed { reason: "prefix is longer than a key" });
        }
        let limit = if scan.limit == 0 { SCAN_PAIRS_MAX } else { scan.limit.min(SCAN_PAIRS_MAX) } as usize;
        let low = self.live.space.key(PAIR, &scan.prefix);
        let high = successor(&low);
        let after = scan.after.as_ref().map(|after| [&self.live.space.key(PAIR, after)[..], &[0]].concat());
        let mut pairs = Vec::new();
        let mut bytes = 0;
        let mut more = false;
        self.gaps().scan(&self.live.database, low.max(after.unwrap_or_default()), &high, |key, value| {
            let key = Space::name(key);
            bytes += key.len() + value.len();
            more = pairs.len() == limit || (bytes > SCAN_BYTES_MAX && !pairs.is_empty());
            if !more {
                pairs.push(KvPair { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
            }
            !more
        })?;
        Ok(KvAnswer::pairs(pairs, more))
    }

    fn gaps(&self) -> MutexGuard<'_, Gaps> {
        self.gaps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_commit(&self, mark: Mark, rows: &[(Bytes, Option<Bytes>)]) -> Result<(), StorageError> {
        let mut gaps = self.gaps();
        if !gaps.is_empty() {
            for (key, _) in self.pending.iter().filter(|(_, value)| value.is_some()) {
                gaps.split(&self.live.database, &self.live.space.key(PAIR, key))?;
            }
        }
        let (key, record) = mark.record(self.live.space);
        let pairs = self.pending.iter().map(|(key, value)| (PAIR, &key[..], value.as_deref()));
        let rows = rows.iter().map(|(key, value)| (ROW, &key[..], value.as_deref()));
        let mark = (MARK, Space::name(&key), Some(&record[..]));
        self.live.database.commit(self.live.space, self.command_bytes, pairs.chain(rows).chain([mark]))
    }
}

impl std::fmt::Debug for KvMachine {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("KvMachine").field("applied", &self.live.mark.applied).finish_non_exhaustive()
    }
}
