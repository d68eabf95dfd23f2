//! A key-value state machine on the node's RocksDB.
//!
//! A group's state is a [space] of keys. It holds the pairs under `d`, the caller's rows under `r`, and the *mark*
//! under `m`. The mark records the applied index and the state's size. One atomic write changes all three
//! ([`KvMachine::commit`]).
//!
//! # Why commits bypass RocksDB's write-ahead log
//!
//! The Raft log already has every applied command, so recovery replays the entries after the stored mark. That is
//! correct as long as a crash at any point leaves the complete state of some earlier commit:
//!
//! - Commits first go to a write-back cache (`recent.rs`). RocksDB receives the result of many commits, of all groups,
//!   as one batch.
//! - Pairs, rows and marks share one column family, so a batch is wholly in one write buffer. RocksDB flushes a
//!   family's buffers in the order in which they were filled. Each data file thus holds whole commits, and all earlier
//!   commits are in files too.
//! - A flush does not wait for a sync of the Raft log, so a power loss can leave a state that is ahead of its log. The
//!   missing entries were applied, and hence committed. ZooKeeper has them, and the node reads them again at startup.
//! - Only the creation, replacement and removal of a state use RocksDB's log, and they come before or after all of that
//!   generation's commits. A new state's mark is logged in one batch with the record that makes it live (`live.rs`), so
//!   a live generation always has a mark. A restored generation takes commits at once, but is recorded as live only
//!   after it has been flushed or ingested, so a crash before that leaves the old state. A removal first deletes that
//!   record, and the next open deletes any keys that remain.
//! - A graceful close flushes everything.
//!
//! The Raft log must keep its entries until their effects have been flushed, so each log compaction and each restore
//! starts a flush ([`KvMachine::begin_flush`]). If a crash still leaves a state behind the base of its log, the state is restored from a snapshot.
//! The replay after a crash is bounded: [`Options::recent_bytes`](crate::Options::recent_bytes) of commands in the
//! cache, plus those in the family's write buffers, of which there are at most three.
//!
//! # Why snapshots are cut by key and content, not by RocksDB's files
//!
//! The leader uploads only the chunks that are not stored yet, so unchanged data must produce the same chunks.
//! RocksDB's immutable files would do that on one node, until a compaction rewrites them. But two nodes with the same
//! state have different files from their first flush on. Each new leader would then upload the whole state, right after
//! a failover.
//!
//! A chunk is therefore a range of sorted pairs, whose end is chosen by the hash of a key. Chunks depend only on the
//! state, and not on the node, the order of writes, flushes, compactions or restores. A changed pair affects only the
//! chunks near it. `chunk.rs` describes the format.

mod chunk;
mod command;
pub(crate) mod database;
mod gaps;
pub(crate) mod generation;
mod ingest;
mod lengths;
mod live;
mod machine;
pub(crate) mod open;
mod recent;
mod restore;
mod snapshot;
mod space;

pub use chunk::CHUNK_BYTES_MAX;
pub use command::{KEY_BYTES_MAX, KvAnswer, KvCommand, KvPair, KvQuery, KvResponse, VALUE_BYTES_MAX};
pub use command::{kv_answer, kv_command, kv_query, kv_response};
pub use machine::{KvError, KvMachine, KvOptions, Recovered, SCAN_BYTES_MAX, SCAN_PAIRS_MAX};
pub use restore::KvRestore;
pub use snapshot::KvSnapshot;

#[cfg(test)]
mod tests;
