//! Runs a sweep: deletes, one transaction at a time, the data that no named or pinned snapshot needs.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Archive, Kind};
use crate::snapshot::sweep;
use crate::zk::keeper::Op;

impl Archive {
    pub(super) fn begin_sweep(&mut self) {
        self.sweep_due = false;
        let mut batches = match self.pointer.0.previous {
            _ if self.deletion_disabled => Vec::new(),
            Some(previous) => self.inventory.trim(&self.paths, previous),
            None => Vec::new(),
        };
        let kept = self.kept();
        self.contents.retain(|name, _| kept.contains(name));
        self.catalogs.retain(|name, _| kept.contains(name));
        if let (Some(manifests), Some(chunks), false) = (&mut self.manifests, &mut self.chunks, self.deletion_disabled)
        {
            let superfluous = sweep::collect(&self.paths, manifests, chunks, &self.contents);
            self.collected = !superfluous.is_empty();
            batches.extend(superfluous);
            self.verified_chunks.retain(|hash| chunks.contains(hash));
        }
        self.sweep = Some(batches.into());
        self.delete_next();
    }

    pub(super) fn delete_next(&mut self) {
        match self.sweep.as_mut().and_then(VecDeque::pop_front) {
            Some(ops) => {
                // The pointer determines what is obsolete. After a rollback of ZooKeeper, it could name the data that
                // is about to be deleted.
                let pointer = Op::Check { path: self.paths.pointer(), version: self.pointer.1 };
                let mut all = vec![Op::Check { path: self.paths.chunks(), version: self.chunks_version }, pointer];
                all.extend(ops);
                self.fenced(Kind::Delete, all);
            }
            // No chunk or manifest was deleted, so a delayed duplicate cannot hit a reused name.
            None if !self.collected => self.sweep = None,
            None => {
                self.collected = false;
                let close = Op::Set { path: self.paths.chunks(), data: Bytes::new(), version: self.chunks_version };
                self.fenced(Kind::Close, vec![close]);
            }
        }
    }
}
