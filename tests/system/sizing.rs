//! ZooKeeper survives a group when it is sized and configured as documented.

mod heap;
mod launcher_check;
mod snapshots;
mod timeouts;
mod zoo_cfg;

use std::time::Duration;

use bequest::storage::{KvCommand, KvResponse, kv_response};
use bequest::{Bytes, ProposeError};

use crate::support::TestResult;
use crate::support::embedded::{Cluster, Replica};
use crate::support::leader::get;
use crate::support::wait::eventually_within;

/// These servers have slow disks or nearly full heaps.
const SLOW_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts node 1 on an empty disk, so that it recovers from ZooKeeper, and waits until it leads.
async fn recover(cluster: &Cluster) -> TestResult<Replica> {
    // ZooKeeper must survive the worst case, which is a full WAL.
    let replica = Replica::key_value(cluster.on_new_host(1).early_snapshots(false)).await?;
    tokio::time::timeout(SLOW_TIMEOUT, replica.client.election().leadership()).await??;
    Ok(replica)
}

/// Writes a numbered key, also through a pause of ZooKeeper. Returns false if the state is full.
async fn put_key(replica: &Replica, key: u32, value: Vec<u8>) -> TestResult<bool> {
    let command = Bytes::from(KvCommand::put(key.to_be_bytes().to_vec(), value));
    let attempt = async || match replica.group().propose(command.clone()).await {
        Err(error @ (ProposeError::Busy { .. } | ProposeError::NotLeader { .. } | ProposeError::Unknown)) => Err(error),
        outcome => Ok(outcome),
    };
    match KvResponse::try_from(eventually_within(SLOW_TIMEOUT, "a write", attempt).await?)?.response {
        Some(kv_response::Response::Done(_)) => Ok(true),
        Some(kv_response::Response::StateFull(_)) => Ok(false),
        other => Err(format!("unexpected response: {other:?}").into()),
    }
}

/// Reads a numbered key on a node that has just [recovered](recover).
async fn recover_key(cluster: &Cluster, key: u32) -> TestResult<Option<Bytes>> {
    get(&recover(cluster).await?.client, key.to_be_bytes()).await
}
