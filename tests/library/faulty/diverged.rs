//! Only one side of a divergence serves, and the right state survives until an operator has chosen it.

use bequest::backup::{BackupJob, RescueJob, RestoreJob};
use bequest::changes::ChangesError;
use bequest::durable::Result;
use bequest::limits::BusyCause;
use bequest::{ReasonCode, ReplicaRole};

use super::{List, Pair};

async fn refuses_calls(pair: &Pair, node: u64) {
    let client = pair.client(node);
    let read = client.client().barrier().await.map_err(|error| error.busy_cause());
    assert_eq!(read, Err(Some(BusyCause::Diverged)));
    let write = pair.push(node, 0).await.expect_err("it has diverged").to_string();
    assert!(write.contains("diverged") && write.contains("use another node"), "{write}");
    assert!(!pair.status(node).is_healthy());
    assert_eq!(client.client().changes(1).next().await, Err(ChangesError::Diverged));
}

#[tokio::test]
async fn only_the_state_that_led_serves_until_an_operator_chooses() -> Result<()> {
    for (wrong, accepts) in [(1, true), (1, false), (2, true), (2, false)] {
        let mut pair = Pair::start().await?;
        pair.diverge(wrong, 7).await?;
        refuses_calls(&pair, 2).await;
        let served = pair.read(1).await?;
        assert_ne!(pair.read_stale(2).await?, served);

        pair.cluster.kill(1).await;
        pair.until("it names the node that serves", async || pair.status(2).reason.contains("only nodes [1]")).await;
        refuses_calls(&pair, 2).await;
        pair.cluster.restart(1).await?;
        assert_eq!(pair.read(1).await?, served);

        if accepts {
            assert!(pair.cluster.admin().accept_state("test", 3 - wrong).await?);
        } else {
            pair.until("the rebuild", async || pair.client(wrong).client().rebuild().await.is_ok()).await;
        }
        pair.codes_become([ReasonCode::Ok; 2]).await;
        assert_eq!(pair.read(wrong).await?, Some(vec![7]));
        assert_eq!(pair.rebirth().await?, Some(vec![7]));
    }
    Ok(())
}

#[tokio::test]
async fn the_state_of_a_copy_can_be_accepted_once_it_is_promoted() -> Result<()> {
    let pair = Pair::start().await?;
    let admin = pair.cluster.admin();
    admin.set_priority("test", 2, 0).await?;
    assert!(!admin.accept_state("test", 2).await?, "a healthy group is spared");
    pair.diverge(1, 7).await?;
    let refusal = admin.accept_state("test", 2).await.expect_err("nobody could lead").to_string();
    assert!(refusal.contains("bequest member priority 2 1"), "{refusal}");
    assert!(pair.read(1).await?.is_some(), "the group still serves");
    admin.set_priority("test", 2, 1).await?;
    assert!(admin.accept_state("test", 2).await?);
    pair.codes_become([ReasonCode::Ok; 2]).await;
    assert_eq!(pair.read(1).await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_rebirth_during_a_divergence_serves_once_a_state_is_accepted() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.diverge(1, 7).await?;
    for node in [1, 2] {
        pair.cluster.wipe(node).await?;
    }
    for node in [1, 2] {
        pair.cluster.restart(node).await?;
        pair.until("it names the remedy", async || pair.status(node).reason.contains("none serves")).await;
        refuses_calls(&pair, node).await;
    }
    pair.until("it is accepted", async || pair.cluster.admin().accept_state("test", 2).await.is_ok()).await;
    pair.codes_become([ReasonCode::Ok; 2]).await;
    assert_eq!((pair.status(2).role, pair.read(1).await?), (ReplicaRole::Leader, Some(vec![7])));
    Ok(())
}

#[tokio::test]
async fn the_right_state_can_be_restored_after_the_wrong_leader_has_replaced_it() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.diverge(1, 7).await?;
    pair.push(1, 8).await?;
    pair.until("node 2 has it", async || pair.read_stale(2).await.is_ok_and(|state| state == Some(vec![7, 8]))).await;
    pair.cluster.kill(2).await;
    pair.fill(1).await?;
    for node in [2, 1] {
        pair.cluster.restart(node).await?;
        pair.codes_become([ReasonCode::Diverged; 2]).await;
    }
    assert_eq!(pair.read_stale(2).await?, Some(vec![8]));
    assert_eq!(pair.restore(&pair.saved(2, "replaced").await?).await?, Some(vec![7, 8]));
    pair.codes_become([ReasonCode::Ok; 2]).await;
    Ok(())
}

#[tokio::test]
async fn a_diverged_state_that_cannot_be_saved_is_not_replaced() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.diverge(1, 7).await?;
    pair.cluster.kill(2).await;
    pair.fill(1).await?;
    pair.host(2).cannot_copy = true;
    let error = pair.cluster.restart(2).await.expect_err("no room for the copy").to_string();
    assert!(error.contains("make room"), "{error}");
    pair.host(2).cannot_copy = false;
    pair.cluster.restart(2).await?;
    assert_eq!(pair.restore(&pair.saved(2, "replaced").await?).await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_divergence_outlasts_the_removal_of_a_member_until_a_state_is_accepted() -> Result<()> {
    let mut pair = Pair::start().await?;
    let admin = pair.cluster.admin();
    pair.diverge(1, 7).await?;
    for _ in 0..25 {
        let index = pair.client(1).propose((0, "x".repeat(4000))).await?.index;
        pair.until("node 2 keeps up", async || pair.status(2).applied_index >= index).await;
    }
    pair.cluster.kill(1).await;
    admin.remove_member("test", 1).await?;
    pair.until("the remedy is named", async || pair.status(2).reason.contains("group accept")).await;
    assert!(admin.accept_state("test", 1).await.is_err_and(|error| error.to_string().contains("not a member")));
    assert!(admin.accept_state("test", 2).await? && !admin.accept_state("test", 2).await?);
    pair.until("it ends", async || pair.status(2).reason_code == ReasonCode::Ok).await;
    // The former member returns with its wrong state.
    admin.add_member("test", 1).await?;
    pair.cluster.restart(1).await?;
    assert_eq!(pair.read(1).await?, Some(vec![7]));
    assert_eq!(pair.rebirth().await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_backup_and_a_rescue_keep_a_divergence_and_the_version_hold() -> Result<()> {
    let (mut pair, dir) = (Pair::start().await?, tempfile::tempdir()?);
    let (admin, [backup, rescue]) = (pair.cluster.admin(), ["backup", "rescue"].map(|name| dir.path().join(name)));
    admin.hold_version("test", 1).await?;
    pair.until("the hold is known", async || pair.status(2).version_hold.is_some()).await;
    pair.diverge(1, 7).await?;
    let (index, state) = (pair.stored().await?.diverged_index, pair.host(2).dir.clone());
    let saved = BackupJob::new("test", &backup).run(&admin).await?;
    pair.cluster.kill(2).await;
    let job = RescueJob::open(state.with_file_name("node"), "test", &rescue).await?;
    let rescued = job.run(move |_| Ok(List::open(&state, &Default::default()))).await?;
    [1, 2].into_iter().for_each(|node| pair.host(node).upgrades = 1);
    for (epoch, file, info) in [(1, backup, saved), (2, rescue, rescued)] {
        assert_eq!((info.version_hold, info.diverged_index), (Some(1), index));
        pair.delete().await?;
        RestoreJob::new(file, epoch).members(&[1, 2]).run(&admin).await?;
        pair.rebirth().await?;
        pair.codes_become([ReasonCode::Diverged; 2]).await;
        pair.until("it is accepted", async || admin.accept_state("test", 1).await.is_ok()).await;
        pair.codes_become([ReasonCode::Ok; 2]).await;
        assert_eq!((pair.status(1).version, pair.status(1).version_hold), (1, Some(1)));
    }
    Ok(())
}
