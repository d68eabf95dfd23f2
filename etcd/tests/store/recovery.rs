//! Restarts, snapshots and damaged files.

use std::fs;
use std::path::{Path, PathBuf};

use bequest_etcd::store::{Fault, Store, StoreError};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::replica::{AMPLE, Replica, compact, everything, grant, put, put_leased, random_command};
use super::requests::Requests;

fn files_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory");
    let mut names: Vec<_> = entries.map(|entry| entry.expect("an entry").file_name().display().to_string()).collect();
    names.sort();
    names
}

fn data_file(dir: &Path) -> PathBuf {
    let name = files_in(&dir.join("1")).into_iter().find(|name| name.ends_with(".sst"));
    dir.join("1").join(name.expect("a data file"))
}

/// Flips a bit in the first block of rows, in place.
fn damage(file: &Path) {
    let mut bytes = fs::read(file).expect("a file");
    bytes[10] ^= 1;
    fs::write(file, bytes).expect("a file");
}

#[test]
fn effects_and_rows_appear_together_at_the_commit() {
    let mut replica = Replica::new(AMPLE);
    replica.apply(&put("a", "")).expect("accepted");
    assert_eq!((replica.names().len(), replica.reader.revision()), (0, 1));
    replica.store.commit(4, &[("x".into(), Some("1".into())), ("".into(), Some("2".into()))]).expect("written");
    replica.store.commit(5, &[("x".into(), None)]).expect("written");
    replica.apply(&put("uncommitted", "")).expect("accepted");

    let (reader, revisions) = (replica.reader.clone(), replica.reader.subscribe());
    let replica = Replica::open(replica.close(), AMPLE);
    assert_eq!(replica.store.recover(), Ok((5, vec![("".into(), "2".into())])));
    assert_eq!(replica.names(), ["a"]);
    assert_eq!(reader.range(&everything(), usize::MAX), Err(StoreError::Stopped));
    assert!(revisions.has_changed().is_err(), "the channel closes with its store");
}

#[test]
fn an_unknown_command_stops_the_replica() {
    for command in [&[2, 1][..], &[1, 99], &[1, 1, 0xff], &[]] {
        let mut replica = Replica::new(AMPLE);
        let fault = replica.store.try_apply(9, &Bytes::from_static(command)).expect_err("it is not skipped");
        assert_eq!(fault.to_string(), "etcd store cannot read the command at log index 9; run a newer release");
        assert_eq!(replica.store.commit(9, &[]), Err(fault));
    }
}

#[test]
fn a_corrupt_database_is_moved_aside() {
    let breaks: [fn(&Path); 5] = [
        |dir| damage(&data_file(dir)),
        |dir| fs::remove_file(data_file(dir)).expect("a file"),
        |dir| fs::remove_file(dir.join("1/CURRENT")).expect("a file"),
        |dir| fs::remove_file(dir.join("GENERATION")).expect("a file"),
        |dir| fs::write(dir.join("GENERATION"), "?").expect("a file"),
    ];
    for break_files in breaks {
        let mut replica = Replica::new(AMPLE);
        replica.run(put("a", "value"));
        let dir = replica.close();
        break_files(dir.path());
        let mut replica = Replica::open(dir, AMPLE);
        assert_eq!((replica.index, replica.names().len()), (0, 0));
        assert_eq!(files_in(&replica.dir.path().join("corrupt")), ["1"]);
        replica.run(put("b", ""));
        assert_eq!(Replica::open(replica.close(), AMPLE).names(), ["b"]);
    }
}

#[test]
fn a_read_that_finds_corruption_stops_the_replica() {
    let mut replica = Replica::new(AMPLE);
    replica.run(put("a", "value"));
    let mut replica = Replica::open(replica.close(), AMPLE);
    damage(&data_file(replica.dir.path()));
    assert_eq!(replica.keys_at(0), Err(StoreError::Stopped));
    assert!(matches!(replica.store.commit(2, &[]), Err(Fault::Corrupt(_))));
    assert_eq!(Replica::open(replica.close(), AMPLE).index, 0);
}

#[test]
fn a_directory_in_use_or_of_a_newer_format_is_left_alone() {
    let replica = Replica::new(AMPLE);
    assert!(matches!(Store::open(replica.dir.path(), AMPLE), Err(Fault::InUse(_))));
    let dir = replica.close();
    fs::write(dir.path().join("GENERATION"), "2 1\n").expect("a file");
    assert!(matches!(Store::open(dir.path(), AMPLE), Err(Fault::Unsupported(what)) if what.contains("format 2")));
    assert_eq!(files_in(dir.path()), ["1", "GENERATION"]);
}

#[test]
fn a_restore_is_atomic_and_verifies_its_chunks() {
    let (mut source, mut target) = (Replica::new(AMPLE), Replica::new(AMPLE));
    for command in [put("large", vec![7; 3 << 19]), grant(1, 5), put_leased("leased", 1)] {
        source.run(command);
    }
    target.run(put("old", ""));
    target.store.commit(1, &[("old".into(), Some("row".into()))]).expect("written");
    target.reader.defragment().expect("the store works");
    let chunks = source.chunks();
    assert!(chunks.len() > 4 && chunks.iter().all(|chunk| chunk.len() <= 512 << 10));
    let edits: [fn(&mut Vec<Bytes>); 6] = [
        |chunks| drop(chunks.pop()),
        |chunks| drop(chunks.remove(1)),
        |chunks| chunks.insert(1, chunks[1].clone()),
        |chunks| chunks.swap(0, 1),
        |chunks| chunks.push(chunks[0].clone()),
        |chunks| chunks[2].truncate(1_000),
    ];
    for edit in edits {
        let mut edited = chunks.clone();
        edit(&mut edited);
        assert!(matches!(target.restore(&edited, 9), Err(Fault::Corrupt(_))));
        assert_eq!((target.names(), files_in(target.dir.path()).len()), (vec!["old".into()], 2));
    }

    let path = target.dir.path().to_owned();
    let mut restore = target.store.restore().expect("a new database");
    chunks.iter().for_each(|chunk| restore.write(chunk).expect("a valid chunk"));
    let interrupted = Replica::open(Replica::copy_of(&path), AMPLE);
    assert_eq!((interrupted.names(), files_in(interrupted.dir.path()).len()), (vec!["old".into()], 2));
    restore.finish(9, &[("new".into(), "row".into())]).expect("a whole snapshot");
    assert_eq!(files_in(&path).len(), 2, "the old database is removed");
    for replica in [Replica::open(target.crash(), AMPLE), target] {
        assert_eq!(replica.store.recover(), Ok((9, vec![("new".into(), "row".into())])));
        assert!(replica.keys_at(0) == source.keys_at(0) && replica.chunks() == chunks);
    }
}

#[test]
fn a_small_change_leaves_most_chunks_unchanged() {
    let mut replica = Replica::new(AMPLE);
    (0..2_000).for_each(|key| drop(replica.apply(&put(&key.to_string(), vec![1; 4_000]))));
    replica.commit();
    let before = replica.chunks();
    replica.run(put("500", "changed"));
    replica.run(compact(replica.reader.revision()));
    let new = replica.chunks().iter().filter(|chunk| !before.contains(chunk)).count();
    assert!((20..50).contains(&before.len()) && new <= 5, "{new} of {} chunks are new", before.len());
}

#[test]
fn mutated_snapshots_and_commands_never_panic() {
    let (mut source, mut requests, mut rng) = (Replica::new(AMPLE), Requests::new(0, 2), StdRng::seed_from_u64(0));
    (0..30).for_each(|_| drop(source.try_run(random_command(&mut requests))));
    let (rows, mut accepted) = (source.chunks().remove(0), 0);
    let mut mutate = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        let at = rng.random_range(0..bytes.len());
        bytes[at] = [0, 1, 0x7f, 0xff, rng.random()][rng.random_range(0..5)];
        bytes
    };
    let seal = |content: &[u8]| Bytes::from([content, &crc32c::crc32c(content).to_be_bytes()].concat());
    for _ in 0..40 {
        let rows = seal(&mutate(&rows[..rows.len() - 4]));
        let end = seal(&[&[1, 2], &crc32c::crc32c(&rows[rows.len() - 4..]).to_be_bytes()[..]].concat());
        if source.restore(&[rows, end], 1).is_ok() {
            accepted += 1;
            for index in 2..50 {
                let command = mutate(&random_command(&mut requests).encode().expect("valid"));
                if source.store.try_apply(index, &command.into()).is_err() {
                    break;
                }
                source.store.commit(index, &[]).expect("written");
                source.keys_at(0).expect("what was accepted is readable");
            }
        }
    }
    assert!((1..40).contains(&accepted), "accepted={accepted}");
}

#[test]
#[ignore = "waits for a minute"]
#[expect(clippy::disallowed_methods, reason = "the flush interval is real time")]
fn a_quiet_store_becomes_durable_by_itself() {
    let mut replica = Replica::new(AMPLE);
    replica.run(put("a", ""));
    let flushed = (0..120).any(|_| {
        std::thread::sleep(std::time::Duration::from_secs(5));
        replica.commit();
        Replica::open(replica.crash(), AMPLE).names() == ["a"]
    });
    assert!(flushed);
}

#[test]
fn a_start_deletes_an_unfinished_generation_but_not_an_operators_dated_copy() {
    let dir = Replica::new(AMPLE).close();
    for name in ["2", "20261231"] {
        fs::create_dir(dir.path().join(name)).expect("writable");
    }
    let dir = Replica::open(dir, AMPLE).close();
    assert_eq!(files_in(dir.path()), ["1", "20261231", "GENERATION"]);
}
