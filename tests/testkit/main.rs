//! The test kit, used as a service's own tests would use it. Nothing here starts ZooKeeper.

mod cluster;
mod conformance;
mod set;
