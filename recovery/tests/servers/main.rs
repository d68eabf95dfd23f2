//! The ZooKeeper client and the store client against real and mock servers.

mod bundles;
mod child_counts;
mod compatibility;
mod experiments;
mod model_conformance;
mod reconfig;
mod refusals;
mod server_choice;
mod store;
mod support;
mod watches;
mod zookeeper;
