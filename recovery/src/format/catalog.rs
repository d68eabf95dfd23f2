//! Manifests of format 2, which name objects in a snapshot store instead of chunks in ZooKeeper.
//!
//! Like any other manifest, each of them stands for the state at its index. That state is rebuilt from either of up to
//! two snapshots, and the log from there to the index.

use prost::Message;

use super::entry::Position;
use super::pack::{ObjectName, StoredPosition, UploadId};
use super::record::{COUNT_MAX, Manifest, Uuid};

/// The format of a manifest with a catalog.
pub const CATALOG_FORMAT: u32 = 2;
/// The number of log extents that a catalog may hold, so that its manifest fits one znode.
pub const LOGS_MAX: usize = 4_000;

/// A finished upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Names its objects.
    pub upload: UploadId,
    /// The number of its objects.
    pub packs: u32,
    /// The sum of [`Pack::bytes`](super::pack::Pack::bytes).
    pub bytes: u64,
    /// For a log extent, the index before its first entry. For a snapshot, 0.
    pub after: u64,
    /// The last entry that it holds or covers.
    pub end: Position,
}

impl Extent {
    /// The names of its objects, in order.
    pub fn objects(&self, group: Uuid) -> impl Iterator<Item = ObjectName> + use<> {
        let upload = self.upload;
        (0..self.packs).map(move |pack| ObjectName { group, upload, pack })
    }
}

/// The objects from which a manifest's state can be rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    /// One or two snapshots, oldest first.
    pub snapshots: Vec<Extent>,
    /// The log without a gap, from the oldest snapshot or earlier.
    pub logs: Vec<Extent>,
}

impl Catalog {
    /// A catalog of one snapshot.
    pub fn new(snapshot: Extent) -> Self {
        Self { snapshots: vec![snapshot], logs: Vec::new() }
    }

    /// The newest snapshot.
    ///
    /// # Panics
    /// If there is none. A decoded catalog has one.
    pub fn snapshot(&self) -> &Extent {
        self.snapshots.last().expect("a catalog has a snapshot")
    }

    /// The position of the state that the catalog stands for.
    pub fn end(&self) -> Position {
        self.logs.last().unwrap_or(self.snapshot()).end
    }

    /// All extents.
    pub fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.snapshots.iter().chain(&self.logs)
    }

    /// The log extents that hold the entries after `index`, or `None` if the log does not reach back that far.
    ///
    /// The first may also hold earlier entries.
    pub fn logs_after(&self, index: u64) -> Option<&[Extent]> {
        let start = self.logs.first().map_or(self.end().index, |log| log.after);
        if start > index {
            return None;
        }
        let covered = self.logs.partition_point(|log| log.end.index <= index);
        Some(&self.logs[covered..])
    }

    /// The log extents to apply after one of this catalog's snapshots.
    pub fn route(&self, snapshot: &Extent) -> &[Extent] {
        self.logs_after(snapshot.end.index).unwrap_or_default()
    }

    /// The size of the log extents after the newest snapshot.
    pub fn log_bytes(&self) -> u64 {
        total_bytes(self.route(self.snapshot()))
    }

    /// The log extents before the oldest snapshot, which only followers in a restore need.
    pub fn held_log(&self) -> &[Extent] {
        &self.logs[..self.logs.len() - self.route(&self.snapshots[0]).len()]
    }

    /// Drops the [held](Self::held_log) extents that end at `index` or earlier.
    pub fn drop_held_log(&mut self, index: u64) {
        let count = self.held_log().partition_point(|log| log.end.index <= index);
        self.logs.drain(..count);
    }

    /// The size of what a rebirth reads.
    pub fn bytes(&self) -> u64 {
        self.snapshot().bytes.saturating_add(self.log_bytes())
    }

    /// Adds a snapshot that the log reaches, and drops what is no longer needed.
    ///
    /// One older snapshot stays as the fallback: the newest from which every extent `is_readable`.
    pub fn add_snapshot(&mut self, snapshot: Extent, is_readable: impl Fn(&Extent) -> bool) {
        let is_usable = |older: &&Extent| {
            let logs = self.route(older).iter().filter(|log| log.after < snapshot.end.index);
            older.end.index < snapshot.end.index && logs.chain([*older]).all(&is_readable)
        };
        self.snapshots = match self.snapshots.iter().rfind(is_usable) {
            Some(fallback) => vec![*fallback, snapshot],
            None => vec![snapshot],
        };
        self.drop_unneeded_logs();
    }

    /// Drops the older snapshot, if there is one, and the log that only it needs.
    pub fn drop_fallback(&mut self) {
        self.snapshots = vec![*self.snapshot()];
        self.drop_unneeded_logs();
    }

    fn drop_unneeded_logs(&mut self) {
        let oldest = self.snapshots[0].end.index;
        self.logs.retain(|log| log.end.index > oldest);
    }

    /// Whether a state can be rebuilt from each of the snapshots, as far as the extents' positions show.
    fn is_valid(&self) -> bool {
        let ([oldest] | [oldest, _]) = &self.snapshots[..] else { return false };
        let is_well_formed =
            |extent: &Extent| extent.packs > 0 && extent.bytes <= COUNT_MAX && extent.after < extent.end.index;
        let snapshots_ascend = self.snapshots.is_sorted_by(|a, b| a.end.index < b.end.index);
        let log_has_no_gap = self.logs.is_sorted_by(|a, b| a.end.index == b.after);
        let log_continues_oldest = self.logs_after(oldest.end.index).is_some();
        let log_reaches_newest = self.snapshot().end.index < self.end().index || self.snapshot().end == self.end();
        self.extents().all(is_well_formed)
            && snapshots_ascend
            && log_has_no_gap
            && log_continues_oldest
            && log_reaches_newest
    }
}

/// The sum of the extents' sizes.
pub fn total_bytes<'a>(extents: impl IntoIterator<Item = &'a Extent>) -> u64 {
    extents.into_iter().fold(0, |sum, extent| sum.saturating_add(extent.bytes))
}

/// An [`Extent`] as a manifest stores it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredExtent {
    #[prost(message, required, tag = "1")]
    upload: UploadId,
    #[prost(uint32, tag = "2")]
    packs: u32,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(uint64, tag = "4")]
    after: u64,
    #[prost(message, required, tag = "5")]
    end: StoredPosition,
}

impl StoredExtent {
    fn new(&Extent { upload, packs, bytes, after, end }: &Extent) -> Self {
        Self { upload, packs, bytes, after, end: StoredPosition::new(end) }
    }

    fn get(&self) -> Option<Extent> {
        let &Self { upload, packs, bytes, after, .. } = self;
        Some(Extent { upload, packs, bytes, after, end: self.end.get()? })
    }
}

impl Manifest {
    /// Returns the manifest of a catalog.
    pub fn of_catalog(uuid: Uuid, voters: Vec<u64>, catalog: &Catalog) -> Self {
        let Position { index, term, hash } = catalog.end();
        Self {
            format: CATALOG_FORMAT,
            uuid: uuid.to_bytes(),
            index,
            term,
            hash: hash.to_bytes(),
            voters,
            chunks: Vec::new(),
            bytes: catalog.bytes(),
            snapshots: catalog.snapshots.iter().map(StoredExtent::new).collect(),
            logs: catalog.logs.iter().map(StoredExtent::new).collect(),
        }
    }

    /// Returns the catalog of a valid manifest, or `None` if it has chunks instead.
    pub fn catalog(&self) -> Option<Catalog> {
        if self.format < CATALOG_FORMAT {
            return None;
        }
        let load = |stored: &[StoredExtent]| stored.iter().map(StoredExtent::get).collect::<Option<_>>();
        Some(Catalog { snapshots: load(&self.snapshots)?, logs: load(&self.logs)? })
    }

    /// Returns the name of the catalog if the format requires one, and it is inconsistent or does not fit the manifest.
    pub(super) fn invalid_catalog(&self) -> Option<&'static str> {
        if self.format < CATALOG_FORMAT {
            return None;
        }
        let fits = |catalog: &Catalog| {
            let Position { index, term, hash } = catalog.end();
            (index, term, &hash.0[..]) == (self.index, self.term, &self.hash[..]) && self.chunks.is_empty()
        };
        let is_valid = self.catalog().is_some_and(|catalog| catalog.is_valid() && fits(&catalog));
        (!is_valid).then_some("catalog")
    }
}
