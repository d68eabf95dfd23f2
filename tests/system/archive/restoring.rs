//! State that comes back from the archive alone.

use bequest::limits::default_limits;
use bequest::{Limits, ProposeError};
use bequest_storage::KvCommand;
use prost::Message;

use crate::archive::workload::{Load, apply, contents, put};
use crate::archive::znodes::Znodes;
use crate::archive::{start, start_with_heap};
use crate::support::TestResult;
use crate::support::embedded::{await_status, caught_up, leads};
use crate::support::leader::get;
use crate::support::noise::noise;

fn small() -> Limits {
    Limits { wal_bytes: 256 << 10, wal_segments: 300, ..default_limits() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_of_32_mib_larger_than_the_wal_comes_back_after_both_disks_are_lost() -> TestResult {
    comes_back(32).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes 2 GiB for ZooKeeper and a minute or more"]
async fn a_state_of_256_mib_larger_than_the_wal_comes_back_after_both_disks_are_lost() -> TestResult {
    comes_back(256).await
}

async fn comes_back(mib: u64) -> TestResult {
    const VALUE: usize = 64 << 10;
    let limits = Limits { wal_bytes: (mib << 20) / 4, ..default_limits() };
    let cluster = start_with_heap(if mib > 64 { 2048 } else { 512 }, limits).await?;
    let one = cluster.reborn(1).await?;
    leads(&one.client).await;
    let two = cluster.reborn(2).await?;
    let keys = (mib << 20) / VALUE as u64;
    let began = std::time::Instant::now();
    for key in 0..keys {
        put(&one.client, &format!("{key:08}"), noise(key, VALUE)).await?;
    }
    eprintln!("wrote mib={mib} in {:?}: {:?}", began.elapsed(), one.client.status());
    caught_up(&two.client, &one.client).await;
    let before = contents(&one.client).await?;
    assert_eq!(before.0, keys);
    assert_eq!(contents(&two.client).await?, before);
    drop((one, two));

    let began = std::time::Instant::now();
    let two = cluster.reborn(2).await?;
    leads(&two.client).await;
    eprintln!("restored mib={mib} in {:?}: {:?}", began.elapsed(), two.client.status().last_failover);
    assert!(two.client.status().last_failover.bytes > 0, "{:#?}", two.client.status());
    assert!(contents(&two.client).await? == before, "the successor's state differs");
    let one = cluster.reborn(1).await?;
    caught_up(&one.client, &two.client).await;
    assert!(contents(&one.client).await? == before, "the follower's state differs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_state_is_restored_while_snapshots_follow_each_other_quickly() -> TestResult {
    const KEYS: u64 = 1024;
    const VALUE: usize = 32 << 10;
    let limits = Limits { wal_bytes: 1 << 20, ..default_limits() };
    let cluster = start_with_heap(768, limits).await?;
    let one = cluster.reborn(1).await?;
    leads(&one.client).await;
    for key in 0..KEYS {
        put(&one.client, &format!("{key:08}"), noise(key, VALUE)).await?;
    }
    // A few keys: snapshots come and go quickly, for they share nearly all chunks, while a restore reads all of them.
    let load = Load::begin(&one.client, 16, 50, 1000);
    for life in 1..=3 {
        let snapshot = one.client.status().snapshot_index;
        let began = std::time::Instant::now();
        let two = cluster.reborn(2).await?;
        eprintln!("life={life} joined after {:?}: {} -> {:?}", began.elapsed(), snapshot, one.client.status());
        caught_up(&two.client, &one.client).await;
        eprintln!("life={life} caught up after {:?}", began.elapsed());
        await_status(&one.client, "another snapshot", |status| status.snapshot_index > snapshot).await;
        drop(two);
    }
    let two = cluster.reborn(2).await?;
    assert!(load.end().await? > 0);
    caught_up(&two.client, &one.client).await;
    assert_eq!(contents(&two.client).await?, contents(&one.client).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_and_a_session_s_first_answer_survive_the_loss_of_both_disks() -> TestResult {
    let cluster = start(small()).await?;
    let one = cluster.reborn(1).await?;
    leads(&one.client).await;
    let session = one.client.open_session().await?;
    let only_once = KvCommand::compare_and_set("counter", None, Some("first".into())).encode_to_vec();
    let request = session.request(only_once)?;
    let answer = request.send().await?;
    // Until the request's own entry is gone from the WAL: only the snapshot can know it.
    let asked = one.client.barrier().await?;
    let mut rounds = 0;
    while one.client.status().snapshot_index == 0 || Znodes::read(&cluster).await?.first() <= Some(asked) {
        rounds += 1;
        put(&one.client, "other", noise(rounds, 4096)).await?;
        assert!(rounds < 10_000, "never trimmed: {:#?}", one.client.status());
    }
    apply(&one.client, KvCommand::delete("counter")).await?;
    let before = contents(&one.client).await?;
    assert_eq!(before.0, 1);
    drop(one);

    let two = cluster.reborn(2).await?;
    leads(&two.client).await;
    assert_eq!(request.send_to(two.group()).await?, answer, "the first answer again");
    assert_eq!(get(&two.client, "counter").await?, None, "and no second effect, though it would succeed now");
    let never = two.client.resume_session(session.id() + 1, 1).propose("").await.expect_err("never opened");
    assert_eq!(never, ProposeError::SessionGone { session: session.id() + 1 });
    assert_eq!(get(&two.client, "other").await?, Some(noise(rounds, 4096).into()));
    assert_eq!(contents(&two.client).await?, before);
    let one = cluster.reborn(1).await?;
    caught_up(&one.client, &two.client).await;
    assert_eq!(contents(&one.client).await?, before, "also on the node that follows");
    Ok(())
}
