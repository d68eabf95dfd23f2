//! The journal's files: their contents, recovery after a power loss, and recycling.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::log::block::Place;
use crate::log::change::{Change, Record};
use crate::log::journal::Journal;
use crate::record;

/// Files of a quarter of a megabyte.
const FILE_BYTES: u64 = 256 << 10;

fn small(dir: &TempDir) -> Store {
    let options = Options { log_file_bytes: FILE_BYTES, ..Options::default() };
    Store::open(dir.path().join("data"), options).expect("opens").0
}

/// Entries of 8 KiB.
fn large(group: GroupUuid, range: std::ops::RangeInclusive<u64>) -> LogBatch {
    let mut batch = appended(group, range, 1);
    batch.entries.iter_mut().for_each(|entry| entry.data = vec![entry.index as u8; 8 << 10].into());
    batch
}

/// Writes large entries at the indexes in `range`, in batches of `together`.
fn fill(store: &Store, range: std::ops::RangeInclusive<u64>, together: usize, sync: bool) {
    for first in range.step_by(together) {
        store.write(&[large(GROUP, first..=first + together as u64 - 1)], sync).expect("writes");
    }
}

fn compacted(group: GroupUuid, to: u64) -> LogBatch {
    LogBatch { compact_to: Some(base(to, 1)), ..LogBatch::new(group) }
}

/// The journal's files: those in use, and the spare ones.
fn files(dir: &TempDir) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let folder = fs::read_dir(dir.path().join("data/rocksdb/raft")).expect("lists");
    let mut paths: Vec<_> = folder.map(|entry| entry.expect("lists").path()).collect();
    paths.sort();
    paths.into_iter().partition(|path| !path.file_name().expect("named").to_string_lossy().starts_with("spare"))
}

/// Copies files of the log into a new folder.
fn copy(paths: &[PathBuf], folder: &Path) {
    fs::create_dir(folder).expect("creates");
    for path in paths {
        fs::copy(path, folder.join(path.file_name().expect("named"))).expect("copies");
    }
}

fn whole(store: &Store, group: GroupUuid) -> Vec<LogEntry> {
    store.load(group, 0).expect("loads").expect("is there").entries
}

#[test]
fn files_are_used_again_once_a_sync_has_made_it_durable_that_nothing_in_them_is_needed() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    fill(&store, 1..=320, 10, false);
    let (full, spare) = files(&dir);
    assert!(full.len() >= 8 && spare.is_empty(), "{} {}", full.len(), spare.len());
    store.write(&[compacted(GROUP, 315)], false).expect("compacts");
    let kept = files(&dir).0;
    assert!(full.iter().all(|file| kept.contains(file)), "a loss of power may undo the compaction: {kept:?}");
    store.sync().expect("syncs");
    let (left, spare) = files(&dir);
    assert!(left.len() <= 2, "{left:?}");
    assert!((4..full.len()).contains(&spare.len()), "some are kept, not all: {spare:?}");
    fill(&store, 321..=400, 10, false);
    assert!(files(&dir).1.len() < spare.len(), "they are used again");
    let expected = large(GROUP, 316..=400).entries;
    assert_eq!(whole(&store, GROUP), expected);
    drop(store);
    assert_eq!(whole(&small(&dir), GROUP), expected);
}

#[test]
fn a_file_that_cannot_be_freed_stops_nothing() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    fill(&store, 1..=200, 10, true);
    fs::remove_file(&files(&dir).0[0]).expect("deletes");
    store.write(&[compacted(GROUP, 195)], true).expect("the log is synced");
    store.write(&[large(GROUP, 201..=400)], true).expect("the store is well");
    drop(store);
    assert_eq!(whole(&small(&dir), GROUP), large(GROUP, 196..=400).entries);
}

#[test]
fn the_settings_of_a_group_outlive_the_file_that_they_were_written_to() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    let settings = |store: &Store| store.load(GROUP, u64::MAX).expect("loads").expect("is there").settings;
    fill(&store, 1..=10, 10, true);
    assert_eq!(settings(&store), None);
    for text in ["old", "new"] {
        store.write(&[LogBatch { settings: Some(text.into()), ..LogBatch::new(GROUP) }], true).expect("writes");
    }
    fill(&store, 11..=200, 10, true);
    store.write(&[compacted(GROUP, 195)], true).expect("compacts");
    drop(store);
    assert_eq!(settings(&small(&dir)), Some("new".into()));
}

/// Loads the group's entries from a recovered journal.
fn entries_in(journal: Journal) -> Result<Vec<LogEntry>, StorageError> {
    let journal = std::sync::Mutex::new(journal);
    Ok(load::load(|| Ok(journal.lock().expect("no panic")), GROUP, 0)?.expect("is there").entries)
}

#[test]
fn what_comes_while_a_sync_is_under_way_waits_for_the_next_one() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    let mut expected = Vec::new();
    for first in (1..=2000).step_by(100) {
        let mut unsynced = store.shared.log().expect("is well").unsynced();
        // During the sync, several files are started and others become empty.
        fill(&store, first..=first + 99, 20, false);
        store.write(&[compacted(GROUP, first + 70)], false).expect("compacts");
        unsynced.sync().expect("syncs");
        drop(store.shared.log().expect("is well").note_synced(unsynced));
        expected = large(GROUP, first + 71..=first + 99).entries;
        assert_eq!(whole(&store, GROUP), expected);
        let left = tempfile::tempdir().expect("scratch directory");
        let folder = left.path().join("raft");
        copy(&files(&dir).0, &folder);
        let journal = Journal::open(&folder, false, FILE_BYTES).expect("a death leaves all of it");
        assert_eq!(entries_in(journal).expect("reads"), expected);
    }
    drop(store);
    assert_eq!(whole(&small(&dir), GROUP), expected);
}

#[test]
fn an_idle_group_keeps_no_file_whatever_others_write() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let mut store = small(&dir);
    store.write(&[appended(OTHER, 1..=50, 1)], false).expect("writes");
    for first in (1..=2000).step_by(20) {
        store.write(&[large(GROUP, first..=first + 19)], false).expect("writes");
        store.write(&[compacted(GROUP, first + 10)], true).expect("compacts");
        if first % 500 == 1 {
            drop(store);
            store = small(&dir);
        }
        let used = files(&dir).0.len();
        assert!(used <= 4, "{used} files for 10 entries and 50 small ones");
    }
    assert_eq!(whole(&store, OTHER), appended(OTHER, 1..=50, 1).entries);
    assert_eq!(whole(&store, GROUP), large(GROUP, 1992..=2000).entries);
}

#[test]
fn a_flipped_byte_loses_a_suffix_or_is_told_and_is_never_served() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    fill(&store, 1..=80, 4, true);
    let expected = whole(&store, GROUP);
    let (paths, _) = files(&dir);
    assert!(paths.len() > 2, "{paths:?}");
    // While the store is open, corruption must never shorten the log silently.
    for path in &paths {
        let good = fs::read(path).expect("reads");
        for place in (0..good.len()).step_by(good.len() / 16) {
            let mut bad = good.clone();
            bad[place] ^= 0x10;
            fs::write(path, &bad).expect("writes");
            match store.load(GROUP, 0) {
                Ok(log) => assert_eq!(log.expect("is there").entries, expected),
                Err(error) => assert!(matches!(error, StorageError::Damaged { .. }), "{error}"),
            }
        }
        fs::write(path, good).expect("writes");
    }
    drop(store);
    let scratch = tempfile::tempdir().expect("scratch directory");
    let mut shorter = 0;
    let mut told = 0;
    for path in &paths {
        let good = fs::read(path).expect("reads");
        for place in (0..good.len()).step_by(good.len() / 6) {
            let folder = scratch.path().join("raft");
            let _ = fs::remove_dir_all(&folder);
            copy(&paths, &folder);
            let mut bad = good.clone();
            bad[place] ^= 0x10;
            fs::write(folder.join(path.file_name().expect("named")), bad).expect("writes");
            let journal = match Journal::open(&folder, false, FILE_BYTES) {
                Ok(journal) => journal,
                Err(error) => {
                    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
                    told += 1;
                    continue;
                }
            };
            if journal.group(&GROUP).is_none() {
                shorter += 1;
                continue;
            }
            match entries_in(journal) {
                Ok(entries) => {
                    assert_eq!(entries, expected[..entries.len()]);
                    shorter += u32::from(entries.len() < expected.len());
                }
                Err(error) => {
                    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
                    told += 1;
                }
            }
        }
    }
    assert!(shorter > 0 && told > 0, "{shorter} {told}");
}

#[test]
fn a_file_that_was_begun_behind_lost_entries_is_passed_over() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    fill(&store, 1..=10, 10, true);
    fill(&store, 11..=120, 10, false);
    let (paths, _) = files(&dir);
    let left = tempfile::tempdir().expect("scratch directory");
    let folder = left.path().join("raft");
    copy(&paths, &folder);
    // Before the power loss, the kernel wrote all of the last file, but not the end of the previous one.
    let before = folder.join(paths[paths.len() - 2].file_name().expect("named"));
    let mut bytes = fs::read(&before).expect("reads");
    let end = bytes.len();
    bytes[end - 20_000..].fill(0);
    fs::write(before, bytes).expect("writes");
    let journal = Journal::open(&folder, false, FILE_BYTES).expect("a loss of power is no damage");
    let entries = entries_in(journal).expect("all that is left is whole");
    assert!((11..120).contains(&entries.len()), "{}", entries.len());
    assert_eq!(entries, whole(&store, GROUP)[..entries.len()]);
}

#[test]
fn a_missing_file_is_damage_not_an_end() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = small(&dir);
    fill(&store, 1..=200, 10, true);
    fs::remove_file(&files(&dir).0[1]).expect("deletes");
    drop(store);
    let store = small(&dir);
    let error = store.load(GROUP, u64::MAX).expect_err("entries in the middle are gone");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    drop(store);
    fs::remove_dir_all(dir.path().join("data/rocksdb/raft")).expect("deletes");
    let options = Options { log_file_bytes: FILE_BYTES, ..Options::default() };
    let (store, opened) = Store::open(dir.path().join("data"), options).expect("opens");
    assert!(matches!(opened, crate::Opened::Quarantined { .. }), "{opened:?}");
    assert_eq!(store.groups().expect("reads"), []);
}

#[test]
fn what_a_file_held_in_an_earlier_life_is_not_taken_for_the_log() {
    let place = Place { file: 7, offset: 4096 };
    let mut bytes = Vec::new();
    Record::begin(&mut bytes);
    let batch = appended(GROUP, 1..=3, 1);
    let blocks = block::put(&mut bytes, place, &GROUP, &batch.entries);
    let record =
        Record { changes: vec![Change::of(&batch, blocks.clone())], synced: Place::default(), is_checkpoint: false };
    record.end(&mut bytes, place);
    let file = [vec![0; 4096], bytes.clone()].concat();
    let read = |file, offset, bytes: &[u8]| {
        Record::read(file, offset, bytes).filter(|(record, _)| record.is_intact(file, bytes))
    };
    assert_eq!(read(7, 4096, &file), Some((record, file.len())));
    assert_eq!(read(8, 4096, &file), None, "the file had another number");
    assert_eq!(read(7, 0, &bytes), None, "it lay elsewhere");
    assert!(blocks[0].is_intact(&GROUP, &file[4096 + 20..][..blocks[0].bytes as usize]));
    assert!(!blocks[0].is_intact(&OTHER, &file[4096 + 20..][..blocks[0].bytes as usize]));
    // Corrupting or truncating any byte, including the last, invalidates the record.
    for place in 4096..file.len() {
        let mut bad = file.clone();
        bad[place] ^= 1;
        assert_eq!(read(7, 4096, &bad), None, "{place}");
        assert_eq!(read(7, 4096, &file[..place]), None, "{place}");
    }
}

#[test]
fn a_block_whose_checksum_is_right_and_whose_counts_are_not_is_damage() {
    let place = Place { file: 1, offset: 0 };
    let mut bytes = Vec::new();
    let entries = appended(GROUP, 1..=2, 1).entries;
    let block = block::put(&mut bytes, place, &GROUP, &entries)[0];
    assert_eq!(block.entries(&GROUP, &bytes).expect("is sound").len(), 2);
    let sealed = |count: u32, body: &[u8]| {
        let mut bytes = [&[0; 4][..], &count.to_be_bytes(), body].concat();
        let mut key = [&GROUP[..], &block.first().to_be_bytes()].concat();
        key.extend([block.file, block.offset].iter().flat_map(|number| number.to_be_bytes()));
        record::seal_in_place(&key, &mut bytes);
        bytes
    };
    let body = &bytes[8..];
    assert_eq!(sealed(2, body), bytes);
    let cases = [
        ("more entries than bytes", sealed(u32::MAX, body)),
        ("bytes behind the last entry", sealed(1, body)),
        ("data that ends behind the block", sealed(2, &body[..body.len() - 1])),
        ("none", sealed(0, &[])),
        ("nothing", Vec::new()),
    ];
    for (what, bytes) in cases {
        let error = block.entries(&GROUP, &bytes).map(|entries| entries.len()).expect_err(what);
        assert!(matches!(error, StorageError::Damaged { .. }), "{what}: {error}");
    }
}

#[test]
fn many_groups_with_small_writes_take_few_blocks_and_short_files() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let mut store = small(&dir);
    let groups: Vec<GroupUuid> = (0..40_u8).map(|number| [number; 16]).collect();
    let appended = |group, index| appended(group, index..=index, 1);
    for index in 1..=400 {
        let together: Vec<_> = groups.iter().map(|group| appended(*group, index)).collect();
        store.write(&together, false).expect("writes");
        if index % 150 == 0 {
            drop(store);
            store = small(&dir);
        }
    }
    {
        let log = store.shared.log().expect("is well");
        let blocks: usize = groups.iter().map(|group| log.group(group).expect("is there").blocks.len()).sum();
        assert!(blocks < 40 * 100, "{blocks} blocks for 16,000 entries");
    }
    let longest = files(&dir).0.iter().map(|path| fs::metadata(path).expect("looks").len()).max();
    assert!(longest < Some(4 * FILE_BYTES), "{longest:?}");
    drop(store);
    let store = small(&dir);
    for group in groups {
        let expected: Vec<_> = (1..=400).flat_map(|index| appended(group, index).entries).collect();
        assert_eq!(whole(&store, group), expected);
    }
}
