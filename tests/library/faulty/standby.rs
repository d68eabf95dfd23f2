//! Nodes that run, but could not serve.

use bequest::ReasonCode;
use bequest::durable::Result;
use bequest::election::ElectionError;
use bequest::monitor::{DrillError, drill};
use futures::future::try_join_all;

use super::{Pair, SECOND};

#[tokio::test]
async fn a_hung_standby_is_reported_everywhere_and_gets_no_planned_transfer() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(2).hangs = true;
    pair.push(1, 7).await?;
    pair.codes_become([ReasonCode::PeerNotReady, ReasonCode::Lagging]).await;
    let (group, monitor) = (pair.cluster.group(1)?, pair.cluster.node(1)?.monitor());
    let election = group.client().election();
    let (transfer, resignation, drilled) =
        tokio::join!(election.transfer_to(2), election.resign(), drill(&group, None));
    for refused in [transfer, resignation] {
        assert!(matches!(refused, Err(ElectionError::TargetNotReady { node: 2, .. })), "{refused:?}");
    }
    assert!(matches!(drilled, Err(DrillError::NoHealthyFollower { found }) if found.contains("to apply the log")));
    let overview = monitor.overview().groups.remove(0);
    assert!(overview.standbys() == Some(0) && overview.members[1].takeover_time >= Some(5 * SECOND), "{overview:?}");
    assert!(monitor.metrics().contains(r#"bequest_member_takeover_seconds{group="test",member="2"}"#));
    let report = pair.stored().await?.members.remove(1).replica.ok_or("no report")?;
    assert!(report.unready.is_some_and(|cause| cause.contains("to apply the log")));

    pair.host(2).hangs = false;
    assert_eq!(drill(&group, None).await?.to, 2);
    Ok(())
}

#[tokio::test]
async fn a_withdrawn_or_diverged_standby_is_not_counted_and_gets_no_drill() -> Result<()> {
    let pair = Pair::start().await?;
    let (group, monitor) = (pair.cluster.group(1)?, pair.cluster.node(1)?.monitor());
    let is_refused = async |cause| {
        pair.until("no standby", async || monitor.overview().groups[0].standbys() == Some(0)).await;
        matches!(drill(&group, None).await, Err(DrillError::NoHealthyFollower { found }) if found.contains(cause))
    };
    pair.client(2).client().election().leave().await?;
    pair.codes_become([ReasonCode::PeerNotReady, ReasonCode::Ok]).await;
    assert!(is_refused("withdrawn").await);
    pair.client(2).client().election().enter().await?;
    pair.codes_become([ReasonCode::Ok; 2]).await;
    pair.diverge(1, 7).await?;
    assert!(is_refused("diverged").await);
    let refusal = group.client().election().transfer_to(2).await.expect_err("it does not serve").to_string();
    assert!(refusal.contains("diverged"), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn a_drill_fails_if_the_new_leader_does_not_answer() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(2).commit_hangs = true;
    let drilled = drill(&pair.cluster.group(1)?, None).await;
    pair.host(2).commit_hangs = false;
    // On a slow host, the standby's lag shows before the transfer.
    assert!(
        matches!(drilled, Err(DrillError::NoAnswer { node: 2, .. } | DrillError::NoHealthyFollower { .. })),
        "{drilled:?}"
    );
    Ok(())
}

#[tokio::test]
async fn a_bound_keeps_a_slow_standby_close_and_ignores_a_hung_one() -> Result<()> {
    let pair = Pair::start_with(Default::default(), |node| node.takeover_bound(SECOND)).await?;
    pair.host(2).apply_time = SECOND / 20;
    let last = try_join_all((1..=100).map(|number| pair.push(1, number))).await?.into_iter().max();
    assert!(last < Some(pair.status(2).applied_index + 50), "{last:?} {:?}", pair.status(2));
    pair.host(2).hangs = true;
    pair.fill(1).await?;
    pair.host(2).hangs = false;
    Ok(())
}

#[tokio::test]
async fn a_leader_that_cannot_take_snapshots_transfers_the_leadership() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(1).cannot_copy = true;
    pair.fill(2).await?;
    assert_eq!(pair.cluster.leader().await?, 2);
    pair.counts("step_downs", "snapshot_failing").await;
    Ok(())
}

#[tokio::test]
async fn a_slow_leader_yields() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(1).apply_time = SECOND;
    try_join_all((1..=100).map(|number| pair.push(2, number))).await?;
    pair.counts("step_downs", "slow").await;
    pair.host(1).apply_time = Default::default();
    Ok(())
}

#[tokio::test]
async fn a_request_waits_for_a_peer_that_has_just_been_rebuilt_or_restarted() -> Result<()> {
    let mut pair = Pair::start().await?;
    for (leader, follower) in [(1, 2), (2, 1)] {
        pair.push(leader, leader).await?;
        pair.client(follower).client().rebuild().await?;
        pair.client(leader).client().rebuild().await?;
        pair.client(follower).client().election().transfer_to(leader).await?;
        pair.cluster.restart(follower).await?;
        pair.client(leader).client().election().transfer_to(follower).await?;
        pair.client(follower).client().election().leadership().await?;
        pair.cluster.restart(leader).await?;
        assert_eq!(drill(&pair.cluster.group(follower)?, None).await?.to, leader);
        pair.cluster.restart(follower).await?;
        pair.client(leader).client().rebuild().await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_operators_actions_are_counted_by_cause() -> Result<()> {
    let pair = Pair::start().await?;
    pair.diverge(2, 7).await?;
    pair.client(2).client().rebuild().await?;
    pair.counts("snapshots", "outdated").await;
    pair.codes_become([ReasonCode::Ok; 2]).await;
    pair.client(2).client().rebuild().await?;
    pair.counts("snapshots", "rebuild").await;
    pair.client(1).client().rebuild().await?;
    pair.counts("step_downs", "rebuild").await;

    let pair = Pair::start().await?;
    pair.client(1).client().election().leave().await?;
    pair.counts("step_downs", "withdrawn").await;

    let pair = Pair::start().await?;
    pair.cluster.admin().set_limits("test", bequest::limits::default_limits()).await?;
    pair.counts("step_downs", "deposed").await;
    Ok(())
}

#[tokio::test]
async fn a_slow_command_is_answered_before_the_next_one_ends() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(1).apply_time = SECOND;
    let watched = async |number| {
        let index = pair.push(1, number).await?;
        Result::<_>::Ok(pair.status(1).applied_index.saturating_sub(index))
    };
    let applied_later = try_join_all((1..=4).map(watched)).await?;
    assert!(applied_later.iter().all(|count| *count <= 1), "{applied_later:?}");
    Ok(())
}
