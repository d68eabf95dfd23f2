//! Detects a rollback of ZooKeeper whose evidence has moved to the store.
//!
//! I6: a read pass compares only the WAL with what this node has seen. If the WAL has since been trimmed beyond that,
//! the hashes at those indexes are in the catalog and in the log packs.

use bequest_recovery::catalog::Catalog;
use bequest_recovery::entry::Position;
use bequest_recovery::pack::LogPack;
use bequest_recovery::planted;

use crate::error::GroupError;
use crate::replica::group::protocol::log::local_log::wal_rolled_back;
use crate::replica::group::protocol::state::Protocol;

/// Checks the end of every extent, including those that the restore will not read. The log must be suspended.
pub(crate) fn check_catalog(protocol: &Protocol, catalog: &Catalog) -> Result<(), GroupError> {
    for extent in catalog.snapshots.iter().chain(&catalog.logs) {
        check(protocol, extent.end)?;
    }
    Ok(())
}

/// Checks a pack before any of its entries is applied. A hash covers all earlier entries, so the last ones suffice.
pub(super) fn check_pack(protocol: &Protocol, pack: &LogPack) -> Result<(), GroupError> {
    for seen in [protocol.log.verified(), protocol.log.known().position] {
        if (pack.prev.index..pack.end.index).contains(&seen.index) {
            let entries = pack.entries.iter().take_while(|entry| entry.index <= seen.index);
            check(protocol, entries.fold(pack.prev, |reached, entry| reached.next(entry)))?;
        }
    }
    check(protocol, pack.end)
}

fn check(protocol: &Protocol, found: Position) -> Result<(), GroupError> {
    if planted!(StoreHidesRollback | AnyHistoryIsContinued) {
        return Ok(());
    }
    match seen_at(protocol, found.index) {
        Some(seen) if seen.hash != found.hash => {
            Err(wal_rolled_back(seen, format!("another entry at index {}", seen.index)))
        }
        _ => Ok(()),
    }
}

/// The position at `index`, if this node knows that ZooKeeper had it. Later entries of the log may rightly differ.
pub(super) fn seen_at(protocol: &Protocol, index: u64) -> Option<Position> {
    let known = protocol.log.known().position;
    if index == known.index {
        return Some(known);
    }
    let position = protocol.log.stored()?.entries.position(index)?;
    (index <= protocol.log.verified().index).then_some(position)
}
