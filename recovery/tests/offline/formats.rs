//! Compares the bytes of every record with a golden file. Every later release must read what one release wrote.
//!
//! A change of these bytes is a change of the format. If it is intended, run with `BEQUEST_GOLDEN=write` and review the
//! diff.

use std::fmt::Write as _;

use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::record::{
    Addresses, Answer, Ballot, Challenge, ChunkName, Cluster, FORMAT, Genesis, Limits, Manifest, Pin, Pointer,
    ProbeAnswer, ProbeQuestion, RecordError, Registration, SnapshotName, Uuid, WalHeader, open, seal,
};
use bequest_recovery::replicas::{self, RECORD_BYTES_MAX, ReplicaReport};
use bequest_recovery::segment;
use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use twox_hash::XxHash3_128;

const UUID: Uuid = Uuid(*b"0123456789abcdef");
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/records.txt");

fn addresses() -> Option<Addresses> {
    Some(Addresses { peer: "10.0.0.1:7101".into(), client: "http://10.0.0.1:8101".into() })
}

fn entry(index: u64, term: u64, data: &'static str) -> Entry {
    Entry { index, term, kind: 0, data: Bytes::from_static(data.as_bytes()), context: Bytes::new() }
}

fn records() -> Vec<(&'static str, Bytes)> {
    let (format, uuid) = (FORMAT, UUID.to_bytes());
    let name = |index| Some(SnapshotName { index, term: 3 });
    let group = uuid.clone();
    let (first, end) = segment::encode(UUID, 3, 0, Position::START, vec![entry(1, 2, "put x=1"), entry(2, 3, "")]);
    let limits = Some(Limits { wal_bytes: 1 << 28, wal_segments: 100_000, state_bytes: 1 << 29 });
    let ballot = Ballot {
        format,
        uuid: uuid.clone(),
        term: 3,
        node: 1,
        incarnation: 7,
        nonce: 0x0102_0304_0506_0708,
        addresses: addresses(),
        vacant: false,
        served: false,
        ..Ballot::default()
    };
    let registration = Registration {
        format,
        uuid: uuid.clone(),
        incarnation: 7,
        nonce: 42,
        addresses: addresses(),
        ..Registration::default()
    };
    let doubts = vec![ProbeQuestion { group: group.clone(), version: 9 }];
    let testimonies = vec![ProbeAnswer { group, version: 9, stand: 2, progress: 17 }];
    let chunks = vec![ChunkName { hash: Bytes::from_static(&[0xaa; 32]), length: 4096 }];
    let hash = end.hash.to_bytes();
    vec![
        ("cluster", seal(&Cluster { format, uuid: uuid.clone(), ..Cluster::default() })),
        ("registration", seal(&registration)),
        ("challenge", seal(&Challenge { format, uuid: uuid.clone(), nonce: 5, incarnation: 7, doubts })),
        ("answer", seal(&Answer { format, uuid: uuid.clone(), nonce: 5, testimonies })),
        ("genesis", seal(&Genesis { format, uuid: uuid.clone(), voters: vec![1, 2], limits, ..Genesis::default() })),
        ("ballot", seal(&ballot)),
        ("vacant ballot", seal(&Ballot { vacant: true, served: true, ..ballot })),
        ("wal header", seal(&WalHeader { format, uuid: uuid.clone(), term: 3, node: 1, nonce: 8 })),
        ("segment", first),
        ("mark", segment::encode_closed(UUID, 3, 1, end, 4)),
        (
            "manifest",
            seal(&Manifest {
                format,
                uuid: uuid.clone(),
                index: 2,
                term: 3,
                hash,
                voters: vec![1, 2],
                chunks,
                bytes: 4096,
                ..Manifest::default()
            }),
        ),
        ("pointer", seal(&Pointer { format, uuid: uuid.clone(), newest: name(20), previous: name(10) })),
        ("pin", seal(&Pin { format, uuid, snapshot: name(10), incarnation: 7 })),
    ]
}

#[test]
fn the_bytes_of_every_record_are_those_of_the_first_release() {
    let written: String = records().iter().fold(String::new(), |mut text, (name, bytes)| {
        let _ = writeln!(text, "{name}: {}", hex::encode(bytes));
        text
    });
    if std::env::var("BEQUEST_GOLDEN").is_ok_and(|value| value == "write") {
        std::fs::write(GOLDEN, &written).expect("the golden file can be written");
    }
    let golden = std::fs::read_to_string(GOLDEN).expect("the golden file is part of the sources");
    for (line, expected) in written.lines().zip(golden.lines()) {
        assert_eq!(line, expected, "the format changed");
    }
    assert_eq!(written.lines().count(), golden.lines().count());
}

#[test]
fn every_flipped_bit_of_every_record_is_refused() {
    for (name, bytes) in records() {
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            // The kind does not matter, because the checksum is verified before any field.
            let opened = open::<Cluster>(&damaged.into(), None);
            assert!(
                matches!(opened, Err(RecordError::Crc { .. } | RecordError::Unsealed { .. })),
                "{name}: bit {bit} flipped: {opened:?}"
            );
        }
    }
}

#[test]
fn a_newer_format_is_refused_with_the_newest_that_is_understood() {
    let newer = seal(&Cluster { format: FORMAT + 1, uuid: UUID.to_bytes(), ..Cluster::default() });
    let expected = RecordError::UnsupportedFormat { kind: "cluster", found: FORMAT + 1, max: FORMAT };
    assert_eq!(open::<Cluster>(&newer, None), Err(expected));
}

#[test]
fn truncated_and_random_bytes_are_refused_and_never_panic() {
    for (_, bytes) in records() {
        for length in 0..bytes.len() {
            assert!(open::<Ballot>(&bytes.slice(..length), None).is_err(), "a prefix of {length} bytes passed");
            assert!(segment::decode(&bytes.slice(..length), UUID, 3, 1).is_err());
        }
    }
    let mut state = 1u64;
    for length in 0..2000usize {
        let noise: Vec<u8> = (0..length % 300)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 56) as u8
            })
            .collect();
        assert!(segment::decode(&noise.into(), UUID, 3, 1).is_err());
    }
}

#[test]
fn the_rolling_hash_covers_every_field_of_an_entry() {
    let base = entry(5, 2, "data");
    let variants = [
        Entry { index: 6, ..base.clone() },
        Entry { term: 3, ..base.clone() },
        Entry { kind: 1, ..base.clone() },
        Entry { data: Bytes::from_static(b"datb"), ..base.clone() },
        // The same bytes, split differently between data and context.
        Entry { data: Bytes::from_static(b"dat"), context: Bytes::from_static(b"a"), ..base.clone() },
    ];
    let hash = EntryHash::EMPTY.next(&base);
    for variant in variants {
        assert_ne!(EntryHash::EMPTY.next(&variant), hash, "{variant:?}");
    }
    assert_ne!(hash.next(&base), hash);
}

#[test]
fn the_rolling_hash_is_xxh3_of_the_fields_whatever_their_length() {
    // The output of `xxh128sum` for empty input.
    assert_eq!(hex::encode(XxHash3_128::oneshot(b"").to_be_bytes()), "99aa06d3014798d86001c324468d497f");
    let before = EntryHash(*b"the hash before.");
    let seed = u64::from_le_bytes(*b"the hash");
    let hash = |bytes: &[u8]| XxHash3_128::oneshot_with_seed(seed, bytes).to_be_bytes();
    for length in [0, 1, 100, 240, 241, 5000] {
        let (data, context) = (vec![1; length].into(), vec![3; length / 9].into());
        let entry = Entry { index: 5, term: 2, kind: 2, data, context };
        let Entry { index, term, kind, data, context } = &entry;
        let mut fields = before.0.to_vec();
        fields.extend([*index, *term].iter().flat_map(|number| number.to_le_bytes()));
        fields.extend(kind.to_le_bytes());
        fields.extend([data, context].into_iter().flat_map(|part| hash(part)));
        assert_eq!(before.next(&entry).0, hash(&fields), "{length} bytes");
    }
}

#[test]
fn the_later_fields_of_a_replica_report_are_stable() {
    let mut report = ReplicaReport::default();
    (report.unready, report.snapshot_problem) = (Some("lags".to_owned()), Some("full".to_owned()));
    (report.version_min, report.oversize_bytes) = (2, Some(9));
    assert_eq!(prost::Message::encode_to_vec(&report), b"\x38\x02\x42\x04lags\x4a\x04full\x50\x09");
}

#[test]
fn replica_reports_of_format_1_are_read_and_written_unchanged() {
    const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/replica-reports-1.bin");
    let [mut stopped, mut diverged, usual] = [(); 3].map(|()| ReplicaReport::default());
    (stopped.stopped, stopped.version_max) = (Some("no space left on device".to_owned()), 2);
    (diverged.diverged_index, diverged.diverged_peer, diverged.version, diverged.version_max) =
        (Some(41), Some(2), 2, 3);
    diverged.stopped_peers = vec![3];
    let reports = [("orders", stopped), ("carts", diverged), ("users", usual)].map(|(name, it)| (name.to_owned(), it));
    let written = replicas::encode(UUID, 7, reports.to_vec());
    if std::env::var("BEQUEST_GOLDEN").is_ok_and(|value| value == "write") {
        std::fs::write(FIXTURE, &written).expect("the fixture can be written");
    }
    let fixture = Bytes::from(std::fs::read(FIXTURE).expect("the fixture is part of the sources"));
    assert_eq!(written, fixture, "the format changed");
    for (group, report) in &reports {
        assert_eq!(replicas::decode(&fixture, 7, group), Ok(Some(report.clone())));
        assert_eq!(replicas::decode(&fixture, 8, group), Ok(None), "the report of an earlier incarnation counts");
    }
    assert_eq!(replicas::encode(UUID, 7, reports[2..].to_vec()), "", "releases without reports write no data");
    assert!(matches!(replicas::decode(&fixture.slice(1..), 7, "orders"), Err(RecordError::Crc { .. })));
}

#[test]
fn replica_reports_are_bounded_and_never_show_a_stopped_replica_as_running() {
    let (mut rng, mut unknown) = (rand::rngs::StdRng::seed_from_u64(1), 0);
    for count in [1, 2, 30, 300, 3000] {
        let random = |number| {
            let mut report = ReplicaReport::default();
            let length = 1 << rng.random_range(0..12);
            let cause = (0..length).map(|_| ['a', 'é', '🦀', '\n', '\x1b'][rng.random_range(0..5)]).collect();
            report.stopped = rng.random::<bool>().then_some(cause);
            (report.diverged_index, report.version_max) = (rng.random_bool(0.1).then_some(u64::MAX), rng.random());
            (format!("{number:0width$}", width = rng.random_range(1..=64)), report)
        };
        let reports: Vec<(String, ReplicaReport)> = (0..count).map(random).collect();
        let data = replicas::encode(UUID, u64::MAX, reports.clone());
        assert!(data.len() <= RECORD_BYTES_MAX, "{count} reports take {} bytes", data.len());
        for (group, mut report) in reports.into_iter().step_by(count / 30 + 1) {
            let Some(mut found) = replicas::decode(&data, u64::MAX, &group).expect("a valid record") else {
                assert_eq!(count, 3000, "a report was left out that fits");
                unknown += 1;
                continue;
            };
            let (cause, shown) = (report.stopped.take(), found.stopped.take());
            assert_eq!((found, shown.is_some()), (report, cause.is_some()));
            let (cause, shown) = (cause.unwrap_or_default().replace(['\n', '\x1b'], " "), shown.unwrap_or_default());
            let is_shortened = shown.strip_suffix("...").is_some_and(|start| cause.starts_with(start));
            assert!(shown == cause || (is_shortened && shown.len() > 60), "{cause:?} became {shown:?}");
        }
    }
    assert!(unknown > 0);
}
