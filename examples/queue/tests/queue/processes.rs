//! The service on real processes, through failures, while queues come and go.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bequest::Admin;
use bequest_harness::Process;
use bequest_queue::queue::{Answer, Command};
use futures::future::join_all;

use crate::deployment::{Api, Deployment, NODES, PROGRAM, TIMEOUT, until};

const QUEUES: [&str; 3] = ["mail", "billing", "reports"];
/// Longer than the test, so that a job is delivered twice only through a fault.
const HIDDEN_MS: u64 = 3_600_000;

/// What the clients have done so far.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    pushes: [AtomicUsize; QUEUES.len()],
    short_lived_queues: AtomicUsize,
}

impl Load {
    /// Pushes numbered jobs. They are large enough for snapshots to be taken.
    async fn produce(&self, api: &Api, queue: usize) {
        let producer = api.producer(QUEUES[queue]);
        while !self.is_over.load(Relaxed) {
            let job = format!("{:01000}", self.pushes[queue].load(Relaxed));
            assert_eq!(producer.propose(Command::Push(job)).await.unwrap().answer, Answer::Done);
            self.pushes[queue].fetch_add(1, Relaxed);
        }
    }

    /// Takes and acknowledges jobs until `is_last` says that no more will come, and returns their numbers.
    async fn consume(&self, api: &Api, queue: usize, is_last: impl Fn() -> bool) -> Vec<usize> {
        let consumer = api.producer(QUEUES[queue]);
        let mut jobs = Vec::new();
        loop {
            let is_last = is_last();
            match consumer.propose(Command::Take(HIDDEN_MS)).await.unwrap().answer {
                Answer::Job(receipt, job) => {
                    assert_eq!(consumer.propose(Command::Ack(receipt)).await.unwrap().answer, Answer::Done);
                    jobs.push(job.parse().unwrap());
                }
                _ if is_last => return jobs,
                answer => assert_eq!(answer, Answer::NotFound),
            }
        }
    }

    /// Creates, uses and deletes queues. Their names repeat, and each must begin empty.
    async fn churn(&self, api: &Api) {
        while !self.is_over.load(Relaxed) {
            // A node that misses 17 deletions of one name refuses it.
            let name = format!("brief-{}", self.short_lived_queues.load(Relaxed) / 3);
            api.ok(&NODES, &format!("PUT /queues/{name}")).await;
            let producer = api.producer(&name);
            assert_eq!(producer.propose(Command::Push("only".into())).await.unwrap().answer, Answer::Done);
            assert_eq!(api.ok(&NODES, &format!("GET /queues/{name}")).await, "[1,0]");
            api.ok(&NODES, &format!("DELETE /queues/{name}")).await;
            self.short_lived_queues.fetch_add(1, Relaxed);
        }
    }

    /// Waits until every client has made progress.
    async fn advances(&self) {
        let counts = || Vec::from_iter(self.pushes.iter().chain([&self.short_lived_queues]).map(|it| it.load(Relaxed)));
        let before = counts();
        let has_advanced = |now: &Vec<usize>| now.iter().zip(&before).all(|(now, before)| *now >= before + 2);
        until("progress", async || Some(counts()).filter(has_advanced).ok_or_else(counts)).await;
    }
}

async fn leads_all(api: &Api, node: usize) {
    for queue in QUEUES {
        api.ok(&[node], &format!("GET /leader?group={queue}")).await;
    }
}

async fn faults(deployment: &mut Deployment, load: &Load) {
    let api = deployment.api.clone();
    leads_all(&api, 1).await;
    load.advances().await;

    // The preferred site is lost, and returns.
    deployment.kill(&[1]).await;
    leads_all(&api, 2).await;
    load.advances().await;
    deployment.spawn(&[1]);
    leads_all(&api, 1).await;
    load.advances().await;

    deployment.process(1).pause().await.unwrap();
    leads_all(&api, 2).await;
    deployment.process(1).resume().unwrap();
    load.advances().await;

    // A rebirth from a snapshot and the WAL.
    let has_snapshot = |group: &serde_json::Value| group["group"] == QUEUES[0] && group["snapshot"] != 0;
    until("a snapshot", async || api.groups(2).await.iter().any(has_snapshot).then_some(()).ok_or(())).await;
    deployment.kill(&NODES).await;
    NODES.iter().for_each(|node| std::fs::remove_dir_all(deployment.data_dir(*node)).unwrap());
    deployment.spawn(&NODES);
    load.advances().await;

    // Only the copy is left. It serves once it has been promoted.
    deployment.kill(&[1, 2]).await;
    let admin = Admin::connect(&deployment.zk()).await.unwrap();
    for queue in QUEUES {
        assert_ne!(admin.group(queue).await.unwrap().leader, Some(3));
        assert_eq!(admin.set_priority(queue, 3, 1).await, Ok(true));
    }
    leads_all(&api, 3).await;
    deployment.spawn(&[1, 2]);
    leads_all(&api, 1).await;
    load.advances().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_job_is_lost_or_duplicated_through_kills_a_rebirth_and_a_site_s_return() {
    let mut deployment = Deployment::start().await;
    let api = deployment.api.clone();
    for queue in QUEUES {
        api.ok(&NODES, &format!("PUT /queues/{queue}")).await;
    }
    let load = Arc::new(Load::default());
    let have_producers_ended = AtomicBool::new(false);
    let queues = || 0..QUEUES.len();
    let (_, consumed, (), ()) = tokio::join!(
        async {
            join_all(queues().map(|queue| load.produce(&api, queue))).await;
            have_producers_ended.store(true, Relaxed);
        },
        join_all(queues().map(|queue| load.consume(&api, queue, || have_producers_ended.load(Relaxed)))),
        load.churn(&api),
        async {
            Box::pin(faults(&mut deployment, &load)).await;
            load.is_over.store(true, Relaxed);
        },
    );
    for (queue, jobs) in consumed.into_iter().enumerate() {
        assert_eq!(jobs, Vec::from_iter(0..load.pushes[queue].load(Relaxed)), "queue {queue}");
    }
    for node in NODES {
        until("only the lasting queues", async || {
            let names = BTreeSet::from_iter(api.groups(node).await.iter().map(|group| group["group"].to_string()));
            if names.len() == QUEUES.len() { Ok(()) } else { Err(names) }
        })
        .await;
        assert_eq!(api.ok(&[node], "GET /queues/mail").await, "[0,0]");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_readme_work_and_a_deletion_leaves_ready_nodes_without_errors() {
    let deployment = Deployment::start().await;
    let api = &deployment.api;
    let send = async |queue, command| {
        let send = Process::builder(PROGRAM).args(["send", queue, command]).args(api.addresses());
        let (status, output) = send.run(TIMEOUT).await.unwrap();
        (status.success(), output.trim().to_owned())
    };
    api.ok(&[1], "PUT /queues/mail").await;
    assert_eq!(send("mail", r#"{"Push":"hello"}"#).await, (true, r#""Done""#.to_owned()));
    assert_eq!(api.ok(&[3], "GET /queues/mail").await, "[1,0]");
    let Ok(Answer::Job(receipt, job)) = serde_json::from_str(&send("mail", r#"{"Take":600000}"#).await.1) else {
        panic!("no job");
    };
    assert_eq!(job, "hello");
    let ack = serde_json::to_string(&Command::Ack(receipt)).unwrap();
    assert_eq!(send("mail", &ack).await, (true, r#""Done""#.to_owned()));
    assert_eq!(api.call(1, "PUT /queues/.mail").await.0, 400);

    api.ok(&[2], "DELETE /queues/mail").await;
    for node in NODES {
        until("404", async || Some(api.call(node, "GET /queues/mail").await).filter(|it| it.0 == 404).ok_or(())).await;
        for probe in ["GET /readyz", "GET /livez", "GET /health", "GET /health?balancer"] {
            api.ok(&[node], probe).await;
        }
    }
    let (succeeded, output) = send("mail", r#"{"Push":"late"}"#).await;
    assert!(!succeeded && output.contains("no such group"), "{output}");
    for node in NODES {
        let process = deployment.process(node);
        process.terminate().unwrap();
        assert!(process.wait().await.success());
        let log = std::fs::read_to_string(process.log().unwrap()).unwrap();
        assert!(!log.contains("ERROR"), "{log}");
    }
}

#[test]
fn the_service_has_at_most_300_lines_of_code() {
    let sources = [
        include_str!("../../src/client.rs"),
        include_str!("../../src/lib.rs"),
        include_str!("../../src/main.rs"),
        include_str!("../../src/queue.rs"),
        include_str!("../../src/service.rs"),
    ];
    let lines = sources.iter().flat_map(|source| source.lines()).map(str::trim);
    let code = lines.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
    assert!(code <= 300, "{code} lines");
}
