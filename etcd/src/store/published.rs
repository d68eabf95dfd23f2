//! The last commit, as other threads see it, and the pins that keep its history from being swept while they read.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::error::{Failure, StoreError};
use super::rows::Meta;
use super::state::State;
use super::view::View;

/// One commit.
#[derive(Clone)]
pub(super) struct Head {
    pub(super) meta: Meta,
    pub(super) size_bytes: u64,
    /// When the group time last changed on this node.
    pub(super) time_seen: Instant,
    /// The oldest readable revision. It is below `meta.compacted` while an automatic compaction is delayed.
    pub(super) oldest: i64,
    /// The revision of the last automatic compaction.
    pub(super) trimmed: i64,
    /// No sweep has gone beyond this compacted revision. It is at most `oldest`.
    pub(super) swept: i64,
}

struct Inner {
    /// `None` once the store is closed.
    state: Option<Arc<State>>,
    head: Head,
    /// The number of pins at each revision.
    pins: BTreeMap<i64, usize>,
    is_replaying: bool,
}

#[derive(Clone)]
pub(super) struct Published(Arc<Mutex<Inner>>);

impl Published {
    pub(super) fn new(state: &Arc<State>, meta: &Meta, size_bytes: u64) -> Self {
        let head = Self::first_head(meta, size_bytes);
        Self(Arc::new(Mutex::new(Inner {
            state: Some(state.clone()),
            head,
            pins: BTreeMap::new(),
            is_replaying: false,
        })))
    }

    /// Shows a later commit of the same state.
    pub(super) fn advance(&self, meta: &Meta, size_bytes: u64, oldest: i64, trimmed: i64) {
        let head = &mut self.lock().head;
        if head.meta.now_nanoseconds != meta.now_nanoseconds {
            head.time_seen = Instant::now();
        }
        head.meta = meta.clone();
        head.size_bytes = size_bytes;
        head.oldest = oldest;
        head.trimmed = trimmed;
    }

    /// Shows a restored state. Reads in progress finish on the old one.
    pub(super) fn replace(&self, state: &Arc<State>, meta: &Meta, size_bytes: u64) {
        let mut inner = self.lock();
        inner.state = Some(state.clone());
        inner.head = Self::first_head(meta, size_bytes);
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.lock().is_replaying
    }

    pub(super) fn set_replaying(&self, is_replaying: bool) {
        self.lock().is_replaying = is_replaying;
    }

    pub(super) fn close(&self) {
        self.lock().state = None;
    }

    pub(super) fn head<T>(&self, read: impl FnOnce(&Head) -> T) -> T {
        read(&self.lock().head)
    }

    /// Starts a read of the last commit.
    pub(super) fn read(&self) -> Result<Reading, StoreError> {
        let mut inner = self.lock();
        let state = inner.state.clone().filter(|state| state.database.check().is_ok()).ok_or(StoreError::Stopped)?;
        let head = inner.head.clone();
        let pin = self.pin_locked(&mut inner, head.oldest);
        Ok(Reading { state, head, _pin: pin })
    }

    /// Pins the revision that `choose` returns.
    pub(super) fn pin(&self, choose: impl FnOnce(&Head) -> i64) -> Pin {
        let mut inner = self.lock();
        let revision = choose(&inner.head);
        self.pin_locked(&mut inner, revision)
    }

    /// Returns the state, and the compacted revision up to which it may be swept.
    pub(super) fn begin_sweep(&self) -> Option<(Arc<State>, i64)> {
        let inner = &mut *self.lock();
        let pinned = inner.pins.first_key_value().map_or(i64::MAX, |(revision, _)| *revision);
        let horizon = inner.head.oldest.min(pinned);
        inner.head.swept = inner.head.swept.max(horizon);
        Some((inner.state.clone()?, horizon))
    }

    fn pin_locked(&self, inner: &mut Inner, revision: i64) -> Pin {
        *inner.pins.entry(revision).or_default() += 1;
        Pin { published: self.clone(), revision }
    }

    fn first_head(meta: &Meta, size_bytes: u64) -> Head {
        Head {
            meta: meta.clone(),
            size_bytes,
            time_seen: Instant::now(),
            oldest: meta.compacted,
            trimmed: meta.compacted,
            swept: meta.compacted,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps later sweeps from removing what is readable at a revision or after it.
pub(super) struct Pin {
    published: Published,
    pub(super) revision: i64,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let pins = &mut self.published.lock().pins;
        match pins.get_mut(&self.revision) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(pins.remove(&self.revision)),
        }
    }
}

/// A commit whose history stays readable, whatever is compacted or restored meanwhile.
pub(super) struct Reading {
    pub(super) state: Arc<State>,
    pub(super) head: Head,
    _pin: Pin,
}

impl Reading {
    pub(super) fn view(&self) -> View<'_> {
        View {
            state: &self.state,
            revision: self.head.meta.revision,
            compacted: self.head.oldest,
            pending: &[],
            is_reader: true,
        }
    }

    /// Returns the error for the client. A fault also stops the replica, so that it reopens its database.
    pub(super) fn refuse(&self, failure: impl Into<Failure>) -> StoreError {
        match failure.into() {
            Failure::Refused(error) => error,
            Failure::Fault(fault) => {
                self.state.database.fail(fault);
                StoreError::Stopped
            }
        }
    }
}
