//! The closed-loop load, and the clients that it runs through.
//!
//! Each client is a [`Target`]. A [`Load`] measures its throughput and latency, and [`writers`] measure its downtime.
//! The open-loop load is in [`scheduled`].

pub(crate) mod balanced;
pub(crate) mod bare;
pub(crate) mod grpc;
pub(crate) mod http;
pub(crate) mod library;
mod measured;
pub(crate) mod reader;
pub(crate) mod scheduled;
mod threads;
pub(crate) mod values;
pub(crate) mod writers;
pub(crate) mod zookeeper;

use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bequest_harness::stats::Latencies;
use serde::{Deserialize, Serialize};
use thread_local::ThreadLocal;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cost::Cost;
pub(crate) use measured::Measured;

/// The limit on the requests that are in flight when a load stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long one write of a fill may keep failing.
const FILL_TIMEOUT: Duration = Duration::from_secs(300);
const FILL_IN_FLIGHT: usize = 64;
/// The limit on the wait for every worker's first response.
const FIRST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause after a failed attempt. It doubles with each further one, because thousands of retries are a load too.
const BACKOFF: Duration = Duration::from_millis(1);

/// A client of a system. It has one or more *routes*, such as connections or servers, and takes `route` modulo their
/// number. The request's `number` selects the key and the value.
pub(crate) trait Target: Send + Sync + 'static {
    const BACKOFF_MAX: Duration = Duration::from_millis(32);

    /// Makes one attempt to write a value of `bytes`.
    fn write(&self, route: usize, number: u64, bytes: usize) -> impl Future<Output = Result<()>> + Send;

    /// Makes one linearizable read of a key that [`fill_for_reads`] wrote, and checks the value.
    fn read(&self, _route: usize, _number: u64) -> impl Future<Output = Result<()>> + Send {
        async { bail!("this client only writes") }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Append,
    Read,
}

/// The shape of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) kind: Kind,
    /// Of a value.
    pub(crate) bytes: usize,
    pub(crate) in_flight: usize,
    /// Writes in flight in addition to the reads. They are counted separately.
    pub(crate) writers: usize,
}

impl Case {
    pub(crate) fn writes(bytes: usize, in_flight: usize) -> Self {
        Self { kind: Kind::Append, bytes, in_flight, writers: 0 }
    }
}

/// Minimum lengths. The warm-up lasts until every worker had a response, and the measurement at least as long.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Timing {
    pub(crate) warm_up: f64,
    pub(crate) seconds: f64,
}

impl Timing {
    pub(crate) fn new(warm_up: Duration, length: Duration) -> Self {
        Self { warm_up: warm_up.as_secs_f64(), seconds: length.as_secs_f64() }
    }
}

/// Runs a load, and measures it once after the warm-up.
pub(crate) async fn measure<T: Target>(target: &Arc<T>, case: Case, timing: Timing) -> Result<Measured> {
    let (mut load, began) = (Load::start(target, case), Instant::now());
    sleep(Duration::from_secs_f64(timing.warm_up)).await;
    while load.shared.served.load(Relaxed) < load.workers.len() && began.elapsed() < FIRST_RESPONSES_TIMEOUT {
        sleep(BACKOFF).await;
    }
    load.sample();
    sleep(began.elapsed().max(Duration::from_secs_f64(timing.seconds))).await;
    let measured = load.sample();
    let (whole, _) = load.stop().await?;
    Ok(Measured { answered_ever: whole.answered, errors: whole.errors, ..measured })
}

/// Workers that each send the next request as soon as the last one succeeds. Dropping it cancels them.
pub(crate) struct Load {
    shared: Arc<Shared>,
    workers: JoinSet<()>,
    began: (Instant, Cost),
    /// When the current interval began.
    sampled: (Instant, Cost),
    /// Of all finished intervals.
    latencies: Latencies,
}

#[derive(Default)]
struct Shared {
    /// Microseconds, including retries. Each thread has its own list, so that the workers never contend.
    latencies: ThreadLocal<Mutex<Vec<u32>>>,
    written_beside: AtomicU64,
    errors: Mutex<BTreeMap<String, u64>>,
    /// The number of workers that had a response.
    served: AtomicUsize,
    stop: AtomicBool,
}

impl Load {
    pub(crate) fn start<T: Target>(target: &Arc<T>, case: Case) -> Self {
        let (shared, began) = (Arc::<Shared>::default(), (Instant::now(), Cost::so_far()));
        let workers = (0..case.in_flight + case.writers).map(|at| work(target.clone(), shared.clone(), case, at));
        Self { workers: workers.collect(), shared, began, sampled: began, latencies: Latencies::default() }
    }

    /// Measures the interval since the previous call, or since the start. Errors are reported by [`Load::stop`].
    pub(crate) fn sample(&mut self) -> Measured {
        let now = (Instant::now(), Cost::so_far());
        let lists: Vec<_> = self.shared.latencies.iter().map(|list| std::mem::take(&mut *lock(list))).collect();
        let written_beside = self.shared.written_beside.swap(0, Relaxed);
        let since = std::mem::replace(&mut self.sampled, now);
        lists.iter().flatten().for_each(|micros| self.latencies.record(*micros));
        let latencies = lists.into_iter().flatten().collect();
        Measured { written_beside, ..Measured::new(now.0 - since.0, &latencies, now.1.since(since.1)) }
    }

    /// Waits for the requests in flight, and measures the whole load. Also returns all its latencies.
    pub(crate) async fn stop(mut self) -> Result<(Measured, Latencies)> {
        self.shared.stop.store(true, Relaxed);
        let drained = timeout(DRAIN_TIMEOUT, std::mem::take(&mut self.workers).join_all()).await;
        drained.context("timed out waiting for requests in flight")?;
        self.sample();
        let whole = Measured::new(self.began.0.elapsed(), &self.latencies, self.sampled.1.since(self.began.1));
        let errors = lock(&self.shared.errors).clone();
        Ok((Measured { errors, ..whole }, self.latencies))
    }
}

async fn work<T: Target>(target: Arc<T>, shared: Arc<Shared>, case: Case, worker: usize) {
    let is_beside = worker >= case.in_flight;
    let (mut began, mut backoff, mut is_served) = (Instant::now(), BACKOFF, false);
    while !shared.stop.load(Relaxed) {
        let result = match case.kind {
            Kind::Read if !is_beside => target.read(worker, next_number()).await,
            _ => target.write(worker, next_number(), case.bytes).await,
        };
        if let Err(error) = result {
            let prefix = if is_beside { "writes beside: " } else { "" };
            *lock(&shared.errors).entry(format!("{prefix}{error:#}")).or_default() += 1;
            sleep(backoff).await;
            backoff = (backoff * 2).min(T::BACKOFF_MAX);
            continue;
        }
        let now = Instant::now();
        if is_beside {
            shared.written_beside.fetch_add(1, Relaxed);
        } else {
            lock(shared.latencies.get_or_default()).push(micros(now - began));
        }
        if !is_served {
            shared.served.fetch_add(1, Relaxed);
        }
        (began, backoff, is_served) = (now, BACKOFF, true);
    }
}

/// Performs the writes with these numbers, and retries each until it is acknowledged.
pub(crate) async fn fill<T: Target>(
    target: &Arc<T>,
    numbers: Range<u64>,
    bytes: usize,
    in_flight: usize,
) -> Result<()> {
    let write = move |target: Arc<T>, number| async move {
        let began = Instant::now();
        while let Err(error) = target.write(number as usize, number, bytes).await {
            ensure!(began.elapsed() < FILL_TIMEOUT, "cannot write a key: {error:#}");
            sleep(10 * BACKOFF).await;
        }
        Ok(())
    };
    parallel(target, numbers, in_flight, write).await.map(drop)
}

/// Writes every key that [`Target::read`] reads.
pub(crate) async fn fill_for_reads<T: Target>(target: &Arc<T>) -> Result<()> {
    fill(target, 0..values::keys(values::SMALL_BYTES), values::SMALL_BYTES, FILL_IN_FLIGHT).await
}

/// Runs `job` for each number, at most `tasks` at a time. Returns the results in any order, or the first error.
pub(crate) async fn parallel<S, T, F>(
    state: &S,
    numbers: Range<u64>,
    tasks: usize,
    job: impl Fn(S, u64) -> F + Copy + Send + 'static,
) -> Result<Vec<T>>
where
    S: Clone + Send + 'static,
    T: Send + 'static,
    F: Future<Output = Result<T>> + Send,
{
    let (next, end, mut running) = (Arc::new(AtomicU64::new(numbers.start)), numbers.end, JoinSet::new());
    for _ in numbers.take(tasks) {
        let (state, next) = (state.clone(), next.clone());
        running.spawn(async move {
            let mut results = Vec::new();
            while let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|number| *number < end) {
                let job = job(state.clone(), number);
                results.push(job.await?);
            }
            anyhow::Ok(results)
        });
    }
    let mut results = Vec::new();
    while let Some(task) = running.join_next().await {
        results.extend(task??);
    }
    Ok(results)
}

/// A request number that no other load of this process uses.
fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Relaxed)
}

pub(crate) fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

/// Locks a mutex, even if it is poisoned.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const TIMING: Timing = Timing { warm_up: 0.02, seconds: 0.1 };

    /// Responds after `delay`, and refuses every tenth attempt to write.
    #[derive(Default)]
    struct Mock {
        delay: Duration,
        attempts: AtomicU64,
        written: Mutex<BTreeSet<u64>>,
        reads: AtomicU64,
        in_flight: AtomicU64,
        in_flight_max: AtomicU64,
    }

    impl Target for Mock {
        async fn write(&self, _route: usize, number: u64, _bytes: usize) -> Result<()> {
            self.in_flight_max.fetch_max(self.in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
            sleep(self.delay).await;
            self.in_flight.fetch_sub(1, Relaxed);
            ensure!(!self.attempts.fetch_add(1, Relaxed).is_multiple_of(10), "refused");
            assert!(lock(&self.written).insert(number), "number {number} is repeated");
            Ok(())
        }

        async fn read(&self, _route: usize, _number: u64) -> Result<()> {
            sleep(self.delay).await;
            self.reads.fetch_add(1, Relaxed);
            Ok(())
        }
    }

    fn mock(delay_ms: u64) -> Arc<Mock> {
        Arc::new(Mock { delay: Duration::from_millis(delay_ms), ..Mock::default() })
    }

    #[tokio::test]
    async fn every_response_and_every_error_is_counted() {
        let mock = mock(1);
        let measured = measure(&mock, Case::writes(1, 7), TIMING).await.expect("measured");
        assert_eq!(measured.answered_ever, lock(&mock.written).len() as u64);
        assert_eq!(measured.answered_ever + measured.errors["refused"], mock.attempts.load(Relaxed));
        assert_eq!(mock.in_flight_max.load(Relaxed), 7);
    }

    #[tokio::test]
    async fn the_warm_up_includes_the_first_response_of_every_worker() {
        let timing = Timing { warm_up: 0.001, seconds: 0.2 };
        let measured = measure(&mock(30), Case::writes(1, 5), timing).await.expect("measured");
        assert!((1..=measured.answered_ever - 5).contains(&measured.answered), "{measured:?}");
        assert!(measured.millis(0.0) >= 30.0, "{measured:?}");
    }

    #[tokio::test]
    async fn writes_beside_reads_are_counted_separately() {
        let (mock, case) = (mock(1), Case { kind: Kind::Read, bytes: 1, in_flight: 3, writers: 2 });
        let measured = measure(&mock, case, TIMING).await.expect("measured");
        assert_eq!(measured.answered_ever, mock.reads.load(Relaxed));
        assert!((1..=lock(&mock.written).len() as u64).contains(&measured.written_beside), "{measured:?}");
        assert!(measured.errors.keys().eq(["writes beside: refused"]), "{measured:?}");
    }

    #[tokio::test]
    async fn a_fill_writes_every_number_once_despite_errors() {
        let mock = mock(1);
        fill(&mock, 3..30, 1, 4).await.expect("filled");
        assert_eq!((lock(&mock.written).clone(), mock.in_flight_max.load(Relaxed)), ((3..30).collect(), 4));
    }
}
