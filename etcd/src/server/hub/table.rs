//! All streams of the hub, and how far each watch has come.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::inbox::{Batch, Charges, Delivery, Phase};
use super::index::{Group, StreamId, WatchKey};
use super::stream::{Stream, Watch};

/// The watches in [`Phase::Lagging`], by their next revision.
pub(super) type Lagging = BTreeSet<(i64, WatchKey)>;

#[derive(Default)]
pub(super) struct Table {
    pub(super) streams: HashMap<StreamId, Stream>,
    pub(super) lagging: Lagging,
    oldest_first: bool,
}

impl Table {
    /// Offers a batch that starts at revision `from` to the matched watches in `phase`.
    pub(super) fn deliver(&mut self, matched: &BTreeMap<u64, &Group>, batch: Batch, phase: Phase, from: i64) {
        let batch = Arc::new(batch);
        let mut charges = Charges::new();
        for &(stream_id, watch_id) in matched.values().flat_map(|group| &group.watches) {
            let stream = self.streams.get_mut(&stream_id).expect("an indexed watch has its stream");
            let watch = stream.watches.get_mut(&watch_id).expect("an indexed watch is in its stream");
            let would_leave_gap = phase == Phase::Lagging && watch.next < from;
            if watch.phase != phase || would_leave_gap || watch.next > batch.revision {
                continue;
            }
            let delivery = Delivery {
                watch_id,
                selection: watch.selection.clone(),
                batch: batch.clone(),
                from: watch.next,
                charge: None,
            };
            if !stream.inbox.offer(delivery, phase, &mut charges) {
                move_to(&mut self.lagging, (stream_id, watch_id), watch, Phase::Stalled, from);
            }
        }
    }

    /// Where to read history next.
    ///
    /// Reading from the oldest watch gathers the others into one pass. It alternates with the newest, so that a watch
    /// that is only slightly behind does not wait for that pass.
    pub(super) fn next_start(&mut self) -> Option<i64> {
        self.oldest_first = !self.oldest_first;
        let chosen = if self.oldest_first { self.lagging.first() } else { self.lagging.last() };
        chosen.map(|(next, _)| *next)
    }

    /// The lagging watches whose next revision is from `first` to `last`.
    pub(super) fn lagging_within(&self, first: i64, last: i64) -> Vec<WatchKey> {
        let later = self.lagging.range((first, (StreamId(0), i64::MIN))..);
        later.take_while(|(next, _)| *next <= last).map(|(_, key)| *key).collect()
    }

    /// Records that the lagging watches from revision `from` on have all events before `next`. The feed is at
    /// `position`, and takes over those that have reached it.
    pub(super) fn advance(&mut self, from: i64, next: i64, position: i64) {
        let phase = if next >= position { Phase::Synced } else { Phase::Lagging };
        for key in self.lagging_within(from, next) {
            let stream = self.streams.get_mut(&key.0).expect("a lagging watch has its stream");
            let watch = stream.watches.get_mut(&key.1).expect("a lagging watch is in its stream");
            move_to(&mut self.lagging, key, watch, phase, next);
            stream.release_credit();
        }
    }

    /// Makes a stream's watches in `phase` read history, from no earlier than `from`.
    pub(super) fn restart(&mut self, stream_id: StreamId, phase: Phase, from: i64) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        for (id, watch) in stream.watches.iter_mut().filter(|(_, watch)| watch.phase == phase) {
            move_to(&mut self.lagging, (stream_id, *id), watch, Phase::Lagging, from);
        }
    }
}

/// Changes a watch's phase, and raises its next revision to at least `next`.
pub(super) fn move_to(lagging: &mut Lagging, key: WatchKey, watch: &mut Watch, phase: Phase, next: i64) {
    lagging.remove(&(watch.next, key));
    watch.phase = phase;
    watch.next = watch.next.max(next);
    if phase == Phase::Lagging {
        lagging.insert((watch.next, key));
    }
}
