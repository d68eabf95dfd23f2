//! The stream of a file snapshot.

use std::fs;
use std::path::Path;

use bequest::durable::Staging;
use bytes::Bytes;

/// Restores `stream` in chunks of `chunk_bytes`, and returns a new snapshot of the result.
fn round_trip(stream: &[u8], chunk_bytes: usize) -> Option<Vec<u8>> {
    let dir = tempfile::tempdir().expect("a directory");
    let (staging, target) = (Staging::open(dir.path()).expect("writable"), dir.path().join("target"));
    let mut restore = staging.restore(|copy, _, _| copy.move_to(&target)).expect("begins");
    let written = stream.chunks(chunk_bytes).try_for_each(|chunk| restore.write(Bytes::copy_from_slice(chunk)));
    let is_accepted = restore.finish(1, &[]).is_ok();
    assert!(written.is_ok() || !is_accepted, "installed after an error");
    let count = |dir: &Path| dir.read_dir().expect("a directory").count();
    assert_eq!((count(dir.path()), count(&dir.path().join("bequest-tmp"))), (1 + usize::from(is_accepted), 0));
    is_accepted.then(|| {
        let snapshot = staging.snapshot(|to| Ok(Box::new(move || Ok(fs::rename(target, to)?)))).expect("a view");
        let mut again = Vec::new();
        let mut collect = |chunk: Bytes| {
            again.extend_from_slice(&chunk);
            Ok(())
        };
        snapshot.write_to(&mut collect).expect("what was restored can be read");
        again
    })
}

/// The input lacks the end and its checksum. Nothing is written outside the copy, and no entry is lost or added.
pub fn file_snapshots(data: &[u8]) -> bool {
    let stream = [data, &[0; 3], &u64::from(crc32c::crc32c(data)).to_le_bytes()].concat();
    let again = round_trip(&stream, usize::MAX);
    assert_eq!(round_trip(&stream, 7), again);
    // The entries may come back in another order.
    again.inspect(|again| assert_eq!(again.len(), stream.len())).is_some()
}

/// A file, a directory, and a name that leaves the root.
pub fn file_snapshot_seeds() -> Vec<Vec<u8>> {
    let entry = |kind: u8, name: &str, data: &str| {
        let lengths = [&(name.len() as u16).to_le_bytes()[..], &(data.len() as u64).to_le_bytes()].concat();
        [&[kind][..], &lengths, name.as_bytes(), data.as_bytes()].concat()
    };
    let seeds = [
        vec![entry(1, "", "data")],
        vec![entry(2, "", ""), entry(1, "f", "data"), entry(2, "d", ""), entry(1, "d/e", "")],
        vec![entry(2, "", ""), entry(1, "../../x", "data")],
    ];
    seeds.map(|entries| [&b"bqfiles\x01"[..], &entries.concat()].concat()).into()
}
