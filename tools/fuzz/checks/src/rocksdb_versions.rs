//! The version in RocksDB's `OPTIONS` files.

use bequest_storage::unstable::newer_rocksdb;

/// An input is accepted if it names a newer RocksDB than the linked one.
pub fn rocksdb_versions(data: &[u8]) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("OPTIONS-000007"), data).expect("the file can be written");
    let Some((found, linked)) = newer_rocksdb(dir.path()) else { return false };
    let numbers = |version: &str| version.split('.').flat_map(str::parse).collect::<Vec<u32>>();
    assert!(numbers(&found) > numbers(&linked), "{found} is not newer than {linked}");
    true
}

/// An older and a newer version.
pub fn rocksdb_version_seeds() -> Vec<Vec<u8>> {
    ["7.8.3", "100.2.0"].map(|version| format!("[Version]\n  rocksdb_version={version}\n").into_bytes()).into()
}
