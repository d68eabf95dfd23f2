//! Which backups may replace which.

use std::io::{self, Cursor, Read, Seek, SeekFrom};

use bequest_recovery::backup::{Conflict, EtcdSource, FileWriter, Metadata, Outline, Outlined};
use bequest_recovery::entry::Entry;
use bequest_recovery::epoch::first_index;
use bequest_recovery::genesis::DEFAULT_LIMITS;
use bequest_recovery::kind::GroupKind;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const IMPORT_FIXTURE: &[u8] = include_bytes!("../../golden/backup-1-import.bin");

fn group(uuid: u8) -> Metadata {
    Metadata {
        name: "kv".into(),
        uuid: vec![uuid; 16].into(),
        api: Some("etcd".into()),
        members: vec![1, 2],
        limits: DEFAULT_LIMITS,
        initial_limits: DEFAULT_LIMITS,
        ..Metadata::default()
    }
}

fn finish(mut writer: FileWriter<Vec<u8>>, base: u64, metadata: &Metadata) -> Vec<u8> {
    if base > 0 {
        writer.chunk(b"state").expect("memory");
    }
    writer.finish(metadata).expect("memory")
}

/// A backup of `log`, with a snapshot in place of its first `base` entries.
fn of_log(log: &[Entry], base: usize) -> Vec<u8> {
    let mut writer = FileWriter::new(Vec::new(), base as u64).expect("memory");
    for entry in &log[base..] {
        writer.entry(entry.clone()).expect("memory");
    }
    finish(writer, base as u64, &Metadata { last_term: log.last().map_or(0, |last| last.term), ..group(1) })
}

fn of_state(metadata: &Metadata, epoch: u64, offset: u64) -> Vec<u8> {
    let base = first_index(epoch) + offset;
    finish(FileWriter::new(Vec::new(), base).expect("memory"), base, metadata)
}

fn import(cluster: u64, revision: i64) -> Vec<u8> {
    let writer = FileWriter::new(Vec::new(), 1).expect("memory").imported(EtcdSource { cluster, revision });
    finish(writer, 1, &group(revision as u8))
}

/// A log with one entry for each term and command.
fn log(entries: &[(u64, &'static str)]) -> Vec<Entry> {
    let entry = |(index, &(term, data)): (u64, &(u64, &'static str))| Entry {
        index,
        term,
        data: data.into(),
        ..Entry::default()
    };
    (1..).zip(entries).map(entry).collect()
}

fn conflict(old: &[u8], new: &[u8]) -> Option<Conflict> {
    let read = |file| Outlined::read(Cursor::new(file)).expect("a backup");
    read(new).conflict_with(&mut read(old)).expect("intact entries")
}

#[test]
fn backups_of_one_history_replace_exactly_those_that_are_not_later() {
    let random = &mut StdRng::seed_from_u64(1);
    let mut history = Vec::new();
    let mut term = 1;
    for index in 1..=24 {
        term += random.random_range(0..2);
        // Some entries begin a new frame.
        let data = Bytes::from(vec![random.random(); if index % 8 == 0 { 300_000 } else { 3 }]);
        history.push(Entry { index, term, data, ..Entry::default() });
    }
    for _ in 0..300 {
        let [(old_end, old), (new_end, new)] = [(); 2].map(|()| {
            let end = random.random_range(0..=history.len());
            (end, of_log(&history[..end], random.random_range(0..=end)))
        });
        assert_eq!(conflict(&old, &new), (new_end < old_end).then_some(Conflict::Later), "{old_end} {new_end}");
    }
}

#[test]
fn a_history_that_went_on_after_a_rollback_is_refused_despite_its_higher_index() {
    let old = log(&[(1, "a"), (2, "lost"), (2, "same")]);
    for (new, old_base, new_base, index) in [
        (log(&[(1, "a"), (2, "other"), (2, "same"), (2, "b")]), 0, 1, 2),
        // Only the terms can be compared.
        (log(&[(1, "a"), (3, "b"), (3, "c"), (3, "d")]), 3, 0, 3),
        (log(&[(1, "a"), (3, "b"), (3, "c")]), 0, 3, 3),
        (log(&[(1, "a"), (1, "b"), (1, "c"), (1, "d"), (1, "e"), (3, "f")]), 0, 4, 5),
        (log(&[(1, "a"), (1, "b"), (1, "c"), (1, "d")]), 0, 4, 4),
    ] {
        assert_eq!(conflict(&of_log(&old, old_base), &of_log(&new, new_base)), Some(Conflict::Forked { index }));
    }
}

#[test]
fn another_uuid_needs_the_same_name_and_state_machine_and_a_higher_epoch() {
    let old = of_state(&group(1).with_kind(Some(GroupKind::KeyValue)), 2, 100);
    for (new, epoch, expected) in [
        (group(2), 3, None),
        (group(2), 9, None),
        (group(2), 2, Some(Conflict::OtherGroup)),
        (group(2), 1, Some(Conflict::Later)),
        (Metadata { name: "copy".into(), ..group(2) }, 3, Some(Conflict::OtherGroup)),
        (Metadata { api: None, ..group(2) }, 3, Some(Conflict::OtherGroup)),
        (group(2).with_kind(Some(GroupKind::Application)), 3, Some(Conflict::OtherGroup)),
    ] {
        for offset in [2, 200] {
            assert_eq!(conflict(&old, &of_state(&new, epoch, offset)), expected, "{new:?} epoch={epoch}");
        }
    }
}

#[test]
fn a_higher_epoch_needs_the_same_origin_if_both_files_know_theirs() {
    let from = |origin: u8, group| Metadata { origin_uuid: vec![origin; 16].into(), ..group };
    for (old, new, expected) in [
        (from(9, group(1)), from(9, group(2)), None),
        (from(9, group(1)), from(1, group(2)), None),
        (from(9, group(1)), from(8, group(2)), Some(Conflict::OtherGroup)),
        (from(9, group(1)), group(2), None),
        (group(1), from(8, group(2)), None),
    ] {
        assert_eq!(conflict(&of_state(&old, 2, 100), &of_state(&new, 3, 2)), expected, "{old:?} {new:?}");
    }
}

#[test]
fn imports_are_ordered_by_the_revision_of_their_cluster() {
    for (old, new, expected) in [
        (import(7, 10), import(7, 10), None),
        (import(7, 10), import(7, 11), None),
        (import(7, 10), import(7, 9), Some(Conflict::Later)),
        (import(7, 10), import(8, 11), Some(Conflict::OtherGroup)),
        (import(7, 10), of_state(&group(1), 1, 5), None),
        (import(7, 10), of_state(&group(1), 0, 5), Some(Conflict::OtherGroup)),
        (of_state(&group(1), 1, 5), import(7, 10), Some(Conflict::Later)),
        (of_state(&group(10), 0, 5), import(7, 10), Some(Conflict::Incomparable)),
        // Release 0.1.8 wrote its imports like this.
        (of_state(&group(1), 0, 1), import(7, 10), None),
    ] {
        assert_eq!(conflict(&old, &new), expected);
    }
}

#[test]
fn the_source_of_a_stored_import_opens() {
    let outline = Outline::read(Cursor::new(IMPORT_FIXTURE)).expect("a backup");
    assert_eq!(outline.etcd, Some(EtcdSource { cluster: 7, revision: 10 }));
    assert_eq!(bequest_recovery::backup::verify(IMPORT_FIXTURE).expect("intact").metadata, outline.metadata);
}

#[test]
#[ignore = "rewrites a committed file"]
fn write_fixture() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-1-import.bin");
    std::fs::write(path, import(7, 10)).expect("a writable checkout");
}

#[test]
fn a_file_of_another_length_has_no_outline_and_no_changed_byte_causes_a_panic() {
    let file = of_log(&log(&[(1, "a"), (1, "b"), (2, "c")]), 1);
    assert!(Outline::read(Cursor::new(file.repeat(2))).expect_err("two").to_string().contains("after the end"));
    let random = &mut StdRng::seed_from_u64(1);
    for at in 0..file.len() {
        assert!(Outline::read(Cursor::new(&file[..at])).expect_err("a prefix").to_string().contains("truncated"));
        for _ in 0..20 {
            let mut changed = file.clone();
            changed[at] = random.random();
            let mut new = Outlined::read(Cursor::new(&file)).expect("a backup");
            let compared = Outlined::read(Cursor::new(&changed)).and_then(|mut old| new.conflict_with(&mut old));
            assert!(changed != file || matches!(compared, Ok(None)));
        }
    }
}

/// Counts the bytes that are read.
struct Counted<'a>(Cursor<&'a [u8]>, &'a mut usize);

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| *self.1 += count)
    }
}

impl Seek for Counted<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

#[test]
fn a_comparison_reads_no_snapshot() {
    let mut writer = FileWriter::new(Vec::new(), 1).expect("memory");
    writer.entry(Entry { index: 2, term: 1, ..Entry::default() }).expect("memory");
    for _ in 0..20 {
        writer.chunk(&vec![0; 100_000]).expect("memory");
    }
    let file = writer.finish(&Metadata { last_term: 1, ..group(1) }).expect("memory");
    let mut counts = [0; 2];
    let [mut old, mut new] =
        counts.each_mut().map(|count| Outlined::read(Counted(Cursor::new(&file), count)).expect("a backup"));
    assert_eq!(new.conflict_with(&mut old).expect("intact entries"), None);
    assert!(counts.iter().all(|count| *count < 1000), "{counts:?}");
}
