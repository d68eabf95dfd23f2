//! Copies and merges blocks into the checkpoint of a new file.

use crate::error::StorageError;
use crate::log::block::{self, Block, Payloads, Place};
use crate::log::files::{Files, Reader};
use crate::log::group::GroupLog;

/// A block below this size counts as small.
const SMALL_BYTES: u32 = 1 << 10;
/// A run of this many small blocks is merged, because each block costs memory and space in every checkpoint.
const SMALL_BLOCKS: usize = 16;

/// Writes blocks into a file's checkpoint.
pub(super) struct Rewriter<'a> {
    files: &'a Files,
    /// The checkpoint's bytes, which will be written at `place`.
    bytes: &'a mut Vec<u8>,
    place: Place,
    /// The previous file. It holds most of the small blocks, interleaved between groups, so it is read whole.
    before: u64,
    all_before: Option<Reader<'a>>,
    others: Reader<'a>,
}

impl<'a> Rewriter<'a> {
    pub(super) fn new(files: &'a Files, before: u64, place: Place, bytes: &'a mut Vec<u8>) -> Self {
        Self { files, bytes, place, before, all_before: None, others: Reader::new(files) }
    }

    /// Merges runs of small blocks, and copies the blocks that `is_moved` selects. Returns the log's new list of
    /// blocks.
    pub(super) fn rewrite(
        &mut self,
        log: &GroupLog,
        blocks: &[Block],
        is_moved: impl Fn(&Block) -> bool,
    ) -> Result<Vec<Block>, StorageError> {
        let is_small = |block: &Block| block.bytes < SMALL_BYTES;
        let mut rewritten = Vec::with_capacity(blocks.len());
        for run in blocks.chunk_by(|one, next| is_small(one) && is_small(next)) {
            if run.len() >= SMALL_BLOCKS {
                rewritten.extend(self.merge(log, run)?);
                continue;
            }
            for block in run {
                rewritten.push(if is_moved(block) { self.copy(log, block)? } else { *block });
            }
        }
        Ok(rewritten)
    }

    fn copy(&mut self, log: &GroupLog, block: &Block) -> Result<Block, StorageError> {
        let old = self.others.read(block)?;
        block.copy_to(self.bytes, self.place, &log.meta.uuid, old)
    }

    fn merge(&mut self, log: &GroupLog, run: &[Block]) -> Result<Vec<Block>, StorageError> {
        let mut entries = Vec::new();
        let mut payloads = Payloads::default();
        for block in run {
            let reader = match &mut self.all_before {
                _ if block.file != self.before => &mut self.others,
                Some(reader) => reader,
                none => none.insert(Reader::of(self.files, self.before)?),
            };
            let items = block.entries(&log.meta.uuid, reader.read(block)?)?;
            let items = (block.first()..).zip(items).filter(|(index, _)| *index > log.base.index);
            entries.extend(items.map(|(index, item)| item.entry(index, &mut payloads)));
        }
        Ok(block::put(self.bytes, self.place, &log.meta.uuid, &entries))
    }
}
