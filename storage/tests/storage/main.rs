//! The store on real directories. `scripts/checks/lite` also runs `builds` without RocksDB.

mod builds;
#[cfg(feature = "rocksdb")]
mod crash;
#[cfg(feature = "rocksdb")]
mod directory;
#[cfg(feature = "rocksdb")]
mod together;
