//! Durable state machines that belong to another group or lose the library's rows.

use bequest::admin::GroupBuilder;
use bequest::limits::default_limits;
use bequest::{Client, GroupError, JoinError, Limits, Node, ProposeError};

use crate::support::TestResult;
use crate::support::counter::{Bug, Counter};
use crate::support::embedded::{Cluster, leads};
use crate::support::leader::propose_when_ready;
use crate::support::wait::TIMEOUT;

fn small_group(name: &str) -> GroupBuilder {
    GroupBuilder::new(name, &[1, 2]).limits(Limits { wal_bytes: 64 << 10, ..default_limits() })
}

/// Opens node 1, creates the group with a small WAL if necessary, and leads it.
async fn lead(cluster: &Cluster, name: &str, counter: &Counter) -> Result<(Node, Client), JoinError> {
    let node = cluster.open(1).await.expect("the node opens");
    cluster.create(small_group(name)).await.expect("the group is created");
    match node.join(name, counter.clone()).await.map(|joined| joined.client().with_timeout(TIMEOUT)) {
        Ok(client) => {
            leads(&client).await;
            Ok((node, client))
        }
        Err(error) => node.shutdown().await.map_err(JoinError::Node).and(Err(error)),
    }
}

/// Writes several times the WAL's limit, so that earlier entries remain only in snapshots.
async fn trim_wal(client: &Client) {
    for _ in 0..40 {
        propose_when_ready(client, vec![0; 8 << 10]).await.expect("snapshots free the WAL");
    }
}

async fn assert_rows_lost(cluster: &Cluster, name: &str, counter: &Counter) {
    let error = lead(cluster, name, counter).await.expect_err(name);
    assert!(matches!(error, JoinError::Group(GroupError::RowsLost { .. })), "{name}: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_and_a_request_of_another_cluster_are_rejected() -> TestResult {
    let cluster = Cluster::empty().await;
    let counter = Counter::default();
    let (node, client) = lead(&cluster, "orders", &counter).await?;
    let request = client.open_session().await?.request("abc")?;
    request.send().await?;
    node.shutdown().await?;

    let elsewhere = Cluster::start().await?;
    let one = elsewhere.open(1).await?;
    let other = one.join("orders", Counter::default()).await?.client();
    leads(&other).await;
    let session = other.open_session().await?;
    let error = request.send_to(other.group()).await.expect_err("only the name is the same");
    assert!(matches!(error, ProposeError::OtherGroup { .. }), "{error}");
    for sum in 1..=10 {
        assert_eq!(session.propose("x").await?, sum.to_string());
    }
    let error = elsewhere.open(2).await?.join("orders", counter.clone()).await.expect_err("a foreign state");
    assert!(matches!(error, JoinError::Group(GroupError::ForeignState { .. })), "{error}");
    one.shutdown().await?;

    let (_node, client) = lead(&cluster, "orders", &counter).await?;
    assert_eq!(request.send_to(client.group()).await?, "3");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_drops_session_rows_is_rejected() -> TestResult {
    let cluster = Cluster::empty().await;
    for evidence in ["local-log", "wal", "snapshot"] {
        let counter = Counter::new(Some(Bug::CommitDropsRows));
        let (node, client) = lead(&cluster, evidence, &counter).await?;
        client.open_session().await?.propose("x").await?;
        if evidence == "snapshot" {
            trim_wal(&client).await;
        }
        node.shutdown().await?;
        if evidence == "wal" {
            std::fs::remove_dir_all(cluster.dir(1))?;
        }
        assert_rows_lost(&cluster, evidence, &counter).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_session_rows_are_found_in_a_snapshot_store() -> TestResult {
    let cluster = Cluster::empty().await;
    let url = format!("file://{}/store", cluster.scratch.path().display());
    for (name, has_session) in [("lost", true), ("harmless", false)] {
        cluster.create(small_group(name).snapshot_store(&url)).await?;
        let (counter, node) = (Counter::new(Some(Bug::CommitDropsRows)), cluster.open(1).await?);
        let client = node.join(name, counter.clone()).await?.client();
        leads(&client).await;
        if has_session {
            client.open_session().await?.propose("x").await?;
        }
        trim_wal(&client).await;
        node.shutdown().await?;
        let node = cluster.open(1).await?;
        match node.join(name, counter).await {
            Err(JoinError::Group(GroupError::RowsLost { .. })) if has_session => {}
            Ok(joined) if !has_session => leads(&joined.client()).await,
            other => panic!("{name}: {other:?}"),
        }
        node.shutdown().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_dropped_during_or_after_a_restore_are_detected() -> TestResult {
    let cluster = Cluster::empty().await;
    let (node, client) = lead(&cluster, "orders", &Counter::default()).await?;
    let request = client.open_session().await?.request("x")?;
    request.send().await?;
    trim_wal(&client).await;
    node.shutdown().await?;
    for bug in [Some(Bug::FinishDropsRows), Some(Bug::CommitDropsRows), None] {
        let counter = Counter::new(bug);
        let (node, client) = lead(&cluster, "orders", &counter).await?;
        assert_eq!(request.send_to(client.group()).await?, "1");
        assert_eq!(counter.disk().restores, 1);
        node.shutdown().await?;
        if bug.is_some() {
            assert_rows_lost(&cluster, "orders", &counter).await;
        } else {
            let (_node, client) = lead(&cluster, "orders", &counter).await?;
            assert_eq!(request.send_to(client.group()).await?, "1");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_without_a_group_row_opens_if_no_session_was_lost() -> TestResult {
    let cluster = Cluster::start_with(small_group("upgraded")).await?;
    let counter = Counter::default();
    let (node, client) = lead(&cluster, "upgraded", &counter).await?;
    let request = client.open_session().await?.request("x")?;
    request.send().await?;
    trim_wal(&client).await;
    node.shutdown().await?;
    counter.disk().rows.remove(&b"group"[..]).expect("the state was bound");
    let (node, client) = lead(&cluster, "upgraded", &counter).await?;
    assert_eq!(request.send_to(client.group()).await?, "1");
    assert!(counter.disk().rows.contains_key(&b"group"[..]));
    node.shutdown().await?;

    let counter = Counter::new(Some(Bug::CommitDropsRows));
    for sum in ["1", "2"] {
        let (node, client) = lead(&cluster, "no-sessions", &counter).await?;
        assert_eq!(client.resume_session(1, 1).propose("x").await, Err(ProposeError::SessionGone { session: 1 }));
        assert_eq!(client.group().propose("x").await?, sum);
        node.shutdown().await?;
    }
    Ok(())
}
