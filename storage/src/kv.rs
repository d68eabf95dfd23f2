//! A key-value state machine on the node's RocksDB.
//!
//! The state of a group is a [space] of keys: pairs under `d`, the caller's rows under `r`, and the mark, how
//! far the log is applied and how large the state is, under `m`. All three change in one atomic write
//! ([`KvMachine::commit`]).
//!
//! # Why commits go past RocksDB's log
//!
//! The groups' logs have all that is applied, and what a death takes of the state is applied again from them, from the mark
//! on. Whatever moment it comes, what is found is the state as of some earlier mark, whole:
//!
//! - Commits are first made in memory (`recent.rs`). RocksDB gets what came of many of them, of all groups, as one batch.
//! - Pairs, rows and mark lie in one column family: a batch is in one write buffer as a whole. RocksDB puts the buffers of
//!   a family into files in the order in which they were filled. So a file that is there holds whole commits, and all
//!   those before them are in files too.
//! - Such a file does not wait for a sync of the groups' logs. So a loss of power may leave a state that is ahead of its log. What the
//!   log lacks is committed, as it was applied, and so in ZooKeeper, where the node reads it again before it does anything else.
//! - A state that begins (`live.rs`) is logged together with its generation: a generation that is named has a mark. A
//!   restored one is flushed or ingested before its generation is named, while commits to it go on: a death in between leaves the old
//!   state. One that is removed is not named any more, and what is left of it is removed by the next open. So what is
//!   logged of a state comes before all of its commits, or behind them.
//! - An orderly close flushes everything.
//!
//! The entries must last until the state is flushed: each compaction of a log has RocksDB begin that (`Store::write`).
//! A state that a death leaves behind the base of its log nevertheless is as good as lost, and restored from a snapshot.
//! What is to be applied again is bounded by [`Options::recent_bytes`](crate::Options::recent_bytes) of commands that RocksDB
//! has nothing of, and of the others by the write buffers of this family, of which there are at most three.
//!
//! # Why snapshots are cut by key and content, not by RocksDB's files
//!
//! Only chunks that the archive does not have are uploaded, so a snapshot must give the same bytes for what did not
//! change. RocksDB's immutable files would give that on one node, until a compaction rewrites them; but the files of
//! two nodes with the same state differ from the first flush on, so each new leader would upload everything anew, at
//! the worst time. Ranges of sorted pairs that end where a hash of a key says so depend on the state alone: the same
//! on every node, whatever was flushed, compacted, restored or written in another order, and a changed pair changes
//! the chunk around it only. See `chunk.rs` for the format.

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
pub use command::{kv_answer, kv_command, kv_query, kv_response};
pub use command::{KvAnswer, KvCommand, KvPair, KvQuery, KvResponse, KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use machine::{KvError, KvMachine, KvOptions, Recovered, SCAN_BYTES_MAX, SCAN_PAIRS_MAX};
pub use restore::KvRestore;
pub use snapshot::KvSnapshot;

#[cfg(test)]
mod tests;
