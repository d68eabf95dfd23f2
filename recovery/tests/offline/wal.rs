//! Tests the rules of the WAL and of snapshots against the model of ZooKeeper.

mod archive;
mod backup;
mod buckets;
mod export;
mod log;
mod lost_end;
mod objects;
mod replacement;
mod stored;
mod world;
