//! The formats of a compressed group, its deletion, and its two sizes.

use bequest_recovery::ballot::seal;
use bequest_recovery::compression::{compress, open_chunk, plain_record};
use bequest_recovery::entry::Entry;
use bequest_recovery::reader::Place;
use bequest_recovery::record::ChunkName;
use bequest_recovery::segment::{self, Body};
use bequest_recovery::writer::Writer;

use super::*;

const WAL: WalName = WalName { term: 1, node: 1 };

fn text(index: u64) -> Bytes {
    format!("entry {index} compresses well. ").repeat(100).into()
}

fn entry(index: u64, data: Bytes) -> Entry {
    Entry { index, term: WAL.term, data, ..Entry::default() }
}

/// Returns a compressed group whose leader has appended one segment for each of these commands, and their paths.
fn with_segments(commands: impl IntoIterator<Item = Bytes>) -> (Zoo, Vec<String>) {
    let (zoo, paths) = (Zoo::new(), GroupPaths::new("g"));
    assert_eq!(zoo.change(Change::Compress), Ok(true));
    let view = zoo.view();
    let ballot = Ballot { term: WAL.term, node: WAL.node, vacant: false, ..view.ballot.clone() };
    zoo.write(seal(&paths, &ballot, view.version, 0));
    let previous = Place { wal: WalName::ROOT, ordinal: 0, index: 1 };
    let mut writer = Writer::new(paths.clone(), UUID, &ballot, view.version + 1, previous, Position::START, None);
    let mut segments = Vec::new();
    for (index, data) in (1..).zip(commands) {
        let entry = entry(index, data);
        let ask = writer.append(vec![entry.clone()], writer.end().next(&entry));
        // The reply is lost, so the second attempt finds the first one's segment.
        zoo.write(ask.request.clone());
        writer.take(ask.tag, Outcome::Unknown("lost".into()));
        let mut asks = writer.reissue();
        assert_eq!(asks[0].request, ask.request);
        while let Some(ask) = asks.pop() {
            asks = writer.take(ask.tag, zoo.execute(&ask.request)).0;
        }
        assert_eq!(writer.acknowledged().index, index);
        segments.push(paths.segment(WAL, index - 1, index));
    }
    (zoo, segments)
}

fn stored(zoo: &Zoo, path: &str) -> Bytes {
    zoo.model.borrow().head().get(path).expect("a znode").data.clone()
}

#[test]
fn ballots_and_registrations_match_their_fixtures() {
    for (name, store) in [("compressed ballot", ""), ("compressed store ballot", STORE)] {
        let plain = ballot(&[3, 4], &[OTHER]);
        let mut config = plain.config.clone().expect("level 2");
        (config.is_compressed, config.snapshot_store) = (true, store.to_owned());
        let ballot = plain.configured(config);
        assert_eq!((ballot.format, ballot.level()), (4, 2));
        assert_matches_fixture(ballot.clone(), name);
        let refusal = RecordError::Field { kind: "ballot", field: "is_compressed" };
        assert_eq!(record::open::<Ballot>(&record::seal(&Ballot { format: 3, ..ballot }), None), Err(refusal));
    }
    assert_matches_fixture(Registration { reads_compressed: true, ..registration(true) }, "compression registration");
}

/// Another version of zstd may write other frames, so only the plain bytes are compared.
#[test]
fn a_segment_and_a_chunk_open_from_their_fixtures() {
    let segment = segment::decode(&fixture("compressed segment"), UUID, WAL.term, 2).expect("a segment");
    assert!(matches!(&segment.body, Body::Entries(entries) if entries.len() == 1 && entries[0].0 == entry(2, text(2))));
    assert_eq!(segment.prev, Position::START.next(&entry(1, text(1))));
    let name = ChunkName { hash: blake3::hash(&text(1)).as_bytes().to_vec().into(), length: text(1).len() as u32 };
    for chunk in [fixture("compressed chunk"), compress(&text(1), None).expect("text compresses"), text(1)] {
        assert_eq!(open_chunk(&chunk, &name), Some(text(1)));
    }
    let (zoo, segments) = with_segments([text(1), text(2)]);
    zoo.put(segments[1].clone(), fixture("compressed segment"));
    let usage = ready(admin::wal_usage(&zoo, &zoo.view())).expect("usage");
    assert!((2 * text(1).len()..2 * text(1).len() + 500).contains(&(usage.bytes as usize)), "{usage:?}");
}

#[test]
fn a_corrupt_segment_is_refused_or_yields_the_right_entries() {
    let sound = fixture("compressed segment");
    let decode = |bytes: &Bytes| segment::decode(bytes, UUID, WAL.term, 2);
    for bit in 0..sound.len() * 8 {
        let mut corrupt = sound.to_vec();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        let found = decode(&corrupt.into());
        assert!(
            found == decode(&sound) || !matches!(found, Ok(_) | Err(RecordError::UnsupportedFormat { .. })),
            "{bit}"
        );
    }
    assert_eq!(
        decode(&sound.slice(..sound.len() - 1)),
        Err(RecordError::Field { kind: "segment", field: "compression" })
    );
}

#[test]
fn the_plain_size_of_a_wal_is_exact_in_any_mix_of_forms_and_after_any_trim() {
    let mut random = StdRng::seed_from_u64(1);
    let command = |index| match random.random_range(0..3) {
        0 => Bytes::from_static(b"small"),
        1 => (0..2000).map(|_| random.random::<u8>()).collect(),
        _ => text(index),
    };
    let (zoo, mut segments) = with_segments((1..=30).map(command));
    segments.insert(0, GroupPaths::new("g").segment(WalName::ROOT, 0, 1));
    for kept in (1..=segments.len()).rev().map(|count| &segments[segments.len() - count..]) {
        let data = || kept.iter().map(|path| stored(&zoo, path));
        let plain = data().map(|data| plain_record(&data).expect("a record").len() as u64).sum();
        let usage = ready(admin::wal_usage(&zoo, &zoo.view())).expect("usage");
        assert_eq!((usage.bytes, usage.stored_bytes), (plain, data().map(|data| data.len() as u64).sum()));
        assert!(kept.len() < 20 || usage.stored_bytes < usage.bytes * 3 / 4, "{usage:?}");
        zoo.write(Request::Multi(vec![Op::Delete { path: kept[0].clone(), version: None }]));
    }
}

#[test]
fn an_interrupted_deletion_is_resumed_and_its_late_requests_spare_the_next_group() {
    for crash_at in 0.. {
        let (zoo, segments) = with_segments([text(1), text(2)]);
        let is_purged = || segments.iter().all(|path| zoo.model.borrow().head().get(path).is_none());
        let sent = RefCell::new(Vec::new());
        let crashing = Via(|request: Request| {
            sent.borrow_mut().push(request.clone());
            let crash = AdminError::NoAnswer { address: String::new(), last: String::new() };
            (sent.borrow().len() <= crash_at).then(|| zoo.execute(&request)).ok_or(crash)
        });
        let is_finished = ready(admin::change(&crashing, "g", &Change::Delete(UUID), 1)).is_ok();
        let ballot = zoo.view().ballot;

        assert_eq!(zoo.change(Change::Delete(UUID)), Ok(!ballot.is_deleted()));
        let view = zoo.view();
        assert!(view.ballot.is_deleted() && is_purged(), "crash_at={crash_at} {view:?}");
        assert_eq!(view.ballot.term, ballot.term);

        assert_eq!(ready(admin::reuse_name(&zoo, &view, &NewGroup::new(OTHER, &[5], DEFAULT_LIMITS))), Ok(true));
        assert_eq!(zoo.change(Change::Compress), Ok(true));
        sent.take().iter().for_each(|late| drop(zoo.execute(late)));
        assert_eq!(zoo.change(Change::Delete(UUID)), Ok(false));
        assert_eq!((zoo.view().ballot.format, zoo.view().ballot.is_deleted()), (4, false), "crash_at={crash_at}");
        if is_finished {
            break;
        }
    }
}

#[test]
fn a_deleted_groups_ballot_still_holds_its_store() {
    let zoo = Zoo::with_store();
    for node in [1, 2] {
        zoo.put(path::node(node), record::seal(&own_registration(true)));
    }
    assert_eq!([zoo.change(Change::Compress), zoo.change(Change::Delete(UUID))], [Ok(true), Ok(true)]);
    let view = zoo.view();
    assert_eq!((view.ballot.format, view.snapshot_store()), (4, Some(STORE)));
    let refused = ready(admin::reuse_name(&zoo, &view, &NewGroup::new(OTHER, &[5], DEFAULT_LIMITS)));
    assert!(matches!(refused, Err(AdminError::ObjectsRemain { .. })), "{refused:?}");
}
