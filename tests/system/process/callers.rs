//! Callers that send every request once, and an audit that each write was applied exactly once.
//!
//! Each caller increments its own counter by compare-and-swap, so a lost write makes the next one conflict. A second
//! application of a swap would leave no trace in the value. No two commands are equal, so the [`Audit`] finds it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bequest_harness::client::Client;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use crate::process::audit::Audit;
use crate::support::processes::Member;
use crate::support::wait::{TIMEOUT, eventually};

const CALLERS: usize = 8;
const WRITES_PER_READ: u64 = 4;

struct Shared {
    /// The node to call, or `None` to stop. Read-locked while a request is in flight.
    target: RwLock<Option<SocketAddr>>,
    /// The last acknowledged value of each counter.
    counters: [AtomicU64; CALLERS],
}

impl Shared {
    fn counts(&self) -> [u64; CALLERS] {
        self.counters.each_ref().map(|counter| counter.load(Relaxed))
    }
}

/// Running callers. They must be the group's only writers. Any failed request fails the test.
pub(crate) struct Callers {
    shared: Arc<Shared>,
    tasks: JoinSet<Result<(), String>>,
    audit: Audit,
}

impl Callers {
    pub(crate) fn start(node: &Member) -> Self {
        let shared = Arc::new(Shared { target: RwLock::new(Some(node.http)), counters: Default::default() });
        let tasks = (0..CALLERS).map(|caller| call(caller, Arc::clone(&shared))).collect();
        Self { shared, tasks, audit: Audit::new(node) }
    }

    /// Sends all further requests to `node`. On return, none is in flight on another node.
    pub(crate) async fn move_to(&self, node: &Member) {
        *self.shared.target.write().await = Some(node.http);
    }

    /// Waits until every caller has completed new writes and a new read. A failure shows the logs of `nodes`.
    pub(crate) async fn make_progress(&mut self, nodes: &[Member]) {
        let before = self.shared.counts();
        let progress = eventually("every caller to make progress", async || {
            let now = self.shared.counts();
            let done = now.iter().zip(before).all(|(now, before)| *now > before + WRITES_PER_READ);
            done.then_some(()).ok_or_else(|| format!("before={before:?} now={now:?}"))
        });
        tokio::select! {
            () = progress => self.audit.catch_up().await,
            Some(failure) = self.tasks.join_next() => {
                let logs: Vec<_> = nodes.iter().map(|node| format!("node {}:\n{}", node.id, node.log_tail())).collect();
                panic!("{failure:?}\n{}", logs.join("\n"));
            }
        }
    }

    pub(crate) async fn stop(self) -> Acknowledged {
        *self.shared.target.write().await = None;
        for result in self.tasks.join_all().await {
            assert_eq!(result, Ok(()));
        }
        Acknowledged { counts: self.shared.counts(), audit: self.audit }
    }
}

async fn call(caller: usize, shared: Arc<Shared>) -> Result<(), String> {
    let (client, key) = (Client::new(TIMEOUT), key(caller));
    for count in 1_u64.. {
        let target = shared.target.read().await;
        let Some(node) = *target else { break };
        match client.compare_and_swap(node, &key, value(count - 1).as_deref(), value(count)).await {
            Ok(Ok(_)) => shared.counters[caller].store(count, Relaxed),
            Ok(Err(found)) => return Err(format!("lost or applied twice: key={key} write={count} found={found:?}")),
            Err(error) => return Err(format!("write failed: key={key} write={count}: {error}")),
        }
        if count.is_multiple_of(WRITES_PER_READ) {
            let found = client.get(node, &key).await;
            if found != Ok(value(count)) {
                return Err(format!("read failed or stale: key={key} expected={count} found={found:?}"));
            }
        }
    }
    Ok(())
}

fn key(caller: usize) -> String {
    format!("counter/{caller}")
}

fn value(count: u64) -> Option<String> {
    (count > 0).then(|| count.to_string())
}

/// The writes of callers that have stopped.
pub(crate) struct Acknowledged {
    counts: [u64; CALLERS],
    audit: Audit,
}

impl Acknowledged {
    /// Asserts that every node has every counter. A node reads its own state.
    pub(crate) async fn assert_none_lost(&self, nodes: &[Member]) {
        let client = Client::new(TIMEOUT);
        for node in nodes {
            for (caller, count) in self.counts.into_iter().enumerate() {
                assert_eq!(client.get(node.http, &key(caller)).await, Ok(value(count)), "node {}", node.id);
            }
        }
    }

    /// The number of log entries that repeat an earlier command. Asserts that the audit has seen every write.
    pub(crate) async fn duplicates(&mut self) -> u64 {
        self.audit.catch_up().await;
        let writes: u64 = self.counts.iter().sum();
        println!("acknowledged writes={writes} duplicates={}", self.audit.duplicates);
        assert_eq!(self.audit.commands.len() as u64, writes, "distinct commands in the log");
        self.audit.duplicates
    }
}
