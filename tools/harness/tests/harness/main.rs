//! The harness with real processes. Needs ZooKeeper, and uses SeaweedFS if it is installed.

mod process;
mod proxy;
mod security;
mod server;
mod test_store;
