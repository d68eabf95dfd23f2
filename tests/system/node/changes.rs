//! The stream of applied changes.

use bequest::Limits;
use bequest::changes::ChangesError;
use bequest::limits::default_limits;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, Replica, group_of, within};
use crate::support::stalls::stays_pending;

#[tokio::test(flavor = "multi_thread")]
async fn each_change_appears_once_despite_session_retries_and_a_failover() -> TestResult {
    let cluster = Cluster::start().await?;
    let (one, two) = cluster.counters().await?;
    let (client, mut live) = (two.client.clone(), two.client.changes(0));
    assert!(stays_pending(live.next()).await);
    let (change, first) = tokio::join!(within(live.next()), client.propose("a"));
    assert_eq!(change?.index, first?.index);
    let numbers = client.open_session().await?.request("bb")?.numbers();
    let second = client.propose_in_session(numbers, "bb").await?;
    client.propose_in_session(numbers, "bb").await?;
    drop(one);
    client.propose_in_session(numbers, "bb").await?;
    let third = client.propose("").await?;
    two.node.shutdown().await?;
    for mut changes in [live, two.client.changes(second.index)] {
        for (written, command) in [(&second, "bb"), (&third, "")] {
            let change = changes.next().await?;
            assert_eq!(
                (change.index, change.command, &change.answer),
                (written.index, command.into(), &written.answer)
            );
        }
        assert_eq!(within(changes.next()).await, Err(ChangesError::ShutDown));
    }

    // A durable state machine does not apply these commands again.
    let node = cluster.open(2).await?;
    let error = node.join("orders", two.machine).await?.client().changes(third.index).next().await;
    assert_eq!(error, Err(ChangesError::Compacted { requested: third.index, oldest: third.index + 1 }));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reader_delays_nobody_and_missing_changes_are_an_error() -> TestResult {
    let cluster =
        Cluster::start_with(group_of(&[1, 2]).limits(Limits { wal_bytes: 8 << 20, ..default_limits() })).await?;
    let one = Replica::counter(cluster.builder(1).change_history(0)).await?;
    let requested = one.client.propose("x").await?.index;
    let oldest = requested + 1;
    assert_eq!(one.client.changes(requested).next().await, Err(ChangesError::Compacted { requested, oldest }));

    let (mut slow, mut fast) = (one.client.changes(oldest), one.client.changes(oldest));
    for _ in 0..85 {
        let written = one.client.propose(vec![0; 400_000]).await?;
        assert_eq!(within(fast.next()).await?.index, written.index);
    }
    let Err(ChangesError::Compacted { oldest, .. }) = slow.next().await else { panic!("over 32 MiB were retained") };
    assert_eq!(one.client.changes(oldest).next().await?.answer, "1200001");

    let two = Replica::counter(cluster.builder(2).change_history(usize::MAX)).await?;
    two.client.read("").await?;
    assert!(two.machine.disk().restores > 0);
    assert!(matches!(two.client.changes(1).next().await, Err(ChangesError::Compacted { requested: 1, .. })));
    let mut resumed = two.client.changes(two.client.read_stale("").await?.0 + 1);
    one.client.propose("next").await?;
    assert_eq!(within(resumed.next()).await?.command, "next");
    Ok(())
}
