//! The stored formats. Every later release must read these fixtures, and must give the log the same effect.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest_etcd::proto::alarm_request::AlarmAction;
use bequest_etcd::proto::{AlarmRequest, AlarmType};
use bequest_etcd::store::{Command, Fault, Store};
use bytes::Bytes;
use prost::Message;

use super::replica::{Replica, grant, put, put_leased, random_command};
use super::requests::Requests;

/// Makes the log compact automatically.
const LIMIT: u64 = 40_000;

/// A log, and the snapshot of the state after it.
#[derive(Clone, PartialEq, Message)]
struct Fixture {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<Entry>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    chunks: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(uint64, tag = "1")]
    now_milliseconds: u64,
    #[prost(bytes = "bytes", tag = "2")]
    command: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    answer: Bytes,
}

impl Entry {
    fn apply(&self, replica: &mut Replica) -> Bytes {
        replica.index += 1;
        replica.store.advance_time(replica.index, Duration::from_millis(self.now_milliseconds)).expect("it works");
        let answer = replica.store.try_apply(replica.index, &self.command).expect("a known command");
        replica.store.commit(replica.index, &[("library".into(), Some("row".into()))]).expect("it works");
        answer
    }
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

fn fixture() -> Fixture {
    Fixture::decode(&fs::read(path("store-log-1.bin")).expect("the fixture")[..]).expect("the fixture")
}

fn tar(mode: &str, dir: &Path) {
    let mut tar = std::process::Command::new("tar");
    tar.args(["--exclude=LOG*", "--owner=0", "--group=0", mode]).arg(path("store-directory-1.tar.gz"));
    assert!(tar.arg(".").current_dir(dir).status().expect("tar runs").success(), "tar {mode}");
}

#[test]
fn a_log_of_format_1_gives_the_same_answers_and_state() {
    let (fixture, mut replica) = (fixture(), Replica::new(LIMIT));
    for entry in &fixture.entries {
        assert_eq!(entry.apply(&mut replica), entry.answer, "index={}", replica.index);
    }
    assert_eq!(replica.chunks(), fixture.chunks);
    let kinds: std::collections::BTreeSet<_> = fixture.entries.iter().map(|entry| entry.command[1]).collect();
    assert_eq!(kinds.len(), 8, "the log has every kind of command");
}

#[test]
fn the_database_of_a_newer_rocksdb_is_neither_opened_nor_moved_aside() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name| dir.path().join("1").join(name);
    tar("-xzf", dir.path());
    fs::write(file("OPTIONS-000009"), "rocksdb_version=100.2.0").expect("a file");
    fs::write(file("000008.sst"), "a future format").expect("a file");
    let fault = Store::open(dir.path(), LIMIT).err();
    assert!(matches!(&fault, Some(Fault::Unsupported(what)) if what.contains("RocksDB 100.2")), "{fault:?}");
    assert!(file("000008.sst").exists() && !file("LOG").exists());
}

#[test]
fn a_snapshot_and_a_directory_of_format_1_hold_the_state_of_that_log() {
    let (fixture, mut replayed, mut restored) = (fixture(), Replica::new(LIMIT), Replica::new(LIMIT));
    fixture.entries.iter().for_each(|entry| drop(entry.apply(&mut replayed)));
    restored.restore(&fixture.chunks, replayed.index).expect("a valid snapshot");
    let dir = tempfile::tempdir().expect("a directory");
    tar("-xzf", dir.path());
    // An older RocksDB can read this fixture, but is refused while the file names a newer one.
    if bequest_storage::unstable::newer_rocksdb(&dir.path().join("1")).is_some() {
        fs::remove_file(dir.path().join("1/OPTIONS-000007")).expect("the file");
    }
    let opened = Replica::open(dir, LIMIT);
    assert_eq!(opened.store.recover(), replayed.store.recover());
    let compacted = replayed.compacted();
    for replica in [restored, opened] {
        assert_eq!(replica.keys_at(compacted), replayed.keys_at(compacted));
        assert_eq!(replica.events_from(compacted + 1), replayed.events_from(compacted + 1));
        assert_eq!(replica.reader.leases(), replayed.reader.leases());
        assert_eq!(replica.reader.alarms(), replayed.reader.alarms());
        assert_eq!(replica.chunks(), replayed.chunks());
    }
}

fn with_stale_leases() -> Replica {
    let mut replica = Replica::new(LIMIT);
    for command in [grant(1, 100), put_leased("data", 1), grant(2, 200), put_leased("lock/2", 2)] {
        replica.run(command);
    }
    replica.lose_writes(1);
    replica
}

#[test]
fn a_snapshot_of_format_2_holds_stale_leases() {
    let bytes = fs::read(path("store-snapshot-2.bin")).expect("the fixture");
    let chunks = Fixture::decode(&bytes[..]).expect("a fixture").chunks;
    assert_eq!(with_stale_leases().chunks(), chunks);
    let mut restored = Replica::new(LIMIT);
    restored.restore(&chunks, 1 << 52).expect("a valid snapshot");
    assert_eq!(restored.chunks(), chunks);
    assert!(chunks.iter().all(|chunk| chunk[0] == 2));
}

#[test]
#[ignore = "writes the fixture, unless it exists"]
fn write_fixture_of_format_2() {
    if !path("store-snapshot-2.bin").exists() {
        let fixture = Fixture { entries: Vec::new(), chunks: with_stale_leases().chunks() };
        fs::write(path("store-snapshot-2.bin"), fixture.encode_to_vec()).expect("written");
    }
}

#[test]
#[ignore = "writes the fixtures, unless they exist"]
fn write_fixture() {
    if path("store-log-1.bin").exists() {
        return;
    }
    let (mut replica, mut requests, mut entries) = (Replica::new(LIMIT), Requests::new(1, 2), Vec::new());
    let pool = |name: &str| format!("/bequest/placement/pool/{name}");
    let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::Nospace as i32);
    let mut last = vec![put("large", vec![1; 6_000]), put("large", ""), put("a", "1"), put("a", "2")];
    last.extend([grant(0, 60), grant(10, 60), grant(11, 60), put_leased(&pool("workers/a"), 10)]);
    last.extend([put(&pool("tasks/x"), ""), put(&pool("tasks/y"), ""), put_leased(&pool("workers/b"), 11)]);
    last.push(Command::Alarm(AlarmRequest { action, member_id: 1, alarm }));
    for step in 0..300 + last.len() {
        let command = if step < 300 { random_command(&mut requests) } else { last[step - 300].clone() };
        let command = command.encode().expect("valid");
        let entry = Entry { now_milliseconds: step as u64 * 100, command, answer: Bytes::new() };
        entries.push(Entry { answer: entry.apply(&mut replica), ..entry });
        requests.revision = replica.reader.revision();
    }
    fs::write(path("store-log-1.bin"), Fixture { entries, chunks: replica.chunks() }.encode_to_vec()).expect("written");
    tar("-czf", replica.close().path());
}
