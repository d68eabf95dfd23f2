//! The checks behind the fuzz targets: one function for each decoder of untrusted input.
//!
//! Each returns whether the input was accepted, and panics if an accepted value is invalid.
//! `tests/decoders.rs` runs the same functions over the corpora without a fuzzer.

pub mod backups;
pub mod commands;
pub mod compression;
#[cfg(feature = "node")]
pub mod etcd_calls;
#[cfg(feature = "node")]
pub mod etcd_saved;
#[cfg(feature = "node")]
pub mod etcd_store;
pub mod facts;
#[cfg(feature = "node")]
pub mod file_snapshots;
#[cfg(feature = "node")]
pub mod http;
#[cfg(feature = "node")]
pub mod kv;
pub mod multis;
pub mod reading;
pub mod records;
#[cfg(feature = "node")]
pub mod rocksdb_versions;
#[cfg(feature = "node")]
pub mod secrets;
#[cfg(feature = "node")]
pub mod settings;
pub mod source;
#[cfg(feature = "node")]
pub mod statuses;
pub mod stores;
#[cfg(feature = "node")]
pub mod typed;
