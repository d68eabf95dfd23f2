//! The entries that need level 2: closing a session, changing the state limit, ticks and large commands.

use std::time::Duration;

use bequest::admin::Admin;
use bequest::storage::KvCommand;
use bequest::{
    default_limits, Group, KvClient, KvClientError, Limits, ProposeError, Typed, TypedStateMachine,
    LARGE_PROPOSAL_BYTES_MAX, PROPOSAL_BYTES_MAX,
};
use serde::{Deserialize, Serialize};

use crate::node::pair::{pair, within};
use crate::node::world::{leads, TestResult, World, LIMIT};

async fn reaches_level_2(group: &Group) {
    within(async {
        while group.level() < 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_closed_on_any_node_but_only_at_level_2() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (_first, leader) = world.node(1).await?;
    leads(&leader).await;
    let (_second, follower) = world.node(2).await?;
    let clients = [leader, follower].map(|group| group.client().with_timeout(LIMIT));
    let sessions = [clients[0].open_session().await?, clients[1].open_session().await?];
    assert_eq!(sessions[1].close().await, Err(ProposeError::LevelTooLow { level: 1, required: 2 }));
    sessions[1].propose(KvCommand::put("key", "open")).await?;

    Admin::connect(&world.address()).await?.upgrade("orders").await?;
    for session in sessions {
        session.propose(KvCommand::put("key", "open")).await?;
        session.close().await?;
        session.close().await?;
        let late = session.propose(KvCommand::put("key", "closed")).await;
        assert_eq!(late, Err(ProposeError::SessionGone { session: session.id() }));
    }
    assert_eq!(KvClient::new(clients[0].clone()).get("key").await?, Some("open".into()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_applies_each_write_under_the_state_limit_of_its_time() -> TestResult {
    let world = World::start().await?;
    let limits = |state_bytes| Limits { state_bytes, ..default_limits() };
    let admin = Admin::connect(&world.address()).await?;
    admin.create_group("orders", &[1, 2], limits(5)).await?;
    let (first, group) = world.node(1).await?;
    let store = KvClient::new(group.client().with_timeout(LIMIT));
    assert_eq!(store.put("a", "value").await, Err(KvClientError::StateFull { bytes: 0, limit: 5 }));
    assert_eq!(group.proposal_bytes_max(), PROPOSAL_BYTES_MAX, "the key-value store keeps its limit at level 2");
    admin.set_limits("orders", limits(100)).await?;
    store.put("b", "value").await?;
    admin.set_limits("orders", limits(5)).await?;
    assert_eq!(store.put("c", "value").await, Err(KvClientError::StateFull { bytes: 6, limit: 5 }));
    admin.set_limits("orders", limits(200)).await?;
    drop(first);

    let (_second, group) = world.node(2).await?;
    let page = KvClient::new(group.client().with_timeout(LIMIT)).scan("", None, 0).await?;
    assert_eq!(page.pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>(), ["b"]);
    assert_eq!(group.health().state_bytes_limit, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn large_commands_fit_zookeeper_but_need_level_2() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let (_one, two) = pair(&world).await?;
    let (command, size) = (vec![7; LARGE_PROPOSAL_BYTES_MAX], LARGE_PROPOSAL_BYTES_MAX);
    assert_eq!(two.group.proposal_bytes_max(), PROPOSAL_BYTES_MAX);
    let too_large = ProposeError::ProposalTooLarge { size, limit: PROPOSAL_BYTES_MAX };
    assert_eq!(two.client().propose(command.clone()).await, Err(too_large));

    Admin::connect(&world.address()).await?.upgrade("orders").await?;
    reaches_level_2(&two.group).await;
    assert_eq!(two.client().propose(command).await?.answer, size.to_string());
    Ok(())
}

/// Answers each command with the group time.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stopwatch(Option<Duration>);

impl TypedStateMachine for Stopwatch {
    type Command = ();
    type Answer = Option<Duration>;
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, (): ()) -> Option<Duration> {
        self.0
    }

    fn query(&self, (): ()) {}

    fn uses_time(&self) -> bool {
        true
    }

    fn advance_time(&mut self, now: Duration) {
        self.0 = Some(now);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_machine_that_uses_time_takes_commands_only_at_level_2() -> TestResult {
    let world = World::start().await?;
    world.bootstrap().await?;
    let node = world.open(1).await?;
    let group = node.join("orders", Typed::new(Stopwatch::default())).await?;
    let (client, command) = (group.client().with_timeout(LIMIT), Typed::<Stopwatch>::encode_command(&())?);
    assert_eq!(client.propose(command.clone()).await, Err(ProposeError::LevelTooLow { level: 1, required: 2 }));

    Admin::connect(&world.address()).await?.upgrade("orders").await?;
    reaches_level_2(&group).await;
    assert!(Typed::<Stopwatch>::decode_answer(&client.propose(command).await?.answer)?.is_some());
    Ok(())
}
