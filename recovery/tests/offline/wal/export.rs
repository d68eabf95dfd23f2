//! Exports a group while its leader appends, trims and fails over.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::task::{Context, Poll, Waker};

use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::export::{ExportError, ObjectStore, Part, Session, Summary, export};
use bequest_recovery::keeper::{Op, Outcome, Request, SessionNumber};
use bytes::Bytes;

use super::archive::Keeping;
use super::stored::Objects;
use super::world::{World, create, unknown};

/// A transport that answers immediately.
pub(crate) struct Via<F>(pub(crate) F, pub(crate) Cell<u64>);

impl<F: Fn(Request) -> Result<Outcome, AdminError>> Transport for Via<F> {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        self.0(request)
    }
}

impl<F: Fn(Request) -> Result<Outcome, AdminError>> Session for Via<F> {
    fn session(&self) -> SessionNumber {
        SessionNumber(self.1.get())
    }
}

pub(crate) fn via<F: Fn(Request) -> Result<Outcome, AdminError>>(request: F) -> Via<F> {
    Via(request, Cell::new(1))
}

pub(crate) fn ready<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    // A stream of futures may yield although all of them are ready.
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}

/// A group whose snapshot at index N has the chunks of [`chunks_at`].
pub(crate) struct Busy {
    pub(crate) world: World,
    leader: Keeping,
}

fn chunks_at(index: u64) -> Vec<&'static [u8]> {
    (0..12).map(|number| &*format!("chunk {number} at {index}").into_bytes().leak()).collect()
}

impl Busy {
    pub(crate) fn with_snapshots(count: usize) -> Self {
        let mut world = World::new();
        let mut busy = Self { leader: world.keep(1), world };
        (0..count).for_each(|_| busy.snapshot());
        busy.append(40);
        busy
    }

    fn append(&mut self, count: usize) {
        (0..count).for_each(|_| self.world.append_kept(&mut self.leader));
    }

    fn snapshot(&mut self) {
        self.append(3);
        let base = self.leader.writer.end();
        self.world.snapshot_at(&mut self.leader, base, &chunks_at(base.index));
    }

    fn fail_over(&mut self) {
        self.leader = self.world.keep(2);
        self.append(1);
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Exported {
    pub(crate) base: Position,
    pub(crate) entries: Vec<Entry>,
    pub(crate) chunks: Vec<Bytes>,
}

pub(crate) fn collect(zk: &impl Session, pin: Option<u64>) -> Result<(Exported, Summary, usize), ExportError> {
    collect_from(zk, &Objects::default(), pin)
}

/// Returns what was exported, and how often the export started.
pub(crate) fn collect_from(
    zk: &impl Session,
    store: &impl ObjectStore,
    pin: Option<u64>,
) -> Result<(Exported, Summary, usize), ExportError> {
    let (mut found, mut wal, mut starts) = (Exported::default(), Vec::new(), 0);
    let summary = ready(export(zk, Some(store), "g", pin, &mut |part| {
        match part {
            Part::Start { base, .. } => {
                (found, wal, starts) = (Exported { base, ..Exported::default() }, Vec::new(), starts + 1);
            }
            Part::Entry(entry) => wal.push(entry),
            Part::Offloaded(entry) if found.chunks.is_empty() => found.entries.push(entry),
            Part::Offloaded(_) => panic!("a backup file has its entries before its chunks"),
            Part::Chunk(chunk) => found.chunks.push(chunk),
        }
        Ok(())
    }))?;
    found.entries.append(&mut wal);
    assert_eq!(found.entries.iter().fold(found.base, |end, entry| end.next(entry)), summary.end);
    Ok((found, summary, starts))
}

pub(crate) fn export_quietly(world: &mut World) -> Result<(Exported, Summary, usize), ExportError> {
    let world = RefCell::new(world);
    collect(&via(|request| Ok(world.borrow_mut().execute(&request))), None)
}

#[test]
fn an_export_without_a_pin_reads_what_a_replica_would_and_writes_nothing() {
    for snapshots in 0..4 {
        let mut world = Busy::with_snapshots(snapshots).world;
        let tail = world.tail_of_observer();
        world.sent.clear();
        let (found, summary, _) = export_quietly(&mut world).expect("export");
        assert_eq!((found.base, summary.end, summary.fallback), (tail.base, tail.end, None));
        assert_eq!(found.chunks, if snapshots == 0 { Vec::new() } else { chunks_at(tail.base.index) });
        let writes = |request: &Request| matches!(request, Request::Multi(ops) if ops.iter().any(|op| !matches!(op, Op::Check { .. })));
        assert!(!world.sent.iter().any(writes));
    }
    assert_eq!(export_quietly(&mut World::new()).expect("empty group").0, Exported::default());
}

#[test]
fn an_export_is_consistent_and_current_whatever_happens_before_any_request() {
    let trim: fn(&mut Busy) = |busy| (0..3).for_each(|_| busy.snapshot());
    let mut restarted = [0, 0];
    for (snapshots, pin) in [(0, None), (2, None), (2, Some(7))] {
        for (event, is_lost) in [(trim, false), (Busy::fail_over, false), (|busy| busy.append(1), true)] {
            for step in 0.. {
                let (busy, sent) = (RefCell::new(Busy::with_snapshots(snapshots)), Cell::new(0));
                let acknowledged = busy.borrow().leader.writer.end();
                let zk = via(|request| {
                    let is_due = sent.replace(sent.get() + 1) == step;
                    if is_due {
                        event(&mut busy.borrow_mut());
                    }
                    let outcome = busy.borrow_mut().world.execute(&request);
                    Ok(if is_due && is_lost { unknown() } else { outcome })
                });
                let (found, summary, starts) = collect(&zk, pin).expect("export");
                assert!(summary.end.index >= acknowledged.index && summary.fallback.is_none(), "step={step}");
                assert!(found.base == Position::START || found.chunks == chunks_at(found.base.index), "step={step}");
                assert!(!busy.borrow().world.zoo.head().iter().any(|(path, _)| path.contains("/pins/")));
                restarted[usize::from(pin.is_some())] += usize::from(snapshots > 0 && starts > 1);
                if sent.get() <= step {
                    break;
                }
            }
        }
    }
    assert!(0 < restarted[1] && restarted[1] < restarted[0], "a pin must save restarts: {restarted:?}");
}

#[test]
fn a_corrupt_snapshot_falls_back_to_the_previous_one_and_then_fails() {
    let mut world = Busy::with_snapshots(3).world;
    let paths = world.paths.clone();
    let chunk_of = |index| paths.chunk(blake3::hash(chunks_at(index)[5]).as_bytes());
    world.zoo.tamper(&chunk_of(9), Some(Bytes::from_static(b"other")));
    let (found, summary, _) = export_quietly(&mut world).expect("fallback");
    assert_eq!((found.base.index, summary.end.index), (6, 49));
    assert_eq!(found.chunks, chunks_at(6));
    assert_eq!(summary.fallback.map(|defect| defect.path), Some(chunk_of(9)));

    world.zoo.tamper(&chunk_of(6), None);
    let error = export_quietly(&mut world).expect_err("both are corrupt");
    assert!(matches!(&error, ExportError::Corrupt(defect) if defect.path == chunk_of(9)), "{error}");
}

#[test]
fn a_missing_segment_is_never_taken_for_the_end() {
    let Busy { mut world, leader } = Busy::with_snapshots(1);
    world.zoo.tamper(&world.paths.segment(leader.wal, 19, 20), None);
    let error = export_quietly(&mut world).expect_err("gap");
    assert!(matches!(&error, ExportError::Corrupt(defect) if defect.index == 20), "{error}");
}

#[test]
fn a_pin_that_the_leader_may_not_read_does_not_stop_its_snapshots() {
    let mut busy = Busy::with_snapshots(1);
    let pin = busy.world.paths.pin(1 << 63);
    busy.world.execute(&Request::Multi(vec![create(&pin, Bytes::new())]));
    busy.world.zoo.deny(&pin, true);
    (0..3).for_each(|_| busy.snapshot());
    let manifests = busy.world.zoo.head().iter().filter(|(path, _)| path.contains("/snapshots/")).count();
    assert_eq!((busy.world.tail_of_observer().base, manifests), (busy.leader.writer.end(), 2));
}

#[test]
fn a_group_whose_wals_are_lost_is_not_exported_as_empty() {
    let mut world = World::new();
    let (mut writer, _) = world.lead(1);
    world.append(&mut writer, 3);
    world.zoo.tamper(&world.paths.wals(), None);
    world.zoo.tamper(&world.paths.wals(), Some(Bytes::new()));
    let error = export_quietly(&mut world).expect_err("lost");
    assert!(
        matches!(&error, ExportError::Corrupt(defect) if defect.what.starts_with("the WAL of term 1 is missing")),
        "{error}"
    );
}
