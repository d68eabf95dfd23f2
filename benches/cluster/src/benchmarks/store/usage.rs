//! Samples ZooKeeper's data and the disk during a run, and stops the run before the disk is full.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bequest_harness::Ensemble;
use serde::Serialize;

use crate::counters::Counters;
use crate::deployment::zookeeper;
use crate::machine::{free_bytes, peak_resident_mib};
use crate::options::size_in_words;

const INTERVAL: Duration = Duration::from_millis(250);
const FREE_BYTES_MIN: u64 = 512 << 20;
/// Two nodes with their compactions, and up to three snapshots with the log between them.
const COPIES_OF_STATE: u64 = 5;
/// The nodes' logs and ZooKeeper's hold each write, until they reach this size together.
const LOG_BYTES_MAX: u64 = 5 << 30;

/// Peaks over a run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Usage {
    pub(super) zookeeper_data_bytes: u64,
    pub(super) zookeeper_resident_mib: u64,
    /// The growth of the whole file system.
    pub(super) disk_bytes: u64,
}

impl Usage {
    /// Samples until it is dropped, and purges ZooKeeper's old files. Fails if ZooKeeper exits or the disk fills.
    pub(super) async fn watch(&mut self, ensemble: &Ensemble, dir: &Path) -> Result<Infallible> {
        let server = &ensemble.servers()[0];
        let (free_before, pid) = (free_bytes(dir)?, server.pid().context("ZooKeeper is not running")?);
        loop {
            let (free, resident) = (free_bytes(dir)?, peak_resident_mib(pid));
            ensure!(free >= FREE_BYTES_MIN, "the disk is nearly full: free={}; use another --dir", size_in_words(free));
            ensure!(resident > 0, "ZooKeeper has exited; the end of its log:\n{}", server.log_tail());
            self.disk_bytes = self.disk_bytes.max(free_before.saturating_sub(free));
            self.zookeeper_resident_mib = resident;
            // A busy server may not answer in time.
            if let Ok(counters) = Counters::of_zookeeper(server).await {
                let bytes = counters.get("zk_approximate_data_size")?;
                self.zookeeper_data_bytes = self.zookeeper_data_bytes.max(bytes as u64);
            }
            zookeeper::purge(ensemble).await?;
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Fails unless the file system of `dir` has room for a run with this state.
pub(super) fn check_space(dir: &Path, state_bytes: u64) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    let needed = COPIES_OF_STATE * state_bytes + LOG_BYTES_MAX.min(4 * state_bytes) + FREE_BYTES_MIN;
    let free = free_bytes(dir)?;
    let [state, needed_words, free_words] = [state_bytes, needed, free].map(size_in_words);
    ensure!(
        free >= needed,
        "too little disk space for a state of {state}: free={free_words} needed={needed_words}; lower --states, or use \
         another --dir"
    );
    Ok(())
}
