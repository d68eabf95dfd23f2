//! Everything around the core: time, processes, disks, the network, ZooKeeper, the snapshot store and the clients.

pub mod admin;
pub mod apply_thread;
pub mod bootstrap;
pub mod clients;
pub mod clock;
pub mod copies;
pub mod disk;
pub mod forwarding;
pub mod machine;
pub mod network;
pub mod process;
pub mod releases;
pub mod reports;
pub mod rng;
pub mod store;
pub mod trace;
pub mod trace_format;
pub mod world;
pub mod zookeeper;
