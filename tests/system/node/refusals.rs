//! What must not run is refused by name, and nothing is lost by it.

use std::time::Duration;

use bequest::limits::{PROPOSAL_BYTES_MAX, default_limits};
use bequest::{JoinError, Limits, Node, NodeError, OpenError, ProposeError};
use bequest_harness::ZooKeeperServer;
use bequest_storage::{KvCommand, StorageError};
use prost::Message;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, await_status, group_of, leads};
use crate::support::leader::{get, put};
use crate::support::noise::noise;
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_smaller_request_limit_is_found_at_the_start() -> TestResult {
    let cluster = Cluster::on(ZooKeeper::configured(ZooKeeperServer::builder().jute_max_buffer(400_000)).await);
    cluster.create(group_of(&[1, 2])).await?;
    let error = cluster.open(1).await.expect_err("segments would not fit");
    assert!(matches!(error, OpenError::RequestTooLarge { bytes } if bytes > 512 * 1024), "{error}");
    assert!(error.to_string().contains("jute.maxbuffer"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_too_large_for_zookeeper_is_refused_and_the_largest_passes() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, client) = cluster.lead(1).await?;
    for size in [PROPOSAL_BYTES_MAX + 1, 10 << 20] {
        let error = client.group().propose(vec![0; size]).await.expect_err("too large");
        assert_eq!(error, ProposeError::ProposalTooLarge { size, limit: PROPOSAL_BYTES_MAX });
    }
    // No command of the machine, and answered so: what counts is that it could be replicated.
    client.group().propose(noise(0, PROPOSAL_BYTES_MAX)).await?;
    let session = client.open_session().await?;
    session.propose(noise(0, PROPOSAL_BYTES_MAX)).await?;
    let value = noise(0, PROPOSAL_BYTES_MAX - 100);
    client.group().propose(KvCommand::put("k", value.clone()).encode_to_vec()).await?;
    assert_eq!(get(&client, "k").await?.map(|found| found.len()), Some(value.len()));
    one.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_local_data_is_moved_aside_and_rebuilt() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, client) = cluster.lead(1).await?;
    for number in 0..200 {
        put(&client, &format!("k{number}"), "v").await?;
    }
    drop(client);
    one.shutdown().await?;
    // Everything in the states' database and in the groups' logs is suspect now.
    let folders = ["rocksdb", "rocksdb/raft"].map(|folder| std::fs::read_dir(cluster.dir(1).join(folder)));
    for entry in folders.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() {
            continue;
        }
        let mut bytes = std::fs::read(&path)?;
        bytes.iter_mut().step_by(50).for_each(|byte| *byte ^= 0x55);
        std::fs::write(&path, bytes)?;
    }
    let (one, client) = cluster.lead(1).await?;
    for number in 0..200 {
        assert_eq!(get(&client, &format!("k{number}")).await?, Some("v".into()), "k{number}");
    }
    let names = std::fs::read_dir(cluster.dir(1))?.map(|entry| entry.map(|entry| entry.file_name()));
    let names = names.collect::<Result<Vec<_>, _>>()?;
    assert!(names.iter().any(|name| name.to_string_lossy().starts_with("damaged")), "kept for who looks: {names:?}");
    one.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_waits_for_ever_when_a_node_ends_without_zookeeper() -> TestResult {
    let mut cluster = Cluster::on(ZooKeeper::own().await).with_group(group_of(&[1, 2])).await?;
    let (one, client) = cluster.lead(1).await?;
    cluster.server().kill().await?;
    let proposal = tokio::spawn({
        let client = client.clone();
        async move { client.group().propose(KvCommand::put("k", "v").encode_to_vec()).await }
    });
    let read = tokio::spawn({
        let client = client.clone();
        async move { client.group().read("").await }
    });
    await_status(&client, "an uncommitted entry", |status| status.last_index > status.commit_index).await;
    drop(one);
    let outcome = tokio::time::timeout(TIMEOUT, proposal).await??.expect_err("not acknowledged");
    assert_eq!(outcome, ProposeError::Unknown);
    tokio::time::timeout(TIMEOUT, read).await??.expect_err("not confirmed");
    let after = client.group().propose("").await.expect_err("the node is gone");
    assert!(matches!(after, ProposeError::ShuttingDown | ProposeError::Unknown), "{after}");

    // The node that opens while ZooKeeper is away waits for it.
    let opening = tokio::spawn(cluster.builder(2).open());
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!opening.is_finished(), "nothing can be opened without ZooKeeper");
    cluster.server().restart().await?;
    let two: Node = tokio::time::timeout(TIMEOUT, opening).await???;
    let client = two.join_key_value("orders").await?.client();
    leads(&client).await;
    put(&client, "k2", "v").await?;
    two.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_ended_joins_nothing_and_says_why() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, client) = cluster.lead(1).await?;
    std::fs::remove_dir_all(cluster.dir(1))?;
    // It may be acknowledged: ZooKeeper has it. The disk that is gone is noticed when it is synced.
    let _ = put(&client, "k", "v").await;
    let ended = tokio::time::timeout(TIMEOUT, one.ended()).await?;
    assert!(matches!(ended, Err(NodeError::Disk { .. })), "{ended:?}");
    let joined = tokio::time::timeout(TIMEOUT, one.join_key_value("others")).await?;
    assert!(matches!(joined, Err(JoinError::Node(NodeError::Disk { .. }))), "{joined:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_with_data_and_without_a_cluster_is_refused_and_not_waited_for() -> TestResult {
    let cluster = Cluster::start().await?;
    // Where the group lies, and not its cluster.
    let mistaken = format!("{}/groups/orders", cluster.url);
    let opened = tokio::time::timeout(TIMEOUT, cluster.builder(1).zookeeper(mistaken).open()).await?;
    let error = opened.expect_err("no node can register there");
    assert!(matches!(error, OpenError::Node(NodeError::NoSuchCluster { .. })), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_refused_while_it_joins_says_so_and_not_that_the_group_is() -> TestResult {
    let cluster = Cluster::empty().await;
    // Neither can know of the other before there is a cluster.
    let one = cluster.open(1).await?;
    let twin = cluster.on_new_host(1).open().await?;
    cluster.create(group_of(&[1, 2])).await?;
    let client = one.join_key_value("orders").await?.client();
    leads(&client).await;
    let joined = tokio::time::timeout(TIMEOUT, twin.join_key_value("orders")).await?;
    assert!(matches!(joined, Err(JoinError::Node(NodeError::NodeAlreadyRunning { id: 1, .. }))), "{joined:?}");
    let error = cluster.open(1).await.expect_err("the same directory");
    assert!(matches!(error, OpenError::Storage(StorageError::InUse { .. })), "{error}");
    assert!(error.to_string().contains("or by a node of this one"), "{error}");
    put(&client, "k", "still leading").await?;
    one.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_that_no_group_could_live_with_are_refused() -> TestResult {
    let cluster = Cluster::empty().await;
    let usual = default_limits;
    for (limits, told) in [
        (Limits { wal_bytes: u64::MAX, ..usual() }, "wal_bytes=18446744073709551615; 65536 to 1099511627776"),
        (Limits { wal_segments: 0, ..usual() }, "wal_segments=0; 100 to"),
        (Limits { state_bytes: 0, ..usual() }, "state_bytes=0; 1 to"),
        (Limits { state_bytes: 8 << 30, ..usual() }, "state_bytes=8589934592; 1 to 1073741824"),
    ] {
        let error = cluster.create(group_of(&[1, 2]).limits(limits)).await.expect_err("refused");
        assert!(error.to_string().contains(told), "{error}");
    }
    Ok(())
}
