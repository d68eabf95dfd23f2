use bequest_recovery::entry::{EntryHash, Position};
use bequest_storage::Options;
use bytes::Bytes;

use super::*;
use crate::driver::inbox::tests::{Waiting, inbox};
use crate::replica::{Birth, GroupNumber, Input};

#[cfg(feature = "node")]
mod power;

const LIMIT: Duration = Duration::from_secs(20);

fn start(dir: &std::path::Path) -> (Disk, Store, Waiting) {
    let (store, _) = Store::open(dir, Options::default()).expect("opens");
    let (inbox, inputs) = inbox();
    (Disk::start(store.clone(), 1, DiskSync::Background, inbox).expect("threads"), store, inputs)
}

fn persist(number: u64, first: u64, entries: u64) -> Box<Persist> {
    let entry = |index| Entry { index, term: 1, kind: 0, data: vec![7; 300_000].into(), context: Bytes::new() };
    let entries = (first..first + entries).map(|index| (entry(index), EntryHash([1; 16]))).collect();
    Box::new(Persist { number, entries, ..Persist::default() })
}

fn birth(uuid: u8) -> Option<Birth> {
    Some(Birth { name: format!("g{uuid}"), uuid: Uuid([uuid; 16]), genesis_czxid: 5 })
}

#[test]
fn many_effects_of_many_groups_are_written_and_answered() {
    let dir = tempfile::tempdir().expect("a directory");
    let (disk, store, inputs) = start(dir.path());
    let groups = [GroupNumber(1), GroupNumber(2)];
    for (uuid, group) in (1..).zip(groups) {
        let first = Persist { birth: birth(uuid), ..*persist(1, 1, 1) };
        disk.jobs.send(DiskJob::Persist(group, Box::new(first))).expect("runs");
        for number in 2..=20 {
            disk.jobs.send(DiskJob::Persist(group, persist(number, number, 1))).expect("runs");
        }
    }
    let mut done = HashMap::new();
    while groups.iter().any(|group| done.get(group) != Some(&20)) {
        match inputs.recv_timeout(LIMIT).expect("an answer") {
            Delivery::Core(Input::Disk(group, DiskEvent::Persisted(number))) => {
                assert!(done.insert(group, number).is_none_or(|before| before < number), "numbers ascend");
            }
            _ => panic!("nothing else was asked for"),
        }
    }
    disk.jobs.send(DiskJob::Fetch { group: groups[1], low: 3, high: 20 }).expect("runs");
    match inputs.recv_timeout(LIMIT).expect("an answer") {
        Delivery::Core(Input::Disk(group, DiskEvent::Fetched(entries))) => {
            let indexes: Vec<u64> = entries.iter().map(|entry| entry.index).collect();
            assert_eq!((group, indexes), (groups[1], vec![3, 4, 5]), "as many as fit in a MiB");
        }
        _ => panic!("a fetch is answered"),
    }
    drop(disk);
    for uuid in [1, 2] {
        let log = store.load([uuid; 16], u64::MAX).expect("readable").expect("there");
        assert_eq!((log.meta.name, log.slots.len()), (format!("g{uuid}"), 20));
    }
}

#[test]
fn a_disk_failure_stops_the_node_even_without_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_disk, store, inputs) = start(dir.path());
    store.condemn("a block cannot be read");
    match inputs.recv_timeout(LIMIT).expect("it is told") {
        Delivery::Fatal(NodeError::Disk { message }) => {
            assert!(message.contains("a block cannot be read"), "{message}");
        }
        _ => panic!("nothing was asked for"),
    }
}

#[test]
fn a_large_write_is_split_into_parts_that_are_each_crash_consistent() {
    let dir = tempfile::tempdir().expect("a directory");
    let entries = 40;
    let position = Position { index: entries, term: 1, hash: EntryHash([1; 16]) };
    let whole = Persist {
        birth: birth(1),
        hard_state: Some((7, entries)),
        known: Some(replica::Known { term: 7, position }),
        ..*persist(3, 1, entries)
    };
    let parts = whole.clone().parts(BATCH_BYTES_MAX);
    assert!(parts.len() > 2, "{} parts", parts.len());
    let (disk, store, inputs) = start(dir.path());
    for (place, part) in (1..).zip(parts.clone()) {
        disk.jobs.send(DiskJob::Persist(GroupNumber(1), Box::new(part))).expect("runs");
        assert!(matches!(inputs.recv_timeout(LIMIT), Some(Delivery::Core(Input::Disk(_, DiskEvent::Persisted(3))))));
        let log = store.load([1; 16], u64::MAX).expect("readable").expect("there");
        let last = log.slots.len() as u64;
        assert_eq!((log.hard_state.term, log.hard_state.commit), (7, last), "after part {place}");
        assert_eq!(log.known.is_some(), place == parts.len(), "after part {place}");
        assert_eq!(last == entries, place == parts.len(), "after part {place}");
    }
    // Submitted whole, the write has the same result, and is acknowledged once.
    let whole = Persist { birth: birth(2), ..whole };
    disk.jobs.send(DiskJob::Persist(GroupNumber(2), Box::new(whole))).expect("runs");
    assert!(matches!(inputs.recv_timeout(LIMIT), Some(Delivery::Core(Input::Disk(_, DiskEvent::Persisted(3))))));
    let [one, two] = [1, 2].map(|uuid| store.load([uuid; 16], 0).expect("readable").expect("there"));
    assert_eq!((one.entries, one.hard_state, one.known), (two.entries, two.hard_state, two.known));
    drop(disk);
    assert!(inputs.recv_timeout(Duration::ZERO).is_none(), "nothing else is said");
}

#[test]
fn the_known_zookeeper_position_survives_a_reload() {
    let dir = tempfile::tempdir().expect("a directory");
    let (disk, store, _inputs) = start(dir.path());
    let position = Position { index: 1, term: 1, hash: EntryHash([1; 16]) };
    let known = Some(replica::Known { term: 9, position });
    let first = Persist { birth: birth(1), known, hard_state: Some((9, 1)), ..*persist(1, 1, 1) };
    disk.jobs.send(DiskJob::Persist(GroupNumber(1), Box::new(first))).expect("runs");
    drop(disk);
    let log = store.load([1; 16], u64::MAX).expect("readable").expect("there");
    assert_eq!(log.known, Some(Known { term: 9, index: 1, entry_term: 1, hash: [1; 16] }));
    assert_eq!(log.hard_state, HardState { term: 9, commit: 1 });
}

#[test]
fn a_write_that_fails_ends_the_node_and_is_not_tried_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let (disk, store, inputs) = start(dir.path());
    let first = Persist { birth: birth(1), ..*persist(1, 1, 1) };
    disk.jobs.send(DiskJob::Persist(GroupNumber(1), Box::new(first))).expect("runs");
    assert!(matches!(inputs.recv_timeout(LIMIT), Some(Delivery::Core(Input::Disk(_, DiskEvent::Persisted(1))))));
    store.condemn("the test says so");
    disk.jobs.send(DiskJob::Persist(GroupNumber(1), persist(2, 2, 1))).expect("queued");
    // The error comes from the writer, or from the sync thread if that noticed first.
    match inputs.recv_timeout(LIMIT).expect("an end") {
        Delivery::Fatal(NodeError::Disk { message }) => assert!(message.contains("the test says so"), "{message}"),
        Delivery::Core(Input::Disk(_, DiskEvent::Persisted(number))) => {
            panic!("acknowledged {number} after the disk failed")
        }
        _ => panic!("nothing else was asked for"),
    }
}
