//! Exports of a group with a snapshot store, under races and faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use bequest_recovery::admin::{self, AdminError, Transport};
use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::configuration::Configuration;
use bequest_recovery::entry::Position;
use bequest_recovery::export::{ExportError, ObjectStore, Session, StoreError, Summary};
use bequest_recovery::genesis::DEFAULT_LIMITS;
use bequest_recovery::keeper::{Op, Outcome, Reply, Request, SessionNumber};
use bequest_recovery::pack::{self, LogPack, ObjectName, Pack, UploadId};
use bequest_recovery::path::WalName;
use bequest_recovery::record::{self, FORMAT, Manifest, Pin, Pointer, SnapshotName};
use bequest_recovery::store;
use bequest_recovery::writer::Writer;
use bytes::Bytes;

use super::export::{Exported, collect_from, ready, via};
use super::world::{UUID, World, ballot_of, create, entries, unknown};

pub(crate) const URL: &str = "file:///store";

/// Encoded objects.
#[derive(Default)]
pub(crate) struct Objects(pub(crate) RefCell<BTreeMap<ObjectName, Bytes>>);

impl Objects {
    pub(crate) fn execute(&self, request: store::Request) -> store::Reply {
        match request {
            store::Request::Put(name, pack) => {
                let bytes = pack::encode(name, &pack);
                let old = self.0.borrow_mut().insert(name, bytes.clone());
                assert!(old.is_none_or(|old| old == bytes), "{name} is reused");
                store::Reply::Done
            }
            store::Request::Get(name) => {
                match self.0.borrow().get(&name).map(|bytes| pack::decode(name, bytes.clone())) {
                    None => store::Reply::Missing,
                    Some(Ok(pack)) => store::Reply::Pack(pack),
                    Some(Err(error)) => store::Reply::Corrupt(error.to_string()),
                }
            }
            other => panic!("unexpected: {other:?}"),
        }
    }
}

impl ObjectStore for Objects {
    async fn request(&self, url: &str, request: store::Request) -> Result<store::Reply, StoreError> {
        assert_eq!(url, URL);
        Ok(self.execute(request))
    }
}

/// A store that answers immediately.
pub(crate) struct StoreVia<F>(pub(crate) F);

impl<F: Fn(store::Request) -> Result<store::Reply, StoreError>> ObjectStore for StoreVia<F> {
    async fn request(&self, _: &str, request: store::Request) -> Result<store::Reply, StoreError> {
        self.0(request)
    }
}

/// A leader that offloads, trims and collects as soon as it may. Each segment has one entry, and each log pack two.
struct Leader {
    world: World,
    writer: Writer,
    objects: Objects,
    /// Every manifest that exists, by index.
    manifests: BTreeMap<u64, Catalog>,
    uploads: u64,
}

fn position(index: u64) -> Position {
    entries(1, index, 1).iter().fold(Position::START, |position, entry| position.next(entry))
}

fn chunks_at(index: u64) -> Vec<Bytes> {
    (0..8).map(|number| format!("chunk {number} at {index}").into()).collect()
}

impl Leader {
    /// The snapshots are at 2 and 7, the log extents end at 8, 14 and 20, and the WAL ends at 25.
    fn new() -> Self {
        let mut world = World::new();
        let mut config = Configuration::new(&[1, 2], DEFAULT_LIMITS);
        config.snapshot_store = URL.to_owned();
        let data = record::seal(&world.seal(1).configured(config));
        world.execute(&Request::Multi(vec![Op::Set { path: world.paths.ballot(), data, version: world.version }]));
        world.version += 1;
        let (tail, wal) = (world.tail(), WalName { term: 1, node: 1 });
        let writer = Writer::new(world.paths.clone(), UUID, &ballot_of(wal), world.version, tail.last, tail.end, None);
        let mut leader = Self { world, writer, objects: Objects::default(), manifests: BTreeMap::new(), uploads: 0 };
        leader.append(2);
        let first = leader.upload_snapshot(2);
        leader.publish(Catalog::new(first));
        [true, false, false].into_iter().for_each(|has_snapshot| leader.offload(has_snapshot));
        leader.append(5);
        leader
    }

    fn append(&mut self, count: u64) {
        (0..count).for_each(|_| drop(self.world.append(&mut self.writer, 1)));
    }

    fn catalog(&self) -> Catalog {
        self.manifests.values().next_back().expect("a manifest").clone()
    }

    /// Appends six entries and offloads the WAL. A snapshot lies inside the last pack.
    fn offload(&mut self, has_snapshot: bool) {
        self.append(6);
        let (mut catalog, end) = (self.catalog(), self.writer.end().index);
        let after = catalog.end().index;
        let log = entries(after + 1, end - after, 1);
        let packs = log.rchunks(2).rev().map(|entries| {
            let (prev, end) = (position(entries[0].index - 1), position(entries[entries.len() - 1].index));
            Pack::Log(LogPack { prev, entries: entries.to_vec(), end })
        });
        catalog.logs.push(self.upload(packs.collect(), after, end));
        if has_snapshot {
            catalog.add_snapshot(self.upload_snapshot(end - 1), |_| true);
        }
        self.publish(catalog);
    }

    fn upload_snapshot(&mut self, index: u64) -> Extent {
        self.upload(chunks_at(index).into_iter().map(|chunk| Pack::Chunks(vec![chunk])).collect(), 0, index)
    }

    fn upload(&mut self, packs: Vec<Pack>, after: u64, end: u64) -> Extent {
        self.uploads += 1;
        let (upload, bytes) =
            (UploadId { term: 1, nonce: 9, number: self.uploads }, packs.iter().map(Pack::bytes).sum());
        let extent = Extent { upload, packs: packs.len() as u32, bytes, after, end: position(end) };
        for (name, pack) in extent.objects(UUID).zip(packs) {
            self.objects.execute(store::Request::Put(name, pack));
        }
        extent
    }

    fn publish(&mut self, catalog: Catalog) {
        let (paths, index) = (self.world.paths.clone(), catalog.end().index);
        let previous = self.manifests.keys().next_back().copied();
        let [newest, previous] =
            [Some(index), previous].map(|index| index.map(|index| SnapshotName { index, term: 1 }));
        let data = record::seal(&Pointer { format: FORMAT, uuid: UUID.to_bytes(), newest, previous });
        let ops = vec![
            create(&paths.manifest(index, 1), record::seal(&Manifest::of_catalog(UUID, vec![1, 2], &catalog))),
            Op::Set { path: paths.pointer(), data, version: self.pointer_version() },
        ];
        assert_eq!(self.world.execute(&Request::Multi(ops)), Outcome::Ok(Reply::Done));
        self.manifests.insert(index, catalog);
        if let Some(previous) = previous {
            self.sweep(previous.index);
        }
    }

    fn pointer_version(&self) -> i32 {
        let pointer = self.world.paths.pointer();
        self.world.zoo.head().iter().find(|(path, _)| *path == pointer).expect("a pointer").1.version
    }

    fn sweep(&mut self, previous: u64) {
        let World { zoo, paths, .. } = &mut self.world;
        zoo.tamper(&paths.wal(WalName::ROOT), None);
        (1..=previous)
            .for_each(|index| zoo.tamper(&paths.segment(WalName { term: 1, node: 1 }, index - 1, index), None));
        let pins = zoo.head().iter().filter(|(path, _)| path.contains("/pins/"));
        let pinned: Vec<_> =
            pins.filter_map(|(_, znode)| record::open::<Pin>(&znode.data, None).ok()?.snapshot).collect();
        self.manifests.retain(|index, _| {
            let is_kept = *index >= previous || pinned.iter().any(|pinned| pinned.index == *index);
            if !is_kept {
                zoo.tamper(&paths.manifest(*index, 1), None);
            }
            is_kept
        });
        let kept: BTreeSet<_> =
            self.manifests.values().flat_map(Catalog::extents).map(|extent| extent.upload).collect();
        self.objects.0.borrow_mut().retain(|name, _| kept.contains(&name.upload));
    }

    fn export(&mut self) -> Result<Summary, ExportError> {
        let (found, summary, _) = collect_from(&via_world(&RefCell::new(&mut self.world)), &self.objects, None)?;
        assert_whole(&found, &summary, 25);
        Ok(summary)
    }
}

fn via_world<'a, 'b>(world: &'a RefCell<&'b mut World>) -> impl Session + use<'a, 'b> {
    via(|request| Ok(world.borrow_mut().execute(&request)))
}

#[track_caller]
fn assert_whole(found: &Exported, summary: &Summary, acknowledged: u64) {
    let (base, end) = (found.base.index, summary.end.index);
    assert!(end >= acknowledged && found.base == position(base), "base={base} end={end}");
    assert_eq!((&found.chunks, &found.entries), (&chunks_at(base), &entries(base + 1, end - base, 1)));
}

#[test]
fn an_export_joins_the_newer_snapshot_the_offloaded_log_and_the_wal() {
    let mut leader = Leader::new();
    let summary = leader.export().expect("export");
    assert_eq!((summary.base.index, summary.end.index, summary.fallback), (7, 25, None));
    assert_eq!(summary.catalog, Some(leader.catalog()));

    let catalog = leader.catalog();
    let world = RefCell::new(&mut leader.world);
    let listed = ready(admin::snapshots(&via_world(&world), &summary.view)).expect("readable");
    let store = listed[0].store.expect("objects");
    assert_eq!((listed[0].index, listed[0].bytes, listed[0].chunks), (20, Some(catalog.bytes()), None));
    assert_eq!((store.snapshot_index, store.objects, listed[1].index), (7, 25, 14));
}

#[test]
fn an_export_is_consistent_and_current_whatever_the_leader_does_before_any_request() {
    let offload: fn(&mut Leader) = |leader| (0..3).for_each(|_| leader.offload(false));
    let replace: fn(&mut Leader) = |leader| (0..4).for_each(|_| leader.offload(true));
    for pin in [None, Some(7)] {
        // Restarts although objects were already being read.
        let mut late_restarts = 0;
        for (event, is_lost) in [(offload, false), (replace, false), (replace, true)] {
            for step in 0.. {
                let (leader, sent, fetched) = (RefCell::new(Leader::new()), Cell::new(0), Cell::new(0));
                let (is_late, is_due) = (Cell::new(false), || sent.replace(sent.get() + 1) == step);
                let strike = || {
                    is_late.set(fetched.get() > 0);
                    event(&mut leader.borrow_mut());
                };
                let zk = via(|request| {
                    let is_lost = is_due().then(strike).is_some() && is_lost;
                    let outcome = leader.borrow_mut().world.execute(&request);
                    Ok(if is_lost { unknown() } else { outcome })
                });
                let store = StoreVia(|request| {
                    fetched.set(fetched.get() + 1);
                    is_due().then(strike);
                    Ok(leader.borrow().objects.execute(request))
                });
                let (found, summary, starts) = collect_from(&zk, &store, pin).expect("export");
                assert_whole(&found, &summary, 25);
                assert_eq!(summary.fallback, None, "step={step}");
                late_restarts += usize::from(is_late.get() && starts > 1);
                if sent.get() <= step {
                    break;
                }
            }
        }
        assert_eq!(late_restarts > 0, pin.is_none(), "{late_restarts}");
    }
}

#[test]
fn an_export_finishes_although_every_segment_is_trimmed_before_it_is_read() {
    let leader = RefCell::new(Leader::new());
    let zk = via(|request| {
        let mut leader = leader.borrow_mut();
        let wals = leader.world.paths.wals();
        let depth = |path: &str| path.strip_prefix(&wals).map(|below| below.matches('/').count());
        let is_segment = matches!(&request, Request::Get { path, .. } if depth(path) == Some(3));
        if is_segment && matches!(leader.world.execute(&request), Outcome::Ok(Reply::Data(Some(_)))) {
            (0..2).for_each(|_| leader.offload(false));
            leader.append(3);
        }
        Ok(leader.world.execute(&request))
    });
    let store = StoreVia(|request| Ok(leader.borrow().objects.execute(request)));
    let (found, summary, starts) = collect_from(&zk, &store, Some(7)).expect("export");
    assert_whole(&found, &summary, 25);
    assert_eq!((starts, summary.wal_bytes), (3, 0));
}

#[test]
fn the_previous_manifest_avoids_a_pack_that_was_added_to_its_last_extent() {
    let mut leader = Leader::new();
    let mut catalog = leader.catalog();
    let last = catalog.logs.last_mut().expect("a log extent");
    (last.packs, last.end) = (last.packs + 1, position(22));
    leader.publish(catalog);
    assert_eq!(leader.export().expect("export").fallback.expect("a fallback").what, "object missing");
}

#[test]
fn any_one_unreadable_object_is_avoided_or_named() {
    let catalog = Leader::new().catalog();
    let (older, newer, logs) = (catalog.snapshots[0], catalog.snapshots[1], &catalog.logs);
    // The extent, the snapshot that the export then uses, and whether that is a fallback.
    let cases = [
        (older, Some((7, false))),
        (newer, Some((2, true))),
        (logs[2], Some((7, true))),
        (logs[1], None),
        (logs[0], None),
    ];
    for (extent, expected) in cases {
        for name in extent.objects(UUID) {
            for is_missing in [true, false] {
                let mut leader = Leader::new();
                leader.objects.0.get_mut().remove(&name);
                leader.objects.0.get_mut().extend((!is_missing).then_some((name, Bytes::from_static(b"other"))));
                let (found, defect) = match leader.export() {
                    Ok(summary) => (Some((summary.base.index, summary.fallback.is_some())), summary.fallback),
                    Err(ExportError::Object(defect)) => (None, Some(defect)),
                    Err(error) => panic!("{name}: {error}"),
                };
                assert_eq!(found, expected, "{name}");
                let what = if is_missing { "missing" } else { "checksum" };
                assert!(
                    defect.iter().all(|defect| defect.path == format!("{URL}/{name}") && defect.what.contains(what))
                );
            }
        }
    }
}

#[test]
fn two_unreadable_snapshots_name_the_newer_one() {
    let mut leader = Leader::new();
    let names: Vec<_> = leader.catalog().snapshots.iter().flat_map(|extent| extent.objects(UUID).next()).collect();
    leader.objects.0.get_mut().retain(|name, _| !names.contains(name));
    let error = leader.export().expect_err("no snapshot").to_string();
    assert!(error.contains(&format!("object={URL}/{} ", names[1])), "{error}");
}

#[test]
fn an_intact_object_of_another_history_or_kind_is_refused() {
    let (prev, mut other) = (position(12), entries(13, 2, 1));
    other[1].data = Bytes::from_static(b"other");
    let end = other.iter().fold(prev, |position, entry| position.next(entry));
    let gap = LogPack { prev: position(13), entries: entries(14, 1, 1), end: position(14) };
    for pack in [Pack::Log(LogPack { prev, entries: other, end }), Pack::Log(gap), Pack::Chunks(chunks_at(1))] {
        let mut leader = Leader::new();
        let name = leader.catalog().logs[1].objects(UUID).last().expect("a pack");
        leader.objects.0.get_mut().insert(name, pack::encode(name, &pack));
        let error = leader.export().expect_err("another history").to_string();
        assert!(error.contains(&name.to_string()) && error.contains("does not fit"), "{error}");
    }
}

#[test]
fn an_unreachable_store_is_not_corruption_and_one_bad_read_is_repeated() {
    let Leader { mut world, objects, .. } = Leader::new();
    let world = RefCell::new(&mut world);
    let down = StoreVia(|_| Err(StoreError::new(URL, "refused")));
    assert!(matches!(collect_from(&via_world(&world), &down, Some(7)), Err(ExportError::Store(_))));
    assert!(!world.borrow().zoo.head().iter().any(|(path, _)| path.contains("/pins/")));

    let seen = RefCell::new(Vec::new());
    let flaky = StoreVia(|request: store::Request| {
        let is_first = !seen.borrow().contains(&request);
        seen.borrow_mut().push(request.clone());
        Ok(if is_first { store::Reply::Corrupt("in transit".into()) } else { objects.execute(request) })
    });
    let (found, summary, starts) = collect_from(&via_world(&world), &flaky, None).expect("export");
    assert_whole(&found, &summary, 25);
    assert_eq!((starts, summary.fallback), (1, None));
}

/// Leaves the writes of a pin without an answer, from the second on, until `unanswered` is used up.
struct Outage<'a> {
    world: RefCell<&'a mut World>,
    writes: Cell<usize>,
    unanswered: usize,
    /// Whether such a request waits forever, instead of timing out.
    hangs: bool,
}

impl Transport for Outage<'_> {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        if matches!(&request, Request::Multi(ops) if matches!(ops.last(), Some(Op::Create { .. }))) {
            let earlier = self.writes.replace(self.writes.get() + 1);
            if (1..=self.unanswered).contains(&earlier) {
                if self.hangs {
                    std::future::pending::<()>().await;
                }
                return Err(AdminError::NoAnswer { address: "zk".to_owned(), last: "timed out".to_owned() });
            }
        }
        Ok(self.world.borrow_mut().execute(&request))
    }
}

impl Session for Outage<'_> {
    fn session(&self) -> SessionNumber {
        SessionNumber(1)
    }
}

#[test]
fn unanswered_renewals_of_the_pin_neither_end_nor_delay_an_export() {
    for (unanswered, hangs) in [(1, false), (5, false), (usize::MAX, false), (1, true)] {
        let mut leader = Leader::new();
        let zk = Outage { world: RefCell::new(&mut leader.world), writes: Cell::new(0), unanswered, hangs };
        let (found, summary, starts) = collect_from(&zk, &leader.objects, Some(7)).expect("export");
        assert_whole(&found, &summary, 25);
        assert_eq!(starts, 1);
        assert!(hangs || zk.writes.get() > found.chunks.len(), "renewals continue: {}", zk.writes.get());
        assert!(!leader.world.zoo.head().iter().any(|(path, _)| path.contains("/pins/")));
    }
}
