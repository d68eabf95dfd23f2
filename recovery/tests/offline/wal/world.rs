//! A group on the model of ZooKeeper, with helpers that write and read its WAL.

use std::collections::VecDeque;

use bequest_recovery::ballot::seal;
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::genesis::{NewGroup, cluster_parents, cluster_record};
use bequest_recovery::keeper::{Op, Outcome, Reply, Request, SessionNumber};
use bequest_recovery::model::{SessionId, ZooModel};
use bequest_recovery::path::{self, GroupPaths, WalName};
use bequest_recovery::reader::{Ask, End, Pass, Reader, Tail};
use bequest_recovery::record::{Ballot, FORMAT, Limits, Uuid};
use bequest_recovery::writer::{Writer, WriterEvent};
use bytes::Bytes;

pub(crate) const UUID: Uuid = Uuid([5; 16]);
pub(crate) const SESSION: SessionNumber = SessionNumber(1);

/// A new group on one server, and its ballot's version.
pub(crate) struct World {
    pub(crate) zoo: ZooModel,
    pub(crate) session: SessionId,
    pub(crate) paths: GroupPaths,
    pub(crate) version: i32,
    pub(crate) term: u64,
    /// Every request so far. A delayed duplicate of any of them could still arrive.
    pub(crate) sent: Vec<Request>,
    /// The requests that a reader had in flight, each time that it had sent more.
    pub(crate) windows: Vec<Vec<Request>>,
}

impl World {
    pub(crate) fn new() -> Self {
        let mut zoo = ZooModel::new(1);
        let session = zoo.connect(0);
        let mut cluster = vec![create("/", cluster_record(UUID))];
        cluster.extend(cluster_parents());
        let limits = Limits { wal_bytes: 1 << 20, wal_segments: 1000, state_bytes: 1 << 20 };
        let group = NewGroup::new(UUID, &[1, 2], limits);
        for request in [cluster, group.transaction("g")].map(Request::Multi) {
            assert_eq!(zoo.execute(session, &request), Outcome::Ok(Reply::Done));
        }
        for node in [1, 2] {
            let registration = Request::Multi(vec![create(&path::node(node), Bytes::new())]);
            assert_eq!(zoo.execute(session, &registration), Outcome::Ok(Reply::Done));
        }
        Self { zoo, session, paths: GroupPaths::new("g"), version: 0, term: 0, sent: Vec::new(), windows: Vec::new() }
    }

    pub(crate) fn execute(&mut self, request: &Request) -> Outcome {
        self.sent.push(request.clone());
        self.zoo.execute(self.session, request)
    }

    /// Seals the next term for `node`.
    pub(crate) fn seal(&mut self, node: u64) -> Ballot {
        self.term += 1;
        let uuid = UUID.to_bytes();
        let ballot =
            Ballot { format: FORMAT, uuid, term: self.term, node, incarnation: 1, nonce: 9, ..Ballot::default() };
        let request = seal(&self.paths, &ballot, self.version, 0);
        assert_eq!(self.execute(&request), Outcome::Ok(Reply::Done), "seal");
        self.version += 1;
        ballot
    }

    /// A pass from the start, as the holder of the newest ballot or as an observer.
    pub(crate) fn pass(&self, sealed: bool) -> Pass {
        Pass {
            paths: self.paths.clone(),
            uuid: UUID,
            version: self.version,
            term: self.term,
            sealed: sealed.then_some(self.term),
            committed: Position::START,
            restore: false,
            previous: false,
            certain: false,
            accepts_lost_end: false,
        }
    }

    /// Reads everything after `committed`.
    pub(crate) fn read(&mut self, sealed: bool, committed: Position) -> End {
        let pass = Pass { committed, ..self.pass(sealed) };
        let (mut reader, asks) = Reader::new(pass, sealed.then_some(SESSION));
        let mut queue = VecDeque::from(asks);
        while let Some(ask) = queue.pop_front() {
            let outcome = self.execute(&ask.request);
            reader.widen(queue.len() + 1);
            let (more, end) = reader.take(ask.tag, SESSION, outcome);
            if !more.is_empty() {
                self.windows.push(queue.iter().chain(&more).map(|ask| ask.request.clone()).collect());
            }
            queue.extend(more);
            if let Some(end) = end {
                return end;
            }
        }
        panic!("the pass ran out of requests without an end");
    }

    /// Reads the whole log as the ballot's holder.
    pub(crate) fn tail(&mut self) -> Tail {
        done(self.read(true, Position::START))
    }

    /// Reads the whole log as an observer.
    pub(crate) fn tail_of_observer(&mut self) -> Tail {
        done(self.read(false, Position::START))
    }

    /// Seals, reads and begins a WAL.
    pub(crate) fn lead(&mut self, node: u64) -> (Writer, Tail) {
        let ballot = self.seal(node);
        let tail = self.tail();
        let wal = WalName { term: ballot.term, node };
        (Writer::new(self.paths.clone(), UUID, &ballot_of(wal), self.version, tail.last, tail.end, None), tail)
    }

    pub(crate) fn append(&mut self, writer: &mut Writer, count: u64) -> Vec<WriterEvent> {
        let ask = cut(writer, count, self.term);
        let outcome = self.execute(&ask.request);
        self.settle(writer, ask.tag, outcome)
    }

    pub(crate) fn settle(&mut self, writer: &mut Writer, tag: u64, outcome: Outcome) -> Vec<WriterEvent> {
        let (asks, mut events) = writer.take(tag, outcome);
        for ask in asks {
            let outcome = self.execute(&ask.request);
            events.extend(self.settle(writer, ask.tag, outcome));
        }
        events
    }
}

/// Appends `count` entries of `term` as one segment.
pub(crate) fn cut(writer: &mut Writer, count: u64, term: u64) -> Ask {
    let entries = entries(writer.end().index + 1, count, term);
    let end = entries.iter().fold(writer.end(), |end, entry| end.next(entry));
    writer.append(entries, end)
}

pub(crate) fn create(path: &str, data: Bytes) -> Op {
    Op::Create { path: path.to_owned(), data, ephemeral: false }
}

pub(crate) fn entries(from: u64, count: u64, term: u64) -> Vec<Entry> {
    let data = |index| Bytes::from(format!("entry {index}"));
    (from..from + count).map(|index| Entry { index, term, kind: 0, data: data(index), context: Bytes::new() }).collect()
}

pub(crate) fn unknown() -> Outcome {
    Outcome::Unknown("lost".into())
}

pub(crate) fn acknowledged(events: &[WriterEvent]) -> Option<u64> {
    events.iter().rev().find_map(|event| match event {
        WriterEvent::Acknowledged { index } => Some(*index),
        _ => None,
    })
}

/// The result of a successful pass. Panics for any other.
pub(crate) fn done(end: End) -> Tail {
    match end {
        End::Done(tail) => *tail,
        other => panic!("not read: {other:?}"),
    }
}

/// A plain group's ballot whose holder writes `wal`.
pub(crate) fn ballot_of(wal: WalName) -> Ballot {
    Ballot { term: wal.term, node: wal.node, ..Ballot::default() }
}
