//! What this replica knows about the group's snapshots.

use std::collections::BTreeMap;

use bequest_recovery::catalog::Extent;
use bequest_recovery::pack::{ObjectName, UploadId};
use bequest_recovery::record::{Pointer, SnapshotName};

/// An object in the snapshot store that is missing or corrupt.
#[derive(Clone, Debug)]
pub(crate) struct BadObject {
    pub(crate) name: ObjectName,
    pub(crate) what: String,
}

#[derive(Debug, Default)]
pub(crate) struct SnapshotState {
    pointer: Pointer,
    version: i32,
    /// The index of the previous snapshot according to the leader.
    leader_trimmed: u64,
    /// The index of a snapshot that could not be read.
    unreadable: Option<u64>,
    /// The first unreadable object of each upload. Names are never reused, so an entry cannot become wrong for another.
    bad_objects: BTreeMap<UploadId, BadObject>,
    // Ids are never reused, so the state machine's late events are recognised across roles.
    last_restore_id: u64,
    last_upload_id: u64,
}

impl SnapshotState {
    /// The newest snapshot, or one at index 0 if there is none.
    pub(crate) fn newest(&self) -> SnapshotName {
        self.pointer.newest.unwrap_or_default()
    }

    pub(crate) fn pointer_version(&self) -> i32 {
        self.version
    }

    pub(crate) fn previous_index(&self) -> u64 {
        self.pointer.previous.map_or(0, |previous| previous.index)
    }

    /// The index up to which no log needs entries, according to ZooKeeper or the leader.
    pub(crate) fn trimmed_index(&self) -> u64 {
        self.previous_index().max(self.leader_trimmed)
    }

    /// Takes the pointer that a read pass has verified.
    pub(crate) fn reset(&mut self, pointer: Pointer, version: i32) {
        self.pointer = pointer;
        self.version = version;
    }

    /// Takes the result of a plain read, which may be stale.
    pub(crate) fn observe(&mut self, pointer: Pointer, version: i32) {
        if version > self.version {
            self.reset(pointer, version);
        }
    }

    /// Takes the pointer that this node has just written.
    pub(crate) fn published(&mut self, pointer: Pointer) {
        self.reset(pointer, self.version + 1);
    }

    pub(crate) fn leader_trimmed(&mut self, index: u64) {
        self.leader_trimmed = self.leader_trimmed.max(index);
    }

    pub(crate) fn mark_unreadable(&mut self, index: u64) {
        self.unreadable = Some(index);
    }

    pub(crate) fn newest_is_unreadable(&self) -> bool {
        self.pointer.newest.is_some_and(|newest| Some(newest.index) == self.unreadable)
    }

    pub(crate) fn mark_bad(&mut self, object: BadObject) {
        if self.bad_objects.get(&object.name.upload).is_none_or(|known| object.name.pack < known.name.pack) {
            self.bad_objects.insert(object.name.upload, object);
        }
    }

    pub(crate) fn forget_bad_objects(&mut self) {
        self.bad_objects.clear();
    }

    /// The first object of `extent` that is known to be unreadable. An older manifest's extent may end before the
    /// upload's unreadable pack, and then has none.
    pub(crate) fn bad_object(&self, extent: &Extent) -> Option<&BadObject> {
        self.bad_objects.get(&extent.upload).filter(|bad| bad.name.pack < extent.packs)
    }

    pub(crate) fn next_restore_id(&mut self) -> u64 {
        self.last_restore_id += 1;
        self.last_restore_id
    }

    pub(crate) fn next_upload_id(&mut self) -> u64 {
        self.last_upload_id += 1;
        self.last_upload_id
    }

    pub(crate) fn upload_id(&self) -> u64 {
        self.last_upload_id
    }
}
