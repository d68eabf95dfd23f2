//! The right state survives corruption and upgrades.

use bequest::durable::Result;
use bequest::{Limits, ReasonCode};

use super::{Pair, SECOND};

#[tokio::test]
async fn a_corrupt_leader_publishes_nothing_and_is_rebuilt() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.host(1).corrupts_next = true;
    pair.push(1, 7).await?;
    pair.fill(2).await?;
    pair.counts("step_downs", "corrupt").await;
    pair.codes_become([ReasonCode::Ok; 2]).await;
    assert_eq!(pair.read(1).await?, Some(vec![7]));
    assert_eq!(pair.rebirth().await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_state_far_above_its_limit_is_not_uploaded_until_the_limit_is_raised() -> Result<()> {
    let mut pair = Pair::start().await?;
    let (admin, limits) = (pair.cluster.admin(), pair.status(1).limits);
    admin.set_limits("test", Limits { state_bytes: 1 << 20, ..limits.clone() }).await?;
    [1, 2].into_iter().for_each(|node| pair.host(node).padding = 5 << 20);
    pair.push(1, 20 << 20).await?;
    let is_reported = async || {
        pair.stored().await.is_ok_and(|found| {
            found
                .members
                .iter()
                .all(|member| member.replica.as_ref().is_some_and(|it| it.oversize_bytes == Some(20 << 20)))
        })
    };
    pair.until("the size is reported", is_reported).await;
    let raise = async {
        pair.until("it is refused", async || [1, 2].iter().any(|id| pair.status(*id).reason.contains("too large")))
            .await;
        assert_eq!(pair.stored().await?.snapshots, []);
        Ok(admin.set_limits("test", limits).await?)
    };
    tokio::try_join!(pair.fill(1), raise)?;
    assert_eq!(pair.rebirth().await?, Some(vec![20 << 20]));
    Ok(())
}

#[tokio::test]
async fn a_snapshot_that_was_too_large_is_tried_again_although_no_write_fits_into_the_wal() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.cluster.kill(2).await;
    pair.cluster.admin().set_limits("test", Limits { state_bytes: 1 << 20, ..pair.status(1).limits }).await?;
    pair.host(1).padding = 5 << 20;
    pair.push(1, 20 << 20).await?;
    let hasty = pair.client(1).with_timeout(SECOND);
    for bytes in [4000, 300, 0] {
        while hasty.propose((0, "x".repeat(bytes))).await.is_ok() {}
    }
    let copies = pair.host(1).copies;
    pair.until("it is refused again at the same index", async || pair.host(1).copies >= copies + 2).await;
    assert!(pair.status(1).reason.contains("too large"));
    pair.host(1).padding = 0;
    pair.fill(1).await
}

#[tokio::test]
async fn snapshots_resume_once_they_are_small_whatever_size_the_state_reports() -> Result<()> {
    for (reported, padding) in [(20 << 20, 5 << 20), (1, 45 << 20)] {
        let mut pair = Pair::start().await?;
        pair.cluster.admin().set_limits("test", Limits { state_bytes: 1 << 20, ..pair.status(1).limits }).await?;
        pair.until("the limit applies", async || [1, 2].iter().all(|id| pair.status(*id).state_bytes_limit == 1 << 20))
            .await;
        [1, 2].into_iter().for_each(|node| pair.host(node).padding = padding);
        pair.push(1, reported).await?;
        let is_refused = async || [1, 2].iter().any(|id| pair.status(*id).reason.contains("too large"));
        pair.until("the size is known", async || pair.status(1).state_bytes == Some(reported)).await;
        pair.client(1).propose((0, "x".repeat(20_000))).await?;
        pair.until("it is refused", is_refused).await;
        [1, 2].into_iter().for_each(|node| pair.host(node).padding = 0);
        pair.fill(1).await?;
        assert_eq!(pair.rebirth().await?, Some(vec![reported]));
    }
    Ok(())
}

#[tokio::test]
async fn a_held_version_allows_a_rollback_and_its_rise_replaces_the_snapshots() -> Result<()> {
    let mut pair = Pair::start().await?;
    let admin = pair.cluster.admin();
    assert!(admin.hold_version("test", 1).await? && !admin.hold_version("test", 1).await?);
    pair.push(1, 7).await?;
    for (node, upgrades) in [(2, 2), (1, 2), (1, 0), (2, 0), (2, 2), (1, 2)] {
        pair.host(node).upgrades = upgrades;
        pair.cluster.restart(node).await?;
        pair.codes_become([ReasonCode::Ok; 2]).await;
        pair.fill(node).await?;
        assert_eq!((pair.status(node).version, pair.status(node).version_hold), (1, Some(1)));
    }
    for (hold, version) in [(Some(2), 2), (None, 3)] {
        pair.rebirth().await?;
        let before = pair.push(1, 0).await?;
        admin.hold_version("test", hold).await?;
        pair.until("the version rises", async || pair.status(1).version == version).await;
        let are_new = async || pair.stored().await.is_ok_and(|found| found.snapshots[1].index > before);
        pair.until("both snapshots are new", are_new).await;
        [1, 2].into_iter().for_each(|node| pair.host(node).dropped_versions = version - 1);
    }
    assert_eq!(pair.rebirth().await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_group_that_reuses_a_name_starts_at_the_lowest_supported_version() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.delete().await?;
    for node in [1, 2] {
        let mut host = pair.host(node);
        (host.upgrades, host.dropped_versions) = (2, 2);
    }
    pair.cluster.admin().create(bequest::admin::GroupBuilder::new("test", &[1, 2])).await?;
    assert_eq!(pair.rebirth().await?, Some(vec![]));
    pair.push(1, 7).await?;
    assert_eq!((pair.rebirth().await?, pair.status(1).version), (Some(vec![7]), 3));
    Ok(())
}

#[tokio::test]
async fn a_few_slow_commands_cause_a_snapshot() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(1).apply_time = SECOND;
    for number in 1..=3 {
        pair.push(1, number).await?;
    }
    pair.until("a snapshot", async || pair.status(1).snapshot_index > 0).await;
    pair.counts("snapshots", "early").await;
    Ok(())
}

#[tokio::test]
#[ignore = "the copy takes 80 s"]
async fn a_rebuild_waits_for_a_slow_copy() -> Result<()> {
    let pair = Pair::start().await?;
    let index = pair.push(1, 7).await?;
    pair.host(1).copy_seconds = 80;
    assert!(pair.client(2).client().rebuild().await? > index);
    Ok(())
}
