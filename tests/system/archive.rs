//! Snapshots and trimming, on a real ZooKeeper: state comes back from nothing, and ZooKeeper does not fill up.

mod limits;
mod replaced;
mod restoring;
mod trimming;
mod workload;
mod znodes;

use std::time::Duration;

use bequest::Limits;
use bequest_harness::ZooKeeperServer;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, group_of};
use crate::support::zookeeper::ZooKeeper;

async fn start(limits: Limits) -> TestResult<Cluster> {
    start_on(ZooKeeper::shared().await, limits).await
}

/// For tests that fill ZooKeeper, or show that this heap is enough.
async fn start_with_heap(heap_mb: u32, limits: Limits) -> TestResult<Cluster> {
    start_on(ZooKeeper::configured(ZooKeeperServer::builder().heap_mb(heap_mb)).await, limits).await
}

async fn start_on(zookeeper: ZooKeeper, limits: Limits) -> TestResult<Cluster> {
    // A slow node must not cause a failover. A crash is detected by its closed connections.
    let cluster = Cluster::on(zookeeper).with_settings(|node| node.election_timeout(Duration::from_secs(1)));
    cluster.with_group(group_of(&[1, 2]).limits(limits)).await
}
