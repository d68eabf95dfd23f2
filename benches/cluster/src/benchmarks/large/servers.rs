//! Prepares the servers of one part, if the disk has room for its state.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use bequest_harness::{Ensemble, StoreKind, TestStore};

use crate::deployment::Deployment;
use crate::deployment::nodes::Nodes;
use crate::machine::free_bytes;
use crate::options::size_in_words;

/// A rebuild has the states of two nodes, a temporary copy, and up to three snapshots in the store.
const COPIES_OF_STATE: u64 = 7;
/// Added to a timeout for each MiB of state.
const TIMEOUT_PER_MIB: Duration = Duration::from_millis(500);

/// One ZooKeeper server and a directory store. Dropping it stops the server.
pub(super) struct Servers {
    ensemble: Ensemble,
    pub(super) store: TestStore,
    state_bytes: u64,
}

impl Servers {
    pub(super) async fn start(deployment: &Deployment<'_>, state_bytes: u64, warm_up: Duration) -> Result<Self> {
        let free = free_bytes(&deployment.dir)?;
        ensure!(
            free >= COPIES_OF_STATE * state_bytes,
            "too little disk space: free={} needed={}; lower --state, or use another --dir",
            size_in_words(free),
            size_in_words(COPIES_OF_STATE * state_bytes)
        );
        let ensemble = deployment.zookeeper(1, warm_up).await?;
        let store = TestStore::start_in(StoreKind::File, &deployment.dir.join("objects")).await?;
        Ok(Self { ensemble, store, state_bytes })
    }

    /// Two stopped nodes, with a timeout that fits the state.
    pub(super) fn nodes(&self, deployment: &Deployment<'_>, program: &Path) -> Result<Nodes> {
        let mut nodes = deployment.nodes("large", &self.ensemble, program)?;
        nodes.timeout += TIMEOUT_PER_MIB * (self.state_bytes >> 20) as u32;
        Ok(nodes)
    }
}
