//! The hub's record of one stream and its watches.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::inbox::{Item, Phase, Selection, Sender};
use super::index::KeyRange;
use super::responses::notice;
use crate::proto::WatchCreateRequest;
use crate::server::caller::Access;
use crate::store::StoreError;

/// The watch ID of responses that concern no single watch.
pub(super) const NO_WATCH: i64 = -1;

/// Bounds the memory of a watch: its key and range end together.
pub(crate) const RANGE_BYTES_MAX: usize = 8 << 10;

/// Bounds the answers that a stream can save up while its watches lag.
const PROGRESS_REQUESTS_MAX: usize = 16;

/// Returns the keys that a request selects, or why no node would ever accept it.
pub(crate) fn check(request: &WatchCreateRequest) -> Result<KeyRange, String> {
    if request.start_revision < 0 {
        return Err(StoreError::Compacted.to_string());
    }
    let bytes = request.key.len() + request.range_end.len();
    if bytes > RANGE_BYTES_MAX {
        return Err(format!("watch range is too long: bytes={bytes}, limit={RANGE_BYTES_MAX}; watch a shorter prefix"));
    }
    KeyRange::new(&request.key, &request.range_end).ok_or_else(|| "mvcc: watcher range is empty".to_owned())
}

pub(super) struct Watch {
    pub(super) selection: Arc<Selection>,
    pub(super) phase: Phase,
    /// No earlier revision is still owed. It is exact unless the watch is synced.
    pub(super) next: i64,
    requested_start: i64,
    wants_progress: bool,
}

pub(super) struct Stream {
    pub(super) inbox: Sender,
    pub(super) access: Access,
    pub(super) watches: BTreeMap<i64, Watch>,
    next_id: i64,
    progress_requests: usize,
}

impl Stream {
    pub(super) fn new(inbox: Sender, access: Access) -> Self {
        Self { inbox, access, watches: BTreeMap::new(), next_id: 0, progress_requests: 0 }
    }

    /// The ID and the watch for a checked request at the store's `revision`, or the reason to refuse it.
    pub(super) fn prepare(
        &mut self,
        request: &WatchCreateRequest,
        range: KeyRange,
        revision: i64,
    ) -> Result<(i64, Watch), String> {
        let id = match request.watch_id {
            0 => self.unused_id(),
            id if self.watches.contains_key(&id) => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream".into());
            }
            id => id,
        };
        let next = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        let watch = Watch {
            selection: Arc::new(Selection::new(range, request, next)),
            phase: Phase::Synced,
            next,
            requested_start: request.start_revision,
            wants_progress: request.progress_notify,
        };
        Ok((id, watch))
    }

    fn unused_id(&mut self) -> i64 {
        loop {
            self.next_id += 1;
            if !self.watches.contains_key(&(self.next_id - 1)) {
                return self.next_id - 1;
            }
        }
    }

    /// Returns unused memory once no watch is left to catch up.
    pub(super) fn release_credit(&mut self) {
        if self.inbox.credit.is_some() && self.watches.values().all(|watch| watch.phase != Phase::Lagging) {
            self.inbox.credit = None;
        }
    }

    pub(super) fn request_progress(&mut self) {
        self.progress_requests = (self.progress_requests + 1).min(PROGRESS_REQUESTS_MAX);
    }

    /// Answers the progress requests, given that synced watches have all events up to `revision`. Returns false if
    /// the answer must wait for a watch to catch up.
    pub(super) fn answer_progress(&mut self, revision: i64) -> bool {
        if self.watches.values().any(|watch| watch.phase != Phase::Synced) {
            return false;
        }
        let requests = std::mem::take(&mut self.progress_requests);
        // A client would resume a watch that starts in the future too early. etcd stays silent as well.
        if !self.watches.is_empty() && self.watches.values().all(|watch| watch.requested_start <= revision) {
            (0..requests).for_each(|_| self.inbox.notify(notice(NO_WATCH, revision)));
        }
        true
    }

    /// Sends progress to the quiet watches that could not resume after the automatic compaction at `trimmed`.
    pub(super) fn remind(&self, revision: i64, trimmed: i64, is_for_all: bool) {
        let synced = self.watches.iter().filter(|(_, watch)| watch.phase == Phase::Synced);
        let reminders = synced
            .filter(|(_, watch)| (is_for_all || watch.wants_progress) && watch.selection.is_overtaken(trimmed))
            .map(|(id, watch)| Item::Reminder { watch_id: *id, selection: watch.selection.clone(), revision, trimmed });
        self.inbox.remind(reminders.collect());
    }

    /// Sends the periodic progress of the watches that have all events up to `revision`.
    pub(super) fn report_progress(&self, revision: i64) {
        for (id, watch) in &self.watches {
            if watch.wants_progress && watch.phase == Phase::Synced && watch.requested_start <= revision {
                self.inbox.notify(notice(*id, revision));
            }
        }
    }
}
