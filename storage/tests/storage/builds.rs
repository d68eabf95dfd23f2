//! Data directories move between the builds with and without RocksDB. Run this test in both builds.
//!
//! `write_fixture` wrote `fixtures/format-4.tar.gz` with RocksDB and `fixtures/format-5.tar.gz` without it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bequest_storage::{GroupMeta, HardState, Identity, Known, LogBatch, LogEntry, Opened, Options, Store};
use bequest_storage::{Remedy, StorageError};
use tempfile::TempDir;

const GROUP: [u8; 16] = [7; 16];
const IDENTITY: Identity = Identity { cluster: [1; 16], node: 2 };
const KNOWN: Known = Known { term: 3, index: 9, entry_term: 3, hash: [9; 16] };
const HARD_STATE: HardState = HardState { term: 3, commit: 8 };
const NATIVE_FORMAT: u32 = if cfg!(feature = "rocksdb") { 4 } else { 5 };

fn meta() -> GroupMeta {
    GroupMeta { uuid: GROUP, name: "orders".into(), genesis_czxid: 12 }
}

fn entry(number: u8) -> LogEntry {
    let (data, hash) = (vec![number; 20].into(), [number; 16]);
    LogEntry { index: number.into(), term: 3, kind: 0, data, context: "context".into(), hash }
}

fn written() -> TempDir {
    let dir = tempfile::tempdir().expect("scratch directory");
    let (store, _) = Store::open(&dir, Options::default()).expect("opens");
    store.set_identity(IDENTITY).expect("sets");
    let (meta, known, hard_state) = (Some(meta()), Some(KNOWN), Some(HARD_STATE));
    let entries = (1..=10).map(entry).collect();
    store.write(&[LogBatch { meta, known, hard_state, entries, ..LogBatch::new(GROUP) }], true).expect("writes");
    dir
}

fn tar(mode: &str, format: u32, dir: &Path) {
    let archive = format!("{}/tests/fixtures/format-{format}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let status = Command::new("tar").args([mode, &archive, "--exclude=LOG*", "."]).current_dir(dir).status();
    assert!(status.expect("tar runs").success(), "tar {mode} {archive}");
}

fn fixture(format: u32) -> TempDir {
    let dir = tempfile::tempdir().expect("scratch directory");
    tar("-xzf", format, dir.path());
    // An older RocksDB can read this fixture, but is refused while the file names a newer one.
    #[cfg(feature = "rocksdb")]
    if bequest_storage::unstable::newer_rocksdb(&dir.path().join("rocksdb")).is_some() {
        fs::remove_file(dir.path().join("rocksdb/OPTIONS-000007")).expect("removes");
    }
    assert_format(&dir, format);
    dir
}

fn assert_format(dir: &TempDir, format: u32) {
    let text = fs::read_to_string(dir.path().join("format")).expect("reads");
    assert!(text.contains(&format!("format={format} ")), "{text}");
}

fn open_whole(dir: &TempDir, last: u8) -> Store {
    let (store, opened) = Store::open(dir, Options::default()).expect("opens");
    assert_eq!((opened, store.identity().expect("reads")), (Opened::Existing, Some(IDENTITY)));
    assert_eq!(store.groups().expect("lists"), [meta()]);
    let log = store.load(GROUP, 1).expect("loads").expect("is there");
    assert_eq!((log.known, log.hard_state), (Some(KNOWN), HARD_STATE));
    assert_eq!(log.entries, (1..=last).map(entry).collect::<Vec<_>>());
    store
}

#[test]
fn a_directory_of_either_build_opens_whole_and_accepts_writes() {
    for (dir, format_after) in [(written(), NATIVE_FORMAT), (fixture(4), 4), (fixture(5), NATIVE_FORMAT)] {
        let batch = LogBatch { entries: vec![entry(11)], ..LogBatch::new(GROUP) };
        open_whole(&dir, 10).write(&[batch], true).expect("writes");
        open_whole(&dir, 11);
        assert_format(&dir, format_after);
    }
}

/// Version 0.1.0 reads the identity only from RocksDB.
#[cfg(feature = "rocksdb")]
#[test]
fn adding_rocksdb_copies_the_identity_into_it() {
    let dir = fixture(5);
    open_whole(&dir, 10);
    fs::remove_file(dir.path().join("rocksdb/node-identity")).expect("removes");
    open_whole(&dir, 10);
}

fn files(dir: &TempDir, below: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir.path().join(below)).expect("lists").map(|entry| entry.expect("lists").path());
    paths.filter(|path| path.is_file()).map(|path| (path.clone(), fs::read(path).expect("reads"))).collect()
}

#[cfg(feature = "rocksdb")]
#[test]
fn only_the_directory_of_a_newer_rocksdb_is_refused_and_it_stays_unchanged() {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    let dir = written();
    let is_options = |path: &Path| path.to_string_lossy().contains("/OPTIONS-");
    let (path, text) = files(&dir, "rocksdb").into_iter().find(|(path, _)| is_options(path)).expect("is there");
    let text = String::from_utf8(text).expect("text");
    let own = text.lines().find_map(|line| line.trim().strip_prefix("rocksdb_version=")).expect("a version");
    let own: Vec<u32> = own.split('.').flat_map(str::parse).collect();
    let stamp = |version: &str| fs::write(&path, format!("rocksdb_version={version}")).expect("writes");
    let is_newer = || bequest_storage::unstable::newer_rocksdb(&dir.path().join("rocksdb")).is_some();
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..200 {
        let version = [0, 1, 2].map(|part| own[part].saturating_add_signed(random.random_range(-2..=2)));
        stamp(&version.map(|number| number.to_string()).join("."));
        assert_eq!(is_newer(), version[..2] > own[..2], "{version:?}");
    }
    for malformed in ["", "99", "99.", "-1.0.0", "99999999999.0.0", "é.0.0"] {
        stamp(malformed);
        assert!(!is_newer(), "{malformed}");
    }

    stamp("100.2.0");
    let all = || ["", "rocksdb", "rocksdb/raft"].map(|below| files(&dir, below));
    let before = all();
    let error = Store::open(&dir, Options::default()).expect_err("is refused");
    assert!(matches!(&error, StorageError::NewerRocksDb { found, .. } if found == "100.2"), "{error}");
    assert_eq!((error.remedy(), all()), (Remedy::Operator, before));
    fs::write(&path, &text).expect("writes");
    open_whole(&dir, 10);
}

#[cfg(not(feature = "rocksdb"))]
mod without_rocksdb {
    use super::*;

    #[test]
    fn the_files_of_rocksdb_are_left_unchanged() {
        let dir = fixture(4);
        let before = files(&dir, "rocksdb");
        open_whole(&dir, 10);
        assert_eq!(files(&dir, "rocksdb"), before);
    }

    #[test]
    fn a_directory_whose_identity_is_only_in_rocksdb_is_refused_unchanged() {
        let dir = fixture(4);
        fs::remove_file(dir.path().join("rocksdb/node-identity")).expect("removes");
        let all = || ["", "rocksdb", "rocksdb/raft"].map(|below| files(&dir, below));
        let before = all();
        let error = Store::open(&dir, Options::default()).expect_err("is refused");
        assert!(matches!(error, StorageError::NeedsRocksDb { .. }) && error.remedy() == Remedy::Operator, "{error}");
        assert_eq!(all(), before);
    }
}

#[test]
#[ignore = "writes this build's fixture; only for a new format"]
fn write_fixture() {
    let name = format!("tests/fixtures/format-{NATIVE_FORMAT}.tar.gz");
    assert!(!Path::new(&name).exists(), "{name} exists, and a fixture never changes");
    tar("-czf", NATIVE_FORMAT, written().path());
}
