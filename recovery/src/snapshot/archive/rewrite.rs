//! Removes extents from the published catalogs, so that a full store can be emptied without an upload.
//!
//! A new manifest needs a new index, and therefore a new object. A rewrite instead replaces the existing manifests, in
//! one transaction with the pointer. It only removes extents, so whoever still has an earlier version of a catalog
//! deletes too little, and never too much. The pointer's version orders rewrites and publications.

use super::{Archive, ArchiveEvent, Kind};
use crate::format::catalog::Catalog;
use crate::format::record::{self, Manifest, Pointer};
use crate::planted;
use crate::zk::ask::Ask;
use crate::zk::keeper::Op;

/// What the published catalogs give up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reduction {
    /// The log that no snapshot needs, up to this index.
    HeldLog(u64),
    /// Everything but the newest snapshot and the log after it. The newest manifest also becomes the previous one.
    Fallback,
}

/// The result of a rewrite.
#[derive(Debug)]
pub(super) struct Rewrite {
    pointer: Pointer,
    /// The catalogs that change.
    catalogs: Vec<Catalog>,
}

impl Archive {
    /// Whether a reduction would change anything.
    pub fn can_reduce(&self, reduction: Reduction) -> bool {
        self.plan(reduction).is_some()
    }

    /// Rewrites the manifests that the reduction changes, if there are any. A sweep follows, which reads the pins.
    ///
    /// # Panics
    /// Unless the archive is idle.
    pub fn reduce(&mut self, reduction: Reduction, voters: &[u64]) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        assert!(self.idle(), "a rewrite needs an idle archive");
        let rewrite = match self.plan(reduction) {
            Some(rewrite) => rewrite,
            None if self.pointer_attempts.is_empty() => {
                self.sweep_due = true;
                return self.flush();
            }
            // A sweep must wait until no abandoned upload can move the pointer any more. Writing it ensures that.
            None => Rewrite { pointer: self.pointer.clone(), catalogs: Vec::new() },
        };
        let data = record::seal(&rewrite.pointer);
        let mut ops = vec![Op::Set { path: self.paths.pointer(), data, version: self.pointer_version }];
        for catalog in &rewrite.catalogs {
            let path = self.paths.manifest(catalog.end().index, catalog.end().term);
            // This needs no version of the manifest.
            ops.push(Op::Delete { path: path.clone(), version: None });
            ops.push(Op::Create {
                path,
                data: record::seal(&Manifest::of_catalog(self.uuid, voters.to_vec(), catalog)),
                ephemeral: false,
            });
        }
        if planted!(HeldLogIsDeletedButNamed) {
            ops.truncate(1);
        }
        if !self.pointer_attempts.contains(&rewrite.pointer) {
            self.pointer_attempts.push(rewrite.pointer.clone());
        }
        self.rewrite = Some(rewrite);
        self.issue_fenced(Kind::Rewrite, ops);
        self.flush()
    }

    /// Returns `None` if nothing would change, or if the newest manifest is unreadable.
    fn plan(&self, reduction: Reduction) -> Option<Rewrite> {
        if self.newest_readable() != self.pointer.newest {
            return None;
        }
        let mut pointer = self.pointer.clone();
        if reduction == Reduction::Fallback && !self.keeps_chunks() {
            pointer.previous = pointer.newest;
        }
        let previous = if pointer.previous == pointer.newest { None } else { self.previous_catalog() };
        let mut catalogs = Vec::new();
        for published in [self.catalog()?].into_iter().chain(previous) {
            let mut catalog = published.clone();
            match reduction {
                Reduction::HeldLog(index) => catalog.drop_held_log(index),
                Reduction::Fallback => catalog.drop_fallback(),
            }
            if catalog != *published {
                catalogs.push(catalog);
            }
        }
        (pointer != self.pointer || !catalogs.is_empty()).then_some(Rewrite { pointer, catalogs })
    }

    /// Completes the rewrite after its transaction has succeeded.
    pub(super) fn on_rewritten(&mut self) {
        let Some(Rewrite { pointer, catalogs }) = self.rewrite.take() else { return };
        for catalog in catalogs {
            self.catalogs.insert((catalog.end().index, catalog.end().term), catalog);
        }
        self.pointer = pointer.clone();
        self.pointer_version += 1;
        self.pointer_attempts.clear();
        self.sweep_due = true;
        self.events.push(ArchiveEvent::Rewritten(pointer));
    }
}
