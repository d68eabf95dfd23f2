//! Snapshots and restores.

use std::collections::HashSet;

use super::*;
use crate::Opened;

fn restored(chunks: &[Bytes]) -> (TempDir, Store, KvMachine) {
    let (dir, store, mut machine) = scratch();
    let mut restore = machine.restore().expect("begins");
    chunks.iter().for_each(|chunk| restore.write(chunk).expect("takes"));
    restore.finish(9, &[]).expect("finishes");
    (dir, store, machine)
}

/// Puts `count` pairs with random, incompressible values of `value_bytes` each.
pub(super) fn fill(machine: &mut KvMachine, random: &mut StdRng, count: usize, value_bytes: usize) {
    for number in 0..count {
        let mut value = vec![0; value_bytes];
        random.fill_bytes(&mut value);
        put(machine, &format!("key-{number:08}"), &value);
        if number % 500 == 0 {
            let applied = machine.applied() + 1;
            machine.commit(applied, &[]).expect("commits");
        }
    }
    let applied = machine.applied() + 1;
    machine.commit(applied, &[]).expect("commits");
}

fn spaces(store: &Store) -> usize {
    generation::spaces(&store.shared.database).expect("lists").len()
}

#[test]
fn a_snapshot_of_nothing_and_of_one_key_is_restored() {
    let (_dir, _store, mut machine) = scratch();
    let empty = chunks(&machine);
    assert_eq!(empty.len(), 1, "the end alone");
    let (_dir2, _store2, copy) = restored(&empty);
    assert_eq!((all(&copy), copy.state_bytes(), copy.applied()), (BTreeMap::new(), 0, 9));
    put(&mut machine, "a", b"1");
    machine.commit(1, &[]).expect("commits");
    let one = chunks(&machine);
    assert_eq!(one.len(), 2);
    let (dir, store, copy) = restored(&one);
    let (_store, copy) = reopened(&dir, store, copy);
    assert_eq!((all(&copy), copy.state_bytes(), copy.applied()), (all(&machine), 2, 9));
}

#[test]
fn a_snapshot_of_64_mib_is_restored_and_its_copy_gives_the_same_chunks() {
    let (_dir, _store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(5), 16_384, 4096);
    let parts = chunks(&machine);
    let bytes: usize = parts.iter().map(Bytes::len).sum();
    assert!((64 << 20..65 << 20).contains(&bytes), "{bytes}");
    let mean = bytes / parts.len();
    assert!((200 << 10..330 << 10).contains(&mean), "chunks have {mean} bytes on average");
    let (_dir2, _store2, copy) = restored(&parts);
    assert_eq!(all(&copy), all(&machine));
    assert_eq!(copy.state_bytes(), machine.state_bytes());
    assert_eq!(chunks(&copy), parts);
}

#[test]
fn values_of_every_size_are_cut_within_the_bound_and_restored() {
    let (_dir, _store, mut machine) = scratch();
    let long = "k".repeat(KEY_BYTES_MAX);
    for (number, length) in [0, 1, 131_072, 262_144, 524_270, 524_280, VALUE_BYTES_MAX].into_iter().enumerate() {
        put(&mut machine, &format!("s{number}"), &vec![number as u8; length]);
        let key = format!("{}{number}", &long[1..]);
        put(&mut machine, &key, &vec![number as u8; length]);
        machine.commit(machine.applied() + 1, &[]).expect("commits");
    }
    let parts = chunks(&machine);
    let (_dir2, _store2, copy) = restored(&parts);
    assert_eq!(all(&copy), all(&machine));
    assert_eq!(chunks(&copy), parts);
}

#[test]
fn a_changed_key_changes_one_chunk_or_two() {
    let (_dir, _store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(6), 20_000, 500);
    let before: HashSet<Bytes> = chunks(&machine).into_iter().collect();
    assert!(before.len() > 30, "{}", before.len());
    for (key, value) in [("key-00000000", "changed"), ("key-00010000", ""), ("key-00010000-new", "new")] {
        put(&mut machine, key, value.as_bytes());
        machine.commit(machine.applied() + 1, &[]).expect("commits");
        let after: HashSet<Bytes> = chunks(&machine).into_iter().collect();
        let new = after.difference(&before).count();
        // Up to three keys have changed so far. Each affects at most two chunks, and the end chunk changes too.
        assert!((1..=7).contains(&new), "{key}: {new} of {} chunks are new", after.len());
    }
    // A higher applied index alone changes no chunk.
    let before = chunks(&machine);
    machine.commit(machine.applied() + 100, &[]).expect("commits");
    assert_eq!(chunks(&machine), before);
}

#[test]
fn equal_states_give_equal_chunks_whatever_their_history() {
    let (_dir, store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(7), 5000, 300);
    let pairs = all(&machine);
    let (_dir2, _store2, mut other) = scratch();
    // Build the same state in reverse order, with temporary values and keys, in other batches, and without compaction.
    for (number, (key, value)) in pairs.iter().rev().enumerate() {
        let key = String::from_utf8(key.to_vec()).expect("text");
        put(&mut other, &key, b"detour");
        put(&mut other, &format!("{key}-gone"), b"detour");
        other.commit(other.applied() + 1, &[]).expect("commits");
        put(&mut other, &key, value);
        apply(&mut other, 1, &KvCommand::delete(format!("{key}-gone")));
        if number % 7 == 0 {
            other.commit(other.applied() + 1, &[]).expect("commits");
        }
    }
    other.commit(other.applied() + 1, &[("row".into(), Some("other rows".into()))]).expect("commits");
    let database = &store.shared.database;
    let family = database.family(STATE).expect("is open");
    database.flush_states().expect("flushes");
    database.rocks().expect("is well").compact_range_cf(&family, None::<&[u8]>, None::<&[u8]>);
    assert_eq!(chunks(&other), chunks(&machine));
}

#[test]
fn a_snapshot_shows_the_moment_it_was_taken_while_the_state_goes_on() {
    let (_dir, store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(8), 3000, 500);
    let then = all(&machine);
    let expected = chunks(&machine);
    let snapshot = machine.snapshot().expect("takes a view");
    assert_eq!(snapshot.applied(), machine.applied());
    let later = machine.snapshot().expect("takes another");
    // Change the state, also on disk, before the first chunk is read.
    for number in (0..3000).step_by(2) {
        put(&mut machine, &format!("key-{number:08}"), b"later");
        apply(&mut machine, 1, &KvCommand::delete(format!("key-{:08}", number + 1)));
    }
    machine.commit(machine.applied() + 1, &[]).expect("commits");
    let database = &store.shared.database;
    let family = database.family(STATE).expect("is open");
    database.flush_states().expect("flushes");
    database.rocks().expect("is well").compact_range_cf(&family, None::<&[u8]>, None::<&[u8]>);
    drop(family);
    let writer = std::thread::spawn(move || written(snapshot));
    // The snapshot also survives a restore that replaces the state and deletes its files.
    let restore = machine.restore().expect("begins");
    drop(restore);
    let empty = scratch();
    let mut restore = machine.restore().expect("begins");
    chunks(&empty.2).iter().for_each(|chunk| restore.write(chunk).expect("takes"));
    restore.finish(10_000, &[]).expect("finishes");
    assert_eq!(all(&machine), BTreeMap::new());
    let parts = writer.join().expect("ends");
    assert_eq!(parts, expected);
    assert_eq!(written(later), expected);
    assert_eq!(all(&restored(&parts).2), then);
}

#[test]
fn a_snapshot_that_is_dropped_or_whose_reader_fails_lets_go_of_the_store() {
    let (dir, store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(9), 2000, 1000);
    drop(machine.snapshot().expect("takes a view"));
    let mut seen = 0;
    let result = machine.snapshot().expect("takes a view").write_to(&mut |_| {
        seen += 1;
        Err(StorageError::UnknownGroup { group: GROUP })
    });
    assert!(matches!(result, Err(StorageError::UnknownGroup { .. })), "{result:?}");
    assert_eq!(seen, 1, "the sink's error ends it at once");
    reopened(&dir, store, machine);
}

#[test]
fn a_damaged_snapshot_is_refused_and_the_old_state_stays() {
    let (dir, store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(10), 1500, 700);
    put(&mut machine, "long", &vec![1; VALUE_BYTES_MAX]);
    machine.commit(machine.applied() + 1, &[("row".into(), Some("1".into()))]).expect("commits");
    let parts = chunks(&machine);
    assert!(parts.len() > 4, "{}", parts.len());
    let then = all(&machine);
    let recovered = machine.recover().expect("recovers");
    let end = parts.len() - 1;
    let without = |place: usize| [&parts[..place], &parts[place + 1..]].concat();
    let altered = |place: usize, byte: usize| {
        let mut bytes = parts[place].to_vec();
        bytes[byte] ^= 1;
        [&parts[..place], &[bytes.into()], &parts[place + 1..]].concat()
    };
    let mut exchanged = parts.clone();
    exchanged.swap(0, 1);
    let cut = [&parts[..1], &[parts[1].slice(..parts[1].len() - 1)], &parts[2..]].concat();
    let mut cases = vec![
        (without(0), "not those that were written"),
        (without(end), "the last chunk is missing"),
        (Vec::new(), "the last chunk is missing"),
        (exchanged, "keys do not ascend"),
        ([&parts[..1], &parts[..]].concat(), "keys do not ascend"),
        ([&parts[..], &parts[end..]].concat(), "behind the last chunk"),
        (cut, "checksum differs"),
        (vec![Bytes::new()], "too short"),
    ];
    let part = parts.iter().position(|chunk| chunk[1] == 2).expect("the long value is cut");
    cases.push((without(part), "part does not follow"));
    cases.push((without(part + 1), "a part of the pair before is missing"));
    for byte in [0, 1, 2, 1000, parts[0].len() - 1] {
        cases.push((altered(0, byte), "checksum differs"));
    }
    for (chunks, expected) in cases {
        let mut restore = machine.restore().expect("begins");
        let result = chunks.iter().try_for_each(|chunk| restore.write(chunk));
        match result.and_then(|()| restore.finish(7, &[])) {
            Err(StorageError::ChunkDamaged { reason, .. }) if reason.contains(expected) => {}
            other => panic!("not {expected}: {other:?}"),
        }
        assert_eq!(machine.recover().expect("recovers"), recovered, "{expected}");
        assert_eq!(spaces(&store), 1, "{expected}: an abandoned restore leaves nothing");
    }
    assert_eq!(all(&machine), then);
    let (_store, machine) = reopened(&dir, store, machine);
    assert_eq!(all(&machine), then);
}

#[test]
fn chunks_of_random_bytes_with_a_right_checksum_are_refused_without_a_panic() {
    let mut random = StdRng::seed_from_u64(11);
    for _ in 0..50_000 {
        let mut chunk = vec![0; random.random_range(2..60)];
        random.fill_bytes(&mut chunk);
        chunk[0] = 1;
        chunk[1] = random.random_range(1..5);
        // Small lengths, so that some of them fit.
        chunk[2..].iter_mut().for_each(|byte| *byte >>= random.random_range(0..7));
        let crc = crc32c::crc32c(&chunk);
        chunk.extend_from_slice(&crc.to_le_bytes());
        let mut reader = chunk::Reader::default();
        let _ = reader.read(&chunk, &mut |key, _| assert!(!key.is_empty()));
        let error = reader.finish().expect_err("no end matches");
        assert!(matches!(error, StorageError::ChunkDamaged { .. }), "{error}");
    }
}

#[test]
fn a_restore_cut_short_by_death_leaves_the_old_state_and_is_removed_at_the_next_open() {
    let (dir, store, mut machine) = scratch();
    put(&mut machine, "old", b"state");
    machine.commit(3, &[]).expect("commits");
    let (_dir2, _store2, mut other) = scratch();
    fill(&mut other, &mut StdRng::seed_from_u64(12), 3000, 500);
    let parts = chunks(&other);
    let mut restore = machine.restore().expect("begins");
    parts[..parts.len() - 1].iter().for_each(|chunk| restore.write(chunk).expect("takes"));
    restore.write_files().expect("writes");
    // A crash runs no destructors.
    std::mem::forget(restore);
    assert_eq!(spaces(&store), 2);
    let (store, mut machine) = reopened(&dir, store, machine);
    assert_eq!(spaces(&store), 1);
    assert_eq!((all(&machine).len(), machine.applied()), (1, 3));
    let mut restore = machine.restore().expect("begins");
    parts.iter().for_each(|chunk| restore.write(chunk).expect("takes"));
    restore.finish(50, &[("row".into(), "1".into())]).expect("finishes");
    assert_eq!(all(&machine), all(&other), "in force, whether named or not");
    machine.live.persisting = None;
    assert_eq!(spaces(&store), 1);
    let (_store, machine) = reopened(&dir, store, machine);
    assert_eq!(all(&machine), all(&other));
    let rows = vec![("row".into(), "1".into())];
    assert_eq!(machine.recover().expect("recovers"), Recovered { applied: 50, rows }, "old rows are gone");
}

#[test]
fn what_becomes_of_a_state_leaves_those_beside_it_alone() {
    let (dir, store, mut machine) = scratch();
    let mut random = StdRng::seed_from_u64(13);
    // The keys of these groups sort directly before and after those of the group.
    let beside = [6, 8].map(|last| {
        let mut group = GROUP;
        group[15] = last;
        group
    });
    let open_beside =
        |store: &Store| beside.map(|group| KvMachine::open(store, group, KvOptions::default()).expect("opens"));
    let mut neighbours = open_beside(&store);
    for neighbour in &mut neighbours {
        fill(neighbour, &mut random, 1500, 500);
        neighbour.commit(neighbour.applied() + 1, &[("row".into(), Some("1".into()))]).expect("commits");
    }
    fill(&mut machine, &mut random, 1500, 500);
    let shown = |machine: &KvMachine| (all(machine), chunks(machine), machine.recover().expect("recovers"));
    let before = neighbours.each_ref().map(shown);
    let state = all(&machine);
    let parts = chunks(&machine);
    for round in 1..=4 {
        let mut restore = machine.restore().expect("begins");
        parts.iter().for_each(|chunk| restore.write(chunk).expect("takes"));
        drop(restore);
        let mut restore = machine.restore().expect("begins");
        parts.iter().for_each(|chunk| restore.write(chunk).expect("takes"));
        restore.finish(100 * round, &[]).expect("finishes");
        machine.live.persisting = None;
        assert_eq!((all(&machine), spaces(&store)), (state.clone(), 3));
        assert_eq!(neighbours.each_ref().map(shown), before, "round {round}");
    }
    drop(machine);
    store.forget(GROUP).expect("forgets");
    assert_eq!((neighbours.each_ref().map(shown), spaces(&store)), (before.clone(), 2));
    // A new group with the same name and UUID starts empty.
    let machine = open(&store);
    assert_eq!((all(&machine), machine.applied()), (BTreeMap::new(), 0));
    drop(neighbours);
    let (store, machine) = reopened(&dir, store, machine);
    assert_eq!((all(&machine), machine.applied(), spaces(&store)), (BTreeMap::new(), 0, 3));
    assert_eq!(open_beside(&store).each_ref().map(shown), before);
}

#[test]
fn a_state_that_is_named_and_not_there_is_damage() {
    let (dir, store, mut machine) = scratch();
    put(&mut machine, "a", b"1");
    machine.commit(1, &[]).expect("commits");
    remove_space(&store.shared.database, machine.live.space).expect("removes");
    drop((store, machine));
    let (_store, opened) = Store::open(dir.path().join("data"), Options::default()).expect("opens");
    match opened {
        Opened::StateQuarantined { reason, .. } => assert!(reason.contains("state mark: missing"), "{reason}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_corrupt_state_is_forgotten_without_its_log() {
    let (_dir, store, mut machine) = scratch();
    let group = machine.live.space.group;
    let meta = Some(GroupMeta { uuid: group, name: "orders".into(), genesis_czxid: 1 });
    let entry = LogEntry { index: 1, term: 1, kind: 0, data: "a".into(), context: "".into(), hash: [1; 16] };
    let known = Some(crate::Known { term: 1, index: 1, entry_term: 1, hash: [1; 16] });
    store.write(&[LogBatch { meta, entries: vec![entry], known, ..LogBatch::new(group) }], true).expect("writes");
    let log = store.load(group, 1).expect("loads");
    put(&mut machine, "a", b"1");
    machine.commit(1, &[]).expect("commits");
    let corrupt = [(MARK, &b""[..], Some(&b"corrupt"[..]))];
    store.shared.database.commit(machine.live.space, 0, corrupt.into_iter()).expect("commits");
    drop(machine);
    let error = KvMachine::open(&store, group, KvOptions::default()).expect_err("is corrupt");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");

    store.forget_state(group).expect("forgets");
    let machine = KvMachine::open(&store, group, KvOptions::default()).expect("opens");
    assert_eq!((machine.applied(), machine.committed(b"a").expect("reads")), (0, None));
    assert_eq!(store.load(group, 1).expect("loads"), log);
}

#[test]
fn the_bytes_of_chunks_never_change_by_accident() {
    let (_dir, _store, mut machine) = scratch();
    for number in 0..2000_u64 {
        put(&mut machine, &format!("key-{number:05}"), &number.to_be_bytes().repeat(60));
    }
    put(&mut machine, "long", &vec![b'v'; VALUE_BYTES_MAX]);
    machine.commit(1, &[]).expect("commits");
    let parts = chunks(&machine);
    let lengths: Vec<usize> = parts.iter().map(Bytes::len).collect();
    let hash = blake3::hash(&parts.concat()).to_hex();
    // Stored snapshots depend on these bytes. To change them, raise the format and keep reading the old one.
    assert_eq!(lengths, [412_302, 267_162, 167_286, 137_274, 524_288, 32, 47]);
    assert_eq!(hash.as_str(), "db7d674f792e8f9fc2a5e61e59c4ac5ea0ba1dd24d4e58a2f463d2ff55de92af");
}

#[test]
fn another_group_s_restore_leaves_the_lengths_of_values_known() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let options = Options { recent_bytes: 0, lengths_bytes: 1 << 20, ..Options::default() };
    let (store, _) = Store::open(dir.path(), options).expect("opens");
    let mut machine = open(&store);
    // Together with the mark, these fill exactly one set of the cache, so none is evicted.
    for key in ["known", "a", "b"] {
        put(&mut machine, key, b"12345");
        let applied = machine.applied() + 1;
        machine.commit(applied, &[]).expect("commits");
    }
    let place = machine.live.space.key(PAIR, b"known");
    let known = || store.shared.database.recent.length(&place);
    assert_eq!(known(), Some(Some(5)));
    let mut other = KvMachine::open(&store, [8; 16], KvOptions::default()).expect("opens");
    let empty = chunks(&other);
    let mut restore = other.restore().expect("begins");
    empty.iter().for_each(|chunk| restore.write(chunk).expect("takes"));
    restore.finish(9, &[]).expect("finishes");
    // This waits until its old generation is removed.
    drop(other);
    assert_eq!(known(), Some(Some(5)));
    drop(machine);
    store.forget(GROUP).expect("forgets");
    assert_eq!(known(), None, "a new group of this uuid begins with nothing");
}

#[test]
fn a_pair_that_a_restore_would_refuse_fails_the_snapshot() {
    let (_dir, _store, mut machine) = scratch();
    machine.pending.insert("key".into(), Some(vec![0; VALUE_BYTES_MAX + 1].into()));
    machine.commit(1, &[]).expect("commits");
    let written: Result<(), StorageError> = machine.snapshot().expect("a view").write_to(&mut |_| Ok(()));
    assert!(matches!(written, Err(StorageError::ChunkDamaged { reason: "value is too long", .. })), "{written:?}");
}
