//! The test kit, used as a service's own tests would use it. Nothing here starts ZooKeeper.

mod backup;
mod barrier;
mod cluster;
mod conformance;
mod digests;
mod durable;
mod engine;
mod executors;
mod faulty;
mod files;
mod hosting;
mod large;
mod leases;
mod new_commands;
mod producers;
mod releases;
mod reports;
mod session_limits;
mod set;
#[path = "../system/support/sum.rs"]
mod sum;
#[path = "../system/support/wait.rs"]
mod wait;
mod wakeups;

type TestResult = Result<(), Box<dyn std::error::Error>>;
