//! Loads a group's whole log in pieces. Every entry is verified, even if its payload is not needed.

use std::sync::MutexGuard;

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::log::block::{Block, Payloads};
use crate::log::group::GroupLog;
use crate::log::journal::Journal;
use crate::log::{LocalLog, LogEntry, LogSlot};
use crate::record;

/// How much is read before the journal's lock is released. A piece always ends with a whole block.
const PIECE_BYTES: usize = 1 << 20;

/// Loads the log of `group` from the journal that `lock` returns, with the payloads from `whole_from` on.
pub(crate) fn load<'a>(
    lock: impl Fn() -> Result<MutexGuard<'a, Journal>, StorageError>,
    group: GroupUuid,
    whole_from: u64,
) -> Result<Option<LocalLog>, StorageError> {
    let mut loading = Loading::new(whole_from);
    let mut seen = None;
    loop {
        // The lock is released while each piece is verified, so that other groups can write.
        let journal = lock()?;
        let Some(log) = journal.group(&group) else { return Ok(None) };
        let state = (log.base, log.last(), log.hard_state);
        if seen.replace(state).is_some_and(|before| before != state) {
            loading = Loading::new(whole_from);
        }
        let piece = loading.next(&journal, log)?;
        if piece.is_empty() {
            let GroupLog { base, hard_state, known, .. } = *log;
            let Loading { mut slots, mut entries, .. } = loading;
            slots.reverse();
            entries.reverse();
            let settings = log.settings.clone();
            return Ok(Some(LocalLog { meta: log.meta.clone(), base, hard_state, known, settings, slots, entries }));
        }
        let base = log.base.index;
        drop(journal);
        loading.take(&group, base, piece)?;
    }
}

/// A partly loaded log. It is read from its last entry to its first.
struct Loading {
    whole_from: u64,
    /// The entries from this index on have been read.
    below: u64,
    slots: Vec<LogSlot>,
    entries: Vec<LogEntry>,
}

impl Loading {
    fn new(whole_from: u64) -> Self {
        Self { whole_from, below: u64::MAX, slots: Vec::new(), entries: Vec::new() }
    }

    /// Reads the raw blocks of the next piece, newest first. The result is empty once the whole log has been read.
    fn next(&self, journal: &Journal, log: &GroupLog) -> Result<Vec<(Block, Vec<u8>)>, StorageError> {
        let mut piece = Vec::new();
        let mut bytes = 0;
        let mut reader = journal.reader();
        if self.below > log.base.index + 1 {
            for block in log.blocks.iter().rev().skip_while(|block| block.first() >= self.below) {
                let found = reader.read(block)?.to_vec();
                bytes += found.len();
                piece.push((*block, found));
                if bytes >= PIECE_BYTES {
                    break;
                }
            }
        }
        Ok(piece)
    }

    /// Verifies a piece, and keeps its entries' summaries and the requested payloads.
    fn take(&mut self, group: &GroupUuid, base: u64, piece: Vec<(Block, Vec<u8>)>) -> Result<(), StorageError> {
        let mut payloads = Payloads::default();
        for (block, bytes) in piece {
            let items = block.entries(group, &bytes)?;
            for (place, item) in items.iter().enumerate().rev() {
                let index = block.first() + place as u64;
                // A new checkpoint may have merged blocks since the last piece.
                if index >= self.below {
                    continue;
                }
                if index <= base {
                    break;
                }
                if self.slots.last().is_some_and(|newer| newer.term < item.term) {
                    return Err(record::damaged("log entry", "term above its successor's", &index.to_be_bytes()));
                }
                self.below = index;
                self.slots.push(LogSlot { index, term: item.term, hash: item.hash, size: item.size() });
                if index >= self.whole_from {
                    self.entries.push(item.entry(index, &mut payloads));
                }
            }
        }
        Ok(())
    }
}
