//! The files of `etcdctl snapshot save`: etcd's database, and a group's stream.

use std::io::{Cursor, ErrorKind};

use bequest_etcd::proto::RangeRequest;
use bequest_etcd::store::{SavedState, Store};
use ring::digest::{SHA256, digest};

/// What is accepted must give a store with as many keys. A fuzzer does not find checksums, so the input gets a valid one.
pub fn saved(data: &[u8]) -> bool {
    let mut file = data.to_vec();
    if let Some((content, checksum)) =
        file.split_last_chunk_mut::<32>().filter(|(content, _)| content.len().is_multiple_of(512))
    {
        checksum.copy_from_slice(digest(&SHA256, content).as_ref());
    }
    let mut file = Cursor::new(file);
    let state = match SavedState::read(&mut file) {
        Ok(state) => state,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
            return false;
        }
    };
    assert!(SavedState::recognizes(data));
    let dir = tempfile::tempdir().expect("a directory");
    let mut store = Store::open(dir.path(), 1 << 30).expect("opens");
    let mut restore = store.restore().expect("begins");
    state.write_to(&mut file, &mut |chunk| restore.write(&chunk).map_err(std::io::Error::other)).expect("valid rows");
    restore.finish(1, &[]).expect("a valid state");
    let everything = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let reader = store.reader();
    let keys = reader.range(&everything, usize::MAX).expect("readable").kvs.len() as u64;
    assert_eq!(
        (keys, reader.lease_count(), reader.revision()),
        (state.key_count(), state.lease_count(), state.revision)
    );
    true
}

/// A file of each format, and a truncated one.
pub fn saved_seeds() -> Vec<Vec<u8>> {
    let database = include_bytes!("../../../../etcd/tests/fixtures/saved-etcd-3.5.db");
    let stream = include_bytes!("../../../../etcd/tests/fixtures/saved-stream-1.bin");
    let unchecked = include_bytes!("../../../../etcd/tests/fixtures/saved-stream-0.bin");
    vec![database.to_vec(), stream.to_vec(), unchecked.to_vec(), database[..8224].to_vec()]
}
