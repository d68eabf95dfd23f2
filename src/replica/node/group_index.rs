//! Indexes over a node's replicas, so that a step never has to scan all of them.

use std::collections::{BTreeMap, BTreeSet};

use bequest_recovery::path::GROUPS;

use crate::replica::group::Replica;
use crate::replica::{GroupNumber, NodeId};

#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    names: BTreeMap<String, GroupNumber>,
    uuids: BTreeMap<[u8; 16], GroupNumber>,
    active: BTreeSet<GroupNumber>,
    /// Groups with changes of suspicion that the node has not collected yet.
    suspecting: BTreeSet<GroupNumber>,
    /// Voters whose registrations the node may not be watching yet.
    new_voters: BTreeSet<NodeId>,
}

impl GroupIndex {
    pub(super) fn insert(&mut self, replica: &Replica) {
        self.names.insert(replica.name().to_owned(), replica.number());
    }

    /// Removes a stopped replica.
    pub(super) fn remove(&mut self, group: GroupNumber) {
        self.names.retain(|_, number| *number != group);
        self.uuids.retain(|_, number| *number != group);
    }

    /// Updates the indexes for one replica. Call it whenever that replica may have changed.
    pub(super) fn update(&mut self, replica: &mut Replica) {
        let group = replica.number();
        if let Some((uuid, voters)) = replica.take_new_identity() {
            // Two groups share a uuid only if znodes were copied by hand. The one joined first gets the messages.
            self.uuids.entry(uuid.0).and_modify(|first| *first = group.min(*first)).or_insert(group);
            self.new_voters.extend(voters);
        }
        if replica.has_suspicion_changes() {
            self.suspecting.insert(group);
        }
        if replica.may_hold_ballot() {
            self.active.insert(group);
        } else {
            self.active.remove(&group);
        }
    }

    /// Returns the group that a znode belongs to.
    pub(super) fn at_path(&self, path: &str) -> Option<GroupNumber> {
        let name = path.strip_prefix(GROUPS)?.strip_prefix('/')?.split('/').next()?;
        self.named(name)
    }

    pub(super) fn named(&self, name: &str) -> Option<GroupNumber> {
        self.names.get(name).copied()
    }

    /// Returns the group with this uuid, once its metadata has been read.
    pub(super) fn group(&self, uuid: &[u8]) -> Option<GroupNumber> {
        self.uuids.get(uuid).copied()
    }

    /// The groups that hold a ballot, or are taking or vacating one.
    pub(super) fn active(&self) -> &BTreeSet<GroupNumber> {
        &self.active
    }

    pub(super) fn take_suspecting(&mut self) -> BTreeSet<GroupNumber> {
        std::mem::take(&mut self.suspecting)
    }

    pub(super) fn take_new_voters(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.new_voters)
    }
}
