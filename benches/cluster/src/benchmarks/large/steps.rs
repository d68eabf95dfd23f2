//! Measures the time and the disk space of each step.

use std::convert::Infallible;
use std::future::Future;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;

use crate::machine::free_bytes;
use crate::report::Row;

const GIB: f64 = (1 << 30) as f64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize)]
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) seconds: f64,
    /// The peak growth of the whole file system.
    pub(super) disk_bytes: u64,
    /// The longest time between two acknowledged writes, if the group served meanwhile.
    pub(super) pause_ms: Option<f64>,
}

impl Step {
    /// Records the time for a state of `bytes`, beside that of its `copy`.
    pub(super) fn record_time(&self, copy: &Self, bytes: f64, row: &mut Row<'_>) {
        row.value("time", "s", self.seconds);
        row.value("time per GiB", "s", self.seconds / bytes * GIB);
        row.value("copies", "", self.seconds / copy.seconds);
    }
}

pub(super) struct Steps<'a> {
    /// A directory on the disk that is measured.
    pub(super) dir: &'a Path,
    pub(super) done: &'a mut Vec<Step>,
}

impl Steps<'_> {
    /// Runs `work`, which must not block, and returns the record of it.
    pub(super) async fn measure(
        &mut self,
        name: &'static str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<&mut Step> {
        // What earlier steps have left in the page cache must not be written at this step's expense.
        tokio::task::spawn_blocking(rustix::fs::sync).await?;
        let free_before = free_bytes(self.dir)?;
        let mut free_min = free_before;
        let began = Instant::now();
        tokio::select! {
            ended = work => ended.context(name)?,
            Err(error) = watch(self.dir, &mut free_min) => return Err(error),
        }
        let seconds = began.elapsed().as_secs_f64();
        let disk_bytes = free_before - free_min.min(free_bytes(self.dir)?);
        println!("{name}: {seconds:.2} s; {} MiB of disk", disk_bytes >> 20);
        self.done.push(Step { name, seconds, disk_bytes, pause_ms: None });
        Ok(self.done.last_mut().expect("just added"))
    }
}

async fn watch(dir: &Path, free_min: &mut u64) -> Result<Infallible> {
    loop {
        *free_min = free_bytes(dir)?.min(*free_min);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
