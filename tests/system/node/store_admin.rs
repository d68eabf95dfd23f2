//! Creating a group with a snapshot store, and moving one there.

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bequest::admin::{Admin, GroupBuilder, MoveProgress};
use bequest::storage::{KvCommand, KvQuery};
use bequest::{default_limits, default_limits_with_store, Bootstrapped, Group, Limits};
use bequest_recovery::path::GroupPaths;
use futures::future::try_join_all;

use crate::node::world::{value, TestResult, World};

const NAME: &str = "orders";
const TIMEOUT: Duration = Duration::from_secs(120);

fn store_url(world: &World) -> std::io::Result<String> {
    let dir = world.scratch.path().join("store");
    std::fs::create_dir(&dir).map(|()| format!("file://{}", dir.display()))
}

fn value_of(key: usize) -> String {
    format!("{key:01000}")
}

async fn until(mut condition: impl AsyncFnMut() -> Result<bool, Box<dyn Error>>) -> TestResult {
    let poll = async {
        while !condition().await? {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    tokio::time::timeout(TIMEOUT, poll).await?
}

async fn assert_has_keys(group: &Group, count: usize) -> TestResult {
    let client = group.client().with_timeout(TIMEOUT);
    let answers = try_join_all((0..count).map(|key| client.read(KvQuery::get(key.to_string())))).await?;
    for (key, answer) in answers.iter().enumerate() {
        assert_eq!(value(answer)?, Some(value_of(key)), "key={key}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_under_load_and_then_survives_the_loss_of_both_disks() -> TestResult {
    let world = World::start().await?;
    let (admin, url) = (Admin::connect(&world.address()).await?, store_url(&world)?);
    // A WAL this small is trimmed every few dozen writes.
    admin.create(GroupBuilder::new(NAME, &[1, 2]).limits(Limits { wal_bytes: 64 << 10, ..default_limits() })).await?;
    let ((node1, _), (node2, two)) = (world.node(1).await?, world.node(2).await?);
    let zk = zookeeper_client::Client::connect(&format!("{}/world", world.server.address())).await?;
    let chunks = async || zk.list_children(&GroupPaths::new(NAME).chunks()).await.map(|names| names.len());

    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let load = async {
        let client = two.client().with_timeout(TIMEOUT);
        while !is_done.load(Relaxed) {
            let key = written.load(Relaxed);
            client.propose(KvCommand::put(key.to_string(), value_of(key))).await?;
            written.fetch_add(1, Relaxed);
        }
        TestResult::Ok(())
    };
    let move_it = async {
        until(async || Ok(written.load(Relaxed) > 150 && chunks().await? > 0)).await?;
        assert_eq!(admin.move_progress(NAME).await, Ok(None));
        assert_eq!(admin.move_to_store(NAME, &url).await, Ok(true));
        until(async || Ok(admin.move_progress(NAME).await? == Some(MoveProgress::Complete))).await?;
        let goal = written.load(Relaxed) + 150;
        until(async || Ok(written.load(Relaxed) > goal && chunks().await? == 0)).await?;
        is_done.store(true, Relaxed);
        TestResult::Ok(())
    };
    tokio::try_join!(load, move_it)?;
    assert_eq!(admin.move_to_store(NAME, &url).await, Ok(false));

    node1.shutdown().await?;
    node2.shutdown().await?;
    [1, 2].into_iter().try_for_each(|id| std::fs::remove_dir_all(world.dir(id)))?;
    let (_node, reborn) = world.node(2).await?;
    assert_has_keys(&reborn, written.load(Relaxed)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_store_gets_the_larger_default_limit() -> TestResult {
    let world = World::start().await?;
    let (admin, url) = (Admin::connect(&world.address()).await?, store_url(&world)?);
    let builder = GroupBuilder::new(NAME, &[1, 2]).snapshot_store(&url);
    assert_eq!(admin.create(builder.clone()).await, Ok(Bootstrapped::Created));
    assert_eq!(admin.create(builder).await, Ok(Bootstrapped::AlreadyThere));
    let info = admin.group(NAME).await?;
    assert_eq!((info.level, info.snapshot_store, info.limits), (2, Some(url), default_limits_with_store()));
    let (_node, group) = world.node(1).await?;
    assert_eq!(group.limits().state_bytes, 100 << 30);
    Ok(())
}
