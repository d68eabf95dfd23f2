//! Membership, limits, upgrade and deletion.

use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bequest::admin::{Admin, AdminError};
use bequest::storage::kv_response::Response;
use bequest::storage::{KvCommand, KvQuery, KvResponse, Options, Store};
use bequest::{default_limits, Bootstrapped, Group, GroupError, JoinError, Limits, Mode, Node, Reason, Role};
use bequest_harness::Cluster;
use tokio::sync::watch;

use crate::node::world::{leads, value, TestResult, World, LIMIT};

const NAME: &str = "orders";

/// A WAL this small is trimmed within a test.
fn small_limits() -> Limits {
    Limits { wal_bytes: 64 << 10, ..default_limits() }
}

async fn start(members: &[u64], limits: Limits) -> Result<(World, Admin), Box<dyn Error>> {
    let world = World::start().await?;
    let admin = Admin::connect(&world.address()).await?;
    assert_eq!(admin.groups().await, Err(AdminError::NoSuchCluster));
    assert_eq!(admin.create_group(NAME, members, limits).await?, Bootstrapped::Created);
    Ok((world, admin))
}

async fn open(world: &World, id: u64) -> Node {
    Node::builder(id).keeper(world.address()).listen("127.0.0.1:0").data_dir(world.dir(id)).open().await.expect("open")
}

async fn join(world: &World, id: u64) -> (Node, Group) {
    let node = open(world, id).await;
    let group = node.join_key_value(NAME).await.expect("join");
    (node, group)
}

#[track_caller]
fn until(condition: impl Fn() -> bool) -> impl std::future::Future<Output = ()> {
    let (caller, began) = (std::panic::Location::caller(), std::time::Instant::now());
    async move {
        while !condition() {
            assert!(began.elapsed() < LIMIT, "timed out at {caller}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

async fn stopped(group: &Group) -> Option<GroupError> {
    until(|| group.status().role == Role::Stopped).await;
    group.status().stopped
}

/// Stores a value of this size, and returns whether the state had room for it.
async fn put(group: &Group, key: impl ToString, bytes: usize) -> bool {
    let committed =
        group.client().with_timeout(LIMIT).propose(KvCommand::put(key.to_string(), "x".repeat(bytes))).await;
    match KvResponse::try_from(committed.expect("put").answer).expect("response").response {
        Some(Response::Done(_)) => true,
        Some(Response::StateFull(_)) => false,
        other => panic!("{other:?}"),
    }
}

async fn has(group: &Group, key: impl ToString) -> bool {
    let answer = group.client().with_timeout(LIMIT).read(KvQuery::get(key.to_string())).await;
    value(&answer.expect("get")).expect("answer").is_some()
}

fn stored_groups(world: &World, id: u64) -> usize {
    Store::open(world.dir(id), Options::default()).and_then(|(store, _)| store.groups()).expect("store").len()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_is_replaced_under_load_without_losing_a_write() -> TestResult {
    let (world, admin) = start(&[1, 2], small_limits()).await?;
    let ((_node1, one), (_node2, two)) = (join(&world, 1).await, join(&world, 2).await);
    let (target, written, done) = (watch::Sender::new(two.clone()), AtomicUsize::new(0), AtomicBool::new(false));
    let load = async {
        while !done.load(Relaxed) {
            let group = target.borrow().clone();
            assert!(put(&group, written.load(Relaxed), 1000).await);
            written.fetch_add(1, Relaxed);
        }
    };
    let await_writes = async |count| {
        let goal = written.load(Relaxed) + count;
        until(|| written.load(Relaxed) >= goal).await;
    };
    let replace = async |old: (u64, &Group), new, members: [u64; 2]| {
        await_writes(100).await;
        assert_eq!(admin.add_member(NAME, new).await, Ok(true));
        let (node, group) = join(&world, new).await;
        until(|| group.status().mode == Mode::Full).await;
        target.send_replace(group.clone());
        await_writes(5).await;
        assert_eq!(admin.remove_member(NAME, old.0).await, Ok(true));
        assert_eq!(stopped(old.1).await, Some(GroupError::Removed { node: old.0, members: members.to_vec() }));
        await_writes(5).await;
        (node, group)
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
    let members = admin.members(NAME).await?;
    let roles: Vec<_> = members.iter().map(|member| (member.node, member.level, member.is_leader)).collect();
    assert_eq!((roles, members[1].is_live), (vec![(3, Some(2), false), (4, Some(2), true)], true));
    for voters in [[1, 2], [3, 4]] {
        assert_eq!(
            bequest::bootstrap(&world.address(), NAME, &voters, small_limits()).await?,
            Bootstrapped::AlreadyThere
        );
    }
    assert_eq!(admin.group(NAME).await?.members, [3, 4]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_leader_cannot_write_or_rejoin_until_it_is_added_again() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let admin = Admin::connect(&world.address()).await?;
    let (node, group) = join(&world, 1).await;
    assert!(put(&group, "before", 1).await);
    assert_eq!(admin.remove_member(NAME, 1).await, Err(AdminError::UpgradeRequired { name: NAME.into() }));
    // Node 2 has never registered.
    assert_eq!((group.level(), admin.upgrade(NAME).await?, admin.upgrade(NAME).await?), (1, true, false));
    assert!(put(&group, "upgraded", 1).await);
    assert_eq!(group.level(), 2);

    assert!(admin.remove_member(NAME, 1).await?);
    group.propose(KvCommand::put("removed", "x")).await.expect_err("the leader is fenced");
    let removed = GroupError::Removed { node: 1, members: vec![2] };
    assert_eq!(stopped(&group).await, Some(removed.clone()));
    assert_eq!(admin.remove_member(NAME, 2).await, Err(AdminError::LastMember { node: 2 }));
    node.shutdown().await?;
    let node = open(&world, 1).await;
    assert_eq!(node.join_key_value(NAME).await.err(), Some(JoinError::Group(removed)));
    assert_eq!(admin.group(NAME).await?.leader, None);

    assert!(admin.add_member(NAME, 1).await?);
    let group = node.join_key_value(NAME).await?;
    assert!(has(&group, "before").await && has(&group, "upgraded").await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_applies_each_write_under_the_state_limit_of_its_time() -> TestResult {
    let limits = |state_bytes| Limits { state_bytes, ..default_limits() };
    let (world, admin) = start(&[1, 2], limits(1000)).await?;
    let (node, group) = join(&world, 1).await;
    let steps = [("low", 1000, false), ("raised", 100_000, true), ("lowered", 1000, false), ("again", 9000, true)];
    for (key, limit, fits) in steps {
        admin.set_limits(NAME, limits(limit)).await?;
        assert_eq!(put(&group, key, 2000).await, fits, "{key}");
        assert_eq!((group.limits(), group.health().state_bytes_limit), (limits(limit), limit));
    }
    drop(node);
    let (_node, group) = join(&world, 2).await;
    for (key, _, fits) in steps {
        assert_eq!(has(&group, key).await, fits, "{key}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_after_the_wal_limit_is_lowered_below_the_size_of_the_wal() -> TestResult {
    let (world, admin) = start(&[1], default_limits()).await?;
    let (_node, group) = join(&world, 1).await;
    for key in 0..10 {
        assert!(put(&group, key, 50_000).await);
    }
    admin.set_limits(NAME, small_limits()).await?;
    assert!(put(&group, "after", 1).await && has(&group, 0).await);
    until(|| group.status().wal_bytes <= small_limits().wal_bytes).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_group_is_erased_everywhere_and_its_name_can_be_reused() -> TestResult {
    let (world, admin) = start(&[1, 2, 3], small_limits()).await?;
    let (running, group) = join(&world, 1).await;
    for key in 0..30 {
        assert!(put(&group, key, 4000).await);
    }
    for id in [2, 3] {
        join(&world, id).await.0.shutdown().await?;
    }
    let (idle, uuid) = (open(&world, 3).await, admin.group(NAME).await?.uuid);
    assert!(admin.delete_group(NAME, uuid).await?);
    let deleted = GroupError::Deleted { name: NAME.into(), uuid };
    assert_eq!(stopped(&group).await, Some(deleted.clone()));
    assert_eq!(idle.join_key_value(NAME).await.err(), Some(JoinError::Group(deleted)));
    assert_eq!(admin.groups().await?, []);
    running.shutdown().await?;
    assert_eq!((stored_groups(&world, 1), stored_groups(&world, 2)), (0, 1));

    assert_eq!(idle.bootstrap(NAME, &[2, 3]).await?, Bootstrapped::Created);
    let group = idle.join_key_value(NAME).await?;
    assert!(put(&group, "new", 1).await);
    assert!(!admin.delete_group(NAME, uuid).await?);
    open(&world, 2).await.shutdown().await?;
    assert_eq!(stored_groups(&world, 2), 0);
    let (_node, group) = join(&world, 2).await;
    assert!(has(&group, "new").await && !has(&group, 0).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_group_is_administered_only_with_its_credentials() -> TestResult {
    let world = World::start().await?;
    let owner = Admin::connect(&world.address().replace("zk://", "zk://user:secret@")).await?;
    assert!(!format!("{owner:?}").contains("secret"));
    let anonymous = Admin::connect(&world.address()).await?;
    for _ in 0..2 {
        assert_eq!(owner.create_group(NAME, &[1], default_limits()).await?, Bootstrapped::Created);
        let denied = anonymous.add_member(NAME, 2).await;
        assert!(matches!(denied, Err(AdminError::Refused { reason: Reason::NoAuth, .. })), "{denied:?}");
        let spawned = owner.clone();
        assert!(tokio::spawn(async move { spawned.add_member(NAME, 2).await }).await??);
        assert!(owner.delete_group(NAME, owner.group(NAME).await?.uuid).await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released program in BEQUEST_RELEASED_BIN"]
async fn the_released_program_blocks_an_upgrade_and_stops_after_one() -> TestResult {
    let released = std::env::var("BEQUEST_RELEASED_BIN").or(Err("set BEQUEST_RELEASED_BIN to e0cc4cf's `bequest`"))?;
    let world = World::start().await?;
    let admin = Admin::connect(&world.address()).await?;
    let mut cluster = Cluster::new(Path::new(&released), &world.address(), world.scratch.path())?;
    let name = cluster.nodes[0].group.clone();
    let older = |node| Err(AdminError::OlderRelease { node, level: 1, required: 2 });
    cluster.init(&[]).await?;
    cluster.start()?;
    for at in 0..2 {
        cluster.wait_until_settled(LIMIT).await?;
        let node = &mut cluster.nodes[at];
        assert_eq!(admin.upgrade(&name).await, older(node.id));
        node.shut_down().await?;
        node.program = env!("CARGO_BIN_EXE_bequest").into();
        node.start()?;
    }
    cluster.wait_until_settled(LIMIT).await?;
    assert!(admin.upgrade(&name).await?);

    let node = &mut cluster.nodes[1];
    node.shut_down().await?;
    node.program = released.into();
    node.start()?;
    until(|| node.log_tail().contains("ballot found=2 max=1; run a newer release here")).await;
    assert!(admin.remove_member(&name, node.id).await?);
    assert_eq!(admin.add_member(&name, node.id).await, older(node.id));
    Ok(())
}
