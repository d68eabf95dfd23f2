//! The migration of a group from level 1, and the entries that it then gets: closing a session, state limits, ticks and large commands.

use std::time::Duration;

use bequest::admin::GroupKind;
use bequest::limits::{LARGE_PROPOSAL_BYTES_MAX, PROPOSAL_BYTES_MAX, default_limits};
use bequest::storage::KvCommand;
use bequest::{JoinError, KvClient, KvClientError, Limits, ProposeError, Typed, TypedStateMachine};
use bequest_recovery::path::GroupPaths;
use serde::{Deserialize, Serialize};

use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, Replica, group_of};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::store_at_level_1;

/// Returns the cluster and the version of its group's ballot.
async fn at_level_1(limits: Limits) -> TestResult<(Cluster, i32)> {
    let cluster = Cluster::start_with(group_of(&[1, 2]).limits(limits).compression(false)).await?;
    let version = store_at_level_1(&cluster.url, GROUP).await;
    Ok((cluster, version))
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_joins_migrate_a_group_once_and_a_refused_join_changes_nothing() -> TestResult {
    let (cluster, version) = at_level_1(default_limits()).await?;
    let admin = cluster.admin().await?;
    admin.set_kind(GROUP, GroupKind::KeyValue).await?;
    let (one, two, stranger) = tokio::try_join!(cluster.open(1), cluster.open(2), cluster.open(3))?;
    assert!(stranger.join_key_value(GROUP).await.is_err());
    let other_kind = one.join(GROUP, Typed::new(Stopwatch::default())).await;
    assert!(matches!(other_kind, Err(JoinError::OtherKind { .. })));
    let (_, ballot) = cluster.zookeeper_client().await?.get_data(&GroupPaths::new(GROUP).ballot()).await?;
    assert_eq!((admin.group(GROUP).await?.level, ballot.version), (1, version));

    let (first, _second) = tokio::try_join!(one.join_key_value(GROUP), two.join_key_value(GROUP))?;
    KvClient::new(first.client().with_timeout(TIMEOUT)).put("key", "value").await?;
    let group = admin.group(GROUP).await?;
    assert_eq!((group.level, group.revision, group.members), (2, 1, vec![1, 2]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migrated_group_fails_over_and_is_reborn_from_its_snapshot_and_wal() -> TestResult {
    let limits = Limits { wal_bytes: 64 << 10, ..default_limits() };
    let (cluster, _) = at_level_1(limits).await?;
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
        assert_eq!(replica.client.status().limits, Limits { wal_bytes: 64 << 10, ..default_limits() });
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_closed_on_any_node() -> TestResult {
    let (cluster, _) = at_level_1(default_limits()).await?;
    let (_first, leader) = cluster.lead(1).await?;
    let (_second, follower) = cluster.join(2).await?;
    let clients = [leader, follower];
    let sessions = [clients[0].open_session().await?, clients[1].open_session().await?];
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
    assert_eq!(client.proposal_bytes_max(), PROPOSAL_BYTES_MAX, "the key-value store has a lower limit");
    admin.set_limits("orders", limits(200)).await?;
    drop(first);

    let (_second, client) = cluster.join(2).await?;
    let page = KvClient::new(client.clone()).scan("", None, 0).await?;
    assert_eq!(page.pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>(), ["b", "d"]);
    assert_eq!(client.status().state_bytes_limit, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn large_commands_fit_zookeeper() -> TestResult {
    let (cluster, _) = at_level_1(default_limits()).await?;
    let (_one, two) = cluster.counters().await?;
    let (size, limit) = (LARGE_PROPOSAL_BYTES_MAX + 1, LARGE_PROPOSAL_BYTES_MAX);
    assert_eq!(two.client.propose(vec![7; size]).await, Err(ProposeError::ProposalTooLarge { size, limit }));
    assert_eq!(two.client.propose(vec![7; limit]).await?.answer, limit.to_string());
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
async fn a_state_machine_that_uses_time_gets_it_from_its_first_command() -> TestResult {
    let (cluster, _) = at_level_1(default_limits()).await?;
    let node = cluster.open(1).await?;
    let client = node.join("orders", Typed::new(Stopwatch::default())).await?.client().with_timeout(TIMEOUT);
    let command = Typed::<Stopwatch>::encode_command(&())?;
    assert!(Typed::<Stopwatch>::decode_answer(&client.propose(command).await?.answer)?.is_some());
    Ok(())
}
