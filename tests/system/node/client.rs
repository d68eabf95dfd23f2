//! Calls that work on every node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bequest::config::ConfigError;
use bequest::limits::{BusyCause, LARGE_PROPOSAL_BYTES_MAX, default_limits};
use bequest::session::SessionRequest;
use bequest::{Client, Limits, Node, OpenError, ProposeError, ReadError};
use tokio::task::JoinSet;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, Replica, group_of, within};
use crate::support::stalls::{SHORT, block_commits, block_raft_thread, stays_pending};
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

fn number(answer: &[u8]) -> u64 {
    String::from_utf8_lossy(answer).parse().expect("a number")
}

/// Increments and reads concurrently during `fault`. No call may fail, and each must take effect exactly once.
async fn call_through(client: &Client, fault: impl AsyncFnOnce() -> TestResult) -> TestResult {
    let (before, stop) = (number(&client.read("").await?), Arc::<AtomicBool>::default());
    let mut callers = JoinSet::new();
    for _ in 0..16 {
        let (client, stop) = (client.clone(), stop.clone());
        callers.spawn(async move {
            let mut sums = Vec::new();
            while sums.is_empty() || !stop.load(Ordering::Relaxed) {
                let written = client.propose("x").await.expect("a write");
                assert!(number(&client.read("").await.expect("a read")) >= number(&written.answer));
                sums.push((written.index, number(&written.answer)));
            }
            sums
        });
    }
    let sum = async || number(&client.read("").await.expect("a read"));
    eventually("the first writes", async || require(sum().await, |sum| *sum >= before + 16)).await;
    fault().await?;
    client.propose("").await?;
    stop.store(true, Ordering::Relaxed);
    let mut sums = callers.join_all().await.concat();
    sums.sort_unstable();
    assert!(sums.iter().map(|(_, sum)| *sum).eq(before + 1..=number(&client.read("").await?)), "{sums:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_take_effect_once_through_crashes_transfers_and_a_zookeeper_restart() -> TestResult {
    let mut cluster = Cluster::on(ZooKeeper::own().await).with_group(group_of(&[1, 2])).await?;
    let (mut one, two) = cluster.counters().await?;
    let client = two.client.clone();
    for is_graceful in [false, true, false] {
        let stop = async || {
            match is_graceful {
                true => one.node.shutdown().await?,
                false => drop(one.node),
            }
            Ok(())
        };
        call_through(&client, stop).await?;
        one = Replica::counter(cluster.builder(1)).await?;
        assert_eq!(one.client.read("").await?, client.read("").await?);
        call_through(&client, async || Ok(two.client.election().transfer_to(1).await?)).await?;
    }
    call_through(&client, async || {
        cluster.server().kill().await?;
        Ok(cluster.server().restart().await?)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_writes_reads_and_sessions() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, two) = cluster.counters().await?;
    let client = two.client.clone().with_timeout(Duration::MAX);
    assert!(matches!(two.group().propose("x").await, Err(ProposeError::NotLeader { .. })));
    for _ in 0..20 {
        assert_eq!(one.group().propose("x").await?, client.read("").await?);
        let written = one.client.propose("x").await?;
        assert_eq!(client.read_at(written.index, "").await?, written.answer);
    }
    let request = client.open_session().await?.request("xx")?;
    assert_eq!([request.send().await?, request.send().await?, request.send_to(one.group()).await?], ["42"; 3]);

    let invalid = client.propose_in_session(SessionRequest { sequence: 0, ..request.numbers() }, "x").await;
    assert_eq!(invalid, Err(ProposeError::BadSessionRequest { field: "sequence" }));
    let (size, limit) = (LARGE_PROPOSAL_BYTES_MAX + 1, LARGE_PROPOSAL_BYTES_MAX);
    assert_eq!(client.propose(vec![0; size]).await, Err(ProposeError::ProposalTooLarge { size, limit }));
    let late = two.client.clone().with_timeout(Duration::ZERO).propose("x").await;
    assert_eq!(late.expect_err("no time").busy_cause(), Some(BusyCause::DeadlineExceeded));
    assert_eq!(number(&client.propose(vec![0; limit]).await?.answer), 42 + limit as u64);

    let mut waiting = Box::pin(client.read_at(u64::MAX, ""));
    assert!(stays_pending(&mut waiting).await);
    two.node.shutdown().await?;
    assert_eq!(within(waiting).await, Err(ReadError::ShuttingDown));
    assert_eq!(client.propose("x").await, Err(ProposeError::ShuttingDown));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_wait_out_a_full_queue_and_a_full_wal() -> TestResult {
    let cluster =
        Cluster::start_with(group_of(&[1, 2]).limits(Limits { wal_bytes: 64 << 10, ..default_limits() })).await?;
    let one = Replica::counter(cluster.builder(1).proposals_in_flight(16)).await?;
    let mut callers = JoinSet::new();
    for client in vec![one.client.clone(); 64] {
        callers.spawn(async move { client.propose(vec![0; 8 << 10]).await.expect("a write") });
    }
    callers.join_all().await;
    assert_eq!(number(&one.client.read("").await?), 64 * (8 << 10));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_covers_a_missing_leader_a_full_queue_and_a_stuck_state_machine() -> TestResult {
    let cluster = Cluster::start().await?;
    let builder = cluster.builder(1).candidate(false).proposal_bytes_in_flight(1 << 20);
    let one = Replica::counter(builder).await?;
    let (patient, hasty) = (one.client.clone(), one.client.clone().with_timeout(SHORT));
    // On a busy host, the core's precise error can arrive too late for a single call.
    let write = async || hasty.propose("x").await.expect_err("no leader");
    eventually("NotLeader", async || require(write().await, |it| *it == ProposeError::NotLeader { leader: None }))
        .await;
    let read = async || hasty.read("").await.expect_err("no leader");
    eventually("NotLeader", async || require(read().await, |it| *it == ReadError::NotLeader { leader: None })).await;

    // A cancelled call still counts if it has started, and otherwise never starts.
    let (large, reason) = (|| vec![0; 400_000], "no answer from the state machine before the deadline");
    for _ in 0..3 {
        assert!(stays_pending(async { tokio::join!(patient.propose(large()), patient.read(large())) }).await);
    }
    assert_eq!(within(hasty.propose(large())).await, Err(ProposeError::NotLeader { leader: None }));
    assert_eq!(within(hasty.read(large())).await, Err(ReadError::NotLeader { leader: None }));
    one.client.election().enter().await?;
    assert_eq!(patient.propose(large()).await?.answer, "1200000");
    assert!(matches!(within(hasty.read_at(u64::MAX, "")).await, Err(ReadError::Busy { .. })));

    let blocked = block_commits(&one.machine);
    let (applied, _) = one.client.read_stale("").await?;
    assert_eq!(within(hasty.propose("x")).await, Err(ProposeError::Unknown));
    assert!(matches!(within(hasty.read_at(applied + 1, "")).await, Err(ReadError::Busy { .. })));
    assert!(stays_pending(async { tokio::join!(patient.propose(large()), patient.propose(large())) }).await);
    assert!(stays_pending(async { tokio::join!(patient.read(large()), patient.read(large())) }).await);
    assert_eq!(within(hasty.propose(large())).await, Err(ProposeError::Busy { reason }));
    assert_eq!(within(hasty.read(large())).await, Err(ReadError::Busy { reason }));
    drop(blocked);
    // The window decides how many of the two cancelled writes have started. The refused one has not.
    let sum = patient.propose("").await?.answer;
    assert!(sum == "1600001" || sum == "2000001", "{sum:?}");
    assert_eq!(patient.read_at(applied + 1, large()).await?, sum);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn fast_failover_replaces_a_frozen_leader_before_the_normal_timeouts() -> TestResult {
    let cluster = Cluster::start().await?;
    let start = |id| Replica::counter(cluster.builder(id).fast_failover(Duration::from_millis(100)).candidate(id == 1));
    let (one, two) = (start(1).await?, start(2).await?);
    two.client.propose("x").await?;
    // A node that was never a candidate does not degrade the group.
    within(one.client.wait_for_status(|status| status.reason_code == bequest::ReasonCode::Ok)).await;
    // The fast timeout does not apply for this long after a connection to ZooKeeper.
    tokio::time::sleep(ELECTION_TIMEOUT * 2).await;
    let _frozen = block_raft_thread(&one.client);
    two.client.election().enter().await?;
    assert_eq!(two.client.propose("x").await?.answer, "2");
    within(two.client.election().leadership()).await?;
    let detect = two.client.status().last_failover.detect;
    assert!(detect < ELECTION_TIMEOUT * 2, "the normal timeouts were used: {detect:?}");
    Ok(())
}

#[tokio::test]
async fn a_fast_failover_timeout_out_of_range_is_rejected() -> TestResult {
    let (dir, unused) = (tempfile::tempdir()?, std::net::TcpListener::bind("127.0.0.1:0")?);
    let address = unused.local_addr()?.to_string();
    let builder = Node::builder(1).zookeeper(format!("zk://{address}/x")).listen(address).data_dir(dir.path());
    for timeout in [Duration::ZERO, Duration::from_millis(14), Duration::from_millis(150), Duration::MAX] {
        let error = within(builder.clone().fast_failover(timeout).open()).await.expect_err("out of range");
        assert!(matches!(error, OpenError::Config(ConfigError::Field { field: "fast_failover", .. })), "{error}");
    }
    Ok(())
}
