//! Admission beside a slow or hung state machine.

use std::collections::HashSet;
use std::pin::pin;

use bequest::durable::Result;
use bequest::limits::BusyCause;
use bequest::{ProposeError, TypedError};
use futures::future::{join, join_all};
use tokio::time::timeout;

use super::{Pair, SECOND, TIMEOUT};

#[tokio::test]
async fn a_quiet_caller_overtakes_a_surge_whose_excess_has_no_effect() -> Result<()> {
    for (busy_node, commit_ms) in [(1, 0), (2, 0), (1, 60), (2, 60)] {
        let pair = Pair::start().await?;
        [1, 2].into_iter().for_each(|node| pair.host(node).apply_time = SECOND / 20);
        // After a slow commit, the surge meets a long batch.
        pair.host(busy_node).commit_delay = SECOND / 1000 * commit_ms;
        pair.push(busy_node, 0).await?;
        let busy = pair.client(busy_node).with_timeout(3 * SECOND);
        let surge = join_all((1..=1_000).map(|number| busy.propose((number, String::new()))));
        let (results, quiet) =
            tokio::join!(surge, async { (tokio::time::sleep(SECOND / 5).await, pair.push(1, 5_000).await).1 });
        quiet?;
        let (applied, mut refused) = (pair.read(1).await?.ok_or("corrupt")?, 0);
        for (number, result) in (1..).zip(results) {
            match result {
                Ok(_) => assert!(applied.contains(&number)),
                Err(TypedError::Propose(ProposeError::Unknown)) => {}
                Err(error) => {
                    assert!(
                        matches!(error, TypedError::Propose(ProposeError::Busy { .. })) && !applied.contains(&number),
                        "{error}"
                    );
                    refused += 1;
                }
            }
        }
        assert!(refused > 900 && applied.contains(&5_000), "{busy_node} {commit_ms} {refused} {applied:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_calls_of_a_session_keep_their_order_whatever_their_size_and_handle() -> Result<()> {
    let pair = Pair::start().await?;
    let session = pair.client(1).open_session().await?;
    let command = |number: u64| (number, "x".repeat(if number <= 12 { 10_000 } else { 0 }));
    let requests = (1..=24).map(|number| session.request(command(number))).collect::<Result<Vec<_>, _>>()?;
    let calls = (1..).zip(&requests).map(|(number, request)| {
        let (client, numbers) = (pair.client(1), request.numbers());
        async move { client.propose_in_session(numbers, command(number)).await }
    });
    // The commands exceed both the window and the WAL.
    join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))?;
    assert_eq!(pair.read(1).await?, Some(Vec::from_iter(1..=24)));
    Ok(())
}

#[tokio::test]
async fn calls_that_wait_on_a_hung_follower_get_the_true_cause() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(2).hangs = true;
    let hasty = pair.client(2).with_timeout(SECOND);
    let writes = join_all((1..=300).map(|number| hasty.propose((number, String::new())))).await;
    let reads = join_all((0..300).map(|_| hasty.client().barrier())).await;
    let leader_only = hasty.client().group().propose("never applied").await;
    let overload = pair.status(2).overload;
    pair.host(2).hangs = false;
    let cause = |error| if let TypedError::Propose(error) = error { ProposeError::busy_cause(&error) } else { None };
    let writes = writes.into_iter().filter_map(|result| cause(result.expect_err("it hangs")));
    let reads = reads.into_iter().filter_map(|result| result.expect_err("it hangs").busy_cause());
    for causes in [HashSet::<_>::from_iter(writes), HashSet::from_iter(reads)] {
        assert_eq!(causes, HashSet::from([BusyCause::ReplicaLagging]));
    }
    assert!(matches!(leader_only, Err(ProposeError::NotLeader { leader: Some(_) })), "{leader_only:?}");
    assert_eq!(overload, None);
    Ok(())
}

#[tokio::test]
async fn a_call_that_is_dropped_while_it_waits_has_no_effect_and_is_no_refusal() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(1).hangs = true;
    let client = pair.client(1);
    let abandoned = join_all((1..=300).map(|number| client.propose((number, String::new()))));
    assert!(timeout(SECOND, abandoned).await.is_err());
    pair.host(1).hangs = false;
    pair.push(1, 0).await?;
    assert!(!pair.read(1).await?.ok_or("corrupt")?.contains(&300));
    assert_eq!(pair.status(1).proposals_busy, 0);
    Ok(())
}

#[tokio::test]
async fn a_leader_only_write_stops_waiting_when_the_node_stops_leading() -> Result<()> {
    let pair = Pair::start().await?;
    pair.host(1).hangs = true;
    let client = pair.client(1);
    let mut window = pin!(join_all((1..=300).map(|number| client.propose((number, String::new())))));
    assert!(timeout(SECOND, &mut window).await.is_err());
    let (group, election) = (client.client().group(), client.client().election());
    let (leader_only, transfer) =
        join(timeout(TIMEOUT / 2, group.propose("never applied")), election.transfer_to(2)).await;
    pair.host(1).hangs = false;
    transfer?;
    assert!(matches!(leader_only, Ok(Err(ProposeError::NotLeader { .. }))), "{leader_only:?}");
    Ok(())
}
