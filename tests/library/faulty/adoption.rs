//! A service that has data before it has a group.

use std::sync::{Arc, Mutex};

use bequest::StateMachine;
use bequest::admin::{Bootstrapped, GroupBuilder, create_from};
use bequest::durable::Result;

use super::{Contents, Host, List, Pair};

fn with_data(numbers: &[u64], hides_found: bool) -> Host {
    Host { found: numbers.to_vec(), hides_found, ..Host::default() }
}

#[tokio::test]
async fn a_group_is_created_from_a_state_once_and_survives_a_rebirth() -> Result<()> {
    let (mut pair, dir, store) = (Pair::start().await?, tempfile::tempdir()?, tempfile::tempdir()?);
    let admin = pair.cluster.admin();
    let state = |number| List::open(dir.path(), &Arc::new(Mutex::new(with_data(&[number], false))));
    let group = GroupBuilder::new("test", &[1, 2]).limits(pair.status(1).limits);
    let with_store = group.clone().snapshot_store(&format!("file://{}", store.path().display()));
    for group in [&group].into_iter().chain(cfg!(feature = "object-store").then_some(&with_store)) {
        pair.delete().await?;
        for expected in [Bootstrapped::Created, Bootstrapped::AlreadyThere] {
            assert_eq!(create_from(&admin, group.clone(), state(7)).await?, expected);
            assert_eq!(pair.rebirth().await?, Some(vec![7]));
        }
        pair.push(2, 8).await?;
        pair.fill(1).await?;
        assert_eq!(pair.rebirth().await?, Some(vec![7, 8]));
    }
    let large =
        List::open(dir.path(), &Arc::new(Mutex::new(Host { padding: 2 << 20, ..with_data(&[1 << 40], false) })));
    let small_group = group.clone().limits(bequest::Limits { state_bytes: 1 << 20, ..pair.status(1).limits });
    assert!(create_from(&admin, small_group, large).await.is_err_and(|error| error.to_string().contains("too large")));
    // The size that a state reports does not refuse it.
    let refused = [(state(9), "never overwritten"), (state(1 << 40), "never overwritten")];
    state(9).commit(5, &[])?;
    for (state, cause) in refused.into_iter().chain([(state(9), "belongs to a group")]) {
        let error = create_from(&admin, group.clone(), state).await.expect_err(cause).to_string();
        assert!(error.contains(cause), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn data_that_a_machine_admits_is_refused_until_it_is_moved_away() -> Result<()> {
    let mut pair = Pair::start().await?;
    pair.cluster.wipe(2).await?;
    pair.host(2).found = vec![7];
    let error = pair.cluster.restart(2).await.expect_err("foreign data").to_string();
    assert!(error.contains("create_from"), "{error}");
    pair.cluster.restart(2).await?;
    assert_eq!(pair.read(2).await?, Some(vec![]));
    Ok(())
}

#[tokio::test]
async fn other_data_reaches_the_first_snapshots_or_is_kept_as_a_copy() -> Result<()> {
    let mut pair = Pair::start_with([with_data(&[7], true), with_data(&[7], true)], |node| node).await?;
    pair.push(1, 8).await?;
    pair.until("two snapshots", async || pair.stored().await.is_ok_and(|found| found.snapshots.len() == 2)).await;
    pair.host(2).found = vec![9];
    assert_eq!(pair.rebirth().await?, Some(vec![7, 8]));
    assert_eq!(Contents::read(&pair.host(2).dir.join("bequest-found"))?.numbers, [9]);
    pair.cluster.kill(2).await;
    std::fs::remove_file(pair.host(2).dir.join("list"))?;
    pair.host(2).found = vec![10];
    pair.cluster.restart(2).await?;
    assert_eq!(Contents::read(&pair.host(2).dir.join("bequest-found.1"))?.numbers, [10]);
    Ok(())
}

#[tokio::test]
async fn other_data_reaches_the_first_snapshots_although_its_copy_has_failed() -> Result<()> {
    let host = || Host { cannot_copy: true, ..with_data(&[7], true) };
    // The first snapshot can fail too, so the nodes may be unhealthy until they can copy.
    let mut pair = Pair::launch([host(), host()], |node| node).await?;
    for node in [1, 2] {
        pair.host(node).cannot_copy = false;
        assert!(!pair.host(node).dir.join("bequest-found").exists());
    }
    pair.settle().await?;
    pair.push(1, 8).await?;
    pair.until("two snapshots", async || pair.stored().await.is_ok_and(|found| found.snapshots.len() == 2)).await;
    assert_eq!(pair.rebirth().await?, Some(vec![7, 8]));
    Ok(())
}
