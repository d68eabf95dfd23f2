//! Verifies the segments that a pass has read, and decides its result.

use super::{End, Listing, Query, Reader, Tail};
use crate::format::path;
use crate::planted;
use crate::wal::chain::{Break, Chain, Verified};

const LOST_END_REMEDY: &str = "acknowledged writes may be lost, see \"The WAL has lost its end\" in the runbook";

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
        if self.broken.is_none() && !self.pass.accepts_lost_end {
            if self.ask_for_creations() {
                return;
            }
            if let Some((path, what)) = self.lost_end() {
                self.report_corrupt(path, self.chain.next_place().index, format!("{what}; {LOST_END_REMEDY}"));
                return;
            }
        }
        // This must be decided first: it depends on the snapshot, which moves into the tail below.
        let needs_closing_check = self.needs_closing_check();
        let next = self.chain.next_place();
        let verdict = match self.verify_chain() {
            Ok(chain) => {
                let tail = Box::new(self.tail(chain));
                if !needs_closing_check {
                    self.found = Some(tail);
                    return;
                }
                End::Done(tail)
            }
            Err(Break::Behind { found }) => End::Behind { found, next },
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

    /// If the last bucket seems to have lost segments, asks once when its segments were created, because an operator
    /// may have put some back. Returns whether the pass must wait for the answers.
    fn ask_for_creations(&mut self) -> bool {
        let next = self.chain.next_place();
        if self.has_asked_for_creations || self.counts.lost_segments(next) == 0 || planted!(MissingSegmentIsTheEnd) {
            return false;
        }
        self.has_asked_for_creations = true;
        let places = self.listing.as_ref().map(|listing| listing.last_bucket(next)).unwrap_or_default();
        self.unread = places.len();
        self.queue.extend(places.into_iter().map(Query::Creation));
        self.unread > 0
    }

    /// I6: looks for evidence that the log once went on after the chain. Returns the missing znode and a description.
    fn lost_end(&self) -> Option<(String, String)> {
        let next = self.chain.next_place();
        let path = self.pass.paths.segment(next.wal, next.ordinal, next.index);
        // One transaction creates the end marker and the first segment of the next WAL, so that segment must exist.
        if let Some(by) = self.chain.next_term() {
            return Some((path, format!("closed by term {by}, whose WAL is missing")));
        }
        if let Some(term) = self.lost_term() {
            return Some((self.pass.paths.wals(), format!("the WAL of term {term} is missing")));
        }
        if planted!(LostEndIgnored | MissingSegmentIsTheEnd) {
            return None;
        }
        match self.counts.lost_segments(next) {
            0 if self.counts.has_lost_bucket(next) => Some((path, "the last segments are missing".to_owned())),
            0 => None,
            count => Some((path, format!("the last segments are missing: at_least={count}"))),
        }
    }

    /// The term of a WAL that is missing between the last segment and the ballot.
    ///
    /// Every seal creates the WAL of the next term, and a trim deletes only WALs that precede a segment. A missing WAL
    /// may have held acknowledged entries, and no end marker needs to show that.
    fn lost_term(&self) -> Option<u64> {
        // A reader that has seen more than the chain holds may have skipped terms with its seal.
        if !self.chain.is_anchored() || planted!(LostWalIgnored) {
            return None;
        }
        let last = self.pass.sealed.map_or(self.pass.term, |term| term.saturating_sub(1));
        self.listing.as_ref()?.missing_term(self.chain.next_place().wal.term, last)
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
