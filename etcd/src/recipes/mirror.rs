//! A local copy of a key range.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::requests::{list, may_pass, pause_after};
use crate::client::{Client, Error, Watch};
use crate::proto::event::EventType;
use crate::proto::{Event, KeyValue, RangeRequest, WatchCreateRequest};

/// A change of one key. A key that was deleted and created again is two changes.
#[derive(Debug)]
pub(super) enum Change {
    Created(KeyValue),
    Updated(KeyValue),
    /// With the key's last version.
    Deleted(KeyValue),
}

#[derive(Debug)]
pub(super) struct Mirror {
    client: Client,
    range: RangeRequest,
    keys: BTreeMap<Bytes, KeyValue>,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Unlisted,
    Listed { revision: i64 },
    Watching(Box<Watch>),
}

impl Mirror {
    pub(super) fn new(client: &Client, range: RangeRequest) -> Self {
        Self { client: client.clone(), range, keys: BTreeMap::new(), source: Source::Unlisted }
    }

    pub(super) fn keys(&self) -> &BTreeMap<Bytes, KeyValue> {
        &self.keys
    }

    /// Updates the copy and returns the changes, which may be none. The first call reads the range linearizably.
    ///
    /// It waits through outages, and loses nothing if the future is dropped. If the history it needs was compacted,
    /// it returns the difference to the current keys.
    pub(super) async fn next(&mut self) -> Result<Vec<Change>, Error> {
        loop {
            match Box::pin(self.step()).await {
                Ok(Some(changes)) => return Ok(changes),
                Ok(None) => {}
                Err(Error::Compacted { .. }) => self.source = Source::Unlisted,
                Err(error) if may_pass(&error) => pause_after(&error).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until `key` is not the one that was created at `revision`.
    pub(super) async fn deleted(&mut self, key: &[u8], revision: i64) -> Result<(), Error> {
        while matches!(self.source, Source::Unlisted) || self.has(key, revision) {
            self.next().await?;
        }
        Ok(())
    }

    pub(super) fn has(&self, key: &[u8], create_revision: i64) -> bool {
        self.keys.get(key).is_some_and(|kv| kv.create_revision == create_revision)
    }

    async fn step(&mut self) -> Result<Option<Vec<Change>>, Error> {
        match &mut self.source {
            Source::Unlisted => {
                let (revision, keys) = list(&self.client, &self.range).await?;
                self.source = Source::Listed { revision };
                Ok(Some(self.replace(keys)))
            }
            Source::Listed { revision } => {
                let RangeRequest { key, range_end, .. } = self.range.clone();
                let start_revision = *revision + 1;
                let create =
                    WatchCreateRequest { key, range_end, start_revision, progress_notify: true, ..Default::default() };
                self.source = Source::Watching(Box::new(self.client.watch(create).await?));
                Ok(None)
            }
            Source::Watching(watch) => {
                let events = watch.next().await?;
                Ok(Some(events.into_iter().filter_map(|event| self.apply(event)).collect()))
            }
        }
    }

    fn apply(&mut self, event: Event) -> Option<Change> {
        match event.r#type() {
            EventType::Put => self.put(event.kv?),
            EventType::Delete => self.keys.remove(&event.kv?.key).map(Change::Deleted),
        }
    }

    fn put(&mut self, mut kv: KeyValue) -> Option<Change> {
        // Slices of a response would keep its whole buffer alive.
        kv.key = Bytes::copy_from_slice(&kv.key);
        kv.value = Bytes::copy_from_slice(&kv.value);
        match self.keys.insert(kv.key.clone(), kv.clone()) {
            None => Some(Change::Created(kv)),
            Some(old) => (old != kv).then_some(Change::Updated(kv)),
        }
    }

    fn replace(&mut self, current: Vec<KeyValue>) -> Vec<Change> {
        let mut gone = std::mem::take(&mut self.keys);
        for kv in &current {
            if gone.get(&kv.key).is_some_and(|old| old.create_revision == kv.create_revision) {
                self.keys.extend(gone.remove_entry(&kv.key));
            }
        }
        gone.into_values().map(Change::Deleted).chain(current.into_iter().filter_map(|kv| self.put(kv))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_listing_yields_the_difference() {
        let kv = |key: &'static str, create_revision, mod_revision| KeyValue {
            key: key.into(),
            create_revision,
            mod_revision,
            ..Default::default()
        };
        let mut mirror = Mirror::new(&Client::new(["unused:1"]).expect("valid"), RangeRequest::default());
        mirror.replace(vec![kv("changed", 2, 2), kv("gone", 3, 3), kv("reborn", 4, 4), kv("same", 5, 5)]);
        let changes = mirror.replace(vec![kv("changed", 2, 6), kv("new", 7, 7), kv("reborn", 8, 8), kv("same", 5, 5)]);
        let summary = changes.iter().map(|change| match change {
            Change::Created(kv) => ('+', kv.mod_revision),
            Change::Updated(kv) => ('~', kv.mod_revision),
            Change::Deleted(kv) => ('-', kv.mod_revision),
        });
        assert_eq!(summary.collect::<Vec<_>>(), [('-', 3), ('-', 4), ('~', 6), ('+', 7), ('+', 8)]);
        assert_eq!(mirror.keys().len(), 4);
    }
}
