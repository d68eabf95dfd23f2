//! Tests that need real servers. They are one binary, so that they can share ZooKeeper and the object store.

mod archive;
mod cli;
mod demo;
mod examples;
mod node;
mod process;
mod release;
mod sizing;
mod support;
