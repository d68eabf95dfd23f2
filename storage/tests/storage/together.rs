//! Logs are written while states begin: RocksDB then puts both into memory at the same time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bequest_storage::{
    Base, GroupMeta, HardState, KvMachine, KvOptions, LogBatch, LogEntry, Options, StorageError, Store,
};
use bytes::Bytes;

/// States that begin meanwhile.
const STATES: u32 = 20_000;

fn group(number: u32) -> [u8; 16] {
    u128::from(number).to_be_bytes()
}

fn entry(index: u64) -> LogEntry {
    LogEntry { index, term: 1, kind: 0, data: vec![7; 100].into(), context: Bytes::new(), hash: hash(index) }
}

fn hash(index: u64) -> [u8; 16] {
    u128::from(index).to_be_bytes()
}

/// Appends, and deletes what lies before, in each write.
fn write_log(store: &Store, until: &AtomicBool) -> Result<u64, StorageError> {
    let mut last = 0;
    while !until.load(Relaxed) {
        let mut batch = LogBatch::new(group(0));
        batch.meta = (last == 0).then(|| GroupMeta { uuid: group(0), name: "log".into(), genesis_czxid: 1 });
        batch.compact_to = (last > 0).then(|| Base { index: last, term: 1, hash: hash(last) });
        batch.entries = (last + 1..last + 9).map(entry).collect();
        last += 8;
        batch.hard_state = Some(HardState { term: 1, commit: last });
        store.write(&[batch], false)?;
    }
    Ok(last)
}

#[test]
fn a_log_that_deletes_and_appends_at_once_is_whole_while_states_begin() {
    let dir = tempfile::tempdir().expect("scratch directory");
    let store = Store::open(dir.path().join("data"), Options::default()).expect("opens").0;
    let (store, over) = (&store, &AtomicBool::new(false));
    let last = std::thread::scope(|scope| {
        let log = scope.spawn(|| write_log(store, over));
        let states = [1, 2].map(|first| {
            scope.spawn(move || {
                (first..=STATES)
                    .step_by(2)
                    .try_for_each(|number| KvMachine::open(store, group(number), KvOptions::default()).map(drop))
            })
        });
        let begun = states.map(|thread| thread.join());
        over.store(true, Relaxed);
        let last = log.join().expect("no panic").expect("the log is written");
        begun.into_iter().for_each(|begun| begun.expect("no panic").expect("states begin"));
        last
    });
    let log = store.load(group(0), 0).expect("loads").expect("is there");
    assert_eq!((log.base.index, log.entries), (last - 8, (last - 7..=last).map(entry).collect()));
}
