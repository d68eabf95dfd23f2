//! Durable state machines that belong to another group or lose the library's rows.

use std::time::Duration;

use bequest::admin::{Admin, GroupBuilder};
use bequest::{default_limits, Group, GroupError, JoinError, Limits, Node, ProposeError};

use crate::support::counter::{Bug, Counter};
use crate::node::world::{leads, TestResult, World, LIMIT};

/// Opens node 1, creates the group with a small WAL if necessary, and leads it.
async fn lead(world: &World, name: &str, counter: &Counter) -> Result<(Node, Group), JoinError> {
    let node = world.open(1).await.expect("the node opens");
    let limits = Limits { wal_bytes: 64 << 10, ..default_limits() };
    node.bootstrap_with(name, &[1, 2], limits).await.expect("the group is created");
    match node.join(name, counter.clone()).await {
        Ok(group) => {
            leads(&group).await;
            Ok((node, group))
        }
        Err(error) => node.shutdown().await.map_err(JoinError::Node).and(Err(error)),
    }
}

/// Writes several times the WAL's limit, so that earlier entries remain only in snapshots.
async fn trim_wal(group: &Group) {
    let write = async {
        for _ in 0..40 {
            while let Err(error) = group.propose(vec![0; 8 << 10]).await {
                assert!(matches!(error, ProposeError::Busy { .. }), "{error}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    tokio::time::timeout(LIMIT, write).await.expect("snapshots free the WAL");
}

async fn assert_rows_lost(world: &World, name: &str, counter: &Counter) {
    let error = lead(world, name, counter).await.expect_err(name);
    assert!(matches!(error, JoinError::Group(GroupError::RowsLost { .. })), "{name}: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_and_a_request_of_another_cluster_are_rejected() -> TestResult {
    let world = World::start().await?;
    let counter = Counter::default();
    let (node, group) = lead(&world, "orders", &counter).await?;
    let request = group.open_session().await?.request("abc")?;
    request.send().await?;
    node.shutdown().await?;

    let elsewhere = |id| world.builder(id).keeper(format!("{}-other", world.address())).data_dir(world.dir(id + 2));
    let one = elsewhere(1).open().await?;
    one.bootstrap("orders", &[1, 2]).await?;
    let other = one.join("orders", Counter::default()).await?;
    leads(&other).await;
    let session = other.open_session().await?;
    let error = request.send_to(&other).await.expect_err("only the name is the same");
    assert!(matches!(error, ProposeError::OtherGroup { .. }), "{error}");
    for sum in 1..=10 {
        assert_eq!(session.propose("x").await?, sum.to_string());
    }
    let error = elsewhere(2).open().await?.join("orders", counter.clone()).await.expect_err("a foreign state");
    assert!(matches!(error, JoinError::Group(GroupError::ForeignState { .. })), "{error}");
    one.shutdown().await?;

    let (_node, group) = lead(&world, "orders", &counter).await?;
    assert_eq!(request.send_to(&group).await?, "3");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_drops_session_rows_is_rejected() -> TestResult {
    let world = World::start().await?;
    for evidence in ["local-log", "wal", "snapshot"] {
        let counter = Counter::new(Some(Bug::CommitDropsRows));
        let (node, group) = lead(&world, evidence, &counter).await?;
        group.open_session().await?.propose("x").await?;
        if evidence == "snapshot" {
            trim_wal(&group).await;
        }
        node.shutdown().await?;
        if evidence == "wal" {
            std::fs::remove_dir_all(world.dir(1))?;
        }
        assert_rows_lost(&world, evidence, &counter).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_session_rows_are_found_in_a_snapshot_store() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (admin, limits) = (Admin::connect(&world.address()).await?, Limits { wal_bytes: 64 << 10, ..default_limits() });
    let url = format!("file://{}/store", world.scratch.path().display());
    for (name, has_session) in [("lost", true), ("harmless", false)] {
        admin.create(GroupBuilder::new(name, &[1, 2]).snapshot_store(&url).limits(limits.clone())).await?;
        let (counter, node) = (Counter::new(Some(Bug::CommitDropsRows)), world.open(1).await?);
        let group = node.join(name, counter.clone()).await?;
        leads(&group).await;
        if has_session {
            group.open_session().await?.propose("x").await?;
        }
        trim_wal(&group).await;
        node.shutdown().await?;
        let node = world.open(1).await?;
        match node.join(name, counter).await {
            Err(JoinError::Group(GroupError::RowsLost { .. })) if has_session => {}
            Ok(group) if !has_session => leads(&group).await,
            other => panic!("{name}: {other:?}"),
        }
        node.shutdown().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_dropped_during_or_after_a_restore_are_detected() -> TestResult {
    let world = World::start().await?;
    let (node, group) = lead(&world, "orders", &Counter::default()).await?;
    let request = group.open_session().await?.request("x")?;
    request.send().await?;
    trim_wal(&group).await;
    node.shutdown().await?;
    for bug in [Some(Bug::FinishDropsRows), Some(Bug::CommitDropsRows), None] {
        let counter = Counter::new(bug);
        let (node, group) = lead(&world, "orders", &counter).await?;
        assert_eq!(request.send_to(&group).await?, "1");
        assert_eq!(counter.disk().restores, 1);
        node.shutdown().await?;
        if bug.is_some() {
            assert_rows_lost(&world, "orders", &counter).await;
        } else {
            let (_node, group) = lead(&world, "orders", &counter).await?;
            assert_eq!(request.send_to(&group).await?, "1");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_without_a_group_row_opens_if_no_session_was_lost() -> TestResult {
    let world = World::start().await?;
    let counter = Counter::default();
    let (node, group) = lead(&world, "upgraded", &counter).await?;
    let request = group.open_session().await?.request("x")?;
    request.send().await?;
    trim_wal(&group).await;
    node.shutdown().await?;
    counter.disk().rows.remove(&b"group"[..]).expect("the state was bound");
    let (node, group) = lead(&world, "upgraded", &counter).await?;
    assert_eq!(request.send_to(&group).await?, "1");
    assert!(counter.disk().rows.contains_key(&b"group"[..]));
    node.shutdown().await?;

    let counter = Counter::new(Some(Bug::CommitDropsRows));
    for sum in ["1", "2"] {
        let (node, group) = lead(&world, "no-sessions", &counter).await?;
        assert_eq!(group.resume_session(1, 1).propose("x").await, Err(ProposeError::SessionGone { session: 1 }));
        assert_eq!(group.propose("x").await?, sum);
        node.shutdown().await?;
    }
    Ok(())
}
