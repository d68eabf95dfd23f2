//! Verifies the segments that a pass has read, and decides its result.

use super::{End, Listing, Query, Reader, Tail};
use crate::format::path;
use crate::wal::chain::{Break, Chain, Verified};

impl Reader {
    /// Adds the plan's items to the chain, up to the first one that has not been read yet.
    pub(super) fn join(&mut self) {
        while let (None, Some(item)) = (&self.broken, self.plan.get_mut(self.joined)) {
            if item.decoded.is_none() {
                break;
            }
            self.broken = self.chain.push(item).err();
            self.joined += 1;
        }
    }

    /// Verifies the whole chain, once every item of the plan has been read.
    pub(super) fn finish(&mut self) {
        let mut chain = std::mem::replace(&mut self.chain, Chain::new(self.base));
        let rest = std::mem::take(&mut self.plan).into_iter().skip(self.joined);
        let pushed = self.broken.take().map_or(Ok(()), Err);
        let pushed = pushed.and_then(|()| rest.into_iter().try_for_each(|mut item| chain.push(&mut item)));
        let needs_closing_check = self.needs_closing_check();
        let verdict = match pushed.and_then(|()| chain.finish()) {
            Ok(chain) => {
                let tail = Box::new(self.tail(chain));
                match self.pass.sealed.and_then(|term| tail.lost_wal(term.saturating_sub(1))) {
                    Some(what) => return self.damaged(self.pass.paths.wals(), tail.end.index + 1, what, false),
                    None if needs_closing_check => End::Done(tail),
                    None => {
                        self.found = Some(tail);
                        return;
                    }
                }
            }
            Err(Break::Behind { found }) => End::Behind { found },
            Err(Break::Diverged { index }) if self.snapshot.is_none() => End::Diverged { index },
            Err(Break::Diverged { index }) => End::Damaged {
                path: self.pass.paths.manifest(self.base.index, self.base.term),
                index,
                what: "snapshot and WAL differ".into(),
                snapshot: true,
            },
            Err(Break::At { wal, bucket, first, index, what }) => End::Damaged {
                path: self.pass.paths.segment(wal, bucket * path::BUCKET_SEGMENTS, first),
                index,
                what,
                snapshot: false,
            },
        };
        self.close(verdict);
    }

    fn tail(&mut self, chain: Verified) -> Tail {
        let (wals, empty) = self.listing.take().map(Listing::inventories).unwrap_or_default();
        Tail {
            base: self.base,
            snapshot: self.snapshot.take(),
            entries: chain.entries,
            end: chain.end,
            wals,
            empty,
            last: chain.last,
            pointer: self.pointer.take().unwrap_or_default(),
            newest_is_damaged: self.pass.previous,
            bytes: self.bytes,
        }
    }

    pub(super) fn damaged(&mut self, path: String, index: u64, what: impl ToString, snapshot: bool) {
        self.close(End::Damaged { path, index, what: what.to_string(), snapshot });
    }

    /// Holds back `verdict` until the closing check has succeeded. A node that has sealed in the meantime may have
    /// trimmed data, and a WAL that is completely gone would not even be noticed.
    fn close(&mut self, verdict: End) {
        if self.verdict.is_none() {
            self.verdict = Some(verdict);
            self.queue.clear();
            // A closing check that is already in flight was sent after every request that has been answered, so it
            // covers them.
            if !self.waiting.values().any(|query| matches!(query, Query::Close)) {
                self.queue.push_back(Query::Close);
            }
        }
    }
}
