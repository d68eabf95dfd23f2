//! Verifies the segments that a pass has read, and decides its result.

use super::{End, Listing, Query, Reader, Tail};
use crate::format::path;
use crate::wal::chain::{Break, Chain, Verified};

impl Reader {
    /// Adds the plan's items to the chain, up to the first one that has not been read yet.
    pub(super) fn extend_chain(&mut self) {
        while self.broken.is_none() {
            let Some(item) = self.plan.get_mut(self.chained) else { break };
            if item.decoded.is_none() {
                break;
            }
            self.broken = self.chain.push(item).err();
            self.chained += 1;
        }
    }

    /// Decides the result of the pass, once every item of the plan has been read.
    pub(super) fn finish(&mut self) {
        // This must be decided first: it depends on the snapshot, which moves into the tail below.
        let needs_closing_check = self.needs_closing_check();
        let verdict = match self.verify_chain() {
            Ok(chain) => {
                let tail = Box::new(self.tail(chain));
                if let Some(what) = self.pass.sealed.and_then(|term| tail.lost_wal(term.saturating_sub(1))) {
                    self.report_corrupt(self.pass.paths.wals(), tail.end.index + 1, what);
                    return;
                }
                if !needs_closing_check {
                    self.found = Some(tail);
                    return;
                }
                End::Done(tail)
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

    /// Adds the rest of the plan to the chain, and verifies the whole. Leaves both the plan and the chain empty.
    fn verify_chain(&mut self) -> Result<Verified, Break> {
        let mut chain = std::mem::replace(&mut self.chain, Chain::new(self.base));
        let plan = std::mem::take(&mut self.plan);
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
        for mut item in plan.into_iter().skip(self.chained) {
            chain.push(&mut item)?;
        }
        chain.finish()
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

    /// Reports the znode at `path` as missing or corrupt, once the closing check has succeeded.
    pub(super) fn report_corrupt(&mut self, path: String, index: u64, what: impl ToString) {
        self.close(End::Damaged { path, index, what: what.to_string(), snapshot: false });
    }

    /// Like [`report_corrupt`](Self::report_corrupt), for a fault of the snapshot, where the fallback may help.
    pub(super) fn report_corrupt_snapshot(&mut self, path: String, index: u64, what: impl ToString) {
        self.close(End::Damaged { path, index, what: what.to_string(), snapshot: true });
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
