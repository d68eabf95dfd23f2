//! The in-memory index of each group's log.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};

use bytes::Bytes;

use crate::ids::{GroupMeta, GroupUuid};
use crate::log::block::Block;
use crate::log::change::{Change, Meta};
use crate::log::{Base, HardState, Known};

/// The logs of all groups.
pub(crate) type Groups = HashMap<GroupUuid, GroupLog>;

/// A group's metadata, and the locations of its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupLog {
    pub(super) meta: GroupMeta,
    pub(super) base: Base,
    pub(super) hard_state: HardState,
    pub(super) known: Option<Known>,
    pub(super) settings: Option<Bytes>,
    /// In order and without gaps. The first block may begin at or below the base, but always ends above it.
    pub(super) blocks: VecDeque<Block>,
}

impl GroupLog {
    fn new(meta: GroupMeta) -> Self {
        Self {
            meta,
            base: Default::default(),
            hard_state: Default::default(),
            known: None,
            settings: None,
            blocks: VecDeque::new(),
        }
    }

    /// The index of the last entry, or of the base if the log is empty.
    pub(super) fn last(&self) -> u64 {
        self.blocks.back().map_or(self.base.index, |block| block.last)
    }

    /// The block that holds the entry at `index`, and all later ones.
    pub(super) fn blocks_from(&self, index: u64) -> impl Iterator<Item = &Block> {
        self.blocks.range(self.blocks.partition_point(|block| block.last < index)..)
    }

    /// The change that recreates this log in a checkpoint.
    pub(super) fn checkpoint(&self) -> Change {
        let Self { meta, base, hard_state, known, settings, blocks } = self;
        Change {
            group: meta.uuid.to_vec().into(),
            meta: Some(Meta::of(meta)),
            reset: Some((*base).into()),
            blocks: blocks.iter().copied().collect(),
            hard_state: Some((*hard_state).into()),
            known: known.map(Into::into),
            settings: settings.clone(),
            ..Change::default()
        }
    }

    fn truncate(&mut self, from: u64) {
        while self.blocks.back().is_some_and(|block| block.first() >= from) {
            self.blocks.pop_back();
        }
        if let Some(block) = self.blocks.back_mut().filter(|block| block.last >= from) {
            block.count -= (block.last + 1 - from) as u32;
            block.last = from - 1;
        }
        self.set_base(self.base);
    }

    fn set_base(&mut self, base: Base) {
        self.base = base;
        while self.blocks.front().is_some_and(|block| block.last <= base.index) {
            self.blocks.pop_front();
        }
    }

    fn append(&mut self, block: Block) -> Result<(), &'static str> {
        let follows = match self.blocks.back() {
            Some(before) => block.last.checked_sub(before.last) == Some(u64::from(block.count)),
            // The beginning of the first block may have been compacted.
            None => block.last > self.base.index && block.last - self.base.index <= u64::from(block.count),
        };
        if !follows || block.count == 0 || u64::from(block.count) > block.last {
            return Err("entries that do not follow those before them");
        }
        self.blocks.push_back(block);
        Ok(())
    }
}

/// Applies a change to the in-memory logs.
///
/// # Errors
/// If the change is inconsistent. The store never writes such a change, so the journal is corrupt.
pub(super) fn apply(groups: &mut Groups, change: Change) -> Result<(), &'static str> {
    let uuid = change.group().ok_or("a group whose uuid has not 16 bytes")?;
    let Change { group: _, meta, reset, truncate_from, blocks, hard_state, compact_to, known, forgotten, settings } =
        change;
    if forgotten {
        groups.remove(&uuid);
        return Ok(());
    }
    let meta = meta.map(|meta| meta.into_meta(uuid));
    let log = match (groups.entry(uuid), meta) {
        (Entry::Occupied(log), None) => log.into_mut(),
        (Entry::Occupied(log), Some(meta)) => {
            let log = log.into_mut();
            log.meta = meta;
            log
        }
        (Entry::Vacant(place), Some(meta)) => place.insert(GroupLog::new(meta)),
        (Entry::Vacant(_), None) => return Err("a group that was never born"),
    };
    if let Some(base) = reset {
        log.blocks.clear();
        log.base = base.into();
    }
    if let Some(from) = truncate_from.filter(|from| *from <= log.last()) {
        log.truncate(from);
    }
    blocks.into_iter().try_for_each(|block| log.append(block))?;
    if let Some(hard_state) = hard_state {
        log.hard_state = hard_state.into();
    }
    if let Some(to) = compact_to.map(Base::from).filter(|to| to.index > log.base.index) {
        if to.index > log.last() {
            return Err("compaction behind the last entry");
        }
        log.set_base(to);
    }
    if let Some(known) = known {
        log.known = Some(known.into());
    }
    if settings.is_some() {
        log.settings = settings;
    }
    Ok(())
}
