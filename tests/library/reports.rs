//! What replicas learn about each other: stops, divergences and versions.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bequest::testkit::Cluster;
use bequest::{Client, Limits, ReasonCode, ReplicaRole, Stamp, Status, Typed, TypedStateMachine};
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::wait::{eventually, require};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Lottery {
    numbers: Vec<u64>,
    /// The draws since version 2.
    draws: Option<u64>,
    #[serde(skip)]
    seed: u64,
}

#[derive(Serialize, Deserialize)]
enum Draw {
    Seeded,
    Random,
    /// A random number that is not in the answer.
    Secret,
    RemoveFirst,
}

impl TypedStateMachine for Lottery {
    type Command = Draw;
    type Answer = Option<u64>;
    type Query = ();
    type QueryAnswer = (Vec<u64>, Option<u64>);

    fn apply(&mut self, draw: Draw) -> Option<u64> {
        let number = match draw {
            Draw::Seeded => self.seed,
            Draw::Random | Draw::Secret => rand::random(),
            Draw::RemoveFirst => return Some(self.numbers.remove(0)),
        };
        self.numbers.push(number);
        self.draws = self.draws.map(|draws| draws + 1);
        (!matches!(draw, Draw::Secret)).then_some(number)
    }

    fn query(&self, (): ()) -> Self::QueryAnswer {
        (self.numbers.clone(), self.draws)
    }

    fn uses_stamps(&self) -> bool {
        true
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        self.seed = stamp.seed;
    }

    fn state_digest(&self, _: u64) -> Option<u64> {
        Some(self.numbers.iter().fold(0, |sum, number| sum ^ number))
    }
}

/// A release of the lottery.
#[derive(Clone, Serialize, Deserialize)]
struct Release<const MIN: u32, const MAX: u32>(Lottery);

impl<const MIN: u32, const MAX: u32> TypedStateMachine for Release<MIN, MAX> {
    type Command = Draw;
    type Answer = Option<u64>;
    type Query = ();
    type QueryAnswer = (Vec<u64>, Option<u64>);

    fn apply(&mut self, draw: Draw) -> Option<u64> {
        self.0.apply(draw)
    }

    fn query(&self, (): ()) -> Self::QueryAnswer {
        self.0.query(())
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        MIN..=MAX
    }

    fn upgrade_to(&mut self, _: u32) {
        self.0.draws.get_or_insert(0);
    }
}

fn release<const MIN: u32, const MAX: u32>() -> Box<dyn bequest::StateMachine> {
    Box::new(Typed::new(Release::<MIN, MAX>(Lottery::default())))
}

async fn status_when(client: &Client, what: &str, holds: impl Fn(&Status) -> bool) -> Status {
    eventually(what, async || require(client.status(), &holds)).await
}

async fn draw(client: &Client, times: usize) -> TestResult {
    for _ in 0..times {
        client.propose(Typed::<Lottery>::encode_command(&Draw::Seeded)?).await?;
    }
    Ok(())
}

async fn state(client: &Client) -> Result<(Vec<u64>, Option<u64>), Box<dyn std::error::Error>> {
    Ok(Typed::<Lottery>::decode_query_answer(&client.read(Typed::<Lottery>::encode_query(&())?).await?)?)
}

#[tokio::test]
async fn the_leader_says_why_its_standby_could_not_take_over() -> TestResult {
    // Only the second node's list is empty. Their states differ, so digests are off.
    let open = |node, _: &_| Typed::new(Lottery { numbers: vec![7; 2 - node as usize], ..Lottery::default() });
    let cluster = Cluster::builder(open).configure(|node| node.compare_digests(false)).start().await?;
    let leader = cluster.typed_client(1)?;
    let index = leader.propose(Draw::RemoveFirst).await?.index;
    let status = status_when(leader.client(), "the stop is known", |s| s.reason_code == ReasonCode::PeerStopped).await;
    let expected = "no node could take over: node 2 has stopped: ";
    assert!(status.reason.starts_with(expected) && status.reason.contains(&format!("index={index}")), "{status:?}");
    assert!(status.is_serving_leader() && !status.is_fully_linked() && status.divergence.is_none());
    leader.propose(Draw::Seeded).await?;
    Ok(())
}

#[tokio::test]
async fn a_divergence_is_reported_at_its_first_index_until_a_replica_is_rebuilt() -> TestResult {
    let cluster = Cluster::builder(|_, _| Typed::new(Lottery::default())).start().await?;
    let clients = [cluster.client(1)?, cluster.client(2)?];
    for (wrong, of_state, rebuilt) in [(Draw::Random, false, 1), (Draw::Secret, true, 0)] {
        draw(&clients[1], 3).await?;
        let leader = cluster.typed_client(cluster.leader().await?)?;
        let index = leader.propose(wrong).await?.index;
        leader.propose(Draw::Random).await?;
        for client in &clients {
            let is_found = |status: &Status| status.reason_code == ReasonCode::Diverged;
            let status = status_when(client, "the divergence is found", is_found).await;
            assert_eq!(status.divergence.map(|found| (found.index, found.of_state)), Some((index, of_state)));
            assert!(status.reason.contains(&format!("index={index}")), "{status:?}");
            assert_eq!(status.is_healthy(), status.role == ReplicaRole::Leader, "{status:?}");
        }
        clients[rebuilt].rebuild().await?;
        for client in &clients {
            status_when(client, "the divergence ends", |status| status.reason_code == ReasonCode::Ok).await;
        }
        assert_eq!(state(&clients[0]).await?, state(&clients[1]).await?);
    }
    Ok(())
}

#[tokio::test]
async fn stamps_differ_between_commands_and_repeat_in_a_replay() -> TestResult {
    let mut cluster = Cluster::builder(|_, _| Typed::new(Lottery::default())).start().await?;
    draw(&cluster.client(1)?, 2).await?;
    draw(&cluster.client(2)?, 2).await?;
    let before = state(&cluster.client(1)?).await?;
    assert_eq!(before.0.iter().collect::<std::collections::BTreeSet<_>>().len(), 4);
    cluster.wipe(2).await?;
    cluster.restart(2).await?;
    assert_eq!(state(&cluster.client(2)?).await?, before);
    Ok(())
}

#[tokio::test]
async fn a_new_field_counts_from_the_same_index_and_an_old_release_is_refused() -> TestResult {
    // Node 1 runs the new release from stage 1 on, and node 2 in stage 2 only.
    let stage = Arc::new(AtomicU32::new(0));
    let seen = stage.clone();
    let open = move |node, _: &_| match (node, seen.load(Ordering::SeqCst)) {
        (1, 1..) | (2, 2) => release::<1, 2>(),
        _ => release::<1, 1>(),
    };
    let limits = Limits { wal_bytes: 64 << 10, wal_segments: 100, ..bequest::limits::default_limits() };
    let mut cluster = Cluster::builder(open).limits(limits).start().await?;
    for node in [1, 2] {
        stage.store(node, Ordering::SeqCst);
        cluster.restart(node.into()).await?;
        let client = cluster.client(node.into())?;
        status_when(&client, "the version is reached", |status| status.version == node).await;
        draw(&client, 150).await?;
    }
    assert_eq!(state(&cluster.client(1)?).await?.1, Some(150));
    assert_eq!(state(&cluster.client(1)?).await?, state(&cluster.client(2)?).await?);

    stage.store(3, Ordering::SeqCst);
    let cause = match cluster.restart(2).await {
        Err(error) => error.to_string(),
        Ok(()) => status_when(&cluster.client(2)?, "it stops", |status| status.stopped.is_some()).await.reason,
    };
    assert!(cause.contains("version=2") && cause.contains("supported=1..=1; upgrade the service"), "{cause}");

    stage.store(2, Ordering::SeqCst);
    cluster.restart(2).await?;
    assert_eq!(state(&cluster.client(2)?).await?.1, Some(150));
    Ok(())
}

#[tokio::test]
async fn a_new_group_begins_at_the_lowest_supported_version() -> TestResult {
    let cluster =
        Cluster::builder(|node, _| if node == 1 { release::<3, 3>() } else { release::<3, 4>() }).start().await?;
    draw(&cluster.client(2)?, 2).await?;
    assert_eq!(state(&cluster.client(1)?).await?.1, Some(2));
    status_when(&cluster.client(2)?, "the version is known", |status| status.version == 3).await;
    Ok(())
}
