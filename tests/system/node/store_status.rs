//! Explicit settings for a snapshot store, and what the library reports about it.

use bequest::admin::GroupBuilder;
use bequest::config::{StoreLocation, StoreSettings};
use bequest::security::{ClusterAddress, Credentials};
use bequest::{Admin, Node, Status};
use bequest_harness::TestStore;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, await_status, leads};
use crate::support::leader::{get, put};
use crate::support::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn a_join_without_credentials_reports_the_remedy_and_completes_once_the_store_can_be_read() -> TestResult {
    let (cluster, store) = tokio::join!(Cluster::empty(), TestStore::shared());
    let store = store?;
    let location: StoreLocation = store.url().parse()?;
    let settings_with = |wanted: fn(&str) -> bool| {
        let variables = store.environment().into_iter().filter(|(name, _)| wanted(name));
        variables.fold(StoreSettings::new(), |settings, (name, value)| settings.with_variable(name, value))
    };
    let credentials = Credentials::new().store(settings_with(|_| true));
    let admin = Admin::connect(ClusterAddress::new(&cluster.url, credentials.clone())).await?;
    admin.create(GroupBuilder::new("orders", &[1]).snapshot_store(&store.url())).await?;
    admin.create(GroupBuilder::new("plain", &[1])).await?;

    let open = |credentials| cluster.builder(1).credentials(credentials).open();
    let node = open(credentials.clone()).await?;
    let client = node.join_key_value("orders").await?.client();
    assert_eq!(node.join_key_value("plain").await?.client().status().store, None);
    leads(&client).await;
    put(&client, "key", "value").await?;
    let has_contents = |status: &Status| status.store.as_ref().is_some_and(|store| store.contents.is_some());
    let status = await_status(&client, "the store's contents", has_contents).await.store.ok_or("no store")?;
    assert_eq!((status.url, status.problem, status.restore), (store.url(), None, None));
    node.shutdown().await?;
    assert_eq!(client.status().store.map(|status| status.contents), Some(None), "a stopped node is not the leader");
    std::fs::remove_dir_all(cluster.dir(1))?;

    let reports = async |node: &Node, expected: &str| {
        let problem = || node.monitor().overview().groups.pop()?.status.store?.problem;
        let problem = eventually("a problem with the store", async || problem().ok_or("none reported")).await;
        assert!(problem.contains(expected), "{problem}");
    };
    if location.bucket().is_some() {
        let node = open(Credentials::new().store(settings_with(|name| !name.contains("ACCESS_KEY")))).await?;
        tokio::select! {
            joined = node.join_key_value("orders") => panic!("joined without a key: {joined:?}"),
            () = reports(&node, "set AWS_ACCESS_KEY_ID") => {}
        }
        node.shutdown().await?;
    } else {
        store.stop().await?;
    }
    let node = open(credentials).await?;
    let repair = async {
        if location.bucket().is_none() {
            reports(&node, "cannot read").await;
            store.restart().await.expect("the directory is back");
        }
    };
    let (joined, ()) = tokio::join!(node.join_key_value("orders"), repair);
    let client = joined?.client();
    leads(&client).await;
    assert_eq!(get(&client, "key").await?, Some("value".into()));
    Ok(())
}
