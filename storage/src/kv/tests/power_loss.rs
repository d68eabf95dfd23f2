//! A power loss that drops the unsynced end of one RocksDB WAL file and keeps the next file.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::kv::database::META;

/// Returns how many writes to its WAL RocksDB has made without a sync.
fn unsynced_writes(store: &Store) -> usize {
    let rocks = store.shared.database.rocks().expect("is open");
    let stats = rocks.property_value(properties::DBSTATS).expect("reads").expect("exists");
    let line = stats.lines().find_map(|line| line.strip_prefix("Cumulative WAL: ")).expect("has WAL statistics");
    let words: Vec<_> = line.split(' ').collect();
    let [writes, "writes,", syncs, "syncs,", ..] = words[..] else { panic!("unexpected statistics: {line}") };
    writes.parse::<usize>().expect("a count") - syncs.parse::<usize>().expect("a count")
}

fn newest_wal(store: &Store) -> PathBuf {
    let files = fs::read_dir(store.shared.database.rocks().expect("is open").path()).expect("lists");
    let paths = files.map(|file| file.expect("lists").path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().expect("has a WAL")
}

/// Drops the last `count` records of a small WAL file. A record's header is a checksum (4), length (2) and type (1).
fn drop_last_records(wal: &Path, count: usize) {
    let bytes = fs::read(wal).expect("reads");
    let next = |at: &usize| {
        let header = bytes.get(*at..at + 7)?;
        Some(at + 7 + usize::from(u16::from_le_bytes([header[4], header[5]])))
    };
    let ends: Vec<_> = std::iter::successors(Some(0), next).collect();
    assert_eq!(ends.last(), Some(&bytes.len()), "unexpected WAL format");
    fs::write(wal, &bytes[..ends[ends.len() - 1 - count]]).expect("writes");
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir(to).expect("creates");
    for entry in fs::read_dir(from).expect("lists") {
        let entry = entry.expect("lists");
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_tree(&from, &to);
        } else if let Err(error) = fs::copy(from, to) {
            // RocksDB deletes obsolete files in the background.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
        }
    }
}

#[test]
fn a_power_loss_does_not_resurrect_the_keys_of_a_forgotten_group() {
    let (dir, store, mut machine) = scratch();
    let database = &store.shared.database;
    let image = dir.path().join("after-power-loss");
    let in_image = |path: &Path| image.join(path.strip_prefix(store.path()).expect("is in the store"));
    put(&mut machine, "forgotten", b"value");
    machine.commit(1, &[]).expect("commits");
    database.flush_states().expect("flushes");
    drop(machine);

    let unsynced_before = unsynced_writes(&store);
    store.forget(GROUP).expect("forgets");
    copy_tree(store.path(), &image);
    let first_wal = newest_wal(&store);
    drop_last_records(&in_image(&first_wal), unsynced_writes(&store) - unsynced_before);

    // A flush starts the next WAL file. The image receives only that file, as if the power failed during the flush.
    database.rocks().expect("is open").flush_cf(&database.family(META).expect("exists")).expect("flushes");
    drop(open(&store));
    let second_wal = newest_wal(&store);
    assert_ne!(first_wal, second_wal);
    fs::copy(&second_wal, in_image(&second_wal)).expect("copies");

    let recovered = open_store(&image);
    let generation = read_generation(&recovered.shared.database, GROUP).expect("reads");
    assert!(generation.is_some(), "the re-created group survives");
    assert_eq!(all(&open(&recovered)), BTreeMap::new());
}
