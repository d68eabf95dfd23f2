//! The formats of objects in a snapshot store, and of the manifests that name them.

use bequest_recovery::catalog::{Catalog, Extent, LOGS_MAX};
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::pack::{self, LogPack, ObjectName, Pack, PackError, UploadId};
use bequest_recovery::record::{self, Manifest, RecordError, Uuid};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const UUID: Uuid = Uuid(*b"0123456789abcdef");
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");

fn name(number: u64) -> ObjectName {
    ObjectName { group: UUID, upload: UploadId { term: 3, nonce: 0xfeed, number }, pack: 1 }
}

fn entry(index: u64) -> Entry {
    Entry { index, term: 3, kind: 0, data: format!("command {index}").into(), context: Bytes::from_static(b"tag") }
}

fn position(index: u64) -> Position {
    (1..=index).fold(Position::START, |position, index| position.next(&entry(index)))
}

fn log_pack(after: u64, last: u64) -> LogPack {
    LogPack { prev: position(after), entries: (after + 1..=last).map(entry).collect(), end: position(last) }
}

fn chunks() -> Pack {
    Pack::Chunks(vec![Bytes::from_static(b"first"), Bytes::from_static(b"second")])
}

fn snapshot(index: u64) -> Extent {
    Extent { upload: name(100 + index).upload, packs: 2, bytes: 1_000, after: 0, end: position(index) }
}

fn log(after: u64, last: u64) -> Extent {
    Extent { upload: name(last).upload, packs: 1, bytes: 10, after, end: position(last) }
}

/// Snapshots at 10 and 25, and the log from 10 to 40.
fn catalog() -> Catalog {
    let mut catalog = Catalog::new(snapshot(10));
    catalog.logs = vec![log(10, 20), log(20, 30), log(30, 40)];
    catalog.add_snapshot(snapshot(25), |_| true);
    catalog
}

fn encoded() -> [(&'static str, Bytes); 3] {
    [
        ("pack-1-chunks.bin", pack::encode(name(0), &chunks())),
        ("pack-1-log.bin", pack::encode(name(0), &Pack::Log(log_pack(2, 5)))),
        ("manifest-2.bin", record::seal(&Manifest::of_catalog(UUID, vec![1, 2], &catalog()))),
    ]
}

#[test]
#[ignore = "rewrites committed files"]
fn write_fixture_of_objects() {
    for (file, bytes) in encoded() {
        std::fs::write(format!("{FIXTURES}/{file}"), bytes).expect("the fixture is written");
    }
}

#[test]
fn the_fixtures_open_and_are_still_written_alike() {
    let [chunk_pack, log, manifest] = encoded().map(|(file, bytes)| {
        let stored = Bytes::from(std::fs::read(format!("{FIXTURES}/{file}")).expect("a fixture"));
        assert_eq!(stored, bytes, "{file}");
        stored
    });
    assert_eq!(pack::decode(name(0), chunk_pack), Ok(chunks()));
    assert_eq!(pack::decode(name(0), log), Ok(Pack::Log(log_pack(2, 5))));
    let record = record::open::<Manifest>(&manifest, Some(UUID)).expect("a manifest");
    assert_eq!((record.index, record.bytes, record.catalog()), (40, 1_020, Some(catalog())));
    // A reader that knows only chunks must not take it for an empty snapshot.
    assert_eq!(record.format, 2);
    let unsupported = RecordError::UnsupportedFormat { kind: "manifest", found: 3, max: 2 };
    assert_eq!(record::open::<Manifest>(&record::seal(&Manifest { format: 3, ..record }), None), Err(unsupported));
}

#[test]
fn a_name_has_one_spelling() {
    let text = "30313233343536373839616263646566/00000000000000000003-000000000000feed/7/1";
    assert_eq!((name(7).to_string().as_str(), ObjectName::parse(text)), (text, Some(name(7))));
    for other in [text.replace("/7/", "/07/"), text.replace("feed", "FEED"), format!("{text}#1"), format!("x/{text}")] {
        assert_eq!(ObjectName::parse(&other), None, "{other}");
    }
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..1_000 {
        let upload = UploadId { term: random.random(), nonce: random.random(), number: random.random() };
        let name = ObjectName { group: Uuid(random.random()), upload, pack: random.random() };
        assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
    }
}

#[test]
fn a_changed_truncated_or_misplaced_object_is_refused() {
    let bytes = pack::encode(name(0), &Pack::Log(log_pack(2, 5)));
    assert_eq!(pack::decode(name(1), bytes.clone()), Err(PackError::Misplaced));
    let mut random = StdRng::seed_from_u64(2);
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= random.random_range(1..=255);
        assert!(matches!(pack::decode(name(0), changed.into()), Err(PackError::Checksum { .. })), "byte {at}");
        assert!(pack::decode(name(0), bytes.slice(..at)).is_err(), "length {at}");
    }
}

#[test]
fn entries_that_do_not_match_their_hash_are_refused() {
    let mut log = log_pack(2, 5);
    log.entries[1].data = Bytes::from_static(b"other");
    assert_eq!(pack::decode(name(0), pack::encode(name(0), &Pack::Log(log))), Err(PackError::Field("entries")));
}

#[test]
fn a_log_pack_continues_only_its_own_history() {
    let indexes = |position| Some(log_pack(2, 5).after(position)?.iter().map(|entry| entry.index).collect::<Vec<_>>());
    assert_eq!(indexes(position(1)), None);
    assert_eq!(indexes(position(2)), Some(vec![3, 4, 5]));
    assert_eq!(indexes(position(4)), Some(vec![5]));
    assert_eq!((indexes(position(5)), indexes(position(6))), (Some(vec![]), Some(vec![])));
    for index in 2..=5 {
        assert_eq!(indexes(Position { hash: position(9).hash, ..position(index) }), None);
    }
}

#[test]
fn a_new_snapshot_keeps_the_newest_readable_one_as_its_fallback() {
    let with_unreadable = |bad: Option<Extent>| {
        let mut catalog = catalog();
        catalog.add_snapshot(snapshot(40), |extent| Some(*extent) != bad);
        assert!(record::open::<Manifest>(&record::seal(&Manifest::of_catalog(UUID, vec![1], &catalog)), None).is_ok());
        (catalog.snapshots.iter().map(|snapshot| snapshot.end.index).collect::<Vec<_>>(), catalog.logs.len())
    };
    assert_eq!(with_unreadable(None), (vec![25, 40], 2));
    assert_eq!(with_unreadable(Some(snapshot(25))), (vec![10, 40], 3));
    assert_eq!(with_unreadable(Some(log(30, 40))), (vec![40], 0));
}

#[test]
fn a_catalog_with_a_gap_is_refused() {
    for missing in 0..2 {
        let mut catalog = catalog();
        catalog.logs.remove(missing);
        let opened = record::open::<Manifest>(&record::seal(&Manifest::of_catalog(UUID, vec![1], &catalog)), None);
        assert_eq!(opened, Err(RecordError::Field { kind: "manifest", field: "catalog" }));
    }
}

#[test]
fn the_longest_catalog_fits_a_znode() {
    let (first, large) = (1 << 60, u64::MAX / 2);
    let extent = |after, index| Extent {
        upload: UploadId { term: large, nonce: large, number: large },
        packs: u32::MAX,
        bytes: large,
        after,
        end: Position { index, term: large, ..Position::START },
    };
    let mut catalog = Catalog::new(extent(0, first));
    catalog.logs = (first..).take(LOGS_MAX + 1).map(|after| extent(after, after + 1)).collect();
    assert!(record::seal(&Manifest::of_catalog(UUID, vec![1], &catalog)).len() < 512 << 10);
}
