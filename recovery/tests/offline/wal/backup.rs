//! The backup file, and restores under crashes, lost replies and races.

mod log;

use std::cell::{Cell, RefCell};
use std::io::{self, Cursor, Read, Seek, SeekFrom};

use bequest_recovery::admin::{self, AdminError, Change, GroupView};
use bequest_recovery::backup::{
    FileError, FileReader, FileWriter, Item, Metadata, Plan, Random, Relation, RestoreError, Restored, Survivor, verify,
};
use bequest_recovery::ballot::seal;
use bequest_recovery::configuration::STATE_BYTES_MAX;
use bequest_recovery::entry::Entry;
use bequest_recovery::epoch::{EPOCH_MAX, first_index};
use bequest_recovery::export::{ObjectStore, StoreError};
use bequest_recovery::genesis::DEFAULT_LIMITS;
use bequest_recovery::keeper::{Outcome, Reply, Request};
use bequest_recovery::record::{self, Ballot, Limits, Uuid};
use bequest_recovery::replay::{ReplayChunk, ReplayHeader};
use bequest_recovery::store::{self, Location};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::export::{collect_from, ready, via};
use super::stored::{Objects, StoreVia, URL};
use super::world::{UUID, World, entries, unknown};

const FIXTURE: &[u8] = include_bytes!("../../golden/backup-1.bin");
const STORE_FIXTURE: &[u8] = include_bytes!("../../golden/backup-1-store.bin");

fn metadata() -> Metadata {
    Metadata {
        name: "source".into(),
        uuid: UUID.to_bytes(),
        api: Some("etcd".into()),
        members: vec![1, 2],
        limits: Limits { state_bytes: 1 << 20, ..DEFAULT_LIMITS },
        initial_limits: DEFAULT_LIMITS,
        logs_state_limit: true,
        last_term: 3,
        survivor: Some(Survivor { node: 2, committed: 8 }),
        ..Metadata::default()
    }
}

fn store_metadata() -> Metadata {
    let limits = Limits { state_bytes: 100 << 30, ..DEFAULT_LIMITS };
    let snapshot_store = Some("s3://source/prefix".to_owned());
    Metadata {
        initial_limits: limits.clone(),
        limits,
        logs_state_limit: false,
        survivor: None,
        snapshot_store,
        ..metadata()
    }
}

fn write(base: u64, entries: &[Entry], chunks: &[Bytes]) -> Vec<u8> {
    write_with(base, entries, chunks, &metadata())
}

fn write_with(base: u64, entries: &[Entry], chunks: &[Bytes], metadata: &Metadata) -> Vec<u8> {
    let mut writer = FileWriter::new(Vec::new(), base).expect("memory");
    entries.iter().for_each(|entry| writer.entry(entry.clone()).expect("memory"));
    chunks.iter().for_each(|chunk| writer.chunk(chunk).expect("memory"));
    writer.finish(metadata).expect("memory")
}

fn read(file: &[u8]) -> (Vec<Entry>, Vec<Bytes>) {
    let (mut reader, mut entries, mut chunks) = (FileReader::new(file).expect("a backup"), Vec::new(), Vec::new());
    loop {
        match reader.read().expect("an intact backup") {
            Item::Entries(more) => entries.extend(more),
            Item::Chunk(chunk) => chunks.push(chunk),
            Item::End(_) => return (entries, chunks),
        }
    }
}

fn fixture_chunks() -> Vec<Bytes> {
    ["a", "b", "a", "c", "d", "e"].map(Bytes::from).into()
}

#[test]
#[ignore = "rewrites a committed file"]
fn write_fixture() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-1.bin");
    std::fs::write(path, write(7, &entries(8, 3, 3), &fixture_chunks())).expect("a writable checkout");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-1-store.bin");
    let file = write_with(7, &entries(8, 3, 3), &fixture_chunks(), &store_metadata());
    std::fs::write(path, file).expect("a writable checkout");
}

#[test]
fn the_backup_of_a_group_with_a_store_matches_its_fixture() {
    assert_eq!(write_with(7, &entries(8, 3, 3), &fixture_chunks(), &store_metadata()), STORE_FIXTURE);
    assert_eq!(verify(STORE_FIXTURE).expect("intact").metadata, store_metadata());
}

#[test]
fn format_1_matches_its_fixture() {
    assert_eq!(write(7, &entries(8, 3, 3), &fixture_chunks()), FIXTURE);
    assert_eq!(read(FIXTURE), (entries(8, 3, 3), fixture_chunks()));
    let summary = verify(FIXTURE).expect("intact");
    assert_eq!(
        (summary.metadata, summary.base, summary.last, summary.bytes),
        (metadata(), 7, 10, FIXTURE.len() as u64)
    );
}

#[test]
fn random_backups_round_trip() {
    let mut random = StdRng::seed_from_u64(1);
    let bytes = |random: &mut StdRng| {
        let length = [random.random_range(1..100), random.random_range(1..100), 300 << 10, 512 << 10];
        Bytes::from(vec![random.random(); length[random.random_range(0..4)]])
    };
    for _ in 0..20 {
        let base = [0, 5, first_index(EPOCH_MAX) + 1][random.random_range(0..3)];
        let mut log = entries(base + 1, random.random_range(0..6), 1);
        log.iter_mut().for_each(|entry| entry.data = bytes(&mut random));
        let count = if base == 0 { 0 } else { random.random_range(1..4) };
        let chunks: Vec<_> = (0..count).map(|_| bytes(&mut random)).collect();
        assert!(read(&write(base, &log, &chunks)) == (log, chunks));
    }
}

#[test]
fn every_truncation_flipped_bit_and_extension_is_refused() {
    for length in 0..FIXTURE.len() {
        assert!(matches!(verify(&FIXTURE[..length]), Err(FileError::Truncated { .. })), "length={length}");
    }
    for bit in 0..FIXTURE.len() * 8 {
        let mut file = FIXTURE.to_vec();
        file[bit / 8] ^= 1 << (bit % 8);
        match (bit / 8, verify(&file[..])) {
            (..15, Err(FileError::NotABackup)) | (15, Err(FileError::UnsupportedFormat { .. })) => {}
            (16.., Err(FileError::Corrupt { .. } | FileError::Truncated { .. })) => {}
            (_, other) => panic!("bit={bit}: {other:?}"),
        }
    }
    assert!(matches!(
        verify(&[FIXTURE, b"\n"].concat()[..]),
        Err(FileError::Corrupt { what: "data after the end", .. })
    ));
}

#[test]
fn a_checksum_does_not_excuse_an_inconsistent_file() {
    for (file, expected) in [
        (write(7, &entries(9, 3, 3), &fixture_chunks()), "entries out of order"),
        (write(7, &[], &[]), "snapshot missing"),
        (write(0, &[], &fixture_chunks()), "unexpected frame"),
        (write(u64::MAX, &[], &fixture_chunks()), "bad header"),
    ] {
        assert!(matches!(verify(&file[..]), Err(FileError::Corrupt { what, .. }) if what == expected), "{expected}");
    }
}

/// A cluster in which the name `g` is free, either unused or after a deletion.
struct Target {
    world: RefCell<World>,
    last_uuid: Cell<u8>,
    /// Where restores put the snapshot.
    store: Option<Location>,
    objects: Objects,
    /// The last index that restores keep.
    index: Option<u64>,
}

impl Target {
    /// A cluster in which the name is in use.
    fn occupied() -> Self {
        let world = RefCell::new(World::new());
        Self { world, last_uuid: Cell::new(100), store: None, objects: Objects::default(), index: None }
    }

    fn up_to(self, index: Option<u64>) -> Self {
        Self { index, ..self }
    }

    fn with_store(self, has_store: bool) -> Self {
        Self { store: has_store.then(|| Location::parse(URL).expect("a URL")), ..self }
    }

    fn new(was_deleted: bool) -> Self {
        let target = Self::occupied();
        if was_deleted {
            target.world.borrow_mut().zoo.tamper("/nodes/00000000000000000001", None);
            target.world.borrow_mut().zoo.tamper("/nodes/00000000000000000002", None);
            target.change(&Change::Upgrade).expect("upgrade");
            target.delete();
        } else {
            target.world.borrow_mut().zoo.tamper("/groups/g", None);
        }
        target
    }

    fn execute(&self, request: &Request) -> Outcome {
        self.world.borrow_mut().execute(request)
    }

    fn view(&self) -> Result<GroupView, AdminError> {
        ready(admin::read(&via(|request| Ok(self.execute(&request))), "g"))
    }

    fn change(&self, change: &Change) -> Result<bool, AdminError> {
        let id = self.world.borrow().sent.len() as u64 + 1;
        ready(admin::change(&via(|request| Ok(self.execute(&request))), "g", change, id))
    }

    fn delete(&self) {
        self.change(&Change::Delete(self.view().expect("a group").uuid)).expect("deletion");
    }

    fn restore(&self, epoch: u64) -> Result<Restored, RestoreError> {
        self.restore_via(epoch, |request| Ok(self.execute(&request)))
    }

    fn restore_via(
        &self,
        epoch: u64,
        request: impl Fn(Request) -> Result<Outcome, AdminError>,
    ) -> Result<Restored, RestoreError> {
        self.restore_file(FIXTURE, epoch, request, &self.objects)
    }

    fn restore_file(
        &self,
        file: &[u8],
        epoch: u64,
        request: impl Fn(Request) -> Result<Outcome, AdminError>,
        store: &impl ObjectStore,
    ) -> Result<Restored, RestoreError> {
        let run = self.last_uuid.replace(self.last_uuid.get() + 1);
        let mut plan = Plan::new(verify(file)?, "g", &[2, 1], epoch, self.store.as_ref())?.pack_bytes(60);
        if let Some(index) = self.index {
            plan = plan.up_to(index).expect("restorable");
        }
        ready(plan.run(&via(request), store, Cursor::new(file), Random { uuid: Uuid([run; 16]), nonce: run.into() }))
    }

    fn znodes(&self) -> Vec<(String, Bytes, i32)> {
        let world = self.world.borrow();
        world.zoo.head().iter().map(|(path, znode)| (path.to_owned(), znode.data.clone(), znode.version)).collect()
    }

    /// Checks that a replica would find the fixture's data.
    fn assert_restored(&self, epoch: u64) {
        let (found, summary, _) =
            collect_from(&via(|request| Ok(self.execute(&request))), &self.objects, None).expect("a readable group");
        let has_chunks = self.znodes().iter().any(|(path, ..)| path.contains("chunks/"));
        assert_eq!((summary.catalog.is_some(), !has_chunks), (self.store.is_some(), self.store.is_some()));
        // Leaders have higher terms, so they collect what other runs have left.
        assert!(self.objects.0.borrow().keys().all(|name| name.upload.term == first_index(epoch)));
        let (first, view, last) = (first_index(epoch), summary.view, self.index.unwrap_or(10));
        let tail = ReplayChunk { after: 7, entries: entries(8, last - 7, 3), resume_at: first };
        let header =
            ReplayHeader { after: 7, last, resume_at: first, chunks: 6, may_lack_writes: true, is_cut: last < 10 };
        assert_eq!(found.chunks, [vec![header.seal()], fixture_chunks(), vec![tail.seal()]].concat());
        assert_eq!(
            (found.base.index, found.base.term, summary.end.index, view.ballot.term),
            (first, first, first + 1, first + u64::from(view.version.unsigned_abs()) - 1)
        );
        assert_eq!(
            Metadata { name: "source".into(), uuid: UUID.to_bytes(), ..Metadata::of(&view, 3) },
            Metadata {
                origin_uuid: UUID.to_bytes(),
                survivor: None,
                snapshot_store: self.store.as_ref().map(Location::to_string),
                ..metadata()
            }
        );
        assert!(view.uuid != UUID && view.ballot.vacant && !view.is_recreated);
    }
}

fn crash() -> AdminError {
    AdminError::NoAnswer { address: String::new(), last: String::new() }
}

#[test]
fn a_continuation_reports_no_lost_writes_unless_the_backup_is_cut() {
    for index in [None, Some(9)] {
        let target = Target::new(false);
        let zk = via(|request| Ok(target.execute(&request)));
        let plan = Plan::new(verify(FIXTURE).expect("intact"), "g", &[1, 2], 2, None).expect("a plan");
        let plan = plan.up_to(index.unwrap_or(10)).expect("restorable");
        let claimed = ready(plan.claim(&zk, Uuid([1; 16]))).expect("a claim");
        let restore = plan.complete(&zk, &target.objects, Cursor::new(FIXTURE), &claimed, 1, Relation::Continuation);
        ready(restore).expect("a restore");

        let found = collect_from(&via(|request| Ok(target.execute(&request))), &target.objects, None);
        let is_cut = index.is_some();
        let last = index.unwrap_or(10);
        let header =
            ReplayHeader { after: 7, last, resume_at: first_index(2), chunks: 6, may_lack_writes: is_cut, is_cut };
        assert_eq!(found.expect("a readable group").0.chunks[0], header.seal());
    }
}

#[test]
fn a_restore_can_be_repeated_after_a_crash_at_any_step_and_its_late_requests_change_nothing() {
    for [was_deleted, is_applied, has_store, is_cut] in (0..16).map(|case| [1, 2, 4, 8].map(|bit| case & bit != 0)) {
        for step in 0.. {
            let target = Target::new(was_deleted).with_store(has_store).up_to(is_cut.then_some(9));
            let sent = RefCell::new(Vec::new());
            let first = target.restore_via(2, |request| {
                sent.borrow_mut().push(request.clone());
                let number = sent.borrow().len() - 1;
                let outcome = (number < step + usize::from(is_applied)).then(|| target.execute(&request));
                match outcome {
                    Some(outcome) if number < step => Ok(outcome),
                    _ => Err(crash()),
                }
            });
            // Either nobody can use the group, or it is complete.
            let is_complete = target.view().is_ok_and(|view| !view.ballot.is_restoring() && !view.ballot.is_deleted());
            if is_complete {
                target.assert_restored(2);
            }
            assert_eq!(target.restore(2).expect("repeated").was_complete, is_complete, "step={step}");
            target.assert_restored(2);
            let before = target.znodes();
            sent.take().iter().for_each(|late| drop(target.execute(late)));
            assert_eq!(target.znodes(), before, "step={step}");
            if first.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn a_restore_survives_a_lost_reply_or_a_concurrent_restore_at_any_step() {
    for (was_deleted, has_store) in [(false, false), (true, false), (false, true), (true, true)] {
        for fault in ["lost request", "lost reply", "concurrent"] {
            for step in 0.. {
                let (target, sent) = (Target::new(was_deleted).with_store(has_store), Cell::new(0));
                let restored = target.restore_via(1, |request| {
                    Ok(match (sent.replace(sent.get() + 1) == step).then_some(fault) {
                        None => target.execute(&request),
                        Some("lost request") => unknown(),
                        Some("lost reply") => {
                            target.execute(&request);
                            unknown()
                        }
                        Some(_) => target.restore(1).map(|_| target.execute(&request)).expect("concurrent restore"),
                    })
                });
                assert_eq!(restored.expect("restore").uuid, target.view().expect("a group").uuid);
                target.assert_restored(1);
                if sent.get() <= step {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_restore_that_is_deleted_at_any_step_fails_and_leaves_no_data() {
    let mut deletions = 0;
    for step in 0.. {
        let (target, sent, is_deleted) = (Target::new(false), Cell::new(0), Cell::new(false));
        let restored = target.restore_via(1, |request| {
            if sent.replace(sent.get() + 1) == step && target.view().is_ok() {
                target.delete();
                is_deleted.set(true);
            }
            Ok(target.execute(&request))
        });
        if is_deleted.get() {
            deletions += 1;
            assert!(matches!(restored, Err(RestoreError::Admin(AdminError::Deleted { .. }))), "{step}: {restored:?}");
            assert!(!target.znodes().iter().any(|(path, ..)| path.contains("chunks/")), "step={step}");
        }
        if sent.get() <= step {
            break;
        }
    }
    assert!(deletions > 10, "{deletions}");
}

#[test]
fn a_restore_never_overwrites_a_group_or_another_restore() {
    let existing = Target::occupied();
    let before = existing.znodes();
    assert!(matches!(existing.restore(1), Err(RestoreError::Exists { .. })));
    assert_eq!(existing.znodes(), before);

    let target = Target::new(false);
    let is_chunk = |request: &Request| matches!(request, Request::Get { path, .. } if path.contains("chunks"));
    let interrupted =
        target.restore_via(3, |request| if is_chunk(&request) { Err(crash()) } else { Ok(target.execute(&request)) });
    assert!(matches!(interrupted, Err(RestoreError::Admin(AdminError::NoAnswer { .. }))));
    assert!(matches!(target.restore(4), Err(RestoreError::OtherRestore { .. })));
    assert_eq!(target.change(&Change::Add(3)), Err(AdminError::Restoring { name: "g".into() }));
    // The repetition replaces a chunk that does not read back.
    let chunk = target.znodes().into_iter().find(|(path, ..)| path.contains("chunks/")).expect("a chunk").0;
    target.world.borrow_mut().zoo.tamper(&chunk, Some(Bytes::from_static(b"other")));
    target.restore(3).expect("repeated");
    target.assert_restored(3);

    let view = target.view().expect("a group");
    let ballot = Ballot { term: view.ballot.term + 1, node: 1, vacant: false, ..view.ballot.clone() };
    let seal = seal(&target.world.borrow().paths, &ballot, view.version, 0);
    assert_eq!(target.execute(&seal), Outcome::Ok(Reply::Done));
    let before = target.znodes();
    assert!(target.restore(3).expect("repeated in use").was_complete);
    assert!(matches!(target.restore(4), Err(RestoreError::Exists { .. })));
    assert_eq!(target.znodes(), before);

    target.delete();
    assert!(matches!(target.restore(3), Err(RestoreError::Epoch { given: 3, min: 4 })));
    target.restore(EPOCH_MAX).expect("a higher epoch");
    target.assert_restored(EPOCH_MAX);
}

#[test]
fn a_plan_checks_its_arguments_and_a_run_checks_the_file_again() {
    let later = write(first_index(5) + 1, &[], &fixture_chunks());
    let plan = |file: &[u8], name, members: &[u64], epoch| {
        Plan::new(verify(file).expect("intact"), name, members, epoch, None)
    };
    for (file, epoch, expected) in [(FIXTURE, 0, 1), (FIXTURE, EPOCH_MAX + 1, 1), (&later[..], 5, 6)] {
        assert!(matches!(plan(file, "g", &[1], epoch), Err(RestoreError::Epoch { min, .. }) if min == expected));
    }
    assert!(matches!(plan(FIXTURE, "g", &[1, 1], 1), Err(RestoreError::Members { .. })));
    assert!(matches!(plan(FIXTURE, "a/b", &[1], 1), Err(RestoreError::Admin(AdminError::Name { .. }))));

    let (target, plan) = (Target::new(false), plan(FIXTURE, "g", &[1], 6).expect("valid"));
    let (zk, random) = (via(|request| Ok(target.execute(&request))), Random { uuid: Uuid([9; 16]), nonce: 1 });
    let other_entries = write(7, &entries(8, 3, 2), &fixture_chunks());
    for (first, second) in [(&later[..], FIXTURE), (FIXTURE, &other_entries[..]), (FIXTURE, &later[..])] {
        let changed = ready(plan.run(&zk, &target.objects, Replaced(first, second), random));
        assert!(matches!(changed, Err(RestoreError::File(FileError::Corrupt { .. }))), "{changed:?}");
        assert!(target.view().expect("claimed").ballot.is_restoring());
    }
}

/// A file that has other contents once it is rewound.
struct Replaced<'a>(&'a [u8], &'a [u8]);

impl Read for Replaced<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Seek for Replaced<'_> {
    fn seek(&mut self, _: SeekFrom) -> io::Result<u64> {
        self.0 = self.1;
        Ok(0)
    }
}

#[test]
fn a_failed_or_late_put_is_harmless_and_the_store_is_part_of_the_restore() {
    for step in 0.. {
        let (target, sent, late) = (Target::new(false).with_store(true), Cell::new(0), RefCell::new(Vec::new()));
        let store = StoreVia(|request: store::Request| {
            if sent.replace(sent.get() + 1) < step {
                return Ok(target.objects.execute(request));
            }
            late.borrow_mut().push(request);
            Err(StoreError::new(URL, "refused"))
        });
        match target.restore_file(FIXTURE, 1, |request| Ok(target.execute(&request)), &store) {
            Err(RestoreError::Store(_)) => assert!(target.view().expect("claimed").ballot.is_restoring()),
            other => return assert!(other.is_ok() && step > 2, "step={step}: {other:?}"),
        }
        let target = target.with_store(false);
        assert!(matches!(target.restore(1), Err(RestoreError::OtherRestore { .. })));
        let target = target.with_store(true);
        assert_eq!(target.restore(1).expect("repeated").snapshot_store.as_deref(), Some(URL));
        late.take().into_iter().for_each(|request| drop(target.objects.execute(request)));
        target.assert_restored(1);
    }
}

#[test]
fn a_restore_uses_a_store_only_if_one_is_named_and_otherwise_lowers_the_state_limit() {
    for (has_store, state_bytes) in [(false, STATE_BYTES_MAX), (true, 100 << 30)] {
        let target = Target::new(false).with_store(has_store);
        let restored = target.restore_file(STORE_FIXTURE, 1, |request| Ok(target.execute(&request)), &target.objects);
        let (restored, found) = (restored.expect("restore"), Metadata::of(&target.view().expect("a group"), 3));
        assert_eq!(
            (restored.snapshot_store.as_deref(), restored.limits.state_bytes),
            (has_store.then_some(URL), state_bytes)
        );
        assert_eq!((found.initial_limits, found.logs_state_limit), (store_metadata().initial_limits, !has_store));
    }
}

#[test]
fn a_backup_that_is_too_large_for_zookeeper_needs_a_store() {
    let many_parts = write(7, &[], &vec![Bytes::from_static(b"x"); 24_001]);
    let [mut large_state, mut large_wal] = [STORE_FIXTURE, FIXTURE].map(|file| verify(file).expect("intact"));
    (large_state.bytes, large_wal.bytes) = (STATE_BYTES_MAX + 1, STATE_BYTES_MAX + 1);
    assert!(Plan::new(large_wal, "g", &[1], 1, None).is_ok());
    for file in [verify(&many_parts[..]).expect("intact"), large_state] {
        let error = Plan::new(file, "g", &[1], 1, None).expect_err("too large");
        assert!(matches!(error, RestoreError::TooLarge { .. }) && error.to_string().contains("--snapshot-store"));
    }
    let target = Target::new(false).with_store(true);
    let zk = via(|request| Ok(target.execute(&request)));
    let plan = Plan::new(verify(&many_parts[..]).expect("intact"), "g", &[1], 1, target.store.as_ref()).expect("fits");
    ready(plan.run(&zk, &target.objects, Cursor::new(many_parts), Random { uuid: UUID, nonce: 1 })).expect("restore");
    assert_eq!(collect_from(&zk, &target.objects, None).expect("export").0.chunks.len(), 24_002);
}

#[test]
fn a_restoring_ballot_matches_its_fixture() {
    let target = Target::new(false);
    let is_chunk = |request: &Request| matches!(request, Request::Get { path, .. } if path.contains("chunks"));
    drop(target.restore_via(1, |request| if is_chunk(&request) { Err(crash()) } else { Ok(target.execute(&request)) }));
    let mut ballot = target.view().expect("claimed").ballot;
    // The fixture is older than this field.
    assert_eq!(std::mem::take(&mut ballot.config.as_mut().expect("a configuration").origin), UUID.to_bytes());
    let stored = record::seal(&ballot);
    let hex = hex::encode(&stored);
    // This also fixes the restore's id, so that a later release can finish a restore that this one began.
    assert!(include_str!("../../golden/level2.txt").lines().any(|line| line == format!("restoring: {hex}")), "{hex}");
    assert!(record::open::<Ballot>(&stored, None).expect("a ballot").is_restoring());
}
