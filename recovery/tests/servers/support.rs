//! Fixtures for the tests of the ZooKeeper client.

pub(crate) mod log;
mod requests;
mod rig;
mod wait;
mod zookeeper;

pub(crate) use self::{requests::*, rig::*, wait::*, zookeeper::*};
