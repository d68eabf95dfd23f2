//! The state machine through its public interface. `tests/system/cli/differential.rs` compares its answers with etcd's.

mod compaction;
mod formats;
mod leases;
mod limits;
mod model;
mod ranges;
mod recovery;
mod replica;
mod requests;
