//! States that are many times larger than the write buffer.

use std::time::{Duration, Instant};

use super::snapshots::fill;
use super::*;
use crate::kv::database::pace::{LEVEL_0_FILES_PACED, pause};

const VALUE_BYTES: usize = 4096;
const KEYS: usize = 1000;
const STATE_BYTES: usize = KEYS * VALUE_BYTES;

fn snapshot_of(keys: usize, value_bytes: usize) -> Vec<Bytes> {
    let (_dir, _store, mut machine) = scratch();
    fill(&mut machine, &mut StdRng::seed_from_u64(1), keys, value_bytes);
    chunks(&machine)
}

fn restore(machine: &mut KvMachine, chunks: &[Bytes]) {
    let mut restore = machine.restore().expect("begins");
    chunks.iter().for_each(|chunk| restore.write(chunk).expect("takes"));
    restore.finish(9, &[]).expect("finishes");
    machine.live.persisting = None;
}

/// The bytes of the states' files that `counts` selects.
fn file_bytes(store: &Store, counts: impl Fn(&rocksdb::LiveFile) -> bool) -> usize {
    let files = store.shared.database.rocks().expect("is open").live_files().expect("lists");
    files.iter().filter(|file| file.column_family_name == STATE && counts(file)).map(|file| file.size).sum()
}

fn configure(store: &Store, options: &[(&str, &str)]) {
    let database = &store.shared.database;
    let family = database.family(STATE).expect("exists");
    database.rocks().expect("is open").set_options_cf(&family, options).expect("takes effect");
}

#[test]
fn a_large_restore_reaches_the_lowest_level_without_a_compaction() {
    let snapshot = snapshot_of(KEYS, VALUE_BYTES);
    let (dir, store, mut machine) = scratch();
    configure(&store, &[("disable_auto_compactions", "true")]);
    restore(&mut machine, &snapshot);
    assert!(file_bytes(&store, |file| file.level == 6) > STATE_BYTES * 3 / 4);
    assert_eq!(chunks(&machine), snapshot);

    let key = "key-00000900";
    let size = machine.state_bytes();
    // The cache may drop any one entry.
    let cached = |number| {
        store.shared.database.recent.length(&machine.live.space.key(PAIR, format!("key-{number:08}").as_bytes()))
    };
    assert!((0..KEYS).filter(|number| cached(*number) == Some(Some(VALUE_BYTES))).count() > KEYS / 2);
    put(&mut machine, key, b"short");
    machine.commit(10, &[]).expect("commits");
    let (_store, machine) = reopened(&dir, store, machine);
    assert_eq!((get(&machine, key), machine.state_bytes()), (Some("short".into()), size - VALUE_BYTES as u64 + 5));
}

#[test]
fn an_abandoned_restore_frees_its_files_and_leaves_nothing_for_the_next_one() {
    let abandoned = snapshot_of(KEYS, VALUE_BYTES);
    let wanted = snapshot_of(KEYS / 2, VALUE_BYTES + 1);
    let (dir, store, mut machine) = scratch();
    let mut restoring = machine.restore().expect("begins");
    abandoned.iter().for_each(|chunk| restoring.write(chunk).expect("takes"));
    drop(restoring);
    assert!(file_bytes(&store, |_| true) < STATE_BYTES / 4);

    // A new machine uses the abandoned generation again.
    drop(machine);
    let mut machine = open(&store);
    restore(&mut machine, &wanted);
    let size = machine.state_bytes();
    for number in KEYS / 2..KEYS {
        apply(&mut machine, 10, &KvCommand::delete(format!("key-{number:08}")));
    }
    machine.commit(10, &[]).expect("commits");
    let (_store, machine) = reopened(&dir, store, machine);
    assert_eq!((machine.state_bytes(), chunks(&machine)), (size, wanted));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "RocksDB does not announce the end of a compaction")]
fn an_idle_store_frees_a_replaced_state_that_is_still_in_level_0() {
    let (_dir, store, mut machine) = scratch();
    // No compaction is due yet: level 0 may hold the state, but not twice as much.
    let base = (STATE_BYTES * 3 / 2).to_string();
    configure(&store, &[("level0_file_num_compaction_trigger", "30"), ("max_bytes_for_level_base", &base)]);
    fill(&mut machine, &mut StdRng::seed_from_u64(2), KEYS, VALUE_BYTES);
    store.shared.database.flush_states().expect("flushes");
    assert!(file_bytes(&store, |file| file.level == 0) > STATE_BYTES);
    restore(&mut machine, &snapshot_of(1, 1));
    let began = Instant::now();
    while file_bytes(&store, |_| true) > STATE_BYTES / 4 {
        assert!(began.elapsed() < Duration::from_secs(60), "the replaced state stays on disk");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn commits_pause_while_compaction_is_behind() {
    let (_dir, store, mut machine) = scratch();
    configure(&store, &[("disable_auto_compactions", "true")]);
    let files = LEVEL_0_FILES_PACED + 24;
    for index in 1..=files {
        machine.commit(index, &[]).expect("commits");
        store.shared.database.flush_states().expect("flushes");
    }
    ["a", "b"].into_iter().for_each(|key| put(&mut machine, key, &vec![0; VALUE_BYTES_MAX]));
    let began = Instant::now();
    machine.commit(files + 1, &[]).expect("commits");
    assert!(began.elapsed() >= pause(2 * VALUE_BYTES_MAX, files).expect("is paced"), "{:?}", began.elapsed());
}

#[test]
fn a_staged_file_that_a_crash_left_is_removed_and_never_overwritten() {
    let snapshot = snapshot_of(KEYS, VALUE_BYTES);
    let (dir, store, mut machine) = scratch();
    restore(&mut machine, &snapshot);
    let rocks = store.shared.database.rocks().expect("is open");
    let ingested = rocks.live_files().expect("lists").into_iter().find(|file| file.level == 6).expect("a file");
    let staged = rocks.path().join("staged-0");
    std::fs::hard_link(rocks.path().join(ingested.name.trim_start_matches('/')), &staged).expect("links");
    let foreign = rocks.path().join("staged-for-upload");
    std::fs::write(&foreign, "an operator's file").expect("writable");

    let (store, machine) = reopened(&dir, store, machine);
    assert!(!staged.exists() && foreign.exists());
    let mut other = KvMachine::open(&store, [8; 16], KvOptions::default()).expect("opens");
    restore(&mut other, &snapshot);
    assert_eq!([chunks(&machine), chunks(&other)], [snapshot.clone(), snapshot]);
}
