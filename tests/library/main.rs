//! The test kit, used as a service's own tests would use it. Nothing here starts ZooKeeper.

mod backup;
mod barrier;
mod cluster;
mod conformance;
mod durable;
mod executors;
mod faulty;
mod files;
mod large;
mod leases;
mod releases;
mod reports;
mod set;

use std::future::Future;
use std::time::{Duration, Instant};

type TestResult = Result<(), Box<dyn std::error::Error>>;

async fn eventually<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
