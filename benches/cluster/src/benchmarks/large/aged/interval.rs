//! What a group has stored at one moment, and what it has added between a snapshot's publication and a kill.

use anyhow::{Context, Result};
use bequest_harness::TestStore;
use bequest_recovery::catalog::{Catalog, total_bytes};
use bequest_recovery::pack::UploadId;
use serde::Serialize;

use super::upload::Listing;
use crate::deployment::nodes::Nodes;
use crate::load::reader::{self, TOGETHER};

const NO_CATALOG: &str = "the group has no snapshot in the store";

/// A snapshot and the log after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Route {
    pub(super) snapshot_bytes: u64,
    /// In the store and in ZooKeeper, with the manifest.
    pub(super) log_bytes: u64,
}

/// The contents of ZooKeeper and the store.
pub(super) struct Stored {
    pub(super) catalog: Catalog,
    /// The manifest, and the WAL after it.
    zookeeper_bytes: u64,
    listing: Listing,
}

impl Stored {
    /// Omits the WAL, which has just been offloaded, and which the running leader trims.
    pub(super) async fn after_publication(nodes: &Nodes, store: &TestStore) -> Result<Self> {
        let catalog = reader::catalog(&nodes.place).await?.context(NO_CATALOG)?;
        Ok(Self { catalog, zookeeper_bytes: 0, listing: Listing::of(store).await? })
    }

    pub(super) async fn after_kill(nodes: &Nodes, store: &TestStore) -> Result<Self> {
        let fetched = reader::fetch(&nodes.place, TOGETHER).await?;
        let catalog = fetched.catalog.context(NO_CATALOG)?;
        Ok(Self { catalog, zookeeper_bytes: fetched.bytes, listing: Listing::of(store).await? })
    }

    /// What a rebirth reads.
    pub(super) fn route(&self) -> Route {
        let snapshot = self.catalog.snapshot();
        let log_bytes = total_bytes(self.catalog.route(snapshot)) + self.zookeeper_bytes;
        Route { snapshot_bytes: snapshot.bytes, log_bytes }
    }
}

/// The time from the publication of a snapshot until a kill during the upload of the next one.
#[derive(Debug, Serialize)]
pub(super) struct Interval {
    /// The growth of the log.
    pub(super) log_bytes: u64,
    /// The objects that were added to the store.
    pub(super) uploaded_bytes: u64,
    /// How much of the next snapshot was in the store.
    pub(super) next_snapshot_bytes: u64,
    pub(super) puts_per_second: f64,
}

impl Interval {
    /// Returns `None` if a snapshot was published before the kill, so that a rebirth would not be the worst.
    pub(super) fn between(began: &Stored, killed: &Stored, next: UploadId, puts_per_second: f64) -> Option<Self> {
        let snapshot = began.catalog.snapshot();
        (killed.catalog.snapshot() == snapshot).then(|| Self {
            log_bytes: killed.route().log_bytes.saturating_sub(began.route().log_bytes),
            uploaded_bytes: killed.listing.bytes_since(&began.listing),
            next_snapshot_bytes: killed.listing.bytes_of(next),
            puts_per_second,
        })
    }
}

#[cfg(test)]
mod tests {
    use bequest_recovery::catalog::Extent;
    use bequest_recovery::entry::Position;

    use super::*;

    /// Snapshots with these indexes and sizes, and 10 bytes of log for each entry up to `end`.
    fn stored(snapshots: [(u64, u64); 2], end: u64) -> Stored {
        let extent = |after, index, bytes| {
            let end = Position { index, ..Position::START };
            Extent { upload: UploadId::default(), packs: 1, bytes, after, end }
        };
        let [older, newer] = snapshots.map(|(index, bytes)| extent(0, index, bytes));
        let mut catalog = Catalog::new(older);
        catalog.logs.extend((older.end.index..end).map(|after| extent(after, after + 1, 10)));
        catalog.snapshots.push(newer);
        Stored { catalog, zookeeper_bytes: 3, listing: Listing::default() }
    }

    #[test]
    fn a_kill_after_the_next_publication_ends_no_interval() {
        let began = stored([(1, 100), (5, 100)], 6);
        let growth = |killed| Some(Interval::between(&began, &killed, UploadId::default(), 1.0)?.log_bytes);
        assert_eq!(growth(stored([(1, 100), (5, 100)], 13)), Some(70));
        assert_eq!(growth(stored([(5, 100), (11, 100)], 13)), None);
    }

    #[test]
    fn the_route_has_the_newest_snapshot_and_the_log_after_it_in_both_places() {
        assert_eq!(stored([(1, 50), (5, 100)], 6).route(), Route { snapshot_bytes: 100, log_bytes: 13 });
    }
}
