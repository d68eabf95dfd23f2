//! Creating a group with a snapshot store, and moving one there.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bequest::admin::{Bootstrapped, MoveProgress};
use bequest::limits::{default_limits, default_limits_with_store};
use bequest::storage::KvCommand;
use bequest::{Client, KvClient, Limits};
use bequest_recovery::path::GroupPaths;
use futures::future::try_join_all;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, group_of};
use crate::support::wait::{eventually, require};

fn store_url(cluster: &Cluster) -> std::io::Result<String> {
    let dir = cluster.scratch.path().join("store");
    std::fs::create_dir(&dir).map(|()| format!("file://{}", dir.display()))
}

fn value_of(key: usize) -> String {
    format!("{key:01000}")
}

async fn assert_has_keys(client: &Client, count: usize) -> TestResult {
    let store = KvClient::new(client.clone());
    let values = try_join_all((0..count).map(|key| store.get(key.to_string()))).await?;
    for (key, value) in values.into_iter().enumerate() {
        assert_eq!(value, Some(value_of(key).into()), "key={key}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_under_load_and_then_survives_the_loss_of_both_disks() -> TestResult {
    let cluster = Cluster::empty().await;
    let (admin, url) = (cluster.admin().await?, store_url(&cluster)?);
    // A WAL this small is trimmed every few dozen writes.
    admin.create(group_of(&[1, 2]).limits(Limits { wal_bytes: 64 << 10, ..default_limits() })).await?;
    let ((node1, _), (node2, two)) = (cluster.join(1).await?, cluster.join(2).await?);
    let zk = cluster.zookeeper_client().await?;
    let chunks = async || zk.list_children(&GroupPaths::new(GROUP).chunks()).await.expect("a listing").len();

    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let load = async {
        while !is_done.load(Relaxed) {
            let key = written.load(Relaxed);
            two.propose(KvCommand::put(key.to_string(), value_of(key))).await?;
            written.fetch_add(1, Relaxed);
        }
        TestResult::Ok(())
    };
    let move_it = async {
        let writes = async |goal| eventually("writes", async || require(written.load(Relaxed), |n| *n > goal)).await;
        writes(150).await;
        eventually("chunks in ZooKeeper", async || require(chunks().await, |count| *count > 0)).await;
        assert_eq!(admin.move_progress(GROUP).await, Ok(None));
        assert_eq!(admin.move_to_store(GROUP, &url).await, Ok(true));
        let progress = async || admin.move_progress(GROUP).await.expect("the progress");
        eventually("the move", async || require(progress().await, |it| *it == Some(MoveProgress::Complete))).await;
        writes(written.load(Relaxed) + 150).await;
        eventually("no chunks in ZooKeeper", async || require(chunks().await, |count| *count == 0)).await;
        is_done.store(true, Relaxed);
        TestResult::Ok(())
    };
    tokio::try_join!(load, move_it)?;
    assert_eq!(admin.move_to_store(GROUP, &url).await, Ok(false));

    node1.shutdown().await?;
    node2.shutdown().await?;
    [1, 2].into_iter().try_for_each(|id| std::fs::remove_dir_all(cluster.dir(id)))?;
    let (_node, reborn) = cluster.join(2).await?;
    assert_has_keys(&reborn, written.load(Relaxed)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_store_gets_the_larger_default_limit() -> TestResult {
    let cluster = Cluster::empty().await;
    let (admin, url) = (cluster.admin().await?, store_url(&cluster)?);
    let builder = group_of(&[1, 2]).snapshot_store(&url);
    assert_eq!(admin.create(builder.clone()).await, Ok(Bootstrapped::Created));
    assert_eq!(admin.create(builder).await, Ok(Bootstrapped::AlreadyThere));
    let info = admin.group(GROUP).await?;
    assert_eq!((info.level, info.snapshot_store, info.limits), (2, Some(url), default_limits_with_store()));
    let (_node, client) = cluster.join(1).await?;
    assert_eq!(client.status().limits.state_bytes, 100 << 30);
    Ok(())
}
