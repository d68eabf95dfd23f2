//! The records that name the live generation of each group's key-value state.

use rocksdb::WriteBatch;

use crate::database::{Database, META};
use crate::error::StorageError;
use crate::record;
use crate::space::Space;
use crate::store::GroupUuid;

const GROUP_PREFIX: u8 = b'g';

/// The key in `meta` of which generation of a group's key-value state is the live one.
fn generation_key(group: &GroupUuid) -> Vec<u8> {
    [&[GROUP_PREFIX], group.as_slice()].concat()
}

#[derive(Clone, PartialEq, prost::Message)]
struct GenerationRecord {
    #[prost(uint64, tag = "1")]
    generation: u64,
}

/// Which generation of the group's key-value state is the live one.
pub(crate) fn read_generation(database: &Database, group: GroupUuid) -> Result<Option<Space>, StorageError> {
    let key = generation_key(&group);
    let Some(bytes) = database.get(META, &key)? else { return Ok(None) };
    let generation = record::open::<GenerationRecord>("state generation", &key, &bytes)?.generation;
    let space = Space::new(group, generation);
    space.map(Some).ok_or_else(|| record::damaged("state generation", "out of range", &key))
}

/// Adds to `batch` that this generation is the live one of its group.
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
    let mut spaces = Space::all(database)?.into_iter().filter(|space| space.group == group);
    spaces.try_for_each(|space| space.remove(database))?;
    // The group's next state starts at generation 1 again.
    database.recent.forget_lengths();
    Ok(())
}
