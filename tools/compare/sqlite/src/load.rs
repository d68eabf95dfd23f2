//! Closed-loop inserts, and the check that each acknowledged one is in the table.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bequest_harness::stats::percentile;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::http::{Endpoint, TIMEOUT};

pub const CREATE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, payload TEXT NOT NULL)";
/// A retry after an unknown outcome adds no second row.
pub const INSERT: &str = "INSERT OR IGNORE INTO t (id, payload) VALUES (?1, ?2)";
/// An abandoned attempt of an earlier load may arrive late, so only this load's ids count.
const COUNT: &str = "SELECT count(*) AS n FROM t WHERE id >= ?1";
const RETRY_PAUSE: Duration = Duration::from_millis(1);

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// The acknowledged inserts of one load.
pub struct Inserts {
    started: Instant,
    /// The time of each acknowledgement and its latency, including retries. In ascending order.
    acks: Vec<(Instant, Duration)>,
}

impl Inserts {
    pub fn per_second(&self) -> f64 {
        self.acks.last().map_or(0.0, |(last, _)| self.acks.len() as f64 / (*last - self.started).as_secs_f64())
    }

    pub fn latency_ms(&self, quantile: f64) -> f64 {
        percentile(self.acks.iter().map(|(_, latency)| latency.as_secs_f64() * 1e3), quantile).unwrap_or(f64::NAN)
    }

    /// The longest time between two acknowledgements, of which the second came after `from`. `None` unless there
    /// is one on each side of `from`.
    pub fn longest_gap(&self, from: Instant) -> Option<Duration> {
        let gaps = self.acks.windows(2).filter(|pair| pair[1].0 > from).map(|pair| pair[1].0 - pair[0].0);
        gaps.max().filter(|_| self.acks[0].0 <= from)
    }
}

/// Inserts at the first of `nodes` until `until` has completed and each client's last insert is acknowledged. Then
/// counts the rows and deletes them, so that every load starts with an empty table.
pub async fn run<T>(
    nodes: &[Endpoint],
    clients: usize,
    resend_after: Duration,
    until: impl Future<Output = Result<T>>,
) -> Result<(Inserts, T)> {
    let (first, started, stop) = (NEXT_ID.load(Relaxed), Instant::now(), Arc::new(AtomicBool::new(false)));
    let tasks: JoinSet<_> = (0..clients).map(|_| client(nodes.to_vec(), resend_after, stop.clone())).collect();
    let output = until.await?;
    stop.store(true, Relaxed);
    let mut acks = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    acks.sort_unstable();
    let rows = retry(|| nodes[0].query(COUNT, first)).await?;
    ensure!(rows == acks.len() as u64, "wrong row count: acknowledged={} found={rows}", acks.len());
    retry(|| nodes[0].execute("DELETE FROM t", json!([]))).await?;
    Ok((Inserts { started, acks }, output))
}

async fn client(
    nodes: Vec<Endpoint>,
    resend_after: Duration,
    stop: Arc<AtomicBool>,
) -> Result<Vec<(Instant, Duration)>> {
    let mut acks = Vec::new();
    while !stop.load(Relaxed) {
        let (id, began) = (NEXT_ID.fetch_add(1, Relaxed), Instant::now());
        insert(&nodes, id, resend_after).await?;
        acks.push((Instant::now(), began.elapsed()));
    }
    Ok(acks)
}

/// Without an acknowledgement, resends to each node in turn, so that the first one to serve again counts.
/// Earlier attempts keep running, so that a slow system still gets its answer through.
async fn insert(nodes: &[Endpoint], id: u64, resend_after: Duration) -> Result<()> {
    let mut retries = pin!(retry(|| nodes[0].execute(INSERT, json!([id, payload(id)]))));
    let (mut repetitions, mut turn) = (JoinSet::new(), 0);
    loop {
        tokio::select! {
            result = &mut retries => return result,
            Some(repeated) = repetitions.join_next() => if let Ok(Ok(())) = repeated {
                return Ok(());
            },
            () = sleep(resend_after) => {
                turn += 1;
                let node = nodes[turn % nodes.len()].clone();
                repetitions.spawn(async move { node.execute(INSERT, json!([id, payload(id)])).await });
            }
        }
    }
}

async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < TIMEOUT => sleep(RETRY_PAUSE).await,
            result => return result.with_context(|| format!("no success for {TIMEOUT:?}")),
        }
    }
}

/// 96 hexadecimal digits that differ from row to row.
fn payload(id: u64) -> String {
    let digits = |part: u64| format!("{:016x}", (id * 6 + part).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29));
    (0..6).map(digits).collect()
}
