//! What the fuzzers do with their inputs: one function for every decoder that meets foreign bytes.
//!
//! Each says whether it accepted the input; that nothing panics, and that what is accepted is sound, is asserted within.
//! `tests/decoders.rs` runs the same functions over the corpora without a fuzzer.

pub mod backups;
pub mod commands;
pub mod facts;
#[cfg(feature = "node")]
pub mod etcd_calls;
#[cfg(feature = "node")]
pub mod etcd_saved;
#[cfg(feature = "node")]
pub mod etcd_store;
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
pub mod secrets;
#[cfg(feature = "node")]
pub mod settings;
pub mod source;
pub mod stores;
#[cfg(feature = "node")]
pub mod typed;
