//! What a node reports about itself.

use bequest::{default_limits, Group, Health, Limits, Mode, Node, ReasonCode};

use crate::node::pair::block_raft_thread;
use crate::node::world::{leads, put, TestResult, World, LIMIT};

async fn wait_for(group: &Group, code: ReasonCode) -> Health {
    let mut watch = group.watch_status();
    loop {
        let health = group.health();
        if health.reason_code == code {
            return health;
        }
        let changed = tokio::time::timeout(LIMIT, watch.changed()).await;
        assert!(matches!(changed, Ok(Some(_))), "expected {code}: {health:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_raft_thread_is_reported_until_it_resumes() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (_one, leader) = world.node(1).await?;
    leads(&leader).await;
    let two = world.builder(2).configure(|config| config.election_timeout = LIMIT).open().await?;
    let follower = two.join_key_value("orders").await?;
    let health = wait_for(&follower, ReasonCode::Ok).await;
    assert!(health.is_healthy() && !health.is_serving_leader(), "{health:?}");

    let release = block_raft_thread(&follower);
    assert!(!wait_for(&follower, ReasonCode::CoreStalled).await.is_healthy());
    assert_eq!(follower.status().mode, Mode::Recovering);
    drop(release);
    assert_eq!(wait_for(&follower, ReasonCode::Ok).await.status.mode, Mode::Full);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_size_is_reported_with_a_warning_before_the_limit() -> TestResult {
    let world = World::start().await?;
    bequest::bootstrap(&world.address(), "orders", &[1], Limits { state_bytes: 1000, ..default_limits() }).await?;
    let (node, group) = world.node(1).await?;
    assert_eq!(wait_for(&group, ReasonCode::Ok).await.state_bytes, Some(0));
    put(&group, "k", &"v".repeat(799)).await?;
    let health = wait_for(&group, ReasonCode::StateNearlyFull).await;
    assert_eq!((health.state_bytes, health.state_bytes_limit, health.is_serving_leader()), (Some(800), 1000, true));
    node.shutdown().await?;
    assert_eq!(group.health().reason_code, ReasonCode::Stopped);

    let (_node, group) = world.node(1).await?;
    wait_for(&group, ReasonCode::StateNearlyFull).await;
    put(&group, "k", "v").await?;
    assert_eq!(wait_for(&group, ReasonCode::Ok).await.state_bytes, Some(2));
    Ok(())
}

#[test]
fn a_builder_does_not_print_its_password() {
    for address in ["zk://user:hunter2@127.0.0.1:1/x", "zk://user:hunter2/x@127.0.0.1:1/x", "http://user:hunter2@"] {
        let printed = format!("{:?}", Node::builder(1).keeper(address));
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}
