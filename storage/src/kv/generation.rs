//! The generations of each group's key-value state: which is live, how far each is applied, and their removal.

use rocksdb::{Range, ReadOptions, WriteBatch};

use crate::error::StorageError;
use crate::ids::GroupUuid;
use crate::kv::database::{Database, META, STATE};
use crate::kv::space::{MARK, Space, bounds};
use crate::record;

const GROUP_PREFIX: u8 = b'g';

/// The key, in the column family `meta`, of the record that names a group's live generation.
fn generation_key(group: &GroupUuid) -> Vec<u8> {
    [&[GROUP_PREFIX], group.as_slice()].concat()
}

#[derive(Clone, PartialEq, prost::Message)]
struct GenerationRecord {
    #[prost(uint64, tag = "1")]
    generation: u64,
}

/// Reads the group's live generation, if it has one.
pub(crate) fn read_generation(database: &Database, group: GroupUuid) -> Result<Option<Space>, StorageError> {
    let key = generation_key(&group);
    let Some(bytes) = database.get(META, &key)? else { return Ok(None) };
    let generation = record::open::<GenerationRecord>("state generation", &key, &bytes)?.generation;
    let space = Space::new(group, generation);
    space.map(Some).ok_or_else(|| record::damaged("state generation", "out of range", &key))
}

/// Adds to `batch` the record that makes `space` the live generation of its group.
pub(crate) fn put_generation(database: &Database, batch: &mut WriteBatch, space: Space) -> Result<(), StorageError> {
    let key = generation_key(&space.group);
    let value = record::seal(&key, &GenerationRecord { generation: space.generation });
    batch.put_cf(&database.family(META)?, key, value);
    Ok(())
}

pub(crate) fn groups_with_state(database: &Database) -> Result<Vec<GroupUuid>, StorageError> {
    let family = database.family(META)?;
    let mut iterator = database.rocks()?.raw_iterator_cf(&family);
    let mut uuids: Vec<GroupUuid> = Vec::new();
    iterator.seek([GROUP_PREFIX]);
    while let Some(key) = iterator.key().filter(|key| key[0] == GROUP_PREFIX) {
        uuids.push(key[1..].try_into().map_err(|_| record::damaged("group", "unknown key", key))?);
        iterator.next();
    }
    iterator.status().map_err(|error| database.latch(error))?;
    Ok(uuids)
}

/// Durably removes every generation of the group's state.
pub(crate) fn remove_state(database: &Database, group: GroupUuid) -> Result<(), StorageError> {
    let mut batch = WriteBatch::default();
    batch.delete_cf(&database.family(META)?, generation_key(&group));
    // A crash after this write leaves keys of no live generation, which the next open deletes.
    database.write(&batch, true)?;
    // Buffered commits must be in RocksDB for their spaces to be listed.
    database.write_back()?;
    let [first, end] = [0, u64::MAX].map(|generation| Space { group, generation }.prefix());
    spaces_in(database, bounds(&first, &end))?.into_iter().try_for_each(|space| remove_space(database, space))?;
    // The group's next state starts at generation 1 again.
    database.recent.forget_lengths();
    Ok(())
}

/// The spaces that hold any keys, in key order.
pub(super) fn spaces(database: &Database) -> Result<Vec<Space>, StorageError> {
    spaces_in(database, ReadOptions::default())
}

fn spaces_in(database: &Database, range: ReadOptions) -> Result<Vec<Space>, StorageError> {
    let mut iterator = database.rocks()?.raw_iterator_cf_opt(&database.family(STATE)?, range);
    let mut found = Vec::new();
    iterator.seek_to_first();
    while let Some(key) = iterator.key() {
        let split = key.split_first_chunk().and_then(|(group, rest)| Some((*group, *rest.split_first_chunk()?.0)));
        let space = split.and_then(|(group, generation)| Space::new(group, u64::from_be_bytes(generation)));
        let Some(space) = space else {
            return Err(record::damaged("state", "unknown key", key));
        };
        found.push(space);
        iterator.seek(space.next().prefix());
    }
    iterator.status().map_err(|error| database.latch(error))?;
    Ok(found)
}

/// Deletes all keys of `space`, which must not be a live generation. Files that hold nothing else are freed at once,
/// unless an open iterator uses them.
///
/// A crash during the deletion leaves keys of no live generation, which the next open deletes.
pub(super) fn remove_space(database: &Database, space: Space) -> Result<(), StorageError> {
    let family = database.family(STATE)?;
    let (low, high) = (space.prefix(), space.next().prefix());
    // Cached changes would otherwise be written after the deletion. This space receives no more commits.
    database.recent.forget(&low);
    let freed = database.rocks()?.delete_file_in_range_cf(&family, low, high);
    freed.map_err(|error| database.latch(error))?;
    // The range deletion comes last, because a deleted file may have held the tombstones of keys in a remaining file.
    let mut batch = WriteBatch::default();
    batch.delete_range_cf(&family, low, high);
    // It must be durable before the space is reused: a power loss can drop the end of one RocksDB log but keep the
    // next.
    database.write(&batch, true)?;
    // Files in level 0 and files shared with other states remain.
    let remaining = database.rocks()?.get_approximate_sizes_cf(&family, &[Range::new(&low, &high)]);
    database.reclaim(remaining.iter().sum())
}

/// A state's applied index and size.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    pub(super) applied: u64,
    pub(super) state_bytes: u64,
}

impl Mark {
    /// Returns the mark's key and encoded value.
    pub(super) fn record(self, space: Space) -> (Vec<u8>, Vec<u8>) {
        let key = space.key(MARK, &[]);
        let record = record::seal(&key, &MarkRecord { applied: self.applied, state_bytes: self.state_bytes });
        (key, record)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct MarkRecord {
    #[prost(uint64, tag = "1")]
    applied: u64,
    #[prost(uint64, tag = "2")]
    state_bytes: u64,
}

pub(super) fn read_mark(database: &Database, space: Space) -> Result<Mark, StorageError> {
    let key = space.key(MARK, &[]);
    let Some(bytes) = database.get(STATE, &key)? else { return Err(record::damaged("state mark", "missing", &key)) };
    let record: MarkRecord = record::open("state mark", &key, &bytes)?;
    Ok(Mark { applied: record.applied, state_bytes: record.state_bytes })
}

pub(super) fn put_mark(
    database: &Database,
    batch: &mut WriteBatch,
    space: Space,
    mark: Mark,
) -> Result<(), StorageError> {
    let (key, record) = mark.record(space);
    batch.put_cf(&database.family(STATE)?, key, record);
    Ok(())
}
