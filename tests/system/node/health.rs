//! What a node reports about itself.

use std::panic::{RefUnwindSafe, UnwindSafe};

use bequest::election::ElectionError;
use bequest::limits::default_limits;
use bequest::{Client, Limits, Node, NodeBuilder, ReasonCode, ReplicaRole, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::TestResult;
use crate::support::embedded::{Cluster, await_status, group_of, within};
use crate::support::leader::put;
use crate::support::stalls::block_raft_thread;
use crate::support::wait::TIMEOUT;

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
    assert_eq!(serde_json::to_value(follower.status())?["mode"], "recovering");
    drop(release);
    assert!(wait_for(&follower, ReasonCode::Ok).await.is_fully_linked());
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

#[tokio::test(flavor = "multi_thread")]
async fn a_client_shows_the_status_of_its_group_through_a_resignation_and_a_shutdown() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, two) = cluster.counters().await?;
    let (first, second) = (&one.client, &two.client);
    let index = second.propose("a").await?.index;
    let before = await_status(second, "the write", |it| it.is_fully_linked() && it.applied_index >= index).await;
    assert_eq!((before.role, before.term), (ReplicaRole::Follower, first.status().term));
    assert_eq!(before.serving_leader().map(|leader| leader.node.0), Some(1));
    assert!(before.is_healthy() && !before.is_serving_leader() && before.commit_index >= index, "{before:?}");
    assert!(second.read_stale("").await?.0 >= index);

    assert_eq!(second.election().resign().await, Err(ElectionError::NotLeader { leader: before.leader }));
    first.election().resign().await?;
    let after = await_status(second, "the transfer", |it| it.is_serving_leader() && it.failovers == 1).await;
    assert!(after.term > before.term);

    one.node.shutdown().await?;
    assert_eq!(within(first.wait_for_status(|_| false)).await, None);
    assert_eq!((first.status().role, first.status().stopped), (ReplicaRole::Stopped, None));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_publishes_the_next_status_while_a_waiter_examines_one() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1])).await?;
    let (_node, client) = cluster.lead(1).await?;
    let advance = async |seen: &Status| {
        put(&client, "key", "value").await.expect("the leader serves");
        await_status(&client, "the next status", |next| next.applied_index > seen.applied_index).await;
        true
    };
    // This would deadlock if the predicate ran under the status's lock.
    let runtime = tokio::runtime::Handle::current();
    let found = client.wait_for_status(|seen| tokio::task::block_in_place(|| runtime.block_on(advance(seen)))).await;
    assert!(found.is_some_and(|seen| seen.applied_index < client.status().applied_index));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_counts_bad_frames_on_its_peer_port_and_keeps_serving() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1])).await?;
    let (node, client) = cluster.lead(1).await?;
    for bytes in [b"GET / HTTP/1.1\r\n\r\n".as_slice(), &[0xff; 4096], &[0; 4096]] {
        let mut stranger = tokio::net::TcpStream::connect(node.peer_address()).await?;
        stranger.write_all(bytes).await?;
        let closed = within(stranger.read(&mut [0; 16])).await;
        assert!(matches!(closed, Ok(0) | Err(_)), "{closed:?}");
    }
    assert_eq!(node.monitor().overview().peers.bad_frames, 3);
    put(&client, "key", "value").await?;
    Ok(())
}

/// A builder can cross threads and `catch_unwind`.
const _: () = {
    const fn require<T: Send + Sync + UnwindSafe + RefUnwindSafe>() {}
    require::<NodeBuilder>();
};

#[test]
fn a_builder_does_not_print_its_password() {
    for address in ["zk://user:hunter2@127.0.0.1:1/x", "zk://user:hunter2/x@127.0.0.1:1/x", "http://user:hunter2@"] {
        let printed = format!("{:?}", Node::builder(1).zookeeper(address));
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}
