//! Events for watchers, read from the history. Recent history is in RocksDB's write buffer.

use bytes::Bytes;

use super::database::Caching;
use super::error::{Fault, StoreError};
use super::published::{Pin, Published, Reading};
use super::rows::{Position, Record};
use super::view::FRAMING_BYTES;
use crate::proto::Event;
use crate::proto::event::EventType;

/// What a caller wants to know about the changes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// Nothing.
    Skip,
    /// The events.
    Event,
    /// The events with `prev_kv`, which costs a read for each.
    WithPrevious,
}

/// The events of consecutive, whole revisions.
#[derive(Clone, Debug, PartialEq)]
pub struct Events {
    /// In the order of their revisions, then of the operations within a revision.
    pub events: Vec<Event>,
    /// The first revision that is not covered. It exceeds `revision` if the batch reaches the present.
    pub next: i64,
    /// The store's revision.
    pub revision: i64,
}

/// Follows all new revisions. Compaction cannot overtake it.
///
/// The history after its position stays in memory and on disk, so it must be drained promptly.
pub struct Feed {
    published: Published,
    /// At the last revision that was returned, which holds the previous values of the next events.
    pin: Pin,
}

impl Feed {
    pub(super) fn new(published: Published) -> Self {
        Self { pin: published.pin(|head| head.meta.revision), published }
    }

    /// Returns the first revision that the next batch covers.
    pub fn position(&self) -> i64 {
        self.pin.revision + 1
    }

    /// Moves to the present without reading.
    pub fn skip(&mut self) {
        self.pin = self.published.pin(|head| head.meta.revision);
    }

    /// Returns the next batch, as [`Reader::events`](super::Reader::events) does.
    ///
    /// # Errors
    /// [`StoreError::Compacted`] if a restored snapshot lacks the next revision. The feed has then moved to the present.
    pub fn next(
        &mut self,
        bytes_max: usize,
        interest: &mut dyn FnMut(&[u8]) -> Interest,
    ) -> Result<Events, StoreError> {
        let reading = self.published.read()?;
        let result = read(&reading, self.position(), reading.head.swept, bytes_max, interest);
        match &result {
            Ok(events) => self.pin = self.published.pin(|_| events.next - 1),
            Err(StoreError::Compacted) => self.skip(),
            Err(_) => {}
        }
        result
    }
}

impl std::fmt::Debug for Feed {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Feed").field("position", &self.position()).finish_non_exhaustive()
    }
}

/// Reads the events from the revision `from`. The history must be pinned from `oldest` or from `from - 1`.
pub(super) fn read(
    reading: &Reading,
    from: i64,
    oldest: i64,
    bytes_max: usize,
    interest: &mut dyn FnMut(&[u8]) -> Interest,
) -> Result<Events, StoreError> {
    if from < oldest {
        return Err(StoreError::Compacted);
    }
    let revision = reading.head.meta.revision;
    let mut batch = Events { events: Vec::new(), next: from.max(revision + 1), revision };
    if from > revision {
        return Ok(batch);
    }
    let start = Position::first_of(from.max(0)).row_key();
    let end = Position::first_of(revision + 1).row_key();
    let mut bytes = 0;
    let mut last = None;
    let scanned = reading.state.database.scan((&start, &end), Caching::Fill, |row_key, row| {
        let record = Record::decode(row_key, row)?;
        let revision = record.version.revision;
        if bytes >= bytes_max && last.is_some_and(|last| last != revision) {
            batch.next = revision;
            return Ok(false);
        }
        last = Some(revision);
        bytes += FRAMING_BYTES + row.len();
        let interest = interest(record.key);
        if interest != Interest::Skip {
            let event = event(reading, &record, interest == Interest::WithPrevious && revision > oldest)?;
            bytes += event.prev_kv.as_ref().map_or(0, |kv| FRAMING_BYTES + kv.key.len() + kv.value.len());
            batch.events.push(event);
        }
        Ok::<_, Fault>(true)
    });
    scanned.map_err(|fault| reading.refuse(fault))?;
    Ok(batch)
}

fn event(reading: &Reading, record: &Record<'_>, with_previous: bool) -> Result<Event, Fault> {
    let key = Bytes::copy_from_slice(record.key);
    let version = &record.version;
    let mut prev_kv = None;
    if with_previous && version.create_revision != version.revision {
        let previous = reading.state.index().get(&key, version.revision - 1).map(|(_, previous)| previous);
        if let Some(previous) = previous {
            prev_kv = Some(previous.key_value(key.clone(), reading.state.value(&previous)?));
        }
    }
    let kind = if version.is_deletion() { EventType::Delete } else { EventType::Put };
    Ok(Event { r#type: kind as i32, kv: Some(version.key_value(key, Bytes::copy_from_slice(record.value))), prev_kv })
}
