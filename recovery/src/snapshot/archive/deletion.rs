//! Runs a sweep: deletes, one transaction at a time, the data that no named or pinned snapshot needs.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Archive, Kind};
use crate::snapshot::sweep;
use crate::zk::keeper::Op;

impl Archive {
    /// Plans the deletions after a complete listing, and sends the first transaction.
    pub(super) fn begin_sweep(&mut self) {
        self.sweep_due = false;
        self.overrules_pins = false;
        let mut batches = match self.pointer.previous {
            Some(previous) if !self.deletion_disabled => self.inventory.trim(&self.paths, previous),
            _ => Vec::new(),
        };
        let kept = self.kept();
        self.contents.retain(|name, _| kept.contains(name));
        self.catalogs.retain(|name, _| kept.contains(name));
        if !self.deletion_disabled
            && let (Some(manifests), Some(chunks)) = (&mut self.manifests, &mut self.chunks)
        {
            let superfluous = sweep::collect(&self.paths, manifests, chunks, &self.contents);
            self.frees_names = !superfluous.is_empty();
            batches.extend(superfluous);
            self.verified_chunks.retain(|hash| chunks.contains(hash));
        }
        self.sweep = Some(batches.into());
        self.delete_next();
    }

    /// Sends the sweep's next transaction, or ends the sweep if none is left.
    pub(super) fn delete_next(&mut self) {
        match self.sweep.as_mut().and_then(VecDeque::pop_front) {
            Some(ops) => {
                // The pointer determines what is obsolete. After a rollback of ZooKeeper, it could name the data that
                // is about to be deleted.
                let pointer = Op::Check { path: self.paths.pointer(), version: self.pointer_version };
                let mut all = vec![Op::Check { path: self.paths.chunks(), version: self.chunks_version }, pointer];
                all.extend(ops);
                self.issue_fenced(Kind::Delete, all);
            }
            // No chunk or manifest was deleted, so a delayed duplicate cannot hit a reused name.
            None if !self.frees_names => self.sweep = None,
            None => {
                self.frees_names = false;
                let close = Op::Set { path: self.paths.chunks(), data: Bytes::new(), version: self.chunks_version };
                self.issue_fenced(Kind::Close, vec![close]);
            }
        }
    }
}
