//! `NodeBuilder::spread_leaders`.

use std::cell::Cell;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bequest::admin::GroupBuilder;
use bequest::{Client, Node, NodeBuilder, ReplicaRole};
use tokio::task::JoinSet;

use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT};
use crate::support::wait::{TIMEOUT, eventually, require};

const GROUPS: usize = 64;
/// Longer than the first back-off between two transfers of a group.
const STAYS_FOR: Duration = Duration::from_secs(6);

fn names() -> impl Iterator<Item = String> {
    (0..GROUPS).map(|group| format!("shard-{}", group * 2))
}

async fn start(builder: NodeBuilder) -> TestResult<(Node, Vec<Client>)> {
    let node = Arc::new(Box::pin(builder.spread_leaders(true).election_timeout(ELECTION_TIMEOUT).open()).await?);
    let joins = names().map(|name| {
        let node = node.clone();
        tokio::spawn(async move { node.join(&name, Counter::default()).await })
    });
    let mut clients = Vec::new();
    for join in joins.collect::<Vec<_>>() {
        clients.push(join.await??.client().with_timeout(TIMEOUT));
    }
    Ok((Arc::into_inner(node).expect("the joins have ended"), clients))
}

/// Writes to and reads from every group until `work` ends. No call is retried, and each write must count once.
async fn under_calls<T>(clients: &[Client], sum: &mut u64, work: impl Future<Output = T>) -> T {
    let is_done = Cell::new(false);
    let calls = async {
        while !is_done.get() {
            *sum += 1;
            let round = clients.iter().cloned().map(|client| async move {
                client.propose("x").await.expect("no write fails");
                client.read("").await.expect("no read fails")
            });
            assert_eq!(round.collect::<JoinSet<_>>().join_all().await, vec![sum.to_string(); GROUPS]);
        }
    };
    let work = async {
        let result = work.await;
        is_done.set(true);
        result
    };
    tokio::join!(calls, work).1
}

async fn must_spread(nodes: [&[Client]; 2]) {
    let led = |clients: &[Client]| clients.iter().filter(|client| client.status().role == ReplicaRole::Leader).count();
    eventually("an even spread", async || require(nodes.map(led), |led| *led == [GROUPS / 2; 2])).await;
    let term = |group: usize| nodes[0][group].status().term.max(nodes[1][group].status().term);
    let terms: Vec<_> = (0..GROUPS).map(term).collect();
    tokio::time::sleep(STAYS_FOR).await;
    assert_eq!((0..GROUPS).map(term).collect::<Vec<_>>(), terms, "leadership flaps");
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_spread_after_a_restart_and_a_rebirth_without_failing_a_call() -> TestResult {
    let (cluster, mut sum) = (Cluster::empty().await, 0);
    let admin = cluster.admin().await?;
    for name in names() {
        Box::pin(admin.create(GroupBuilder::new(&name, &[1, 2]))).await?;
    }
    let (one, first) = start(cluster.builder(1)).await?;
    let (two, second) = start(cluster.builder(2)).await?;
    under_calls(&first, &mut sum, must_spread([&first, &second])).await;

    let restart = async {
        one.shutdown().await?;
        let (one, first) = start(cluster.builder(1)).await?;
        must_spread([&first, &second]).await;
        TestResult::Ok(one)
    };
    let one = under_calls(&second, &mut sum, Box::pin(restart)).await?;

    // A rebuild makes the leader take a snapshot, from which that group is reborn.
    second.iter().find(|client| client.status().role == ReplicaRole::Follower).expect("it follows").rebuild().await?;
    drop((one, two));
    let (_one, first) = start(cluster.on_new_host(1)).await?;
    let (_two, second) = start(cluster.on_new_host(2)).await?;
    under_calls(&first, &mut sum, must_spread([&first, &second])).await;
    Ok(())
}
