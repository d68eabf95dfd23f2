//! Times the service with several numbers of queues: its start, one more queue, and the failover of all.
//!
//! `scripts/cargo bench --workspace --bench queues [QUEUES...]`

#[allow(dead_code, reason = "the tests use more of it")]
#[path = "../tests/queue/deployment.rs"]
mod deployment;

use std::time::{Duration, Instant};

use bequest_queue::queue::{Answer, Command};
use futures::{StreamExt, stream};

use deployment::{Api, Deployment, NODES, until};

/// The clients that work at a time.
const CLIENTS: usize = 64;
const MORE_QUEUES: usize = 21;
/// Lets the work that follows a step end, before the next one is timed.
const REST: Duration = Duration::from_secs(5);

async fn timed(work: impl Future) -> Duration {
    let began = Instant::now();
    work.await;
    began.elapsed()
}

/// Sends a request for each queue until it succeeds.
async fn for_all(api: &Api, node: usize, method: &str, queues: usize) {
    let call = async |queue| drop(api.ok(&[node], &format!("{method} /queues/q{queue}")).await);
    stream::iter(0..queues).for_each_concurrent(CLIENTS, call).await;
}

/// Waits until node 1 leads every queue, and the nodes are at rest.
async fn settle(api: &Api) {
    tokio::time::sleep(REST).await;
    until("the preferred node", async || {
        let is_settled = api.groups(1).await.iter().all(|group| group["standbys"] == 1);
        tokio::time::sleep(REST / 5).await;
        is_settled.then_some(()).ok_or(())
    })
    .await;
}

async fn measure(queues: usize) {
    let mut deployment = Deployment::start().await;
    let api = deployment.api.clone();
    let creation = timed(async {
        for_all(&api, 1, "PUT", queues).await;
        for_all(&api, 1, "GET", queues).await;
    });
    let creation = creation.await;
    settle(&api).await;

    let mut one_more = Vec::new();
    for number in 0..MORE_QUEUES {
        let name = format!("more{number}");
        let first_job = timed(async {
            api.ok(&[1], &format!("PUT /queues/{name}")).await;
            assert_eq!(api.producer(&name).propose(Command::Push("job".into())).await.unwrap().answer, Answer::Done);
        });
        one_more.push(first_job.await);
        api.ok(&[1], &format!("DELETE /queues/{name}")).await;
    }
    one_more.sort();
    settle(&api).await;

    let failover = timed(async {
        deployment.kill(&[1]).await;
        for_all(&api, 2, "GET", queues).await;
    });
    let failover = failover.await;
    tokio::time::sleep(REST).await;

    deployment.kill(&[2, 3]).await;
    let start = timed(async {
        deployment.spawn(&NODES);
        for_all(&api, 1, "GET", queues).await;
    });
    let start = start.await;
    println!("| {queues} | {creation:.2?} | {start:.2?} | {:.1?} | {failover:.1?} |", one_more[MORE_QUEUES / 2]);
}

#[tokio::main]
async fn main() {
    // `cargo test --all-targets` runs this program too, without the flag.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let given = Vec::from_iter(std::env::args().filter_map(|argument| argument.parse().ok()));
    println!("| Queues | Creation of all | Start | One more queue, median | Failover of all |\n|---|---|---|---|---|");
    for queues in if given.is_empty() { vec![10, 1000] } else { given } {
        Box::pin(measure(queues)).await;
    }
}
