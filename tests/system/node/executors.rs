//! The calls that need a real ZooKeeper work outside Tokio, and in a runtime without timers or I/O.

use bequest::admin::{Admin, GroupBuilder};
use bequest::election::LeaderDetector;
use bequest::monitor::{doctor, drill, inspect};
use bequest::KvClient;

use crate::node::world::{TestResult, World};

async fn call_everything(world: &World, name: &str) -> TestResult {
    Admin::connect(&world.address()).await?.create(GroupBuilder::new(name, &[1])).await?;
    // With credentials, creating a group also checks the ACLs, in a session of its own.
    let admin = Admin::connect(&world.address().replace("zk://", "zk://user:secret@")).await?;
    admin.create(GroupBuilder::new(name, &[1])).await?;
    let mut detector = LeaderDetector::new(&world.address(), name)?;
    let node = world.open(1).await?;
    let group = node.join_key_value(name).await?;
    KvClient::new(group.client()).put("key", "value").await?;
    while detector.next().await?.is_none() {}
    assert_eq!(inspect(&admin, name).await?.group.leader, Some(1));
    assert!(!doctor(&world.address(), Some(name)).await?.findings.is_empty());
    assert!(drill(&group, None).await.is_err_and(|error| error.to_string().contains("one member")));
    Ok(node.shutdown().await?)
}

#[test]
fn administration_and_nodes_work_on_any_executor() -> TestResult {
    let servers = tokio::runtime::Runtime::new()?;
    let world = servers.block_on(World::start())?;
    async_io::block_on(Box::pin(call_everything(&world, "outside")))?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(Box::pin(call_everything(&world, "bare")))
}
