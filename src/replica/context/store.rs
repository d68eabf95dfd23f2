//! Requests to object stores, and the node's memory budget for their packs.

use std::collections::BTreeMap;

use bequest_recovery::pack::UploadId;

use crate::replica::GroupNumber;

/// The packs that all groups of a node may hold in memory.
const PACKS_MAX: usize = 24;
/// Beyond `PACKS_MAX`, a group without a pack may still take one, unless this many groups with the same store hold
/// packs. A stuck group or an unreachable store therefore blocks no others.
const HOLDERS_MAX: usize = 24;

/// What a role asked a store for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorePurpose {
    Put {
        upload: UploadId,
        pack: u32,
    },
    /// Reads the object at this place in a restore.
    Get(usize),
    List,
    Delete,
    /// Stores a claim.
    Claim,
    /// Tests whether a store that refuses uploads still accepts a deletion.
    TestDelete,
    /// Tests whether a follower can read a published object.
    Peek,
    /// Reads an object of the newest manifest in the background.
    Verify,
    /// Writes the scratch object. The reply matters in every role.
    Probe,
    /// Deletes the scratch object. The reply is ignored.
    ProbeCleanup,
}

/// The receiver of a reply. The reply is dropped if the replica has changed its role or restarted its restore since
/// `epoch`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreOwner {
    pub(crate) group: GroupNumber,
    pub(crate) epoch: u64,
    pub(crate) purpose: StorePurpose,
}

/// The store requests in flight.
#[derive(Debug, Default)]
pub(crate) struct StoreCalls {
    last_id: u64,
    waiting: BTreeMap<u64, StoreOwner>,
}

impl StoreCalls {
    /// Returns the ID of a new request.
    pub(super) fn register(&mut self, owner: StoreOwner) -> u64 {
        self.last_id += 1;
        self.waiting.insert(self.last_id, owner);
        self.last_id
    }

    /// Removes a request that has been answered, and returns its owner.
    pub(crate) fn answered(&mut self, id: u64) -> Option<StoreOwner> {
        self.waiting.remove(&id)
    }
}

/// The packs that each group holds in memory or has requested.
#[derive(Debug, Default)]
pub(crate) struct PackBudget {
    /// By the URL of the store. A node uses few.
    stores: BTreeMap<String, BTreeMap<GroupNumber, usize>>,
    total: usize,
}

impl PackBudget {
    /// Records how many packs the group holds now.
    pub(crate) fn set(&mut self, group: GroupNumber, url: &str, packs: usize) {
        self.release(group);
        if packs > 0 {
            self.total += packs;
            if let Some(holders) = self.stores.get_mut(url) {
                holders.insert(group, packs);
            } else {
                self.stores.insert(url.to_owned(), [(group, packs)].into());
            }
        }
    }

    pub(crate) fn release(&mut self, group: GroupNumber) {
        let held = self.stores.values_mut().find_map(|holders| holders.remove(&group));
        self.total -= held.unwrap_or(0);
        self.stores.retain(|_, holders| !holders.is_empty());
    }

    /// Takes one more pack for the group. Returns `false` if there is no room for it.
    pub(crate) fn acquire(&mut self, group: GroupNumber, url: &str) -> bool {
        let holders = self.stores.get(url);
        let held = holders.and_then(|holders| holders.get(&group)).copied().unwrap_or(0);
        let has_room = self.total < PACKS_MAX || (held == 0 && holders.map_or(0, BTreeMap::len) < HOLDERS_MAX);
        if has_room {
            self.set(group, url, held + 1);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_group_or_store_leaves_a_first_pack_to_others() {
        let mut budget = PackBudget::default();
        let granted: usize = (0..100).map(|_| usize::from(budget.acquire(GroupNumber(0), "a"))).sum();
        assert_eq!(granted, PACKS_MAX);
        assert_eq!((1..100).filter(|group| budget.acquire(GroupNumber(*group), "a")).count(), HOLDERS_MAX - 1);
        assert!(!budget.acquire(GroupNumber(1), "a"));
        assert!(budget.acquire(GroupNumber(100), "b") && !budget.acquire(GroupNumber(100), "b"));
        budget.release(GroupNumber(0));
        assert!(budget.acquire(GroupNumber(99), "a"));
    }
}
