//! Corruption that only the application can see.

use std::path::PathBuf;

use bequest::ReasonCode;
use bequest::admin::RebuildError;
use bequest::backup::{BackupJob, RescueJob, verify};
use bequest::durable::Result;
use bequest::monitor::SnapshotInfo;

use super::{Contents, List, Pair, SECOND};

/// Marks the snapshots of the sound node. A snapshot's term does not show its author: it is that of the last entry, and
/// a new leader may take a snapshot before it has applied an entry of its own term.
const SOUND_PADDING: usize = 4096;

/// Starts a pair whose state should be `[7]`, and is `[0]` on the given nodes.
async fn garbled(nodes: &[u64]) -> Result<Pair> {
    let pair = Pair::start().await?;
    nodes.iter().for_each(|node| pair.host(*node).garbles_next = true);
    pair.push(1, 7).await?;
    pair.read(2).await?;
    Ok(pair)
}

/// Node 1 has `[0]` and takes snapshots of it, while node 2 keeps `[7]`.
async fn published_beside_a_sound_follower() -> Result<Pair> {
    let pair = garbled(&[1]).await?;
    pair.host(2).padding = SOUND_PADDING;
    // Through the follower, so that it never falls behind a snapshot.
    pair.fill(2).await?;
    assert_eq!(pair.read(2).await?, Some(vec![7]));
    Ok(pair)
}

/// Waits until the sound node of [`published_beside_a_sound_follower`] has taken both stored snapshots.
async fn both_snapshots_are_sound(pair: &Pair) {
    let is_sound = |snapshot: &&SnapshotInfo| snapshot.bytes > Some(SOUND_PADDING as u64);
    let are_sound =
        async || pair.stored().await.is_ok_and(|found| found.snapshots.iter().filter(is_sound).count() == 2);
    pair.until("both snapshots are sound", are_sound).await;
}

fn report(pair: &Pair, node: u64) {
    pair.client(node).client().report_corruption("bad\nchecksum");
}

async fn is_reported(pair: &Pair, node: u64) {
    pair.until("the report shows", async || pair.status(node).reason.contains("bad checksum")).await;
}

async fn both_hold(pair: &Pair, number: u64) {
    for node in [1, 2] {
        pair.until("the rebuild", async || pair.read(node).await.is_ok_and(|state| state == Some(vec![number]))).await;
    }
    pair.codes_become([ReasonCode::Ok; 2]).await;
}

fn saved(pair: &Pair, node: u64, suffix: &str) -> Option<PathBuf> {
    let entries = pair.host(node).dir.join("../node/diverged").read_dir().ok()?;
    entries.flatten().map(|entry| entry.path()).find(|path| path.to_string_lossy().ends_with(suffix))
}

#[tokio::test]
async fn a_reported_leader_or_follower_is_rebuilt_even_if_its_state_cannot_be_saved() -> Result<()> {
    for (node, cannot_copy) in [(1, false), (2, true)] {
        let mut pair = garbled(&[node]).await?;
        pair.host(node).cannot_copy = cannot_copy;
        report(&pair, node);
        both_hold(&pair, 7).await;
        pair.host(node).cannot_copy = false;
        pair.until("the report is removed", async || saved(&pair, node, ".report").is_none()).await;
        assert_eq!(saved(&pair, node, ".reported.backup").is_none(), cannot_copy);
        report(&pair, node);
        pair.until("the next rebuild", async || saved(&pair, node, ".report").is_none()).await;
        assert_eq!(saved(&pair, node, ".reported.latest.backup").is_none(), cannot_copy);
        assert_eq!(pair.rebirth().await?, Some(vec![7]));
    }
    Ok(())
}

#[tokio::test]
async fn a_report_that_never_reached_zookeeper_keeps_a_lone_node_from_publishing() -> Result<()> {
    let mut pair = garbled(&[2]).await?;
    pair.cluster.partition_from_zookeeper(2);
    // A running leader would answer the report with a snapshot of its own, sound state.
    pair.cluster.kill(1).await;
    report(&pair, 2);
    // The file's format is the cause alone.
    assert_eq!(std::fs::read(saved(&pair, 2, ".report").ok_or("no file")?)?, b"bad\nchecksum");
    pair.cluster.kill(2).await;
    pair.cluster.heal();
    pair.cluster.restart(2).await?;
    is_reported(&pair, 2).await;
    let hasty = pair.client(2).with_timeout(3 * SECOND);
    let is_full = async || hasty.propose((0, "x".repeat(8000))).await.is_err() && pair.status(2).wal_bytes > 48 << 10;
    pair.until("the WAL is full", is_full).await;
    assert_eq!(pair.stored().await?.snapshots, []);
    pair.cluster.restart(1).await?;
    both_hold(&pair, 7).await;
    pair.fill(2).await
}

/// Node 1 publishes `[0]` beside a sound node 2, reports it, and exits before ZooKeeper has the report.
async fn reported_and_gone() -> Result<Pair> {
    let mut pair = published_beside_a_sound_follower().await?;
    pair.until("a snapshot", async || pair.stored().await.is_ok_and(|found| !found.snapshots.is_empty())).await;
    pair.cluster.partition_from_zookeeper(1);
    report(&pair, 1);
    pair.cluster.kill(1).await;
    pair.cluster.heal();
    Ok(pair)
}

#[tokio::test]
async fn a_report_just_before_an_exit_doubts_the_snapshots_although_the_state_is_gone() -> Result<()> {
    let mut pair = reported_and_gone().await?;
    std::fs::remove_file(pair.host(1).dir.join("list"))?;
    pair.cluster.restart(1).await?;
    both_hold(&pair, 7).await;
    pair.until("the report is removed", async || saved(&pair, 1, ".report").is_none()).await;
    both_snapshots_are_sound(&pair).await;
    assert_eq!(pair.rebirth().await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_rescue_is_in_doubt_if_only_the_disk_has_the_report() -> Result<()> {
    let pair = reported_and_gone().await?;
    let dir = pair.host(1).dir.clone();
    let job = RescueJob::open(dir.with_file_name("node"), "test", dir.with_file_name("rescued.backup")).await?;
    assert!(job.run(move |_| Ok(List::open(&dir, &Default::default()))).await?.is_in_doubt);
    Ok(())
}

#[tokio::test]
async fn a_restored_backup_keeps_its_doubt_until_an_operator_accepts_the_state() -> Result<()> {
    let mut pair = faulty_snapshots().await?;
    let backup = pair.host(1).dir.join("../group.backup");
    let is_in_doubt =
        async |pair: &Pair| BackupJob::new("test", &backup).run(&pair.cluster.admin()).await.map(|it| it.is_in_doubt);
    assert!(is_in_doubt(&pair).await?);
    assert_eq!(pair.restore(&backup).await?, Some(vec![0]));
    assert!(is_in_doubt(&pair).await?);
    pair.fill(1).await?;
    pair.rebirth().await?;
    assert!(is_in_doubt(&pair).await?, "the new snapshots descend from the restored one");
    let accept = async || pair.cluster.admin().accept_state("test", 1).await.is_ok_and(|is_changed| is_changed);
    pair.until("it is accepted", accept).await;
    pair.fill(2).await?;
    pair.until("the doubt ends", async || is_in_doubt(&pair).await.is_ok_and(|is_in_doubt| !is_in_doubt)).await;
    Ok(())
}

#[tokio::test]
async fn two_reported_states_stay_until_one_is_accepted_or_moved_away() -> Result<()> {
    for accepts in [true, false] {
        let mut pair = garbled(&[1, 2]).await?;
        [1, 2].into_iter().for_each(|node| pair.cluster.partition_from_zookeeper(node));
        [1, 2].into_iter().for_each(|node| report(&pair, node));
        pair.cluster.heal();
        for node in [1, 2] {
            pair.cluster.restart(node).await?;
            is_reported(&pair, node).await;
        }
        for node in [1, 2] {
            let is_refused = async || pair.client(node).client().rebuild().await == Err(RebuildError::NoPeer);
            pair.until("a rebuild is refused", is_refused).await;
        }
        assert_eq!(pair.stored().await?.snapshots, []);
        if accepts {
            // A report that follows an acceptance counts, even if the node has not seen the acceptance yet.
            pair.cluster.partition_from_zookeeper(2);
            assert!(pair.cluster.admin().accept_state("test", 2).await?);
            report(&pair, 2);
            pair.cluster.heal();
            let accept = async || pair.cluster.admin().accept_state("test", 2).await.is_ok_and(|changed| changed);
            pair.until("the report is back", accept).await;
            pair.until("it has ended", async || !accept().await && !pair.status(2).reason.contains("checksum")).await;
        } else {
            pair.cluster.kill(2).await;
            std::fs::remove_file(pair.host(2).dir.join("list"))?;
            pair.cluster.restart(2).await?;
        }
        both_hold(&pair, if accepts { 0 } else { 7 }).await;
        pair.fill(1).await?;
    }
    Ok(())
}

/// Node 1 publishes `[0]` while node 2, which has `[7]`, is down. Then node 1 is reported.
async fn faulty_snapshots() -> Result<Pair> {
    let mut pair = garbled(&[1]).await?;
    pair.cluster.kill(2).await;
    pair.fill(1).await?;
    report(&pair, 1);
    pair.until("it is stored", async || pair.stored().await.is_ok_and(|found| !found.failures.is_empty())).await;
    Ok(pair)
}

/// Starts node 2, which needs a faulty snapshot and must stop instead.
async fn sound_node_stops(pair: &mut Pair) {
    let error = match pair.cluster.restart(2).await {
        Ok(()) => pair.client(2).client().ended().await.expect("it stops").to_string(),
        Err(error) => error.to_string(),
    };
    assert!(error.contains("snapshot in doubt") && error.contains("bequest group accept"), "{error}");
    assert_eq!(Contents::read(&pair.host(2).dir.join("list")).expect("it is kept").numbers, [7]);
}

#[tokio::test]
async fn a_sound_state_that_needs_a_reported_snapshot_is_kept_and_can_be_rescued() -> Result<()> {
    let mut pair = faulty_snapshots().await?;
    let backup = pair.host(1).dir.join("../group.backup");
    assert!(BackupJob::new("test", &backup).run(&pair.cluster.admin()).await?.is_in_doubt);
    assert!(verify(&backup).await?.is_in_doubt);
    sound_node_stops(&mut pair).await;
    assert!(pair.stored().await?.failures.iter().any(|(node, cause)| *node == 2 && cause.contains("in doubt")));

    pair.cluster.kill(2).await;
    let dir = pair.host(2).dir.clone();
    let rescued = dir.with_file_name("rescued.backup");
    let job = RescueJob::open(dir.with_file_name("node"), "test", &rescued).await?;
    assert!(!job.run(move |_| Ok(List::open(&dir, &Default::default()))).await?.is_in_doubt);
    assert_eq!(pair.restore(&rescued).await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn the_doubt_of_a_snapshot_outlives_the_membership_of_its_author() -> Result<()> {
    let mut pair = faulty_snapshots().await?;
    pair.cluster.kill(1).await;
    pair.cluster.admin().add_member("test", 3).await?;
    pair.cluster.admin().remove_member("test", 1).await?;
    sound_node_stops(&mut pair).await;
    Ok(())
}

#[tokio::test]
async fn a_sound_state_is_replaced_only_once_a_running_node_is_accepted() -> Result<()> {
    // The running node is the reported one, or has recovered from its snapshot as an empty node or a new member.
    for (accepted, is_wiped) in [(1, false), (1, true), (3, false)] {
        let mut pair = faulty_snapshots().await?;
        if is_wiped {
            pair.cluster.wipe(1).await?;
        } else if accepted == 3 {
            pair.cluster.admin().add_member("test", 3).await?;
        }
        if is_wiped || accepted == 3 {
            pair.cluster.restart(accepted).await?;
            pair.fill(accepted).await?;
        }
        sound_node_stops(&mut pair).await;
        assert!(pair.cluster.admin().accept_state("test", accepted).await?);
        pair.cluster.restart(2).await?;
        both_hold(&pair, 0).await;
        pair.until("no doubt is left", async || pair.stored().await.is_ok_and(|found| found.in_doubt.is_empty())).await;
        assert!(!verify(saved(&pair, 2, ".earlier.backup").ok_or("no copy")?).await?.is_in_doubt);
    }
    Ok(())
}

#[tokio::test]
async fn a_state_that_was_restored_before_the_report_serves_in_doubt_until_it_is_accepted() -> Result<()> {
    let mut pair = garbled(&[1]).await?;
    pair.cluster.kill(2).await;
    pair.fill(1).await?;
    pair.cluster.restart(2).await?;
    assert_eq!(pair.read(2).await?, Some(vec![0]));
    pair.cluster.restart(2).await?;
    report(&pair, 1);
    pair.until("node 1 is rebuilt", async || saved(&pair, 1, ".report").is_none()).await;
    both_hold(&pair, 0).await;
    pair.fill(2).await?;
    assert_eq!(pair.stored().await?.in_doubt, [1, 2]);
    let backup = pair.host(1).dir.join("../group.backup");
    assert!(BackupJob::new("test", &backup).run(&pair.cluster.admin()).await?.is_in_doubt);
    pair.until("it is accepted", async || pair.cluster.admin().accept_state("test", 2).await.is_ok()).await;
    assert_eq!(pair.stored().await?.in_doubt, [0; 0]);
    Ok(())
}

#[tokio::test]
async fn a_state_that_was_recovered_from_its_own_faulty_snapshot_never_replaces_the_sound_one() -> Result<()> {
    let mut pair = published_beside_a_sound_follower().await?;
    pair.cluster.kill(2).await;
    report(&pair, 1);
    pair.until("it is stored", async || pair.stored().await.is_ok_and(|found| !found.failures.is_empty())).await;
    pair.cluster.wipe(1).await?;
    pair.cluster.restart(1).await?;
    assert_eq!(pair.read(1).await?, Some(vec![0]));
    // Node 2 may have fallen behind the snapshots that replace the reported ones.
    if pair.cluster.restart(2).await.is_ok() {
        let has_settled =
            async || pair.status(2).stopped.is_some() || pair.read(1).await.is_ok_and(|state| state == Some(vec![7]));
        pair.until("the sound state prevails or stops", has_settled).await;
    }
    pair.cluster.kill(2).await;
    assert_eq!(Contents::read(&pair.host(2).dir.join("list"))?.numbers, [7]);
    Ok(())
}

#[tokio::test]
async fn a_report_after_a_restart_has_both_snapshots_replaced() -> Result<()> {
    let mut pair = published_beside_a_sound_follower().await?;
    pair.cluster.restart(1).await?;
    pair.codes_become([ReasonCode::Ok; 2]).await;
    report(&pair, 1);
    both_hold(&pair, 7).await;
    both_snapshots_are_sound(&pair).await;
    assert_eq!(pair.rebirth().await?, Some(vec![7]));
    Ok(())
}

#[tokio::test]
async fn a_reported_leader_serves_during_a_divergence_until_it_is_rebuilt() -> Result<()> {
    let pair = Pair::start().await?;
    pair.diverge(1, 7).await?;
    report(&pair, 1);
    is_reported(&pair, 1).await;
    assert_eq!(pair.read(1).await?, Some(vec![]));
    pair.client(1).client().rebuild().await?;
    both_hold(&pair, 7).await;
    Ok(())
}

#[tokio::test]
async fn a_report_through_the_handle_of_an_earlier_join_counts_at_once() -> Result<()> {
    for restarts in [false, true] {
        let mut pair = garbled(&[2]).await?;
        let old = pair.client(2);
        if restarts {
            pair.cluster.restart(2).await?;
        } else {
            pair.cluster.rejoin("test", 2).await?;
        }
        old.client().report_corruption("bad checksum");
        both_hold(&pair, 7).await;
        pair.until("the report is removed", async || saved(&pair, 2, ".report").is_none()).await;
    }
    Ok(())
}
