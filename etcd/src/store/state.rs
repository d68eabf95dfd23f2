//! A database with its in-memory tables, and how the tables are built from its rows.

use std::ops::Bound::{self, Excluded, Unbounded};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use super::database::{BLOCK_CACHE_BYTES, Caching, Database};
use super::error::Fault;
use super::index::{Change, Index};
use super::leases::Leases;
use super::remainders::Remainders;
use super::rows::{HISTORY, LEASE, LIBRARY, Lifetime, META, Meta, Position, Record, Version};
use super::sweep::Sweeper;

/// Keys or versions that are handled while the index is locked once. It bounds how long a writer or reader waits.
pub(super) const LOCKED_STEP: usize = 256;

/// Counting a key takes far less time than changing one.
const COUNTED_STEP: usize = 8 * LOCKED_STEP;
/// A read of more rows bypasses the cache, unless that can hold the whole state.
const CACHED_ROWS_MAX: usize = 1024;
/// An iterator beats lookups if it needs at least one in this many rows of the database.
const DENSE_ROWS: usize = 4;

/// What the state machine shares with readers. A restore replaces it as a whole.
///
/// The index runs ahead of the last commit, but readers ask it only for committed revisions. The leases also run ahead.
/// That is safe because the log has already committed every command that is applied.
pub(super) struct State {
    pub(super) database: Database,
    index: RwLock<Index>,
    leases: RwLock<Leases>,
    remainders: Mutex<Remainders>,
    sweeper: Mutex<Sweeper>,
}

impl State {
    /// Reads every row, which also verifies the database's checksums.
    pub(super) fn load(database: Database) -> Result<(Self, Meta), Fault> {
        let mut loader = Loader::default();
        database.scan((&[], &[LIBRARY]), Caching::Stream, |key, value| loader.add(key, value).map(|()| true))?;
        database.scan((&[LIBRARY], &[LIBRARY + 1]), Caching::Bypass, |_, _| Ok::<_, Fault>(true))?;
        if loader.last_key.is_empty() {
            loader.meta = Some(Meta::empty());
        }
        loader.finish(database)
    }

    pub(super) fn index(&self) -> RwLockReadGuard<'_, Index> {
        self.index.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn index_mut(&self) -> RwLockWriteGuard<'_, Index> {
        self.index.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn leases(&self) -> RwLockReadGuard<'_, Leases> {
        self.leases.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn leases_mut(&self) -> RwLockWriteGuard<'_, Leases> {
        self.leases.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn remainders(&self) -> MutexGuard<'_, Remainders> {
        self.remainders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the keys that exist at `revision`. The range must not be reversed.
    pub(super) fn count(&self, (start, end): (Bound<&[u8]>, Bound<&[u8]>), revision: i64) -> usize {
        let mut count = 0;
        let mut resume = None::<Bytes>;
        loop {
            let index = self.index();
            let mut keys = index.range((resume.as_deref().map_or(start, Excluded), end), revision);
            count += keys.by_ref().take(COUNTED_STEP).filter(|(_, version)| version.is_some()).count();
            let Some((key, version)) = keys.next() else { return count };
            count += usize::from(version.is_some());
            resume = Some(key.clone());
        }
    }

    /// Visits the values of committed versions, whose positions must ascend.
    pub(super) fn values<E: From<Fault>>(
        &self,
        positions: impl ExactSizeIterator<Item = Position>,
        mut visit: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let rows = positions.len();
        if rows == 0 {
            return Ok(());
        }
        let index = self.index();
        let is_cached = rows <= CACHED_ROWS_MAX || index.live_bytes() <= BLOCK_CACHE_BYTES as u64;
        let is_dense = rows * DENSE_ROWS >= index.version_count();
        drop(index);
        let caching = match (is_cached, is_dense) {
            (true, _) => Caching::Fill,
            (false, true) => Caching::Stream,
            (false, false) => Caching::Bypass,
        };
        let keys = positions.map(Position::row_key);
        let visit = |row_key: &[u8], row: &[u8]| visit(Record::decode(row_key, row)?.value);
        match is_dense {
            true => self.database.get_ascending(keys, caching, visit),
            false => self.database.get_scattered(keys, caching, visit),
        }
    }

    /// Reads the value of a committed version.
    pub(super) fn value(&self, version: &Version) -> Result<Bytes, Fault> {
        if version.value_bytes == 0 {
            return Ok(Bytes::new());
        }
        let row_key = version.position().row_key();
        let row = self.database.get(&row_key)?.ok_or_else(|| Fault::corrupt("a history row is missing"))?;
        Ok(Bytes::copy_from_slice(Record::decode(&row_key, &row)?.value))
    }

    /// Visits the history up to `revision` that is not obsolete at `compacted`. The caller must hold back the sweep.
    pub(super) fn scan_history<E: From<Fault>>(
        &self,
        revision: i64,
        compacted: i64,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // Most older rows can be retained history, which must not add to the cost of a snapshot.
        let survivors = self.survivors(compacted);
        self.database.get_ascending(survivors.into_iter().map(Position::row_key), Caching::Bypass, &mut visit)?;
        let [start, end] = [compacted.max(0), revision + 1].map(|revision| Position::first_of(revision).row_key());
        self.database.scan((&start, &end), Caching::Stream, |row_key, row| {
            let Record { key, version, .. } = Record::decode(row_key, row)?;
            let obsolete =
                version.revision <= compacted && self.index().is_obsolete(key, version.position(), compacted);
            if !obsolete {
                visit(row_key, row)?;
            }
            Ok(true)
        })
    }

    /// The versions from before `revision` that are still current at it, in the order of their rows.
    fn survivors(&self, revision: i64) -> Vec<Position> {
        let mut positions = Vec::new();
        let mut resume = None::<Bytes>;
        loop {
            let index = self.index();
            let mut last = None;
            let start = resume.as_deref().map_or(Unbounded, Excluded);
            for (key, version) in index.range((start, Unbounded), revision).take(LOCKED_STEP) {
                positions.extend(version.iter().filter(|version| version.revision < revision).map(Version::position));
                last = Some(key);
            }
            let Some(last) = last else { break };
            resume = Some(last.clone());
        }
        positions.sort_unstable();
        positions
    }

    /// Call this after a commit has been published, so that new reads need none of the buried keys.
    pub(super) fn bury_deleted(&self) {
        while self.index().to_bury() > 0 {
            self.index_mut().bury(LOCKED_STEP);
        }
    }

    pub(super) fn sweeper(&self) -> MutexGuard<'_, Sweeper> {
        self.sweeper.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` while another thread sweeps.
    pub(super) fn idle_sweeper(&self) -> Option<MutexGuard<'_, Sweeper>> {
        self.sweeper.try_lock().ok()
    }
}

/// Validates the rows of a database or snapshot, and builds the tables from them.
#[derive(Default)]
pub(super) struct Loader {
    index: Index,
    leases: Leases,
    meta: Option<Meta>,
    /// The changes of the last revision so far.
    unsealed: Vec<Change>,
    last_key: Vec<u8>,
}

impl Loader {
    /// Adds the next row, in the order of their keys.
    pub(super) fn add(&mut self, row_key: &[u8], row: &[u8]) -> Result<(), Fault> {
        if row_key <= &self.last_key[..] {
            return Err(Fault::corrupt("rows are out of order"));
        }
        row_key.clone_into(&mut self.last_key);
        match row_key {
            [HISTORY, ..] => {
                let Record { key, version, .. } = Record::decode(row_key, row)?;
                if self.unsealed.last().is_some_and(|last| last.version.revision != version.revision) {
                    self.index.seal(&self.unsealed);
                    self.unsealed.clear();
                }
                self.unsealed.push(self.index.push_unordered(key, version, Bytes::new()));
            }
            [LEASE, ..] => {
                let (id, lifetime) = Lifetime::decode(row_key, row)?;
                self.leases.set(id, lifetime);
            }
            [META] => self.meta = Some(Meta::from_row(row)?),
            _ => return Err(Fault::corrupt("unknown kind of row")),
        }
        Ok(())
    }

    /// Combines the tables with the database that holds the same rows.
    pub(super) fn finish(mut self, database: Database) -> Result<(State, Meta), Fault> {
        let meta = self.meta.ok_or_else(|| Fault::corrupt("the metadata row is missing"))?;
        if self.unsealed.last().is_some_and(|last| last.version.revision > meta.revision) {
            return Err(Fault::corrupt("the history is ahead of the revision"));
        }
        self.index.seal(&self.unsealed);
        self.index.order();
        self.index.bury(usize::MAX);
        for (key, version) in self.index.range((Unbounded, Unbounded), meta.revision) {
            let Some(Version { lease, .. }) = version.filter(|version| version.lease != 0) else { continue };
            self.leases.get(lease).ok_or_else(|| Fault::corrupt("a key's lease is missing"))?;
            self.leases.move_key(key, 0, lease);
        }
        let index = RwLock::new(self.index);
        let leases = RwLock::new(self.leases);
        Ok((State { database, index, leases, remainders: Mutex::default(), sweeper: Mutex::default() }, meta))
    }
}
