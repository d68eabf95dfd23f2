//! Membership, limits, upgrade and deletion.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bequest::admin::{AdminError, Bootstrapped, Reason};
use bequest::limits::default_limits;
use bequest::storage::{KvCommand, Options, Store};
use bequest::{Admin, Client, GroupError, JoinError, KvClient, KvClientError, Limits, ReplicaRole, Status};
use tokio::sync::watch;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, await_status, group_of, leads};
use crate::support::wait::{eventually, require};

/// A WAL this small is trimmed within a test.
fn small_limits() -> Limits {
    Limits { wal_bytes: 64 << 10, ..default_limits() }
}

async fn start(members: &[u64], limits: Limits) -> TestResult<(Cluster, Admin)> {
    let cluster = Cluster::empty().await.with_settings(|node| node.listen("127.0.0.1:0"));
    let admin = cluster.admin().await?;
    assert_eq!(admin.groups().await, Err(AdminError::NoSuchCluster));
    assert_eq!(admin.create(group_of(members).limits(limits)).await?, Bootstrapped::Created);
    Ok((cluster, admin))
}

async fn stopped(client: &Client) -> Option<GroupError> {
    await_status(client, "the stop", |status| status.role == ReplicaRole::Stopped).await.stopped
}

/// Stores a value of this size, and returns whether the state had room for it.
async fn put(client: &Client, key: impl ToString, bytes: usize) -> bool {
    let outcome = KvClient::new(client.clone()).put(key.to_string(), "x".repeat(bytes)).await;
    assert!(matches!(outcome, Ok(_) | Err(KvClientError::StateFull { .. })), "{outcome:?}");
    outcome.is_ok()
}

async fn has(client: &Client, key: impl ToString) -> bool {
    KvClient::new(client.clone()).get(key.to_string()).await.expect("get").is_some()
}

fn stored_groups(cluster: &Cluster, id: u64) -> usize {
    Store::open(cluster.dir(id), Options::default()).and_then(|(store, _)| store.groups()).expect("store").len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_an_operator_with_another_identity_has_added_can_start() -> TestResult {
    let (cluster, admin) = start(&[1], default_limits()).await?;
    let (_node1, _) = cluster.lead(1).await?;
    let operator = Admin::connect(&cluster.url.replace("zk://", "zk://operator:secret@")).await?;
    assert!(operator.add_member(GROUP, 2).await?);
    assert_eq!(admin.members(GROUP).await?.len(), 2);
    let (_node2, two) = cluster.join(2).await?;
    assert!(put(&two, "key", 1).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_is_replaced_under_load_without_losing_a_write() -> TestResult {
    let (cluster, admin) = start(&[1, 2], small_limits()).await?;
    let ((_node1, one), (_node2, two)) = (cluster.join(1).await?, cluster.join(2).await?);
    let (target, written, done) = (watch::Sender::new(two.clone()), AtomicUsize::new(0), AtomicBool::new(false));
    let load = async {
        while !done.load(Relaxed) {
            let client = target.borrow().clone();
            assert!(put(&client, written.load(Relaxed), 1000).await);
            written.fetch_add(1, Relaxed);
        }
    };
    let await_writes = async |count| {
        let goal = written.load(Relaxed) + count;
        eventually("writes", async || require(written.load(Relaxed), |count| *count >= goal)).await;
    };
    let replace = async |old: (u64, &Client), new, members: [u64; 2]| {
        await_writes(100).await;
        assert_eq!(admin.add_member(GROUP, new).await, Ok(true));
        let (node, client) = cluster.join(new).await.expect("the new member joins");
        await_status(&client, "all links", Status::is_fully_linked).await;
        target.send_replace(client.clone());
        await_writes(5).await;
        assert_eq!(admin.remove_member(GROUP, old.0).await, Ok(true));
        assert_eq!(stopped(old.1).await, Some(GroupError::Removed { node: old.0, members: members.to_vec() }));
        await_writes(5).await;
        (node, client)
    };
    let changes = async {
        let nodes = (replace((1, &one), 3, [2, 3]).await, replace((2, &two), 4, [3, 4]).await);
        done.store(true, Relaxed);
        nodes
    };
    let ((), ((node3, _), (_node4, four))) = tokio::join!(load, changes);

    drop(node3);
    leads(&four).await;
    for key in 0..written.load(Relaxed) {
        assert!(has(&four, key).await, "key={key}");
    }
    let members = admin.members(GROUP).await?;
    let roles: Vec<_> = members.iter().map(|member| (member.node, member.level, member.is_leader)).collect();
    assert_eq!((roles, members[1].is_live), (vec![(3, Some(2), false), (4, Some(2), true)], true));
    for voters in [[1, 2], [3, 4]] {
        let repeated = admin.create(group_of(&voters).limits(small_limits())).await?;
        assert_eq!(repeated, Bootstrapped::AlreadyThere);
    }
    assert_eq!(admin.group(GROUP).await?.members, [3, 4]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_leader_cannot_write_or_rejoin_until_it_is_added_again() -> TestResult {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin().await?;
    let (node, client) = cluster.join(1).await?;
    assert!(put(&client, "before", 1).await);

    assert!(admin.remove_member(GROUP, 1).await?);
    client.group().propose(KvCommand::put("removed", "x")).await.expect_err("the leader is fenced");
    let removed = GroupError::Removed { node: 1, members: vec![2] };
    assert_eq!(stopped(&client).await, Some(removed.clone()));
    assert_eq!(admin.remove_member(GROUP, 2).await, Err(AdminError::LastMember { node: 2 }));
    node.shutdown().await?;
    let node = cluster.open(1).await?;
    assert_eq!(node.join_key_value(GROUP).await.err(), Some(JoinError::Group(removed)));
    assert_eq!(admin.group(GROUP).await?.leader, None);

    assert!(admin.add_member(GROUP, 1).await?);
    let client = node.join_key_value(GROUP).await?.client();
    assert!(has(&client, "before").await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_after_the_wal_limit_is_lowered_below_the_size_of_the_wal() -> TestResult {
    let (cluster, admin) = start(&[1], default_limits()).await?;
    let (_node, client) = cluster.join(1).await?;
    for key in 0..10 {
        assert!(put(&client, key, 50_000).await);
    }
    admin.set_limits(GROUP, small_limits()).await?;
    assert!(put(&client, "after", 1).await && has(&client, 0).await);
    await_status(&client, "a trimmed WAL", |status| status.wal_bytes <= small_limits().wal_bytes).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_group_is_erased_everywhere_and_its_name_can_be_reused() -> TestResult {
    let (cluster, admin) = start(&[1, 2, 3], small_limits()).await?;
    let (running, client) = cluster.join(1).await?;
    for key in 0..30 {
        assert!(put(&client, key, 4000).await);
    }
    for id in [2, 3] {
        cluster.join(id).await?.0.shutdown().await?;
    }
    let (idle, uuid) = (cluster.open(3).await?, admin.group(GROUP).await?.uuid);
    assert!(admin.delete_group(GROUP, uuid).await?);
    let deleted = GroupError::Deleted { name: GROUP.into(), uuid };
    assert_eq!(stopped(&client).await, Some(deleted.clone()));
    assert_eq!(idle.join_key_value(GROUP).await.err(), Some(JoinError::Group(deleted)));
    assert_eq!(admin.groups().await?, []);
    running.shutdown().await?;
    assert_eq!((stored_groups(&cluster, 1), stored_groups(&cluster, 2)), (0, 1));

    assert_eq!(admin.create(group_of(&[2, 3])).await?, Bootstrapped::Created);
    let client = idle.join_key_value(GROUP).await?.client();
    assert!(put(&client, "new", 1).await);
    assert!(!admin.delete_group(GROUP, uuid).await?);
    cluster.open(2).await?.shutdown().await?;
    assert_eq!(stored_groups(&cluster, 2), 0);
    let (_node, client) = cluster.join(2).await?;
    assert!(has(&client, "new").await && !has(&client, 0).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_group_is_administered_only_with_its_credentials() -> TestResult {
    let cluster = Cluster::empty().await;
    let owner = Admin::connect(&cluster.url.replace("zk://", "zk://user:secret@")).await?;
    assert!(!format!("{owner:?}").contains("secret"));
    let anonymous = cluster.admin().await?;
    for _ in 0..2 {
        assert_eq!(owner.create(group_of(&[1])).await?, Bootstrapped::Created);
        let denied = anonymous.add_member(GROUP, 2).await;
        assert!(matches!(denied, Err(AdminError::Refused { reason: Reason::NoAuth, .. })), "{denied:?}");
        let spawned = owner.clone();
        assert!(tokio::spawn(async move { spawned.add_member(GROUP, 2).await }).await??);
        assert!(owner.delete_group(GROUP, owner.group(GROUP).await?.uuid).await?);
    }
    Ok(())
}
