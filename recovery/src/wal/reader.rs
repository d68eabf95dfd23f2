//! Reads and verifies a group's log in ZooKeeper, in one *read pass*.
//!
//! A pass is bound to one session, and opens with a fenced transaction. The session then sees everything that precedes
//! that transaction. If the session changes or a request has an unknown outcome, the pass ends with [`End::Again`].
//!
//! Once another node has sealed, it may trim the WALs and delete snapshots during the pass. A *closing check*, which is
//! a second fenced transaction on the same session, must therefore succeed before the pass:
//!
//! - reports data as missing or corrupt, or the log as too short;
//! - returns any result to an observer; or
//! - returns a snapshot that is to replace a state.
//!
//! A candidate that finds a complete log needs no closing check. Segments are immutable and chained, so it has read a
//! prefix of the log. That prefix can be too short only if another node has sealed, and then the candidate's first
//! append is refused.
//!
//! The reader does no I/O: it returns requests, and its caller passes in their outcomes. ZooKeeper serves a session's
//! requests in order, so the likely reads can be sent directly behind the opening transaction.

mod counts;
mod ending;
mod listing;
mod pass;
mod query;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::format::compression::plain_len;
use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::path::{self, WalName};
use crate::format::record::{self, Manifest, Pointer, SnapshotName};
use crate::format::segment;
use crate::planted;
use crate::wal::chain::{Break, Chain, Item};
pub use crate::wal::place::Place;
pub use crate::zk::ask::Ask;
use crate::zk::keeper::{Op, Outcome, Reason, Reply, Request, SessionNumber, Stat};
use counts::Counts;
use listing::Listing;
pub use listing::{Unlisted, WalInventory};
pub use pass::{End, Pass, Tail};
use query::Query;
use window::Window;

/// A read pass in progress.
#[derive(Debug)]
pub struct Reader {
    pass: Pass,
    session: Option<SessionNumber>,
    /// The number of requests sent so far, which is also the last tag.
    tags: u64,
    /// The highest tag of the requests that were sent ahead.
    tags_ahead: u64,
    /// The number of outcomes received so far.
    answers: u64,
    /// The queries in flight, by tag.
    waiting: BTreeMap<u64, Query>,
    /// The queries that wait for room in the window.
    queue: VecDeque<Query>,
    window: Window,
    pointer: Option<(Pointer, i32)>,
    listing: Option<Listing>,
    counts: Counts,
    has_asked_for_creations: bool,
    /// The outcomes of requests that were sent ahead, until the pass needs them.
    ahead: Vec<(Request, SessionNumber, Outcome)>,
    base: Position,
    snapshot: Option<Manifest>,
    /// The segments and end markers to read, in the order of the log.
    plan: Vec<Item>,
    /// The number of reads that remain before the pass can decide its result.
    unread: usize,
    /// The chain of the plan's first `chained` items. `broken` says why it cannot be extended.
    chain: Chain,
    chained: usize,
    broken: Option<Break>,
    /// The plain size of the segments that have been read.
    bytes: u64,
    /// The result of the pass, which is returned if the closing check succeeds.
    verdict: Option<End>,
    /// A result that needs no closing check.
    found: Option<Box<Tail>>,
}

impl Reader {
    /// Starts a pass.
    ///
    /// If a transaction that checks or sets this ballot version has just succeeded, `opened` is its session. Otherwise
    /// the pass opens with a fenced transaction of its own.
    pub fn new(pass: Pass, opened: Option<SessionNumber>) -> (Self, Vec<Ask>) {
        let first = match opened {
            None if !planted!(PassWithoutOpening) => vec![Query::Open],
            _ => vec![Query::Pointer, Query::Wals],
        };
        let mut reader = Self::begin(pass, opened, first);
        let asks = reader.send_queued(&mut VecDeque::new());
        (reader, asks)
    }

    /// Starts a pass that reads ahead, behind an opening transaction that was just sent as urgent on the same client.
    ///
    /// `newest` is the expected last WAL, and `places` are its expected last segments. If both are right, the pass
    /// needs no further reads. The caller must not pass in any outcome before it calls [`Reader::open`].
    pub fn ahead(pass: Pass, newest: WalName, places: &[Place]) -> (Self, Vec<Ask>) {
        let mut reader = Self::begin(pass, None, vec![Query::Pointer, Query::Wals]);
        let mut asks = reader.send_queued(&mut VecDeque::new());
        let mut listings = vec![Query::Buckets(newest)];
        listings.extend(places.first().map(|place| Query::Names(newest, place.ordinal / path::BUCKET_SEGMENTS)));
        let queries = Counts::default().precede(listings);
        let mut requests: Vec<_> = queries.iter().map(|query| reader.request(query)).collect();
        for place in places {
            let path = reader.pass.paths.segment(place.wal, place.ordinal, place.index);
            requests.push(Request::Get { path, watch: false });
        }
        for request in requests {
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
            counts: Counts::default(),
            has_asked_for_creations: false,
            ahead: Vec::new(),
            snapshot: None,
            plan: Vec::new(),
            unread: 0,
            chain: Chain::new(Position::START),
            chained: 0,
            broken: None,
            bytes: 0,
            verdict: None,
            found: None,
        }
    }

    /// Records that the opening transaction has succeeded on `session`. `pass` replaces the original one, which may be
    /// out of date by now.
    pub fn open(&mut self, pass: Pass, session: SessionNumber) {
        self.base = pass.committed;
        self.pass = pass;
        self.session = Some(session);
    }

    /// Lets the pass read small segments with the free part of the session's window. By default the pass uses only a
    /// small share. `outstanding` counts all of the session's requests in flight, including those of this pass.
    pub fn widen(&mut self, outstanding: usize) {
        self.window.set_other_requests(outstanding.saturating_sub(self.waiting.len()));
    }

    /// Handles the outcome of one of the pass's requests. Returns further requests, or the end of the pass.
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
            if let Some(end) = self.on_outcome(query, session, outcome) {
                return (Vec::new(), Some(end));
            }
            asks.extend(self.send_queued(&mut answered));
        }
        (asks, None)
    }

    /// The entries after the given commit position that have been verified so far. They are part of the log, however
    /// the pass ends. The slice is empty if a snapshot must be restored first, or if the pass has ended.
    pub fn so_far(&self) -> &[(Entry, EntryHash)] {
        if self.snapshot.is_some() { &[] } else { self.chain.entries() }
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

    /// The first index of the last listed segment or end marker. `None` until the reads have been planned, and once the
    /// log has been verified.
    pub(crate) fn last_listed(&self) -> Option<u64> {
        self.plan.last().map(|item| item.first)
    }

    /// The memory that the segments read so far take, roughly.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes + size_of_val(self.chain.entries()) as u64
    }

    /// A counter that increases whenever the pass makes progress.
    pub fn progress(&self) -> u64 {
        self.tags + self.answers
    }

    /// Sends queued queries while the window has room. A request that was sent ahead is not repeated: its outcome goes
    /// to `answered` if it has arrived, and is otherwise awaited.
    fn send_queued(&mut self, answered: &mut VecDeque<(Query, SessionNumber, Outcome)>) -> Vec<Ask> {
        let mut asks = Vec::new();
        let most = self.window.fill_to(self.waiting.len());
        while self.waiting.len() < most && !self.window.holds_back(self.next_entries(), self.waiting.len()) {
            let Some(query) = self.queue.pop_front() else { break };
            let request = self.request(&query);
            if let Some(at) = self.ahead.iter().position(|(ahead, ..)| *ahead == request) {
                let (_, session, outcome) = self.ahead.swap_remove(at);
                answered.push_back((query, session, outcome));
            } else if let Some(ahead) = self.ahead_in_flight(&request) {
                *ahead = query;
            } else {
                asks.push(self.send(query, request));
            }
        }
        asks
    }

    /// Returns the query under which `request` was sent ahead, if that request is still in flight.
    fn ahead_in_flight(&mut self, request: &Request) -> Option<&mut Query> {
        let mut sent_ahead = self.waiting.range_mut(..=self.tags_ahead).map(|(_, query)| query);
        sent_ahead.find(|query| matches!(query, Query::Ahead(ahead) if ahead == request))
    }

    /// The number of entries in the next queued segment, judging by its name and that of its successor.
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
            Query::CountBuckets(wal) => get(paths.wal(*wal)),
            Query::CountSegments(wal, bucket) => get(paths.bucket(*wal, bucket * path::BUCKET_SEGMENTS)),
            Query::Creation(place) => {
                Request::Exists { path: paths.segment(place.wal, place.ordinal, place.index), watch: false }
            }
            Query::Manifest => get(self.snapshot_name().map_or_else(String::new, |s| paths.manifest(s.index, s.term))),
            Query::Segment(at) => get(self.item_path(&self.plan[*at])),
            Query::Ahead(request) => request.clone(),
        }
    }

    fn item_path(&self, item: &Item) -> String {
        self.pass.paths.segment(item.wal, item.bucket * path::BUCKET_SEGMENTS, item.first)
    }

    /// The snapshot that this pass would restore. `None` if the pointer names none, or has not been read yet.
    fn snapshot_name(&self) -> Option<SnapshotName> {
        let (pointer, _) = self.pointer.as_ref()?;
        if self.pass.previous { pointer.previous } else { pointer.newest }
    }

    /// Handles the outcome of a query. Returns the end of the pass, or `None` if the pass continues.
    fn on_outcome(&mut self, query: Query, session: SessionNumber, outcome: Outcome) -> Option<End> {
        let reply = match outcome {
            Outcome::Ok(reply) => reply,
            Outcome::Unknown(cause) => return Some(End::Again(cause.text)),
            Outcome::Refused(refusal) => return Some(self.refused(&query, refusal.reason)),
        };
        match self.session {
            None => self.session = Some(session),
            Some(own) if own != session && !planted!(PassOverTwoSessions) => {
                return Some(End::Again("session changed during the pass".into()));
            }
            Some(_) => {}
        }
        // Once there is a verdict, only the closing check matters.
        if self.verdict.is_some() && !matches!(query, Query::Close) {
            return None;
        }
        match (query, reply) {
            (Query::Open, Reply::Done) => self.queue.extend([Query::Pointer, Query::Wals]),
            (Query::Close, Reply::Done) => return self.verdict.take(),
            (Query::Pointer, Reply::Data(data)) => {
                self.on_pointer_read(data.map(|(bytes, stat)| (bytes, stat.version)));
            }
            (Query::Wals, Reply::Children(names)) => self.on_wals_read(names),
            (Query::Buckets(wal), Reply::Children(names)) => self.on_buckets_read(wal, names),
            (Query::Names(wal, bucket), Reply::Children(names)) => self.on_names_read(wal, bucket, names),
            (Query::CountBuckets(wal), Reply::Data(data)) => {
                self.counts.record_wal(wal, data.map(|(_, stat)| stat));
                self.choose_base();
            }
            (Query::CountSegments(wal, _), Reply::Data(data)) => {
                self.counts.record_bucket(wal, data.map(|(_, stat)| stat));
                self.choose_base();
            }
            (Query::Creation(place), Reply::Stat(stat)) => self.on_creation_read(place, stat),
            (Query::Manifest, Reply::Data(data)) => self.on_manifest_read(data.map(|(bytes, _)| bytes)),
            (Query::Segment(at), Reply::Data(data)) => self.on_segment_read(at, data),
            (query, reply) => return Some(End::Again(format!("answer of the wrong kind: {query:?} {reply:?}"))),
        }
        self.found.take().map(End::Done)
    }

    /// Returns how the pass ends after ZooKeeper has refused `query`.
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

    fn on_pointer_read(&mut self, data: Option<(Bytes, i32)>) {
        let path = self.pass.paths.pointer();
        match data {
            None => self.report_corrupt_snapshot(path, 0, "pointer missing"),
            Some((bytes, version)) => match record::open(&bytes, Some(self.pass.uuid)) {
                Ok(pointer) => {
                    self.pointer = Some((pointer, version));
                    self.choose_base();
                }
                Err(error) => self.report_corrupt(path, 0, error),
            },
        }
    }

    fn on_wals_read(&mut self, names: Option<Vec<String>>) {
        let path = self.pass.paths.wals();
        let Some(names) = names else {
            self.report_corrupt(path, 0, "missing");
            return;
        };
        let mut wals = Vec::new();
        for name in names {
            let Some(wal) = WalName::parse(&name) else {
                self.report_corrupt(format!("{path}/{name}"), 0, "name not understood");
                return;
            };
            // A WAL of the seal's term or a higher one belongs to this candidate, or to a node that has fenced it.
            if self.pass.sealed.is_none_or(|term| wal.term < term) {
                wals.push(wal);
            }
        }
        wals.sort_unstable();
        // If a snapshot may have to be restored, the base is not known yet, so list everything.
        let lists_all = self.pass.restore || self.pass.committed.index == 0;
        let covered = if lists_all { None } else { Some(self.pass.committed.index) };
        let (listing, next) = Listing::new(wals, covered);
        self.listing = Some(listing);
        self.continue_listing(next);
    }

    fn on_buckets_read(&mut self, wal: WalName, names: Option<Vec<String>>) {
        let path = self.pass.paths.wal(wal);
        let (Some(names), Some(listing)) = (names, &mut self.listing) else {
            self.report_corrupt(path, 0, "missing");
            return;
        };
        let mut buckets = BTreeSet::new();
        for name in names {
            let Some(bucket) = path::number(&name, 10) else {
                self.report_corrupt(format!("{path}/{name}"), 0, "name not understood");
                return;
            };
            buckets.insert(bucket);
        }
        let next = listing.buckets(wal, buckets);
        self.continue_listing(next);
    }

    fn on_names_read(&mut self, wal: WalName, bucket: u64, names: Option<Vec<String>>) {
        let path = self.pass.paths.bucket(wal, bucket * path::BUCKET_SEGMENTS);
        let (Some(names), Some(listing)) = (names, &mut self.listing) else {
            self.report_corrupt(path, 0, "missing");
            return;
        };
        let mut firsts = Vec::new();
        for name in names {
            let Some(first @ 1..) = path::number(&name, 20) else {
                self.report_corrupt(format!("{path}/{name}"), 0, "name not understood");
                return;
            };
            firsts.push(first);
        }
        let next = listing.names(wal, bucket, firsts);
        self.continue_listing(next);
    }

    fn continue_listing(&mut self, next: Vec<Query>) {
        self.queue.extend(self.counts.precede(next));
        self.choose_base();
    }

    /// Chooses the base, once the pointer has been read and the listing is complete.
    fn choose_base(&mut self) {
        let Some(listing) = self.listing.as_ref().filter(|listing| listing.is_complete()) else { return };
        if self.pointer.is_none() || !self.counts.is_complete() || !self.plan.is_empty() {
            return;
        }
        let first = listing.first().unwrap_or(1);
        let newest = self.snapshot_name();
        let committed = self.pass.committed.index;
        let starts_empty = committed == 0 && newest.is_some();
        // The WALs no longer continue the local log if they begin after its next index.
        let needs_snapshot = self.pass.restore || committed + 1 < first || starts_empty;
        match (needs_snapshot, newest) {
            (false, _) => self.plan_reads(),
            (true, Some(_)) => self.queue.push_back(Query::Manifest),
            (true, None) => {
                let what = format!("no snapshot, but the WALs begin at index {first}");
                self.report_corrupt_snapshot(self.pass.paths.pointer(), committed + 1, what);
            }
        }
    }

    fn on_manifest_read(&mut self, data: Option<Bytes>) {
        let name = self.snapshot_name().unwrap_or_default();
        let path = self.pass.paths.manifest(name.index, name.term);
        let Some(bytes) = data else {
            self.report_corrupt_snapshot(path, name.index, "manifest missing");
            return;
        };
        let manifest = match record::open::<Manifest>(&bytes, Some(self.pass.uuid)) {
            Ok(opened) => opened,
            Err(error) => {
                self.report_corrupt_snapshot(path, name.index, error);
                return;
            }
        };
        match EntryHash::from_slice(&manifest.hash) {
            Some(hash) if (manifest.index, manifest.term) == (name.index, name.term) => {
                self.base = Position { index: name.index, term: name.term, hash };
                self.snapshot = Some(manifest);
                self.plan_reads();
            }
            _ => self.report_corrupt_snapshot(path, name.index, "manifest does not fit its name"),
        }
    }

    /// Plans the reads: every segment that extends beyond the base, and the last item of each listed WAL.
    fn plan_reads(&mut self) {
        let wals: Vec<_> = self.listing.iter().flat_map(Listing::items).collect();
        let skipped = if planted!(OlderWalSkipped) { wals.len().saturating_sub(2) } else { 0 };
        for (wal, items) in wals.into_iter().skip(skipped) {
            let mut items = items.iter().peekable();
            while let Some((first, bucket)) = items.next() {
                let next = items.peek().map(|(first, _)| *first);
                // The last item is always read, since its name shows neither its end nor whether it is a marker.
                if next.is_none_or(|next| next > self.base.index + 1) {
                    let item = Item { wal, first: *first, bucket: *bucket, last: next.is_none(), decoded: None };
                    self.queue.push_back(Query::Segment(self.plan.len()));
                    self.plan.push(item);
                }
            }
        }
        self.unread = self.plan.len();
        self.chain = Chain::new(self.base);
        if self.unread == 0 {
            self.finish();
        } else if self.needs_closing_check() {
            // ZooKeeper serves requests in order, so the check need not wait for the responses to the reads.
            self.queue.push_back(Query::Close);
        }
    }

    /// Whether the pass needs a closing check even if it finds nothing missing.
    fn needs_closing_check(&self) -> bool {
        self.pass.sealed.is_none() || self.pass.certain || self.snapshot.is_some()
    }

    fn on_creation_read(&mut self, place: Place, stat: Option<Stat>) {
        if let Some(stat) = stat {
            self.counts.record_creation(place.index, stat);
        }
        self.unread -= 1;
        if self.unread == 0 {
            self.finish();
        }
    }

    fn on_segment_read(&mut self, at: usize, data: Option<(Bytes, Stat)>) {
        let is_last = at + 1 == self.plan.len();
        let path = |this: &Self| this.item_path(&this.plan[at]);
        let item = &mut self.plan[at];
        let index = item.first;
        let Some((bytes, stat)) = data else {
            if planted!(MissingSegmentIsTheEnd) {
                let wal = item.wal;
                let first = item.first;
                self.plan.retain(|item| item.wal < wal || (item.wal == wal && item.first < first));
                self.finish();
                return;
            }
            self.report_corrupt(path(self), index, "segment missing");
            return;
        };
        match segment::decode(&bytes, self.pass.uuid, item.wal.term, item.first) {
            Ok(decoded) if decoded.ordinal / path::BUCKET_SEGMENTS == item.bucket => {
                let plain_bytes = plain_len(&bytes);
                self.bytes += plain_bytes as u64;
                self.window.record_segment(plain_bytes, decoded.end().index - decoded.prev.index);
                item.decoded = Some(decoded);
                if is_last {
                    self.counts.record_creation(index, stat);
                }
                self.unread -= 1;
                self.extend_chain();
                if self.unread == 0 {
                    self.finish();
                }
            }
            Ok(decoded) => {
                self.report_corrupt(path(self), index, format!("in the wrong bucket: ordinal={}", decoded.ordinal));
            }
            Err(error) => self.report_corrupt(path(self), index, error),
        }
    }
}
