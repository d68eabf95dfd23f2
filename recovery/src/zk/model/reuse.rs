//! Finds the reuse of a parent's path, which a real server can answer by losing the children.
//!
//! A server recovers by replaying its log over a snapshot that was written while the log grew. If it replays the
//! deletion and creation of a znode whose later children are already in the snapshot, the new znode does not list them.
//! `DataTree.createNode` finds that they exist and leaves them unlinked, so the next snapshot omits them. A snapshot
//! can span any two transactions, so the model refuses the pattern itself.

use std::collections::BTreeSet;

use super::tree::parent;
use crate::zk::keeper::Op;

/// What the transactions so far have done to each path.
#[derive(Debug, Default)]
pub(super) struct PathHistory {
    parents: BTreeSet<String>,
    deleted: BTreeSet<String>,
}

impl PathHistory {
    /// Records a committed transaction.
    ///
    /// # Panics
    /// If a path is deleted and created again, and has children before or afterwards.
    pub(super) fn record(&mut self, ops: &[Op]) {
        for op in ops {
            match op {
                Op::Create { path, .. } => self.record_creation(path),
                Op::Delete { path, .. } => self.record_deletion(path),
                Op::Check { .. } | Op::Set { .. } | Op::Overwrite { .. } => {}
            }
        }
    }

    fn record_creation(&mut self, path: &str) {
        let was_parent = self.parents.contains(path) && self.deleted.contains(path);
        assert!(!was_parent, "reused path: {path} has had children, and is created again");
        let Some(parent) = parent(path) else { return };
        assert!(!self.deleted.contains(parent), "reused path: {parent} was deleted before, and gets the child {path}");
        if !self.parents.contains(parent) {
            self.parents.insert(parent.to_owned());
        }
    }

    pub(super) fn record_deletion(&mut self, path: &str) {
        self.deleted.insert(path.to_owned());
    }

    /// Forgets the deletions of `root` and of everything below it.
    pub(super) fn forget_deletions(&mut self, root: &str) {
        let below = format!("{}/", root.trim_end_matches('/'));
        self.deleted.retain(|path| path != root && !path.starts_with(&below));
    }
}
