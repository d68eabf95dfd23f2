//! The writer's side of the keys: revisions, the state limit, compaction and placement.

use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::draft::Draft;
use super::error::{Failure, Fault, StoreError};
use super::index::Change;
use super::limits::history_bytes_max;
use super::retention::Retention;
use super::rows::{Meta, Version};
use super::state::State;
use crate::placement::{self, Placer};

pub(super) struct Keyspace {
    pub(super) state: Arc<State>,
    /// Includes the effects of `pending`.
    pub(super) meta: Meta,
    /// The changes since the last commit, oldest first.
    pub(super) pending: Vec<Change>,
    pub(super) state_bytes_max: u64,
    /// The revision of the last automatic compaction. After a start or restore, the last compaction counts as one.
    pub(super) trimmed: i64,
    placer: Placer,
    pub(super) retention: Retention,
}

impl Keyspace {
    pub(super) fn new(state: State, meta: Meta, state_bytes_max: u64) -> Result<Self, Fault> {
        let mut placer = Placer::default();
        let index = state.index();
        let keys = index.range((Included(placement::PREFIX), Unbounded), meta.revision);
        for (key, version) in keys.take_while(|(key, _)| key.starts_with(placement::PREFIX)) {
            if let Some(version) = version {
                report(&mut placer, key, &version, &state.value(&version)?);
            }
        }
        drop(index);
        Ok(Self {
            state: Arc::new(state),
            trimmed: meta.compacted,
            retention: Retention::new(meta.compacted),
            meta,
            pending: Vec::new(),
            state_bytes_max,
            placer,
        })
    }

    /// Runs a client's request as one revision, or as none if it changes nothing or fails.
    pub(super) fn request<T>(&mut self, run: impl FnOnce(&mut Draft<'_>) -> Result<T, Failure>) -> Result<T, Failure> {
        let first = self.pending.len();
        let mut result = run(&mut Draft::new(&self.state, &self.meta, &self.placer, &mut self.pending));
        if result.is_ok() && !self.fits(&self.pending[first..]) {
            self.meta.full = true;
            result = Err(StoreError::NoSpace.into());
        }
        if result.is_ok() {
            self.seal(first);
        } else {
            self.state.index_mut().undo(&self.pending[first..]);
            self.pending.truncate(first);
        }
        result
    }

    /// Makes the store's own changes as one revision. No limit applies to them.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Draft<'_>)) {
        let first = self.pending.len();
        change(&mut Draft::new(&self.state, &self.meta, &self.placer, &mut self.pending));
        self.seal(first);
    }

    /// Writes the next assignments of tasks to workers, if there are any.
    pub(super) fn place(&mut self) {
        let writes = self.placer.plan();
        self.meta.placing = !writes.is_empty();
        self.change(|draft| {
            writes.iter().for_each(|write| draft.write(&write.key, Bytes::from_static(write.value), write.lease));
        });
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<(), StoreError> {
        if revision > self.meta.revision {
            return Err(StoreError::FutureRevision);
        }
        if revision <= self.meta.compacted {
            return Err(StoreError::Compacted);
        }
        self.meta.compacted = revision;
        self.retention.release(revision);
        Ok(())
    }

    /// The oldest revision that this replica's readers may name. Commands use `meta.compacted`.
    pub(super) fn oldest_readable(&mut self, now: Instant) -> i64 {
        self.retention.advance(now, self.meta.compacted, &self.state.index(), self.state_bytes_max)
    }

    /// The size of the keys and of their readable history.
    pub(super) fn size_bytes(&self) -> u64 {
        let index = self.state.index();
        index.live_bytes() + index.history_bytes(self.meta.compacted)
    }

    /// History does not count, because it gives way. What does not grow always fits, so a full store can be emptied.
    fn fits(&self, changes: &[Change]) -> bool {
        let mut added = 0;
        let mut removed = 0;
        for Change { key, version, previous, .. } in changes {
            added += if version.is_deletion() { 0 } else { version.size(key) };
            removed += previous.map_or(0, |previous| previous.size(key));
        }
        added <= removed || self.state.index().live_bytes() + (added - removed) <= self.state_bytes_max
    }

    /// Ends the revision whose changes start at `first`.
    fn seal(&mut self, first: usize) {
        let changes = &self.pending[first..];
        if changes.is_empty() {
            return;
        }
        self.meta.revision += 1;
        self.meta.full = false;
        self.state.index_mut().seal(changes);
        for Change { key, version, previous, value, .. } in changes {
            let previous_lease = previous.map_or(0, |previous| previous.lease);
            if previous_lease != version.lease {
                self.state.leases_mut().move_key(key, previous_lease, version.lease);
            }
            if key.starts_with(placement::PREFIX) {
                report(&mut self.placer, key, version, value);
            }
        }
        self.trim_history();
    }

    /// Compacts by a quarter or more when the history exceeds its share of the state limit, or the room that the keys
    /// leave. The previous revision stays readable, so that the newest events keep their previous values.
    fn trim_history(&mut self) {
        let index = self.state.index();
        let room = self.state_bytes_max.saturating_sub(index.live_bytes());
        let allowed = room.min(history_bytes_max(self.state_bytes_max));
        if index.history_bytes(self.meta.compacted) > allowed {
            let revision = index.revision_that_keeps(allowed - allowed / 4).min(self.meta.revision - 1);
            self.meta.compacted = self.meta.compacted.max(revision);
            self.trimmed = self.meta.compacted;
        }
    }
}

fn report(placer: &mut Placer, key: &[u8], version: &Version, value: &[u8]) {
    let Version { lease, create_revision, revision: mod_revision, .. } = *version;
    if version.is_deletion() {
        placer.delete(key);
    } else {
        placer.put(key, placement::Record { value, lease, create_revision, mod_revision });
    }
}
