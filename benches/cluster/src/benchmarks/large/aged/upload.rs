//! Follows the upload of the next snapshot, by the objects in the store.
//!
//! The node's count of sent bytes does not tell a snapshot from the log that is uploaded beside it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use bequest_harness::TestStore;
use bequest_recovery::pack::{self, ObjectName, PACK_BYTES, Pack, UploadId};

/// What remains of an upload must cover the variation in the snapshots' sizes, and the delay until the kill.
const REMAINING_SHARE: f64 = 0.03;
const REMAINING_BYTES_MIN: u64 = 2 * PACK_BYTES;
/// The pause between two listings, for each object. It keeps their cost small, and is short where snapshots are.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(100);

/// The sizes of the packs in a store.
#[derive(Default)]
pub(super) struct Listing(BTreeMap<ObjectName, u64>);

impl Listing {
    pub(super) async fn of(store: &TestStore) -> Result<Self> {
        let objects = store.objects().await?.into_iter();
        Ok(Self(objects.filter_map(|object| Some((ObjectName::parse(&object.name)?, object.bytes))).collect()))
    }

    /// The size of the packs that `earlier` lacks.
    pub(super) fn bytes_since(&self, earlier: &Self) -> u64 {
        self.0.iter().filter(|(name, _)| !earlier.0.contains_key(name)).map(|(_, bytes)| bytes).sum()
    }

    /// One pack of each upload, and the size of all its packs.
    fn uploads(&self) -> BTreeMap<UploadId, (ObjectName, u64)> {
        let mut uploads = BTreeMap::new();
        for (name, bytes) in &self.0 {
            uploads.entry(name.upload).or_insert((*name, 0)).1 += bytes;
        }
        uploads
    }

    pub(super) fn bytes_of(&self, upload: UploadId) -> u64 {
        self.uploads().get(&upload).map_or(0, |(_, bytes)| *bytes)
    }
}

/// Looks for a snapshot that is nearly complete.
pub(super) struct Watch<'a> {
    store: &'a TestStore,
    /// Earlier uploads are published or abandoned, and those of higher terms are store probes.
    first: UploadId,
    bytes_min: u64,
    /// The uploads that have proved to be log.
    logs: Vec<UploadId>,
}

impl<'a> Watch<'a> {
    /// For a snapshot of about `expected_bytes`. If that is only a few packs, half of it counts as nearly complete.
    pub(super) fn new(store: &'a TestStore, first: UploadId, expected_bytes: u64) -> Self {
        let remaining = REMAINING_BYTES_MIN.max((expected_bytes as f64 * REMAINING_SHARE) as u64);
        let bytes_min = expected_bytes - remaining.min(expected_bytes / 2);
        Self { store, first, bytes_min, logs: Vec::new() }
    }

    /// Waits for that snapshot, without a timeout.
    pub(super) async fn wait(mut self) -> Result<UploadId> {
        loop {
            let listing = Listing::of(self.store).await?;
            if let Some(upload) = self.find(&listing).await? {
                return Ok(upload);
            }
            tokio::time::sleep(PAUSE_PER_OBJECT * listing.0.len() as u32).await;
        }
    }

    async fn find(&mut self, listing: &Listing) -> Result<Option<UploadId>> {
        for (&upload, &(name, bytes)) in listing.uploads().range(self.first..) {
            if upload.term > self.first.term || bytes < self.bytes_min || self.logs.contains(&upload) {
                continue;
            }
            let object = self.store.read(&name.to_string()).await?;
            if let Pack::Chunks(_) = pack::decode(name, object)? {
                return Ok(Some(upload));
            }
            self.logs.push(upload);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use bequest_harness::StoreKind;
    use bequest_recovery::entry::{Entry, Position};
    use bequest_recovery::pack::LogPack;
    use bequest_recovery::record::Uuid;

    use super::*;

    fn id(number: u64) -> UploadId {
        UploadId { term: 1, nonce: 1, number }
    }

    async fn put(store: &TestStore, upload: UploadId, pack: u32, contents: &Pack) -> Result<Listing> {
        let name = ObjectName { group: Uuid([1; 16]), upload, pack };
        store.write(&name.to_string(), pack::encode(name, contents)).await?;
        Listing::of(store).await
    }

    #[tokio::test]
    async fn only_a_new_snapshot_that_is_nearly_complete_is_found() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let store = TestStore::start_in(StoreKind::File, dir.path()).await?;
        let mut watch = Watch::new(&store, id(2), 3000);
        let chunks = |bytes| Pack::Chunks(vec![vec![0; bytes].into()]);
        let entry = Entry { index: 1, term: 1, data: vec![0; 2000].into(), ..Default::default() };
        let end = Position::START.next(&entry);
        let log = Pack::Log(LogPack { prev: Position::START, entries: vec![entry], end });

        assert_eq!(watch.find(&put(&store, id(1), 0, &chunks(2000)).await?).await?, None, "it is old");
        let probe = UploadId { term: u64::MAX, ..id(0) };
        assert_eq!(watch.find(&put(&store, probe, 0, &chunks(2000)).await?).await?, None, "it is a probe");
        let earlier = put(&store, id(2), 0, &log).await?;
        assert_eq!(watch.find(&earlier).await?, None, "it is log");
        assert_eq!(watch.find(&put(&store, id(3), 1, &chunks(1000)).await?).await?, None, "too much remains");
        let listing = put(&store, id(3), 0, &chunks(1000)).await?;
        assert_eq!(watch.find(&listing).await?, Some(id(3)));
        assert_eq!(listing.bytes_since(&earlier), listing.bytes_of(id(3)));
        assert!((2000..2400).contains(&listing.bytes_of(id(3))));
        Ok(())
    }
}
