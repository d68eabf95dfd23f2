//! Rules of the WAL and the archive, held against the model of ZooKeeper.

mod archive;
mod backup;
mod buckets;
mod export;
mod log;
mod objects;
mod stored;
mod world;
