//! Access to ZooKeeper: one interface, a real client and a deterministic model.

pub mod address;
pub(crate) mod ask;
pub mod bundle;
mod cause;
#[cfg(feature = "zookeeper")]
pub mod client;
pub mod keeper;
pub mod model;
pub mod queue;
