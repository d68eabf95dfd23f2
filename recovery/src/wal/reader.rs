//! Reads a group's log from ZooKeeper in one pass.
//!
//! A pass is bound to one session and opened by a transaction that checks the ballot: only then is what the session
//! shows at least as new as that transaction. A pass that meets another session, or an unknown outcome, ends with
//! [`End::Again`].
//!
//! Once somebody else sealed, archive and WALs change under the reader. So nothing that looks missing, short or damaged is
//! believed before another such transaction on the same session succeeded, and neither is what an observer finds, nor a
//! snapshot that is to replace a state. A successor that misses nothing goes on at once: what it has read is right, whatever
//! happened meanwhile, and only a later part may be gone without a trace. Its first append is the transaction that tells.
//!
//! The reader decides and never acts: it hands out requests and is told their outcomes. A session's requests are served in
//! the order in which they were sent, so what a pass will probably need can be asked for right behind the transaction that
//! opens it.

mod ending;
mod listing;
mod pass;
mod query;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::format::catalog::{self, Catalog};
use crate::format::compression::plain_len;
use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::path::{self, WalName};
use crate::format::record::{self, Manifest, Pointer, SnapshotName};
use crate::format::segment;
use crate::planted;
use crate::wal::chain::{Break, Chain, Item};
pub use crate::wal::place::Place;
pub use crate::zk::ask::Ask;
use crate::zk::keeper::{Op, Outcome, Reason, Reply, Request, SessionNumber};
use listing::Listing;
pub use listing::{Unlisted, WalInventory};
pub use pass::{End, Pass, Tail};
use query::Query;
use window::Window;

/// A read pass under way.
#[derive(Debug)]
pub struct Reader {
    pass: Pass,
    session: Option<SessionNumber>,
    tags: u64,
    /// The last tag of what was asked ahead.
    tags_ahead: u64,
    answers: u64,
    waiting: BTreeMap<u64, Query>,
    queue: VecDeque<Query>,
    window: Window,
    pointer: Option<(Pointer, i32)>,
    listing: Option<Listing>,
    /// Answers to what was asked ahead, and is not needed yet.
    ahead: Vec<(Request, SessionNumber, Outcome)>,
    base: Position,
    snapshot: Option<Manifest>,
    catalog: Option<Catalog>,
    plan: Vec<Item>,
    unread: usize,
    /// What the plan's first items make up, how many of them that is, and why it can be no more.
    chain: Chain,
    joined: usize,
    broken: Option<Break>,
    bytes: u64,
    /// What the closing check will turn into the end.
    verdict: Option<End>,
    /// What needs no such check.
    found: Option<Box<Tail>>,
}

impl Reader {
    /// Begins a pass. `opened` names the session on which a transaction that checks or sets this very ballot version
    /// has just succeeded, if there was one: it opens the pass.
    pub fn new(pass: Pass, opened: Option<SessionNumber>) -> (Self, Vec<Ask>) {
        let first = match opened {
            None if !planted!(PassWithoutOpening) => vec![Query::Open],
            _ => vec![Query::Pointer, Query::Wals],
        };
        let mut reader = Self::begin(pass, opened, first);
        let asks = reader.ask(&mut VecDeque::new());
        (reader, asks)
    }

    /// Begins a pass whose opening transaction was just sent, with urgency, on the same client. `newest` is the WAL that
    /// is likely the last one, `places` are those of its last segments, as far as somebody guesses: where the guess is
    /// right, the pass needs nothing else. No outcome may be given to it before [`Reader::open`].
    pub fn ahead(pass: Pass, newest: WalName, places: &[Place]) -> (Self, Vec<Ask>) {
        let mut reader = Self::begin(pass, None, vec![Query::Pointer, Query::Wals]);
        let mut asks = reader.ask(&mut VecDeque::new());
        let buckets = reader.request(&Query::Buckets(newest));
        let names = places.first().map(|last| Query::Names(newest, last.ordinal / path::BUCKET_SEGMENTS));
        let names = names.map(|names| reader.request(&names));
        let paths = reader.pass.paths.clone();
        let segment = |place: &Place| paths.segment(place.wal, place.ordinal, place.index);
        let segments = places.iter().map(|place| Request::Get { path: segment(place), watch: false });
        for request in [buckets].into_iter().chain(names).chain(segments) {
            asks.push(reader.send(Query::Ahead(request.clone()), request));
        }
        reader.tags_ahead = reader.tags;
        (reader, asks)
    }

    fn begin(pass: Pass, session: Option<SessionNumber>, first: Vec<Query>) -> Self {
        Self {
            base: pass.committed,
            pass,
            session,
            tags: 0,
            tags_ahead: 0,
            answers: 0,
            waiting: BTreeMap::new(),
            queue: first.into(),
            window: Window::default(),
            pointer: None,
            listing: None,
            ahead: Vec::new(),
            snapshot: None,
            catalog: None,
            plan: Vec::new(),
            unread: 0,
            chain: Chain::new(Position::START),
            joined: 0,
            broken: None,
            bytes: 0,
            verdict: None,
            found: None,
        }
    }

    /// The opening transaction succeeded, on this session. What `pass` says may have moved on since it was sent.
    pub fn open(&mut self, pass: Pass, session: SessionNumber) {
        self.base = pass.committed;
        self.pass = pass;
        self.session = Some(session);
    }

    /// Lets the pass use for small segments what is free of the session's window, in which so many requests are `outstanding`, its own
    /// included. Without this it keeps to a small share.
    pub fn widen(&mut self, outstanding: usize) {
        self.window.beside(outstanding.saturating_sub(self.waiting.len()));
    }

    /// Takes the outcome of a request of this pass.
    pub fn take(&mut self, tag: u64, session: SessionNumber, outcome: Outcome) -> (Vec<Ask>, Option<End>) {
        let mut answered = VecDeque::new();
        self.answers += 1;
        match self.waiting.remove(&tag) {
            None => return (Vec::new(), None),
            Some(Query::Ahead(request)) => self.ahead.push((request, session, outcome)),
            Some(query) => answered.push_back((query, session, outcome)),
        }
        let mut asks = Vec::new();
        while let Some((query, session, outcome)) = answered.pop_front() {
            if let Some(end) = self.advance(query, session, outcome) {
                return (Vec::new(), Some(end));
            }
            asks.extend(self.ask(&mut answered));
        }
        (asks, None)
    }

    /// What this pass has read by now without a gap behind the committed position given. It stays a part of the log, whatever
    /// comes of the pass. Empty where a snapshot is to be restored first, and once the pass has ended.
    pub fn so_far(&self) -> &[(Entry, EntryHash)] {
        if self.snapshot.is_some() {
            &[]
        } else {
            self.chain.entries()
        }
    }

    /// Removes the entries that have been verified so far, so that a long WAL need not fit in memory. The [`Tail`] then
    /// lacks them.
    pub(crate) fn take_verified(&mut self) -> Vec<(Entry, EntryHash)> {
        self.chain.take_entries()
    }

    /// The snapshot that the entries follow, once it has been chosen.
    pub(crate) fn snapshot(&self) -> Option<(Position, &Manifest)> {
        self.snapshot.as_ref().map(|manifest| (self.base, manifest))
    }

    /// The first index of the last segment or end marker, between the listing and the end of the pass.
    pub(crate) fn last_listed(&self) -> Option<u64> {
        self.plan.last().map(|item| item.first)
    }

    /// The catalog of the chosen snapshot, if that is in an object store. It is still available after the pass has ended.
    #[doc(hidden)]
    pub fn catalog(&self) -> Option<&Catalog> {
        self.catalog.as_ref()
    }

    /// The memory that the segments read so far take, roughly.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes + size_of_val(self.chain.entries()) as u64
    }

    /// A number that moves while the pass does.
    pub fn progress(&self) -> u64 {
        self.tags + self.answers
    }

    /// Asks for what is queued. What was asked ahead is not asked again: it is `answered`, or will be.
    fn ask(&mut self, answered: &mut VecDeque<(Query, SessionNumber, Outcome)>) -> Vec<Ask> {
        let mut asks = Vec::new();
        let most = self.window.fill_to(self.waiting.len());
        while self.waiting.len() < most && !self.window.holds_back(self.next_entries(), self.waiting.len()) {
            let Some(query) = self.queue.pop_front() else { break };
            let request = self.request(&query);
            if let Some(at) = self.ahead.iter().position(|(ahead, ..)| *ahead == request) {
                let (_, session, outcome) = self.ahead.swap_remove(at);
                answered.push_back((query, session, outcome));
            } else if let Some(ahead) = self
                .waiting
                .range_mut(..=self.tags_ahead)
                .map(|(_, waiting)| waiting)
                .find(|waiting| matches!(waiting, Query::Ahead(ahead) if *ahead == request))
            {
                *ahead = query;
            } else {
                asks.push(self.send(query, request));
            }
        }
        asks
    }

    /// How many entries the segment has that is to be asked for next, as far as names tell.
    fn next_entries(&self) -> u64 {
        let Some(Query::Segment(at)) = self.queue.front() else { return 0 };
        self.plan.get(at + 1).map_or(0, |next| next.first.saturating_sub(self.plan[*at].first))
    }

    fn send(&mut self, query: Query, request: Request) -> Ask {
        self.tags += 1;
        self.waiting.insert(self.tags, query);
        Ask { tag: self.tags, request }
    }

    fn request(&self, query: &Query) -> Request {
        let paths = &self.pass.paths;
        let get = |path| Request::Get { path, watch: false };
        let children = |path| Request::Children { path, watch: false };
        match query {
            Query::Open | Query::Close => {
                Request::Multi(vec![Op::Check { path: paths.ballot(), version: self.pass.version }])
            }
            Query::Pointer => get(paths.pointer()),
            Query::Wals => children(paths.wals()),
            Query::Buckets(wal) => children(paths.wal(*wal)),
            Query::Names(wal, bucket) => children(paths.bucket(*wal, bucket * path::BUCKET_SEGMENTS)),
            Query::Manifest => get(self.snapshot_name().map_or_else(String::new, |s| paths.manifest(s.index, s.term))),
            Query::Segment(at) => get(self.item_path(&self.plan[*at])),
            Query::Ahead(request) => request.clone(),
        }
    }

    fn item_path(&self, item: &Item) -> String {
        self.pass.paths.segment(item.wal, item.bucket * path::BUCKET_SEGMENTS, item.first)
    }

    fn snapshot_name(&self) -> Option<SnapshotName> {
        let (pointer, _) = self.pointer.as_ref()?;
        if self.pass.previous {
            pointer.previous
        } else {
            pointer.newest
        }
    }

    fn advance(&mut self, query: Query, session: SessionNumber, outcome: Outcome) -> Option<End> {
        let reply = match outcome {
            Outcome::Ok(reply) => reply,
            Outcome::Unknown(cause) => return Some(End::Again(cause)),
            Outcome::Refused(refusal) => return Some(self.refused(&query, refusal.reason)),
        };
        match self.session {
            None => self.session = Some(session),
            Some(own) if own != session && !planted!(PassOverTwoSessions) => {
                return Some(End::Again("session changed during the pass".into()))
            }
            Some(_) => {}
        }
        // After a verdict only its confirmation matters.
        if self.verdict.is_some() && !matches!(query, Query::Close) {
            return None;
        }
        match (query, reply) {
            (Query::Open, Reply::Done) => self.queue.extend([Query::Pointer, Query::Wals]),
            (Query::Close, Reply::Done) => return self.verdict.take(),
            (Query::Pointer, Reply::Data(data)) => self.took_pointer(data.map(|(bytes, stat)| (bytes, stat.version))),
            (Query::Wals, Reply::Children(names)) => self.took_wals(names),
            (Query::Buckets(wal), Reply::Children(names)) => self.took_buckets(wal, names),
            (Query::Names(wal, bucket), Reply::Children(names)) => self.took_names(wal, bucket, names),
            (Query::Manifest, Reply::Data(data)) => self.took_manifest(data.map(|(bytes, _)| bytes)),
            (Query::Segment(at), Reply::Data(data)) => self.took_segment(at, data.map(|(bytes, _)| bytes)),
            (query, reply) => return Some(End::Again(format!("answer of the wrong kind: {query:?} {reply:?}"))),
        }
        self.found.take().map(End::Done)
    }

    fn refused(&self, query: &Query, reason: Reason) -> End {
        let request = self.request(query);
        let path = match &request {
            Request::Multi(ops) => ops.first().map_or("", Op::path),
            Request::Get { path, .. } | Request::Exists { path, .. } | Request::Children { path, .. } => path,
        };
        match (query, reason) {
            (Query::Close, Reason::BadVersion) if planted!(ClosingCheckIgnored) => {
                self.verdict.clone().unwrap_or(End::Lost)
            }
            (Query::Open | Query::Close, Reason::BadVersion | Reason::NoNode) => End::Lost,
            (_, Reason::NoAuth) => End::Denied { path: path.to_owned() },
            _ => End::Again(format!("refused: path={path} reason={reason:?}")),
        }
    }

    fn took_pointer(&mut self, data: Option<(Bytes, i32)>) {
        let path = self.pass.paths.pointer();
        match data {
            None => self.damaged(path, 0, "pointer missing", true),
            Some((bytes, version)) => match record::open(&bytes, Some(self.pass.uuid)) {
                Ok(pointer) => {
                    self.pointer = Some((pointer, version));
                    self.listed();
                }
                Err(error) => self.damaged(path, 0, error, false),
            },
        }
    }

    fn took_wals(&mut self, names: Option<Vec<String>>) {
        let path = self.pass.paths.wals();
        let Some(names) = names else { return self.damaged(path, 0, "missing", false) };
        let mut wals = Vec::new();
        for name in names {
            let Some(wal) = WalName::parse(&name) else {
                return self.damaged(format!("{path}/{name}"), 0, "name not understood", false);
            };
            // A WAL of the sealed term or above is this reader's own, or of somebody who fenced it.
            if self.pass.sealed.is_none_or(|term| wal.term < term) {
                wals.push(wal);
            }
        }
        wals.sort_unstable();
        // Where a snapshot must be restored, or may have to be, its index is not known yet.
        let all = self.pass.restore || self.pass.committed.index == 0;
        let covered = (!all).then_some(self.pass.committed.index);
        let (listing, next) = Listing::new(wals, covered);
        self.listing = Some(listing);
        self.queue.extend(next);
        self.listed();
    }

    fn took_buckets(&mut self, wal: WalName, names: Option<Vec<String>>) {
        let path = self.pass.paths.wal(wal);
        let (Some(names), Some(listing)) = (names, &mut self.listing) else {
            return self.damaged(path, 0, "missing", false);
        };
        let mut buckets = BTreeSet::new();
        for name in names {
            match path::number(&name, 10) {
                Some(bucket) => buckets.insert(bucket),
                None => return self.damaged(format!("{path}/{name}"), 0, "name not understood", false),
            };
        }
        let next = listing.buckets(wal, buckets);
        self.queue.extend(next);
        self.listed();
    }

    fn took_names(&mut self, wal: WalName, bucket: u64, names: Option<Vec<String>>) {
        let path = self.pass.paths.bucket(wal, bucket * path::BUCKET_SEGMENTS);
        let (Some(names), Some(listing)) = (names, &mut self.listing) else {
            return self.damaged(path, 0, "missing", false);
        };
        let mut firsts = Vec::new();
        for name in names {
            match path::number(&name, 20).filter(|first| *first > 0) {
                Some(first) => firsts.push(first),
                None => return self.damaged(format!("{path}/{name}"), 0, "name not understood", false),
            }
        }
        let next = listing.names(wal, bucket, firsts);
        self.queue.extend(next);
        self.listed();
    }

    /// Once everything is listed that is needed: decide where to begin.
    fn listed(&mut self) {
        let Some(listing) = self.listing.as_ref().filter(|listing| listing.is_complete()) else { return };
        if self.pointer.is_none() || !self.plan.is_empty() {
            return;
        }
        let first = listing.first().unwrap_or(1);
        let newest = self.snapshot_name();
        let needed = self.pass.restore
            || self.pass.committed.index + 1 < first
            || (self.pass.committed.index == 0 && newest.is_some());
        match (needed, newest) {
            (false, _) => self.choose(),
            (true, Some(_)) => self.queue.push_back(Query::Manifest),
            (true, None) => {
                let what = format!("no snapshot, but the WALs begin at index {first}");
                self.damaged(self.pass.paths.pointer(), self.pass.committed.index + 1, what, true);
            }
        }
    }

    fn took_manifest(&mut self, data: Option<Bytes>) {
        let name = self.snapshot_name().unwrap_or_default();
        let path = self.pass.paths.manifest(name.index, name.term);
        let Some(bytes) = data else { return self.damaged(path, name.index, "manifest missing", true) };
        let (manifest, catalog) = match catalog::open_manifest(&bytes, Some(self.pass.uuid)) {
            Ok(opened) => opened,
            Err(error) => return self.damaged(path, name.index, error, true),
        };
        match EntryHash::from_slice(&manifest.hash) {
            Some(hash) if (manifest.index, manifest.term) == (name.index, name.term) => {
                self.base = Position { index: name.index, term: name.term, hash };
                (self.snapshot, self.catalog) = (Some(manifest), catalog);
                self.choose();
            }
            _ => self.damaged(path, name.index, "manifest does not fit its name", true),
        }
    }

    /// Chooses what to read: everything that reaches beyond the base, and the last of each WAL that was looked at.
    fn choose(&mut self) {
        let wals: Vec<_> = self.listing.iter().flat_map(Listing::items).collect();
        let skipped = if planted!(OlderWalSkipped) { wals.len().saturating_sub(2) } else { 0 };
        for (wal, items) in wals.into_iter().skip(skipped) {
            let mut items = items.iter().peekable();
            while let Some((first, bucket)) = items.next() {
                let next = items.peek().map(|(first, _)| *first);
                // By its name alone the last one's end, or whether it is a mark, cannot be told.
                if next.is_none_or(|next| next > self.base.index + 1) {
                    let item = Item { wal, first: *first, bucket: *bucket, last: next.is_none(), decoded: None };
                    self.queue.push_back(Query::Segment(self.plan.len()));
                    self.plan.push(item);
                }
            }
        }
        self.unread = self.plan.len();
        self.chain = Chain::new(self.base);
        match self.unread {
            0 => self.finish(),
            // It is served after them, whatever they turn out to be.
            _ if self.must_close() => self.queue.push_back(Query::Close),
            _ => {}
        }
    }

    /// Whether even a pass that misses nothing is believed only after another look at the ballot.
    fn must_close(&self) -> bool {
        self.pass.sealed.is_none() || self.pass.certain || self.snapshot.is_some()
    }

    fn took_segment(&mut self, at: usize, data: Option<Bytes>) {
        let path = |this: &Self| this.item_path(&this.plan[at]);
        let item = &mut self.plan[at];
        let index = item.first;
        let Some(bytes) = data else {
            if planted!(MissingSegmentIsTheEnd) {
                let (wal, first) = (item.wal, item.first);
                self.plan.retain(|item| item.wal < wal || (item.wal == wal && item.first < first));
                return self.finish();
            }
            return self.damaged(path(self), index, "segment missing", false);
        };
        match segment::decode(&bytes, self.pass.uuid, item.wal.term, item.first) {
            Ok(decoded) if decoded.ordinal / path::BUCKET_SEGMENTS == item.bucket => {
                let plain_bytes = plain_len(&bytes);
                self.bytes += plain_bytes as u64;
                self.window.note(plain_bytes, decoded.end().index - decoded.prev.index);
                item.decoded = Some(decoded);
                self.unread -= 1;
                self.join();
                if self.unread == 0 {
                    self.finish();
                }
            }
            Ok(decoded) => {
                self.damaged(path(self), index, format!("in the wrong bucket: ordinal={}", decoded.ordinal), false);
            }
            Err(error) => self.damaged(path(self), index, error, false),
        }
    }
}
