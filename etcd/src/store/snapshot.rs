//! A consistent view of the whole state.

use bytes::Bytes;
use prost::Message;

use super::chunk::{ChunkWriter, FORMAT, STALE_FORMAT};
use super::database::Caching;
use super::error::Fault;
use super::published::Reading;
use super::rows::{LEASE, Lifetime, META, Meta};

/// The state as of one commit. The same log gives the same chunks on every replica.
///
/// While it exists, history that is compacted later stays in memory and on disk.
pub struct Snapshot {
    /// History rows never change, so a pin suffices for them. The other rows are copied.
    pub(super) reading: Reading,
    pub(super) leases: Vec<(i64, Lifetime)>,
    pub(super) meta: Meta,
}

impl Snapshot {
    pub(super) fn take(reading: Reading) -> Result<Self, Fault> {
        // A commit may follow `reading`. One scan sees the leases and the revision of the same commit.
        let mut leases = Vec::new();
        let mut meta = Meta::empty();
        let database = &reading.state.database;
        let scanned = database.scan((&[LEASE], &[META + 1]), Caching::Bypass, |key, row| {
            match key {
                [META] => meta = Meta { applied: 0, ..Meta::from_row(row)? },
                _ => leases.push(Lifetime::decode(key, row)?),
            }
            Ok(true)
        });
        scanned.map_err(|fault| database.fail(fault))?;
        Ok(Self { reading, leases, meta })
    }

    /// Returns the revision of the state.
    pub fn revision(&self) -> i64 {
        self.meta.revision
    }

    /// Writes the state as chunks of at most 512 KiB, for [`Restore::write`](super::Restore::write).
    ///
    /// # Errors
    /// If the database cannot be read, or `sink` fails.
    pub fn write_to<E: From<Fault>>(self, sink: &mut dyn FnMut(Bytes) -> Result<(), E>) -> Result<(), E> {
        let has_stale_lease = self.leases.iter().any(|(_, lifetime)| lifetime.is_stale());
        let mut chunks = ChunkWriter::new(if has_stale_lease { STALE_FORMAT } else { FORMAT }, sink);
        self.scan(|key, row| chunks.add(key, row))?;
        chunks.finish()
    }

    /// Visits all rows in the order of their keys.
    pub(super) fn scan<E: From<Fault>>(&self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>) -> Result<(), E> {
        self.reading.state.scan_history(self.meta.revision, self.meta.compacted, &mut visit)?;
        for (id, lifetime) in &self.leases {
            visit(&Lifetime::row_key(*id), &lifetime.encode())?;
        }
        visit(&[META], &self.meta.encode_to_vec())
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Snapshot").field("revision", &self.meta.revision).finish_non_exhaustive()
    }
}
