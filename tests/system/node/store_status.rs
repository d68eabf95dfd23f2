//! Explicit settings for a snapshot store, and what the library reports about it.

use std::time::Duration;

use bequest::admin::{Admin, GroupBuilder};
use bequest::{StoreLocation, StoreSettings};
use bequest_harness::TestStore;

use crate::node::world::{get, leads, put, TestResult, World};

async fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            match found() {
                Some(found) => return found,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(120), poll).await.expect("the condition is met in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_without_credentials_reports_the_remedy_and_completes_once_they_are_registered() -> TestResult {
    let (world, store) = tokio::join!(World::start(), TestStore::shared());
    let (world, store) = (world?, store?);
    let location: StoreLocation = store.url().parse()?;
    let variables = store.environment().into_iter();
    let settings = variables.fold(StoreSettings::new(), |settings, (name, value)| settings.with_variable(name, value));
    settings.register(&location);
    let admin = Admin::connect(&world.address()).await?;
    admin.create(GroupBuilder::new("orders", &[1]).snapshot_store(&store.url())).await?;
    admin.create(GroupBuilder::new("plain", &[1])).await?;

    let (node, group) = world.node(1).await?;
    assert_eq!(node.join_key_value("plain").await?.store_status(), None);
    leads(&group).await;
    put(&group, "key", "value").await?;
    let status = until(|| group.store_status().filter(|status| status.contents.is_some())).await;
    assert_eq!((status.url, status.problem, status.restore), (store.url(), None, None));
    node.shutdown().await?;
    assert_eq!(group.store_status().map(|status| status.contents), Some(None), "a stopped node is not the leader");
    std::fs::remove_dir_all(world.dir(1))?;

    let expected = if location.bucket().is_some() {
        StoreSettings::new().register(&location);
        "set AWS_ACCESS_KEY_ID"
    } else {
        store.stop().await?;
        "cannot read"
    };
    let node = world.open(1).await?;
    let repair = async {
        let problem = until(|| node.monitor().overview().groups.pop()?.health.store?.problem).await;
        assert!(problem.contains(expected), "{problem}");
        settings.register(&location);
        if location.bucket().is_none() {
            store.restart().await.expect("the directory is back");
        }
    };
    let (group, ()) = tokio::join!(node.join_key_value("orders"), repair);
    let group = group?;
    leads(&group).await;
    assert_eq!(get(&group, "key").await?.as_deref(), Some("value"));
    Ok(())
}
