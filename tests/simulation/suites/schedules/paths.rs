//! No parent's path is reused, which the model of ZooKeeper checks, and a server that has lost znodes is refused.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io::Cursor;
use std::task::{Context, Poll, Waker};

use bequest::limits::default_limits;
use bequest_recovery::admin::{self, AdminError, Change, GroupView, Transport};
use bequest_recovery::backup::{Plan, Random, verify};
use bequest_recovery::ballot::seal;
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::epoch::epoch_of;
use bequest_recovery::export::{ObjectStore, StoreError};
use bequest_recovery::genesis::{NewGroup, cluster_parents, cluster_record};
use bequest_recovery::keeper::{Op, Outcome, Reply, Request, SessionNumber};
use bequest_recovery::model::{SessionId, ZooModel};
use bequest_recovery::path::{self, GroupPaths, WalName};
use bequest_recovery::reader::{End, Pass, Reader, Tail};
use bequest_recovery::record::{self, Ballot, Registration, Uuid};
use bequest_recovery::store;
use bequest_recovery::writer::Writer;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Stage, stage};
use crate::environment::bootstrap::{self, CLUSTER};
use crate::suites::golden::stage::CALM;

const BACKUP: &[u8] = include_bytes!("../../../../recovery/tests/golden/backup-1.bin");
const NAME: &str = "g";

/// One name in ZooKeeper, whose administrators crash and lose replies.
struct Name {
    zoo: RefCell<ZooModel>,
    session: SessionId,
    random: RefCell<StdRng>,
    /// The administrator crashes at this request, which may arrive later.
    requests_left: Cell<u32>,
    late: RefCell<Vec<Request>>,
    /// The end of each group's acknowledged log.
    ends: BTreeMap<[u8; 16], Position>,
}

impl Transport for Name {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        if self.requests_left.get() == 0 {
            self.late.borrow_mut().push(request);
            return Err(AdminError::NoAnswer { address: String::new(), last: String::new() });
        }
        self.requests_left.set(self.requests_left.get() - 1);
        let outcome = self.execute(&request);
        Ok(if self.below(20) == 0 { Outcome::Unknown("reply lost".into()) } else { outcome })
    }
}

impl ObjectStore for Name {
    async fn request(&self, url: &str, _: store::Request) -> Result<store::Reply, StoreError> {
        Err(StoreError::new(url, "the group has no store"))
    }
}

fn create(path: String, data: Bytes) -> Op {
    Op::Create { path, data, ephemeral: false }
}

fn complete<T>(future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    // A stream of futures may yield although all of them are ready.
    loop {
        if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
    }
}

impl Name {
    fn new(seed: u64) -> Self {
        let mut zoo = ZooModel::new(1);
        let session = zoo.connect(0);
        let (random, late, ends) = (StdRng::seed_from_u64(seed).into(), RefCell::default(), BTreeMap::new());
        let name = Self { zoo: zoo.into(), session, random, requests_left: Cell::new(0), late, ends };
        name.write(Request::Multi([vec![create("/".into(), cluster_record(CLUSTER))], cluster_parents()].concat()));
        name
    }

    fn below(&self, limit: u64) -> u64 {
        self.random.borrow_mut().random_range(0..limit)
    }

    fn execute(&self, request: &Request) -> Outcome {
        self.zoo.borrow_mut().execute(self.session, request)
    }

    fn write(&self, request: Request) {
        assert_eq!(self.execute(&request), Outcome::Ok(Reply::Done), "{request:?}");
    }

    /// Takes one random step, and returns what has happened.
    fn step(&mut self) -> &'static str {
        self.requests_left.set(u32::MAX);
        let view = complete(admin::read(&*self, NAME)).ok();
        if self.below(3) == 0 {
            self.requests_left.set(self.below(30) as u32);
        }
        let uuid = Uuid(self.random.borrow_mut().random());
        let node = 1 + self.below(4);
        let change = |change| complete(admin::change(&*self, NAME, &change, self.below(u64::MAX))) == Ok(true);
        let (is_done, done, failed) = match (self.below(9), view) {
            (0, _) => {
                let late = self.late.borrow().choose(&mut *self.random.borrow_mut()).cloned();
                (late.is_some_and(|late| self.execute(&late) == Outcome::Ok(Reply::Done)), "late write", "nothing")
            }
            (1, _) => (self.restore(uuid), "restored", "not restored"),
            (_, None) => {
                self.write(Request::Multi(NewGroup::new(uuid, &[1, 2], default_limits()).transaction(NAME)));
                return "created";
            }
            (2 | 3, Some(view)) if view.ballot.is_deleted() => {
                let reused =
                    complete(admin::reuse_name(&*self, &view, &NewGroup::new(uuid, &[1, 2], default_limits())));
                (reused == Ok(true), "name reused", "name not reused")
            }
            (4, Some(view)) => (change(Change::Delete(view.uuid)), "deleted", "not deleted"),
            (5, _) => (change(Change::Add(node)), "added", "nothing"),
            (6, _) => (change(Change::Remove(node)), "removed", "nothing"),
            (_, Some(view)) if view.ballot.is_deleted() || view.ballot.is_restoring() => return "nothing",
            (_, Some(view)) => return self.lead(&view),
        };
        if is_done { done } else { failed }
    }

    fn restore(&self, uuid: Uuid) -> bool {
        let plan = Plan::new(verify(BACKUP).expect("intact"), NAME, &[1, 2], 1 + self.below(3), None).expect("valid");
        let restored = complete(plan.run(self, self, Cursor::new(BACKUP), Random { uuid, nonce: 1 }));
        restored.is_ok_and(|restored| !restored.was_complete)
    }

    /// Returns the version of the node's new registration.
    fn register(&self, node: u64) -> i32 {
        let path = path::node(node);
        let registration =
            Registration { incarnation: 1, reads_compressed: false, ..Registration::new(CLUSTER, false) };
        let data = record::seal(&registration);
        let version = self.zoo.borrow().head().get(&path).map(|znode| znode.version);
        self.write(Request::Multi(match version {
            Some(version) => vec![Op::Set { path, data, version }],
            None => vec![create(path, data), create(path::challenges(node), Bytes::new())],
        }));
        version.map_or(0, |version| version + 1)
    }

    /// A member without a disk seals, finds the acknowledged log, and usually appends to it.
    fn lead(&mut self, view: &GroupView) -> &'static str {
        let node = view.members()[self.below(view.members().len() as u64) as usize];
        let (paths, wal) = (GroupPaths::new(NAME), WalName { term: view.ballot.term + 1, node });
        let ballot = Ballot { term: wal.term, node, vacant: false, ..view.ballot.clone() };
        self.write(seal(&paths, &ballot, view.version, self.register(node)));
        let tail = self.read(view, wal.term);
        match self.ends.get(&view.uuid.0) {
            Some(end) => assert_eq!(tail.end, *end, "I1: the log ends elsewhere"),
            None => assert!(tail.entries.iter().all(|(entry, _)| entry.data.is_empty()), "inherited: {tail:?}"),
        }
        if self.below(4) == 0 {
            return "sealed";
        }
        let entry = Entry { index: tail.end.index + 1, term: wal.term, data: "write".into(), ..Entry::default() };
        let end = tail.end.next(&entry);
        let mut writer = Writer::new(paths, view.uuid, &ballot, view.version + 1, tail.last, tail.end, None);
        self.write(writer.append(vec![entry], end).request);
        self.ends.insert(view.uuid.0, end);
        if epoch_of(end.index) > 0 { "wrote after a restore" } else { "wrote" }
    }

    fn read(&self, view: &GroupView, term: u64) -> Tail {
        let pass = Pass {
            paths: GroupPaths::new(NAME),
            uuid: view.uuid,
            version: view.version + 1,
            term,
            sealed: Some(term),
            committed: Position::START,
            restore: false,
            previous: false,
            certain: false,
            accepts_lost_end: false,
        };
        let (mut reader, has_pending) = Reader::new(pass, None);
        let mut has_pending = VecDeque::from(has_pending);
        loop {
            let ask = has_pending.pop_front().expect("a pass ends");
            match reader.take(ask.tag, SessionNumber(1), self.execute(&ask.request)) {
                (more, None) => has_pending.extend(more),
                (_, Some(End::Done(tail))) => return *tail,
                (_, Some(end)) => panic!("the log cannot be read: {end:?}"),
            }
        }
    }
}

pub fn no_path_is_reused_however_groups_come_and_go() {
    let mut counts = BTreeMap::<_, u64>::new();
    for seed in 0..100 {
        let mut name = Name::new(seed);
        (0..100).for_each(|_| *counts.entry(name.step()).or_default() += 1);
    }
    let changes = ["deleted", "not deleted", "name reused", "name not reused", "restored", "not restored", "added"];
    for what in changes.into_iter().chain(["removed", "late write", "sealed", "wrote", "wrote after a restore"]) {
        assert!(counts.get(what) >= Some(&10), "too rare: {what} in {counts:?}");
    }
}

impl Stage {
    fn start_and_write(&mut self) {
        self.play("start n1; until n1 leads; start n2; until n2 follows; propose n1; until answered; until quiet");
    }

    fn assert_is_refused(&mut self, node: u64, words: &str) {
        self.play(&format!("start n{node}; until n{node} stops"));
        let reason = &self.status(node).reason;
        assert!(reason.contains(words), "{reason}");
        self.play(&format!("kill n{node}"));
    }
}

/// The server has lost what ZooKeeper's replay loses: the WAL, and the end marker that would have betrayed that.
pub fn a_rebirth_refuses_a_server_that_has_lost_the_last_wal() {
    stage(&CALM, |stage| {
        stage.start_and_write();
        stage.play("kill n1 n2; wipe n1 n2");
        let (paths, znodes) = (GroupPaths::new(&bootstrap::name(0)), stage.znodes());
        let lost = [paths.wal(WalName::ROOT), paths.wal(WalName { term: 1, node: 1 })];
        lost.iter().for_each(|path| stage.0.zoo.tamper(path, None));
        stage.0.expects_stops = true;
        for node in [1, 2] {
            stage.assert_is_refused(node, "the WAL of term 1 is missing");
        }
        for (path, data, _) in znodes.into_iter().filter(|(path, ..)| lost.iter().any(|lost| path.starts_with(lost))) {
            stage.0.zoo.tamper(&path, Some(data));
        }
        stage.0.expects_stops = false;
        stage.must_recover();
    });
}

/// The remedy that the error names leaves the anchor's parent alone.
pub fn a_group_serves_again_once_its_anchor_is_replaced() {
    stage(&CALM, |stage| {
        stage.start_and_write();
        stage.play("kill n1 n2");
        let anchor = GroupPaths::new(&bootstrap::name(0)).anchor(bootstrap::uuid(0));
        stage.0.zoo.tamper(&anchor, None);
        stage.0.expects_stops = true;
        for node in [1, 2] {
            stage.assert_is_refused(node, "replace this znode with an empty one");
        }
        stage.0.zoo.tamper(&anchor, Some(Bytes::new()));
        stage.0.expects_stops = false;
        stage.must_recover();
    });
}
