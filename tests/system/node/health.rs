//! What a node reports about itself.

use bequest::limits::default_limits;
use bequest::{Client, Limits, Mode, Node, ReasonCode, Status};

use crate::support::embedded::{await_status, group_of, Cluster};
use crate::support::leader::put;
use crate::support::stalls::block_raft_thread;
use crate::support::wait::TIMEOUT;
use crate::support::TestResult;

async fn wait_for(client: &Client, code: ReasonCode) -> Status {
    await_status(client, &code.to_string(), |status| status.reason_code == code).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_raft_thread_is_reported_until_it_resumes() -> TestResult {
    let cluster = Cluster::start().await?;
    let _leader = cluster.lead(1).await?;
    let two = cluster.builder(2).election_timeout(TIMEOUT / 2).open().await?;
    let follower = two.join_key_value("orders").await?.client();
    let status = wait_for(&follower, ReasonCode::Ok).await;
    assert!(status.is_healthy() && !status.is_serving_leader(), "{status:?}");

    let release = block_raft_thread(&follower);
    assert!(!wait_for(&follower, ReasonCode::CoreStalled).await.is_healthy());
    assert_eq!(follower.status().mode, Mode::Recovering);
    drop(release);
    assert_eq!(wait_for(&follower, ReasonCode::Ok).await.mode, Mode::Full);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_size_is_reported_with_a_warning_before_the_limit() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1]).limits(Limits { state_bytes: 1000, ..default_limits() })).await?;
    let (node, client) = cluster.join(1).await?;
    assert_eq!(wait_for(&client, ReasonCode::Ok).await.state_bytes, Some(0));
    put(&client, "k", &"v".repeat(799)).await?;
    let status = wait_for(&client, ReasonCode::StateNearlyFull).await;
    assert_eq!((status.state_bytes, status.state_bytes_limit, status.is_serving_leader()), (Some(800), 1000, true));
    node.shutdown().await?;
    assert_eq!(client.status().reason_code, ReasonCode::Stopped);

    let (_node, client) = cluster.join(1).await?;
    wait_for(&client, ReasonCode::StateNearlyFull).await;
    put(&client, "k", "v").await?;
    assert_eq!(wait_for(&client, ReasonCode::Ok).await.state_bytes, Some(2));
    Ok(())
}

#[test]
fn a_builder_does_not_print_its_password() {
    for address in ["zk://user:hunter2@127.0.0.1:1/x", "zk://user:hunter2/x@127.0.0.1:1/x", "http://user:hunter2@"] {
        let printed = format!("{:?}", Node::builder(1).zookeeper(address));
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}
