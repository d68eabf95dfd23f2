//! The calls that need a real ZooKeeper work outside Tokio, and in a runtime without timers or I/O.

use bequest::admin::GroupBuilder;
use bequest::election::LeaderDetector;
use bequest::monitor::{doctor, drill, inspect};
use bequest::{Admin, KvClient};

use crate::support::TestResult;
use crate::support::embedded::Cluster;

async fn call_everything(cluster: &Cluster, name: &str) -> TestResult {
    cluster.admin().await?.create(GroupBuilder::new(name, &[1])).await?;
    // With credentials, creating a group also checks the ACLs, in a session of its own.
    let admin = Admin::connect(&cluster.url.replace("zk://", "zk://user:secret@")).await?;
    admin.create(GroupBuilder::new(name, &[1])).await?;
    let mut detector = LeaderDetector::new(&cluster.url, name)?;
    let node = cluster.open(1).await?;
    let group = node.join_key_value(name).await?;
    KvClient::new(group.client()).put("key", "value").await?;
    while detector.next().await?.is_none() {}
    assert_eq!(inspect(&admin, name).await?.group.leader, Some(1));
    assert!(!doctor(&cluster.url, Some(name)).await?.findings.is_empty());
    assert!(drill(&group, None).await.is_err_and(|error| error.to_string().contains("one member")));
    Ok(node.shutdown().await?)
}

#[test]
fn administration_and_nodes_work_on_any_executor() -> TestResult {
    let servers = tokio::runtime::Runtime::new()?;
    let cluster = servers.block_on(Cluster::empty());
    async_io::block_on(Box::pin(call_everything(&cluster, "outside")))?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(Box::pin(call_everything(&cluster, "bare")))
}
