//! Real nodes in one process, on a real ZooKeeper.

mod counter;
mod durable;
mod groups;
mod health;
mod lives;
mod refusals;
mod world;
