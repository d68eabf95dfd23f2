//! Groups that come and go, on nodes that host their label.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bequest::admin::{GroupBuilder, Hosted};
use bequest::testkit::{Cluster, ClusterBuilder};
use bequest::{GroupError, JoinError, Typed, TypedClient};

use crate::TestResult;
use crate::sum::Sum;
use crate::wait::{TIMEOUT, eventually, require};

const API: &str = "sums";

fn hosts() -> ClusterBuilder<Typed<Sum>> {
    Cluster::builder(|_, _| Typed::new(Sum::default())).host(API, |_, _| Typed::new(Sum::default()))
}

fn shard(name: &str, members: &[u64]) -> GroupBuilder {
    GroupBuilder::new(name, members).api(API)
}

/// Adds to a group's sum, and returns the result.
async fn add(hosted: &Hosted, name: &str, amount: u64) -> Result<u64, Box<dyn std::error::Error>> {
    let client = TypedClient::<Sum>::new(hosted.get(name).await?.with_timeout(TIMEOUT)).await?;
    Ok(client.propose(amount).await?.answer)
}

/// Waits until a node hosts exactly these groups. Unlike `get`, this does not make it look for any.
async fn hosts_only(hosted: &Hosted, names: &[&str]) {
    eventually("the hosted groups", async || require(hosted.names(), |found| found == names)).await;
}

#[tokio::test]
async fn a_node_follows_creations_member_changes_retirements_and_deletions() -> TestResult {
    let cluster = hosts().start().await?;
    let admin = cluster.admin();
    let [one, two] = [cluster.hosted(API, 1)?, cluster.hosted(API, 2)?];
    admin.create(GroupBuilder::new("foreign", &[1, 2]).api("other")).await?;
    admin.create(shard("a", &[1, 2])).await?;
    admin.create(shard("b", &[1])).await?;
    assert_eq!(add(&one, "b", 3).await?, 3, "a group can be used right after its creation");
    hosts_only(&one, &["a", "b"]).await;
    hosts_only(&two, &["a"]).await;
    assert!(matches!(two.get("b").await, Err(JoinError::Group(GroupError::NotAVoter { .. }))));
    assert!(matches!(one.get("c").await, Err(JoinError::Group(GroupError::NoSuchGroup { .. }))));
    assert!(matches!(one.get("foreign").await, Err(JoinError::OtherApi { .. })));
    assert!(matches!(one.get("../a").await, Err(JoinError::Name { .. })));

    admin.add_member("b", 2).await?;
    hosts_only(&two, &["a", "b"]).await;
    admin.remove_member("b", 1).await?;
    hosts_only(&one, &["a"]).await;
    assert_eq!(add(&two, "b", 1).await?, 4);
    admin.add_member("b", 1).await?;
    hosts_only(&one, &["a", "b"]).await;
    assert_eq!(add(&one, "b", 1).await?, 5);

    admin.retire("b").await?;
    hosts_only(&one, &["a"]).await;
    admin.reinstate("b").await?;
    hosts_only(&one, &["a", "b"]).await;
    assert_eq!(add(&one, "b", 1).await?, 6);

    admin.delete_group("b", admin.group("b").await?.uuid).await?;
    hosts_only(&two, &["a"]).await;
    assert!(matches!(two.get("b").await, Err(JoinError::Group(GroupError::Deleted { .. }))));
    admin.create(shard("b", &[1, 2])).await?;
    hosts_only(&two, &["a", "b"]).await;
    assert_eq!(add(&two, "b", 1).await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_node_finds_what_has_changed_while_it_was_down_or_cut_off() -> TestResult {
    let mut cluster = hosts().start().await?;
    let admin = cluster.admin();
    for name in ["kept", "reused"] {
        admin.create(shard(name, &[1, 2])).await?;
        assert_eq!(add(&cluster.hosted(API, 2)?, name, 5).await?, 5);
    }
    cluster.kill(1).await;
    cluster.partition_from_zookeeper(2);
    admin.delete_group("reused", admin.group("reused").await?.uuid).await?;
    for name in ["reused", "x", "y"] {
        admin.create(shard(name, &[1, 2])).await?;
    }
    cluster.heal();
    cluster.restart(1).await?;
    for node in [1, 2] {
        hosts_only(&cluster.hosted(API, node)?, &["kept", "reused", "x", "y"]).await;
    }
    assert_eq!(add(&cluster.hosted(API, 1)?, "reused", 1).await?, 1);

    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.restart(2).await?;
    assert_eq!(cluster.leader_in("kept").await?, 2);
    assert_eq!(add(&cluster.hosted(API, 2)?, "kept", 1).await?, 6);
    Ok(())
}

#[tokio::test]
async fn a_replica_that_stops_is_joined_again_and_spares_the_others() -> TestResult {
    let fails = Arc::<AtomicBool>::default();
    let on_node_2 = fails.clone();
    let open = move |node, _: &_| {
        let mut sum = Sum::default();
        if node == 2 {
            sum.fails = on_node_2.clone();
        }
        Typed::new(sum)
    };
    let cluster = Cluster::builder(|_, _| Typed::new(Sum::default())).host(API, open).start().await?;
    let [one, two] = [cluster.hosted(API, 1)?, cluster.hosted(API, 2)?];
    for name in ["busy", "idle"] {
        cluster.admin().create(shard(name, &[1, 2]).priority(1, 2)).await?;
    }
    let [first, idle] = [two.get("busy").await?, two.get("idle").await?];
    fails.store(true, Relaxed);
    assert_eq!(add(&one, "busy", 7).await?, 7);
    assert!(matches!(first.ended().await, Some(GroupError::Failed { .. })));
    fails.store(false, Relaxed);
    eventually("the next join", async || {
        let client = TypedClient::<Sum>::new(two.get("busy").await?).await?;
        Ok::<_, Box<dyn std::error::Error>>(require(client.read(()).await?, |sum| *sum == 7)?)
    })
    .await;
    assert_eq!(idle.status().stopped, None);
    Ok(())
}

#[tokio::test]
async fn a_group_that_was_left_stays_left_until_its_name_is_reused() -> TestResult {
    let cluster = hosts().start().await?;
    let admin = cluster.admin();
    let two = cluster.hosted(API, 2)?;
    admin.create(shard("a", &[1, 2])).await?;
    add(&two, "a", 1).await?;
    cluster.node(2)?.leave("a").await?;
    admin.set_priority("a", 1, 2).await?;
    assert_eq!(add(&cluster.hosted(API, 1)?, "a", 1).await?, 2);
    assert_eq!(two.get("a").await.err(), Some(JoinError::Group(GroupError::Left)));
    admin.delete_group("a", admin.group("a").await?.uuid).await?;
    admin.create(shard("a", &[1, 2])).await?;
    assert_eq!(eventually("the new group", async || add(&two, "a", 1).await).await, 1);
    Ok(())
}

#[tokio::test]
async fn hosting_ends_with_the_node_and_does_not_keep_its_directory() -> TestResult {
    let mut cluster = hosts().start().await?;
    cluster.admin().create(shard("a", &[1, 2])).await?;
    assert!(matches!(cluster.node(1)?.host_typed("a/b", Sum::default()), Err(JoinError::Api { .. })));
    let old = cluster.hosted(API, 1)?;
    add(&old, "a", 1).await?;
    cluster.restart(1).await?;
    assert_eq!(old.get("a").await.err(), Some(JoinError::ShutDown));
    assert_eq!(add(&cluster.hosted(API, 1)?, "a", 1).await?, 2);
    Ok(())
}

#[tokio::test]
async fn the_kit_configures_each_node_and_restarts_groups_that_were_added_later() -> TestResult {
    let configured = Arc::<Mutex<Vec<u64>>>::default();
    let seen = configured.clone();
    let configure = move |node, builder: bequest::NodeBuilder| {
        seen.lock().unwrap().push(node);
        builder.candidate(node == 2)
    };
    let mut cluster = hosts().configure_node(configure).start().await?;
    for (name, members) in [("both", &[1, 2][..]), ("second", &[2]), ("gone", &[1, 2])] {
        cluster.add_group(GroupBuilder::new(name, members), |_, _| Typed::new(Sum::default())).await?;
    }
    let admin = cluster.admin();
    admin.delete_group("gone", admin.group("gone").await?.uuid).await?;
    TypedClient::<Sum>::new(cluster.client_in("both", 1)?).await?.propose(4).await?;
    cluster.restart(1).await?;
    cluster.restart(2).await?;
    assert_eq!(TypedClient::<Sum>::new(cluster.client_in("both", 1)?).await?.read(()).await?, 4);
    assert_eq!([cluster.leader_in("both").await?, cluster.leader_in("second").await?], [2, 2]);
    assert!(cluster.client_in("second", 1).is_err_and(|error| error.to_string().contains("never joined")));
    assert_eq!(*configured.lock().unwrap(), [1, 2, 1, 2]);
    let mut detector = admin.detector("both")?;
    let leader = eventually("the leader", async || detector.next().await.ok().flatten().ok_or("none")).await;
    assert_eq!(leader.node.0, 2);
    Ok(())
}
