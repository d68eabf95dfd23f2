//! Bad inputs and broken networks, as real node processes on a real ZooKeeper meet them.
//!
//! Every test says what must be refused, by which name, and then looks whether anything acknowledged was lost.

mod acl;
mod append_failures;
mod audit;
mod backwards;
mod callers;
mod clones;
mod disk;
mod ensemble;
mod forwarding;
mod host_loss;
mod identity;
mod large;
mod legacy_path;
mod lost_children;
mod missing;
pub(crate) mod names;
mod namespaces;
mod network;
mod object_store;
pub(crate) mod peer_port;
mod recreated;
mod replacement;
mod shortage;
mod snapshots;
mod wal;
mod zookeeper_disk;
