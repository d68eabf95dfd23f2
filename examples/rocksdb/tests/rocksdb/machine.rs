//! The state machine and its copies, without a node.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::UNIX_EPOCH;

use bequest::Stamp;
use bequest::durable::{CouldNotCheck, Durable, DurableStateMachine};
use bequest::testkit::check_state_machine;
use bequest_rocksdb::{Answer, Command, Database, Rejection, Store};
use serde_bytes::ByteBuf;
use tempfile::TempDir;

use crate::load::random_text;

fn open(dir: &Path) -> Store {
    Store::open(&dir.join("db"), Database::default()).unwrap()
}

fn put(key: &str, value: &str) -> Command {
    Command::Put(key.into(), ByteBuf::from(value))
}

fn add(key: &str, amount: i64) -> Command {
    Command::Add(key.into(), amount)
}

fn apply(store: &mut Store, command: Command) -> Answer {
    store.apply(1, command, Stamp::new(UNIX_EPOCH, 0)).unwrap()
}

/// Commits a batch that raises a counter, and stores the same number in a row.
fn count(store: &mut Store) -> i64 {
    let sum = apply(store, add("count", 1)).unwrap().unwrap();
    store.commit(&[("count".into(), Some(sum.to_string().into()))]).unwrap();
    sum
}

/// Returns a sound copy whose largest file has several blocks.
fn sound_copy(dir: &TempDir) -> PathBuf {
    let mut store = open(dir.path());
    for number in 0..16 {
        apply(&mut store, put(&format!("key{number}"), &random_text(4096))).unwrap();
    }
    count(&mut store);
    let copy = dir.path().join("copy");
    store.snapshot(copy.clone()).unwrap()().unwrap();
    Store::verify_copy(&copy).unwrap();
    copy
}

/// Returns the files in `dir` whose names contain `part`, from the largest to the smallest.
pub(crate) fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let mut entries: Vec<_> = entries.filter(|entry| entry.file_name().to_string_lossy().contains(part)).collect();
    entries.sort_by_key(|entry| entry.metadata().unwrap().len());
    entries.iter().rev().map(fs::DirEntry::path).collect()
}

/// Flips a bit in the middle of the largest SST file.
pub(crate) fn corrupt_a_block(dir: &Path) {
    let path = &files(dir, ".sst")[0];
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[track_caller]
fn assert_corrupt(copy: &Path, part: &str) {
    let error = Store::verify_copy(copy).expect_err("the copy is corrupt");
    assert!(!error.is::<CouldNotCheck>() && error.to_string().contains(part), "{error:?}");
}

#[test]
fn the_store_keeps_the_contract_of_a_durable_state_machine() {
    let delete = Command::Delete("a".into());
    let commands = [add("a", 1), add("a", 2), put("b", "text"), add("b", 1), delete, add("a", 5), put("b", "7")];
    let commands = commands.map(|command| Durable::<Store>::encode_command(&command).unwrap());
    let queries = ["a", "b"].map(|key| Durable::<Store>::encode_query(&key.into()).unwrap());
    let conformance = check_state_machine(|dir| Durable::new(open(dir), dir), &commands, &queries).unwrap();
    assert!(conformance.is_durable);
}

#[test]
fn a_command_sees_its_batch_but_a_read_does_not() {
    let dir = TempDir::new().unwrap();
    let mut store = open(dir.path());
    count(&mut store);
    assert_eq!(apply(&mut store, add("count", 1)), Ok(Some(2)));
    assert_eq!(apply(&mut store, add("count", i64::MAX)), Err(Rejection::Overflow { value: 2, amount: i64::MAX }));
    assert_eq!(apply(&mut store, Command::Delete("count".into())), Ok(None));
    assert_eq!(apply(&mut store, add("count", -3)), Ok(Some(-3)));
    assert_eq!(store.query("count".into()).unwrap(), Some(ByteBuf::from("1")));
}

#[test]
fn a_checkpoint_under_writes_has_one_commit_from_its_call_or_later() {
    let dir = TempDir::new().unwrap();
    let mut store = open(dir.path());
    let mut late_copies = 0;
    for round in 0..30 {
        let path = dir.path().join(format!("copy{round}"));
        let at_call = count(&mut store);
        let snapshot = store.snapshot(path.clone()).unwrap();
        let flush = store.begin_flush().unwrap();
        let jobs = [snapshot, flush].map(thread::spawn);
        while !jobs.iter().all(thread::JoinHandle::is_finished) {
            count(&mut store);
        }
        jobs.into_iter().for_each(|job| job.join().unwrap().unwrap());

        Store::verify_copy(&path).unwrap();
        let copy = store.open_copy(&path).unwrap();
        let data = copy.query("count".into()).unwrap().unwrap().into_vec();
        assert_eq!(copy.rows().unwrap(), [(b"count".to_vec(), data.clone())]);
        let copied: i64 = String::from_utf8(data).unwrap().parse().unwrap();
        assert!(copied >= at_call, "copied={copied} at_call={at_call}");
        late_copies += u32::from(copied > at_call);
    }
    assert!(late_copies > 0, "no checkpoint was taken under writes");
}

#[test]
fn the_size_covers_memtables_and_files() {
    let dir = TempDir::new().unwrap();
    let mut store = open(dir.path());
    assert_eq!(store.has_data().unwrap(), Some(false));
    apply(&mut store, put("key", &random_text(1 << 20))).unwrap();
    store.commit(&[]).unwrap();
    assert_eq!(store.has_data().unwrap(), Some(true));
    let in_memory = store.state_size_bytes().unwrap();
    let copy = dir.path().join("copy");
    store.snapshot(copy.clone()).unwrap()().unwrap();
    let copied = files(&copy, ".sst")[0].metadata().unwrap().len();
    for bytes in [in_memory, store.state_size_bytes().unwrap()] {
        assert!(bytes.abs_diff(copied) < copied / 10, "bytes={bytes} copied={copied}");
    }
}

#[test]
fn a_bad_block_is_corruption() {
    let dir = TempDir::new().unwrap();
    let copy = sound_copy(&dir);
    corrupt_a_block(&copy);
    assert_corrupt(&copy, "block checksum mismatch");
}

#[test]
fn a_missing_or_truncated_file_is_corruption() {
    let dir = TempDir::new().unwrap();
    let copy = sound_copy(&dir);
    for path in [".sst", "MANIFEST", "CURRENT"].iter().flat_map(|part| files(&copy, part)) {
        let bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert_corrupt(&copy, "No such file");
        let name = path.file_name().unwrap().to_str().unwrap();
        let part = if name.starts_with("MANIFEST") { "MANIFEST" } else { name };
        for eighths in 0..8 {
            fs::write(&path, &bytes[..bytes.len() * eighths / 8]).unwrap();
            assert_corrupt(&copy, part);
        }
        fs::write(&path, bytes).unwrap();
    }
}

#[test]
fn a_file_that_cannot_be_opened_is_no_evidence_of_corruption() {
    let dir = TempDir::new().unwrap();
    let copy = sound_copy(&dir);
    let aside = dir.path().join("aside");
    for path in [".sst", "MANIFEST", "CURRENT"].iter().flat_map(|part| files(&copy, part)) {
        // Unlike a lack of permission, a link to itself also stops root.
        fs::rename(&path, &aside).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let error = Store::verify_copy(&copy).unwrap_err();
        assert!(error.is::<CouldNotCheck>(), "{error}");
        fs::rename(&aside, &path).unwrap();
    }
    Store::verify_copy(&copy).unwrap();
}
