//! Removes obsolete versions: first from the index, and then their rows from the database.
//!
//! A replay postpones the second step. Scattered deletions cost more than the puts that cause them, and make RocksDB
//! rewrite all its files again and again. Deleted together and in order, the rows cost one rewrite.
//!
//! No read reaches a row that the index lacks. After a crash, the index has the row again, and it is swept again.

use std::collections::VecDeque;

use super::error::Fault;
use super::rows::Position;
use super::state::{LOCKED_STEP, State};

#[derive(Default)]
pub(super) struct Sweeper {
    /// The rows that only the database still has. Those of one key ascend, so a crash never revives a deleted key.
    rows: VecDeque<Position>,
    /// An upper bound on their size.
    rows_bytes: u64,
}

impl Sweeper {
    /// Removes about `count` versions that are obsolete at `compacted`, and as many rows.
    ///
    /// `compacted` must have been committed, or a crash could leave a readable revision without its rows.
    pub(super) fn sweep(&mut self, state: &State, compacted: i64, count: usize) -> Result<(), Fault> {
        self.sweep_index(state, compacted, count);
        self.delete_rows(state, count)
    }

    /// Like [`sweep`](Self::sweep), but deletes no row while all history in the database fits into `bytes_max`.
    pub(super) fn sweep_in_replay(
        &mut self,
        state: &State,
        compacted: i64,
        count: usize,
        bytes_max: u64,
    ) -> Result<(), Fault> {
        self.sweep_index(state, compacted, count);
        if self.rows_bytes + state.index().unswept_bytes() <= bytes_max {
            return Ok(());
        }
        self.sort();
        self.delete_rows(state, usize::MAX)
    }

    pub(super) fn sort(&mut self) {
        self.rows.make_contiguous().sort_unstable();
    }

    pub(super) fn has_rows(&self) -> bool {
        !self.rows.is_empty()
    }

    /// Deletes about `count` rows.
    pub(super) fn delete_rows(&mut self, state: &State, count: usize) -> Result<(), Fault> {
        for _ in 0..count.min(self.rows.len()).div_ceil(LOCKED_STEP) {
            let step = Vec::from_iter(self.rows.drain(..LOCKED_STEP.min(self.rows.len())));
            state.database.write(|batch| step.iter().for_each(|position| batch.delete(position.row_key())))?;
        }
        if self.rows.is_empty() {
            *self = Self::default();
        }
        Ok(())
    }

    fn sweep_index(&mut self, state: &State, compacted: i64, count: usize) {
        for _ in 0..count.div_ceil(LOCKED_STEP) {
            if !state.index().has_obsolete(compacted) {
                break;
            }
            let mut index = state.index_mut();
            let before = index.unswept_bytes();
            self.rows.extend(index.sweep(compacted, LOCKED_STEP));
            self.rows_bytes += before - index.unswept_bytes();
        }
    }
}
