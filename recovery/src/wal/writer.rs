//! Appends segments to the WAL of one term. Appends are pipelined and fenced.
//!
//! Each append is one transaction, which checks the ballot, checks the preceding segment, and creates the new segment.
//! The first check fails once another node has sealed (I2). The second prevents holes (I3): a broken connection can
//! lose one append and deliver the next, but ZooKeeper then refuses that one.
//!
//! An append with an unknown outcome is resent, with the same name and bytes, once no other append is in flight. The
//! writer acknowledges a segment only when ZooKeeper has it and all earlier ones (W1).
//!
//! If the preceding segment has been deleted, the append *bridges* the gap, and the leader replaces the lost segments
//! with snapshots. The bucket's count of created children tells a deletion from a rollback, which stops the leader. A
//! bridge raises the version of that bucket instead of checking the segment, so that it can be applied only once.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::format::compression::compress;
use crate::format::entry::{Entry, Position};
use crate::format::path::{BUCKET_SEGMENTS, GroupPaths, WalName};
use crate::format::record::{self, Ballot, Segment, Uuid};
use crate::format::segment;
use crate::planted;
use crate::wal::place::Place;
use crate::zk::ask::Ask;
use crate::zk::keeper::{Op, Outcome, Reason, Reply, Request, Stat};

/// The purpose of an operation in an append's transaction. It determines what a refusal of that operation means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Ballot,
    Predecessor,
    Bridge,
    Bucket,
    Segment,
    EndMarker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The append is in flight.
    Sent,
    /// The append must be sent again.
    Resend,
    /// The append was refused because the segment exists. A read is in flight, to compare its bytes with ours.
    Reading,
    /// The append was refused because its predecessor is missing. A read of that segment's bucket is in flight.
    Counting,
    /// That bucket is missing too. A read of the WAL's header is in flight.
    CountingBuckets,
    /// ZooKeeper has the segment.
    Done,
}

/// An append that the writer has not acknowledged yet.
#[derive(Debug)]
struct Flight {
    ordinal: u64,
    /// The index of the segment's first entry.
    first: u64,
    end: Position,
    /// The segment as it is stored.
    record: Bytes,
    /// The tag of the latest request for this append.
    tag: u64,
    /// The number of the fenced transaction that made the latest attempt.
    fence: u64,
    state: State,
    /// The version of the predecessor's bucket, if the predecessor has been deleted.
    bridge: Option<i32>,
}

/// An event that the leader must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriterEvent {
    /// ZooKeeper has every entry up to this index.
    Acknowledged {
        /// The last acknowledged index.
        index: u64,
    },
    /// A fenced transaction has succeeded, so this node still held the ballot when it was sent.
    Confirmed {
        /// The transaction's number: the value of [`Writer::fences`] just after it was sent.
        fence: u64,
    },
    /// The ballot has changed. The leader must step down at once.
    Fenced,
    /// The ballot does not exist. The group must stop.
    BallotMissing,
    /// ZooKeeper has refused a request for a reason other than the fence. The leader must resign.
    Refused {
        /// The znode of the refused operation.
        path: String,
        /// The reason.
        reason: Reason,
    },
    /// The segment exists with different bytes, so the WAL has two writers. The group must stop.
    Conflict {
        /// The segment.
        path: String,
    },
    /// ZooKeeper looks as it did before an acknowledged append, so no reader could notice the loss. The group must be
    /// retired.
    RolledBack {
        /// The missing znode.
        path: String,
        /// The last index before the refused segment.
        index: u64,
    },
    /// Another client has deleted or changed acknowledged data. The replica must stop.
    Vanished {
        /// The znode.
        path: String,
        /// The last index before the refused segment.
        index: u64,
    },
    /// The previous WAL has segments that this leader did not read, or its end is gone. The leader must resign and
    /// raise an alarm.
    ReadShort {
        /// The path at which the end marker, or its bucket, could not be created.
        path: String,
    },
}

/// The writer of the current leader's WAL.
#[derive(Debug)]
pub struct Writer {
    paths: GroupPaths,
    uuid: Uuid,
    wal: WalName,
    /// The version of the ballot, which every append checks.
    version: i32,
    /// The place of the previous WAL's end marker.
    previous: Place,
    /// The position that this WAL's first segment follows.
    begin: Position,
    /// The position that the next segment will follow.
    end: Position,
    acknowledged: Position,
    /// The ordinal of the next segment.
    ordinal: u64,
    /// The first index of the last acknowledged segment, which is the predecessor of the first flight.
    predecessor: Option<u64>,
    flights: VecDeque<Flight>,
    /// Acknowledged segments that [`Writer::take_done`] has not returned yet.
    done: Vec<Acknowledged>,
    /// The path of a deleted segment that [`Writer::take_lost`] has not returned yet.
    lost: Option<String>,
    /// The number of segments at which the WAL has left the last bucket that had a wrong count.
    segments_min: u64,
    tags: u64,
    fences: u64,
    is_compressed: bool,
    compression_bytes_min: Option<usize>,
    /// The bytes that compression has saved in this WAL.
    saved: u64,
}

/// A segment that ZooKeeper has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    /// Its position in its WAL, counted from 0.
    pub ordinal: u64,
    /// Its first index.
    pub first: u64,
    /// Its last index.
    pub last: u64,
}

impl Writer {
    /// Creates the writer of the ballot's WAL. It follows `end`, where the WALs of all lower terms end. The first append
    /// also creates the previous WAL's end marker at `previous`, the place of that WAL's next segment.
    ///
    /// It compresses the segments that gain from it, if the ballot allows that. Only tests set `compression_bytes_min`,
    /// the size from which a segment is compressed.
    pub fn new(
        paths: GroupPaths,
        uuid: Uuid,
        ballot: &Ballot,
        version: i32,
        previous: Place,
        end: Position,
        compression_bytes_min: Option<usize>,
    ) -> Self {
        assert!(previous.index == end.index + 1, "WALs overlap: previous={previous:?} end={end:?}");
        Self {
            paths,
            uuid,
            wal: ballot.wal(),
            version,
            previous,
            begin: end,
            end,
            acknowledged: end,
            ordinal: 0,
            predecessor: None,
            flights: VecDeque::new(),
            done: Vec::new(),
            lost: None,
            segments_min: 0,
            tags: 0,
            fences: 0,
            is_compressed: ballot.is_compressed() || planted!(CompressesUnasked),
            compression_bytes_min,
            saved: 0,
        }
    }

    /// The position that the next append will follow.
    pub fn end(&self) -> Position {
        self.end
    }

    /// The place of the previous WAL's end marker, which the first append creates.
    pub fn previous(&self) -> Place {
        self.previous
    }

    /// The position up to which ZooKeeper has every entry.
    pub fn acknowledged(&self) -> Position {
        self.acknowledged
    }

    /// The number of unacknowledged appends.
    pub fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// Total size of the segments that are not yet acknowledged.
    pub fn bytes_in_flight(&self) -> usize {
        self.flights.iter().map(|flight| flight.record.len()).sum()
    }

    /// The places of the last acknowledged segment, of the unacknowledged ones, and of the next one, in that order.
    pub fn last_places(&self) -> impl Iterator<Item = Place> + '_ {
        let unacknowledged = self.flights.iter().map(|flight| flight.first);
        let next = self.end.index + 1;
        let first_indexes = self.predecessor.into_iter().chain(unacknowledged).chain([next]);
        let first_ordinal = self.ordinal - self.flights.len() as u64 - u64::from(self.predecessor.is_some());
        first_indexes.zip(first_ordinal..).map(|(index, ordinal)| Place { wal: self.wal, ordinal, index })
    }

    /// The path of the WAL's last segment, unless an append is in flight.
    pub fn idle_segment(&self) -> Option<String> {
        if !self.flights.is_empty() {
            return None;
        }
        Some(self.paths.segment(self.wal, self.ordinal.checked_sub(1)?, self.predecessor?))
    }

    /// The path of the last segment's bucket, and the number of segments in this WAL, unless an append is in flight.
    pub fn idle_bucket(&self) -> Option<(String, u64)> {
        if !self.flights.is_empty() {
            return None;
        }
        Some((self.paths.bucket(self.wal, self.ordinal.checked_sub(1)?), self.ordinal))
    }

    /// Takes the metadata that the [idle bucket](Self::idle_bucket) had while the WAL had this number of `segments`.
    ///
    /// If another client has created a znode there, a reader would take the count for lost segments. Only the last
    /// bucket's count matters, so the WAL must then grow into the next one.
    pub fn bucket_counted(&mut self, segments: u64, stat: Stat) {
        if segments == self.ordinal && stat.created_children() > (segments - 1) % BUCKET_SEGMENTS + 1 {
            self.segments_min = segments.next_multiple_of(BUCKET_SEGMENTS) + 1;
        }
    }

    /// Whether the leader should append a no-op now, to leave a bucket whose count is wrong.
    pub fn needs_padding(&self) -> bool {
        self.ordinal < self.segments_min && self.flights.is_empty()
    }

    /// Returns the segments that were acknowledged since the last call, in order.
    pub fn take_done(&mut self) -> Vec<Acknowledged> {
        std::mem::take(&mut self.done)
    }

    /// Returns the path of the last acknowledged segment, if it was found deleted since the last call. Earlier segments
    /// may be gone too, so snapshots must replace the whole WAL.
    pub fn take_lost(&mut self) -> Option<String> {
        self.lost.take()
    }

    /// The number of fenced transactions sent so far. They are numbered from 1.
    pub fn fences(&self) -> u64 {
        self.fences
    }

    /// Counts a fenced transaction that the caller sends itself, and returns its number.
    pub fn fence(&mut self) -> u64 {
        self.fences += 1;
        self.fences
    }

    /// Appends `entries` as one segment in one transaction. They must directly follow [`Writer::end`], and reach `end`.
    ///
    /// A crash at any point is safe: the segment exists whole or not at all, and only after all earlier segments.
    pub fn append(&mut self, entries: Vec<Entry>, end: Position) -> Ask {
        let segment = segment::with_entries(self.uuid, self.wal.term, self.ordinal, self.end, entries, end);
        let plain = record::seal(&Segment { saved_before: self.saved, ..segment });
        // The flight keeps the stored form, so every attempt sends the same bytes.
        let compressed = if self.is_compressed { compress(&plain, self.compression_bytes_min) } else { None };
        let record = compressed.unwrap_or_else(|| plain.clone());
        self.saved += (plain.len() - record.len()) as u64;
        let flight = Flight {
            ordinal: self.ordinal,
            first: self.end.index + 1,
            end,
            record,
            tag: 0,
            fence: 0,
            state: State::Resend,
            bridge: None,
        };
        self.ordinal += 1;
        self.end = end;
        self.flights.push_back(flight);
        self.issue(self.flights.len() - 1)
    }

    /// Whether an append must be resent. Until it is, ZooKeeper may refuse any append that follows it.
    pub fn is_interrupted(&self) -> bool {
        self.flights.iter().any(|flight| flight.state == State::Resend)
    }

    /// Whether an append must be resent, and no request is in flight that it would have to wait for.
    pub fn must_reissue(&self) -> bool {
        let is_in_flight = |flight: &Flight| !matches!(flight.state, State::Resend | State::Done);
        self.is_interrupted() && !self.flights.iter().any(is_in_flight)
    }

    /// Resends, in order, the appends that were interrupted.
    pub fn reissue(&mut self) -> Vec<Ask> {
        let mut asks = Vec::new();
        for at in 0..self.flights.len() {
            if self.flights[at].state == State::Resend {
                asks.push(self.issue(at));
            }
        }
        asks
    }

    /// Handles the outcome of one of the writer's requests.
    pub fn take(&mut self, tag: u64, outcome: Outcome) -> (Vec<Ask>, Vec<WriterEvent>) {
        let Some(at) = self.flights.iter().position(|flight| flight.tag == tag) else {
            return (Vec::new(), Vec::new());
        };
        match (self.flights[at].state, outcome) {
            (State::Sent, Outcome::Ok(_)) => {
                let fence = self.flights[at].fence;
                self.flights[at].state = State::Done;
                let mut events = vec![WriterEvent::Confirmed { fence }];
                events.extend(self.acknowledge_prefix());
                (Vec::new(), events)
            }
            (State::Reading, Outcome::Ok(Reply::Data(data))) => self.on_segment_read(at, data.map(|(bytes, _)| bytes)),
            (State::Counting, Outcome::Ok(Reply::Data(data))) => self.on_bucket_read(at, data.map(|(_, stat)| stat)),
            (State::CountingBuckets, Outcome::Ok(Reply::Data(data))) => {
                let buckets = (self.flights[at].ordinal - 1) / BUCKET_SEGMENTS + 1;
                self.lose(at, data.is_some_and(|(_, stat)| stat.created_children() < buckets))
            }
            (State::Sent, Outcome::Refused(refusal)) => {
                let (purposes, ops) = self.ops(at);
                match (purposes.get(refusal.op), ops.get(refusal.op)) {
                    (Some(purpose), Some(op)) => self.refused(at, *purpose, refusal.reason, op.path().to_owned()),
                    _ => (Vec::new(), vec![WriterEvent::Refused { path: self.path(at), reason: refusal.reason }]),
                }
            }
            (State::Reading | State::Counting | State::CountingBuckets, Outcome::Refused(refusal)) => {
                (Vec::new(), vec![WriterEvent::Refused { path: self.path(at), reason: refusal.reason }])
            }
            (_, Outcome::Unknown(_)) if planted!(UnknownAppendIsDone) => {
                self.flights[at].state = State::Done;
                (Vec::new(), self.acknowledge_prefix())
            }
            (_, Outcome::Unknown(_) | Outcome::Ok(_)) => {
                self.flights[at].state = State::Resend;
                (Vec::new(), Vec::new())
            }
            (State::Resend | State::Done, Outcome::Refused(_)) => (Vec::new(), Vec::new()),
        }
    }

    /// Handles a refused append. A refusal describes only one attempt: an earlier one may have been applied.
    fn refused(&mut self, at: usize, purpose: Purpose, reason: Reason, path: String) -> (Vec<Ask>, Vec<WriterEvent>) {
        let event = match (purpose, reason) {
            (Purpose::Ballot, Reason::BadVersion) => WriterEvent::Fenced,
            (Purpose::Ballot, Reason::NoNode) => WriterEvent::BallotMissing,
            (Purpose::Predecessor, Reason::NoNode) if at > 0 => {
                // The preceding append has not been applied, or not yet. Both are resent in order.
                self.flights[at].state = State::Resend;
                return (Vec::new(), Vec::new());
            }
            (Purpose::Predecessor, Reason::NoNode) if self.flights[at].ordinal > 0 => {
                return self.read(at, State::Counting, self.predecessors_bucket(at));
            }
            (Purpose::Predecessor, Reason::NoNode | Reason::BadVersion)
            | (Purpose::Bridge | Purpose::Segment | Purpose::Bucket, Reason::NoNode) => {
                WriterEvent::Vanished { path, index: self.flights[at].first - 1 }
            }
            // One transaction creates a bucket and its first segment, so if the bucket exists, the segment does too.
            (Purpose::Segment | Purpose::Bucket, Reason::NodeExists) | (Purpose::Bridge, Reason::BadVersion) => {
                return self.read(at, State::Reading, self.path(at));
            }
            (Purpose::EndMarker, Reason::NodeExists | Reason::NoNode) => WriterEvent::ReadShort { path },
            (_, reason) => WriterEvent::Refused { path, reason },
        };
        (Vec::new(), vec![event])
    }

    /// Reads a znode on behalf of the flight at position `at`, which waits in `state`.
    fn read(&mut self, at: usize, state: State, path: String) -> (Vec<Ask>, Vec<WriterEvent>) {
        self.tags += 1;
        self.flights[at].tag = self.tags;
        self.flights[at].state = state;
        (vec![Ask { tag: self.tags, request: Request::Get { path, watch: false } }], Vec::new())
    }

    /// Handles the read of the bucket that lacks the flight's predecessor. If the predecessor is the last segment that
    /// was created there, it has been deleted, and the log has no other history that the flight could contradict.
    fn on_bucket_read(&mut self, at: usize, stat: Option<Stat>) -> (Vec<Ask>, Vec<WriterEvent>) {
        let path = self.predecessor_path(at);
        let flight = &mut self.flights[at];
        let created = (flight.ordinal - 1) % BUCKET_SEGMENTS + 1;
        match stat {
            Some(stat) if stat.created_children() == created || planted!(RollbackIsBridged) => {
                flight.bridge = Some(stat.version);
                flight.state = State::Resend;
                self.lost = Some(path);
                (Vec::new(), Vec::new())
            }
            Some(stat) => self.lose(at, stat.created_children() < created),
            None => self.read(at, State::CountingBuckets, self.paths.wal(self.wal)),
        }
    }

    /// Reports that the flight's predecessor is gone. Only a rollback lowers a znode's count of created children.
    fn lose(&self, at: usize, is_count_lower: bool) -> (Vec<Ask>, Vec<WriterEvent>) {
        let path = self.predecessor_path(at);
        let index = self.flights[at].first - 1;
        let event = if is_count_lower {
            WriterEvent::RolledBack { path, index }
        } else {
            WriterEvent::Vanished { path, index }
        };
        (Vec::new(), vec![event])
    }

    /// Handles the read of a segment whose append was refused because the segment exists.
    fn on_segment_read(&mut self, at: usize, found: Option<Bytes>) -> (Vec<Ask>, Vec<WriterEvent>) {
        let path = self.path(at);
        match found {
            // An earlier attempt was applied.
            Some(bytes) if bytes == self.flights[at].record => {
                self.flights[at].state = State::Done;
                (Vec::new(), self.acknowledge_prefix())
            }
            Some(_) => (Vec::new(), vec![WriterEvent::Conflict { path }]),
            // The read ran on a session that lags, or the segment was deleted. The next attempt shows which.
            None => {
                self.flights[at].state = State::Resend;
                self.flights[at].bridge = None;
                (Vec::new(), Vec::new())
            }
        }
    }

    /// Acknowledges the longest prefix of the flights that ZooKeeper has (W1).
    fn acknowledge_prefix(&mut self) -> Vec<WriterEvent> {
        let before = self.acknowledged.index;
        while self.flights.front().is_some_and(|flight| flight.state == State::Done) {
            if let Some(flight) = self.flights.pop_front() {
                self.acknowledged = flight.end;
                self.predecessor = Some(flight.first);
                self.done.push(Acknowledged { ordinal: flight.ordinal, first: flight.first, last: flight.end.index });
            }
        }
        let index = self.acknowledged.index;
        if index == before {
            return Vec::new();
        }
        vec![WriterEvent::Acknowledged { index }]
    }

    fn path(&self, at: usize) -> String {
        let flight = &self.flights[at];
        self.paths.segment(self.wal, flight.ordinal, flight.first)
    }

    /// The path of the segment before the flight, or that of the WAL's header if there is none.
    fn predecessor_path(&self, at: usize) -> String {
        let Some(ordinal) = self.flights[at].ordinal.checked_sub(1) else { return self.paths.wal(self.wal) };
        let first = match at.checked_sub(1) {
            Some(before) => Some(self.flights[before].first),
            None => self.predecessor,
        };
        self.paths.segment(self.wal, ordinal, first.unwrap_or_default())
    }

    /// The flight must not be the WAL's first.
    fn predecessors_bucket(&self, at: usize) -> String {
        self.paths.bucket(self.wal, self.flights[at].ordinal - 1)
    }

    /// Returns the request for the next attempt of the flight at position `at`, and marks that flight as sent.
    fn issue(&mut self, at: usize) -> Ask {
        self.tags += 1;
        self.fences += 1;
        let (_, ops) = self.ops(at);
        let flight = &mut self.flights[at];
        flight.tag = self.tags;
        flight.fence = self.fences;
        flight.state = State::Sent;
        Ask { tag: self.tags, request: Request::Multi(ops) }
    }

    /// Builds the transaction of an append. Every attempt creates the same znodes.
    fn ops(&self, at: usize) -> (Vec<Purpose>, Vec<Op>) {
        let flight = &self.flights[at];
        let create = |path, data: &Bytes| Op::Create { path, data: data.clone(), ephemeral: false };
        let predecessor = match flight.bridge {
            None => (Purpose::Predecessor, Op::Check { path: self.predecessor_path(at), version: 0 }),
            Some(version) => {
                (Purpose::Bridge, Op::Set { path: self.predecessors_bucket(at), data: Bytes::new(), version })
            }
        };
        let mut ops =
            vec![(Purpose::Ballot, Op::Check { path: self.paths.ballot(), version: self.version }), predecessor];
        if planted!(AppendWithoutFence | CreateIsTheFence) {
            ops.retain(|(purpose, _)| *purpose != Purpose::Ballot);
        }
        if planted!(AppendWithoutPredecessor | CreateIsTheFence) {
            ops.retain(|(purpose, _)| *purpose != Purpose::Predecessor);
        }
        if flight.ordinal.is_multiple_of(BUCKET_SEGMENTS) {
            ops.push((Purpose::Bucket, create(self.paths.bucket(self.wal, flight.ordinal), &Bytes::new())));
        }
        ops.push((
            Purpose::Segment,
            create(self.paths.segment(self.wal, flight.ordinal, flight.first), &flight.record),
        ));
        if flight.ordinal == 0 && !planted!(PreviousWalLeftOpen) {
            // If this leader has missed a segment at the end of the previous WAL, the marker's name is taken. The
            // append then fails before anything is acknowledged.
            let place = self.previous;
            if place.ordinal.is_multiple_of(BUCKET_SEGMENTS) {
                ops.push((Purpose::EndMarker, create(self.paths.bucket(place.wal, place.ordinal), &Bytes::new())));
            }
            let term = place.wal.term;
            let marker = segment::encode_closed(self.uuid, term, place.ordinal, self.begin, self.wal.term);
            ops.push((Purpose::EndMarker, create(self.paths.segment(place.wal, place.ordinal, place.index), &marker)));
        }
        ops.into_iter().unzip()
    }
}
