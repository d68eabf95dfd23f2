//! Groups at level 1, and the entries that need level 2: closing a session, state limits, ticks and large commands.

use std::time::Duration;

use bequest::limits::{default_limits, LARGE_PROPOSAL_BYTES_MAX, PROPOSAL_BYTES_MAX};
use bequest::storage::KvCommand;
use bequest::{Client, KvClient, KvClientError, Limits, ProposeError, Typed, TypedStateMachine};
use serde::{Deserialize, Serialize};

use crate::support::embedded::{await_status, group_of, Cluster, Replica};
use crate::support::wait::TIMEOUT;
use crate::support::TestResult;

async fn reaches_level_2(client: &Client) {
    await_status(client, "level 2", |status| status.level >= 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_1_group_fails_over_and_is_reborn_from_its_snapshot_and_wal() -> TestResult {
    let limits = Limits { wal_bytes: 64 << 10, ..default_limits() };
    let cluster = Cluster::start_with(group_of(&[1, 2]).level(1).limits(limits)).await?;
    let (one, two) = cluster.counters().await?;
    let request = two.client.open_session().await?.request("x")?;
    request.send().await?;
    // Several times the WAL's limit, so that the session remains only in snapshots.
    for _ in 0..30 {
        two.client.propose(vec![0; 10_000]).await?;
    }
    drop(one);
    two.client.propose("x").await?;
    drop(two);

    for replica in &[Replica::counter(cluster.on_new_host(1)).await?, Replica::counter(cluster.on_new_host(2)).await?] {
        assert_eq!(request.send_to(replica.group()).await?, "1");
        assert_eq!(replica.client.read("").await?, "300002");
        assert!(replica.machine.disk().restores > 0);
        assert_eq!(replica.client.status().level, 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_closed_on_any_node_but_only_at_level_2() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1, 2]).level(1)).await?;
    let (_first, leader) = cluster.lead(1).await?;
    let (_second, follower) = cluster.join(2).await?;
    let clients = [leader, follower];
    let sessions = [clients[0].open_session().await?, clients[1].open_session().await?];
    assert_eq!(sessions[1].close().await, Err(ProposeError::LevelTooLow { level: 1, required: 2 }));
    sessions[1].propose(KvCommand::put("key", "open")).await?;

    cluster.admin().await?.upgrade("orders").await?;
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
    let cluster = Cluster::empty().await;
    let limits = |state_bytes| Limits { state_bytes, ..default_limits() };
    let admin = cluster.admin().await?;
    admin.create(group_of(&[1, 2]).limits(limits(5))).await?;
    let (first, client) = cluster.join(1).await?;
    let store = KvClient::new(client.clone());
    for (key, limit, full_at) in [("a", 5, Some(0)), ("b", 100, None), ("c", 5, Some(6)), ("d", 50, None)] {
        admin.set_limits("orders", limits(limit)).await?;
        assert_eq!(store.put(key, "value").await.err(), full_at.map(|bytes| KvClientError::StateFull { bytes, limit }));
        assert_eq!((client.status().limits, client.status().state_bytes_limit), (limits(limit), limit));
    }
    assert_eq!(client.proposal_bytes_max(), PROPOSAL_BYTES_MAX, "the key-value store keeps its limit at level 2");
    admin.set_limits("orders", limits(200)).await?;
    drop(first);

    let (_second, client) = cluster.join(2).await?;
    let page = KvClient::new(client.clone()).scan("", None, 0).await?;
    assert_eq!(page.pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>(), ["b", "d"]);
    assert_eq!(client.status().state_bytes_limit, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn large_commands_fit_zookeeper_but_need_level_2() -> TestResult {
    let cluster = Cluster::start_with(group_of(&[1, 2]).level(1)).await?;
    let (_one, two) = cluster.counters().await?;
    let (size, limit) = (LARGE_PROPOSAL_BYTES_MAX, PROPOSAL_BYTES_MAX);
    assert_eq!(two.client.proposal_bytes_max(), limit);
    for size in [limit + 1, size] {
        assert_eq!(two.client.propose(vec![7; size]).await, Err(ProposeError::ProposalTooLarge { size, limit }));
    }
    assert_eq!(two.client.propose(vec![7; limit]).await?.answer, limit.to_string());

    cluster.admin().await?.upgrade("orders").await?;
    reaches_level_2(&two.client).await;
    assert_eq!(two.client.propose(vec![7; size]).await?.answer, (limit + size).to_string());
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
    let cluster = Cluster::start_with(group_of(&[1, 2]).level(1)).await?;
    let node = cluster.open(1).await?;
    let client = node.join("orders", Typed::new(Stopwatch::default())).await?.client().with_timeout(TIMEOUT);
    let command = Typed::<Stopwatch>::encode_command(&())?;
    assert_eq!(client.propose(command.clone()).await, Err(ProposeError::LevelTooLow { level: 1, required: 2 }));

    cluster.admin().await?.upgrade("orders").await?;
    reaches_level_2(&client).await;
    assert!(Typed::<Stopwatch>::decode_answer(&client.propose(command).await?.answer)?.is_some());
    Ok(())
}
