//! Requests to object stores, and the node's memory budget for their packs.

use std::collections::BTreeMap;

use bequest_recovery::pack::{UploadId, PACK_BYTES};
use bequest_recovery::store::Request;

use crate::replica::event::GroupNumber;
use crate::replica::input::StoreCall;

/// The packs that all groups of a node may hold in memory.
const PACKS_MAX: usize = 24;
/// A group that holds none may take one up to this total, so that a few stuck groups do not block the others.
const FIRST_PACKS_MAX: usize = 2 * PACKS_MAX;

/// The node's settings for object stores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreSettings {
    /// The driver executes store requests.
    pub(crate) has_client: bool,
    pub(crate) pack_bytes: u64,
}

impl Default for StoreSettings {
    fn default() -> Self {
        Self { has_client: false, pack_bytes: PACK_BYTES }
    }
}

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
}

/// The receiver of a reply. It is dropped if the replica has changed its role or restarted its restore since `epoch`.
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
    unsent: Vec<StoreCall>,
    waiting: BTreeMap<u64, StoreOwner>,
}

impl StoreCalls {
    pub(crate) fn send(&mut self, owner: StoreOwner, url: &str, request: Request) {
        self.last_id += 1;
        self.waiting.insert(self.last_id, owner);
        self.unsent.push(StoreCall { id: self.last_id, url: url.to_owned(), request });
    }

    pub(crate) fn take_unsent(&mut self) -> Vec<StoreCall> {
        std::mem::take(&mut self.unsent)
    }

    pub(crate) fn answered(&mut self, id: u64) -> Option<StoreOwner> {
        self.waiting.remove(&id)
    }
}

/// The packs that each group holds in memory or has requested.
#[derive(Debug, Default)]
pub(crate) struct PackBudget {
    held: BTreeMap<GroupNumber, usize>,
    total: usize,
}

impl PackBudget {
    /// Records how many packs the group holds now.
    pub(crate) fn set(&mut self, group: GroupNumber, packs: usize) {
        let before = if packs == 0 { self.held.remove(&group) } else { self.held.insert(group, packs) };
        self.total = self.total + packs - before.unwrap_or(0);
    }

    /// Takes one more pack for the group, if there is room.
    pub(crate) fn acquire(&mut self, group: GroupNumber) -> bool {
        let held = self.held.get(&group).copied().unwrap_or(0);
        let has_room = self.total < if held == 0 { FIRST_PACKS_MAX } else { PACKS_MAX };
        if has_room {
            self.set(group, held + 1);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_holds_the_budget_leaves_a_first_pack_to_others() {
        let mut budget = PackBudget::default();
        assert_eq!((0..100).filter(|_| budget.acquire(GroupNumber(0))).count(), PACKS_MAX);
        let served = (1..100).filter(|group| budget.acquire(GroupNumber(*group))).count();
        assert_eq!(served, FIRST_PACKS_MAX - PACKS_MAX);
        assert!(!budget.acquire(GroupNumber(1)));
        budget.set(GroupNumber(0), 0);
        assert!(budget.acquire(GroupNumber(99)));
    }
}
