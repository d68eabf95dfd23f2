//! The load: a fixed number of requests in flight, each followed by the next as soon as it is answered.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::stats::Latencies;
use serde::{Deserialize, Serialize};
use thread_local::ThreadLocal;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;

use crate::cost::Cost;
use crate::plan::{Case, Kind};

/// How long what is in flight in the end may take.
const DRAIN_LIMIT: Duration = Duration::from_secs(120);
/// Until everybody who asks was answered once, only those count who are served first.
const FIRST_ANSWERS_LIMIT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(1);
/// After a refusal, doubled with each further one. The time of a request runs on from its first attempt.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(32);
/// Requests in flight while keys are filled.
const FILLERS: u64 = 64;
/// The distribution of latencies is told at these shares.
const SHARES: [f64; 25] = [
    0.0, 0.01, 0.05, 0.1, 0.15, 0.2, 0.25, 0.3, 0.35, 0.4, 0.45, 0.5, 0.55, 0.6, 0.65, 0.7, 0.75, 0.8, 0.85, 0.9, 0.95,
    0.99, 0.999, 0.9999, 1.0,
];

/// What the load is made on.
pub(crate) trait Target: Send + Sync + 'static {
    /// Writes a value; returns when it is acknowledged. No two writes have the same `number`.
    fn write(&self, worker: usize, number: u64, bytes: usize) -> impl Future<Output = Result<(), String>> + Send;
    /// Makes a linearizable read; returns when it is answered with what it must find.
    fn read(&self, worker: usize, number: u64) -> impl Future<Output = Result<(), String>> + Send;
}

/// How long, at least: nothing counts until everybody who asks was answered once, and what counts lasts as long as that took.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Timing {
    /// Before anything counts.
    pub(crate) warm_up: f64,
    /// What counts.
    pub(crate) seconds: f64,
}

/// What was measured once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measured {
    /// How long.
    pub(crate) seconds: f64,
    /// Requests answered within that time.
    pub(crate) answered: u64,
    /// Requests answered in all, also before and after.
    pub(crate) answered_ever: u64,
    /// Writes acknowledged within that time beside reads.
    pub(crate) written_beside: u64,
    /// Refusals and failures, in words, with their number.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Microseconds that these shares of the answered requests took at most.
    pub(crate) latency: Vec<(f64, u32)>,
    /// What the whole machine used within that time.
    pub(crate) cost: Cost,
}

impl Measured {
    /// Requests answered per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.answered as f64 / self.seconds
    }

    /// Milliseconds that this share of the requests took at most.
    pub(crate) fn millis(&self, share: f64) -> f64 {
        let found = self.latency.iter().find(|(told, _)| *told >= share);
        found.map_or(f64::NAN, |(_, micros)| f64::from(*micros) / 1000.0)
    }

    /// Microseconds that the machine's cores worked for each answered request.
    pub(crate) fn busy_micros(&self) -> f64 {
        self.cost.busy_seconds * 1e6 / self.answered as f64
    }

    /// Refusals and failures.
    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// What a worker does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Write(usize),
    Read,
}

/// What all workers share.
#[derive(Debug)]
struct Shift {
    began: Instant,
    /// How many were answered once.
    served: AtomicUsize,
    over: AtomicBool,
}

/// A request that was answered, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Answer {
    /// Since the load began.
    at: u64,
    took: u32,
}

/// What became of all requests of one kind.
#[derive(Debug, Default)]
struct Tally {
    /// One list for each thread: what is measured must cost as little as possible.
    answers: ThreadLocal<RefCell<Vec<Answer>>>,
    errors: Mutex<BTreeMap<String, u64>>,
}

impl Tally {
    fn fail(&self, error: String) {
        *self.errors.lock().unwrap_or_else(PoisonError::into_inner).entry(error).or_default() += 1;
    }
}

/// The latencies of the requests that completed between `from` and `to`.
fn within(answers: &[Answer], from: Duration, to: Duration) -> Latencies {
    let window = from.as_micros() as u64..to.as_micros() as u64;

    answers.iter().filter(|answer| window.contains(&answer.at)).map(|answer| answer.took).collect()
}

/// Makes the load of `case` and tells what came of it. Returns when everything in flight is answered.
///
/// # Errors
/// If something is not answered for minutes.
pub(crate) async fn measure<T: Target>(
    target: &Arc<T>,
    numbers: &Arc<AtomicU64>,
    case: Case,
    timing: Timing,
) -> Result<Measured> {
    let shift = Shift { began: Instant::now(), served: AtomicUsize::new(0), over: AtomicBool::new(false) };
    let shift = Arc::new(shift);
    let start = |count: usize, does: Work| -> (Vec<_>, Arc<Tally>) {
        let tally = Arc::<Tally>::default();
        let start =
            |worker| tokio::spawn(work(target.clone(), numbers.clone(), shift.clone(), tally.clone(), worker, does));
        let workers = (0..count).map(start).collect();
        (workers, tally)
    };
    let asked = match case.kind {
        Kind::Append => start(case.in_flight, Work::Write(case.bytes)),
        Kind::Read => start(case.in_flight, Work::Read),
    };
    let beside = start(case.writers, Work::Write(case.bytes));
    let everybody = asked.0.len() + beside.0.len();
    tokio::time::sleep(Duration::from_secs_f64(timing.warm_up)).await;
    while shift.served.load(Relaxed) < everybody && shift.began.elapsed() < FIRST_ANSWERS_LIMIT {
        tokio::time::sleep(POLL).await;
    }
    let (before, from) = (Cost::so_far(), shift.began.elapsed());
    tokio::time::sleep(from.max(Duration::from_secs_f64(timing.seconds))).await;
    let (to, cost) = (shift.began.elapsed(), Cost::so_far().since(before));
    shift.over.store(true, Relaxed);
    let limit = Instant::now() + DRAIN_LIMIT;
    let ((answers, mut errors), (beside, beside_errors)) = (gather(asked, limit).await?, gather(beside, limit).await?);
    let (latencies, written_beside) = (within(&answers, from, to), within(&beside, from, to).count());
    let at = |share: &f64| latencies.micros(*share).map(|micros| (*share, micros));
    let latency = SHARES.iter().filter_map(at).collect();
    errors.extend(beside_errors.into_iter().map(|(error, times)| (format!("writes beside: {error}"), times)));
    Ok(Measured {
        seconds: (to - from).as_secs_f64(),
        answered: latencies.count(),
        answered_ever: answers.len() as u64,
        written_beside,
        errors,
        latency,
        cost,
    })
}

/// Waits for the end of all that is in flight.
async fn gather(
    (workers, tally): (Vec<JoinHandle<()>>, Arc<Tally>),
    limit: Instant,
) -> Result<(Vec<Answer>, BTreeMap<String, u64>)> {
    for worker in workers {
        timeout_at(limit.into(), worker).await.context("timed out waiting for requests in flight")??;
    }
    let Tally { answers, errors } = Arc::into_inner(tally).context("a worker is still running")?;
    let answers = answers.into_iter().flat_map(RefCell::into_inner).collect();
    Ok((answers, errors.into_inner().unwrap_or_else(PoisonError::into_inner)))
}

async fn work<T: Target>(
    target: Arc<T>,
    numbers: Arc<AtomicU64>,
    shift: Arc<Shift>,
    tally: Arc<Tally>,
    worker: usize,
    does: Work,
) {
    let mut served = false;
    let mut began = Instant::now();
    let mut pause = PAUSE;
    while !shift.over.load(Relaxed) {
        let number = numbers.fetch_add(1, Relaxed);
        let outcome = match does {
            Work::Write(bytes) => target.write(worker, number, bytes).await,
            Work::Read => target.read(worker, number).await,
        };
        match outcome {
            Ok(()) => {
                let now = Instant::now();
                if !std::mem::replace(&mut served, true) {
                    shift.served.fetch_add(1, Relaxed);
                }
                let took = u32::try_from((now - began).as_micros()).unwrap_or(u32::MAX);
                let answer = Answer { at: (now - shift.began).as_micros() as u64, took };
                tally.answers.get_or_default().borrow_mut().push(answer);
                (began, pause) = (now, PAUSE);
            }
            Err(error) => {
                tally.fail(error);
                // Thousands that try again at once would be a load of their own.
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }
}

/// Writes each of `count` keys once.
///
/// # Errors
/// If one is refused for a minute.
pub(crate) async fn fill<T: Target>(target: &Arc<T>, numbers: &Arc<AtomicU64>, count: u64, bytes: usize) -> Result<()> {
    let first = numbers.fetch_add(count, Relaxed);
    let limit = Instant::now() + DRAIN_LIMIT;
    let fillers = (0..FILLERS).map(|filler| {
        let target = target.clone();
        tokio::spawn(async move {
            for number in (first + filler..first + count).step_by(FILLERS as usize) {
                while let Err(error) = target.write(filler as usize, number, bytes).await {
                    anyhow::ensure!(Instant::now() < limit, "a key could not be written: {error}");
                    tokio::time::sleep(PAUSE).await;
                }
            }
            Ok(())
        })
    });
    for filler in fillers.collect::<Vec<_>>() {
        filler.await??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    const TIMING: Timing = Timing { warm_up: 0.02, seconds: 0.1 };

    /// Answers at once, refuses every tenth write, and notes what it was asked.
    #[derive(Debug, Default)]
    struct Echo {
        writes: Mutex<Vec<u64>>,
        reads: AtomicU64,
        at_once: AtomicU64,
        most: AtomicU64,
    }

    impl Target for Echo {
        async fn write(&self, _worker: usize, number: u64, _bytes: usize) -> Result<(), String> {
            self.most.fetch_max(self.at_once.fetch_add(1, Relaxed) + 1, Relaxed);
            tokio::task::yield_now().await;
            self.at_once.fetch_sub(1, Relaxed);
            if number.is_multiple_of(10) {
                return Err("refused".to_owned());
            }
            self.writes.lock().expect("not poisoned").push(number);
            Ok(())
        }

        async fn read(&self, _worker: usize, _number: u64) -> Result<(), String> {
            tokio::task::yield_now().await;
            self.reads.fetch_add(1, Relaxed);
            Ok(())
        }
    }

    #[tokio::test]
    async fn every_answer_and_every_refusal_counts_and_no_number_comes_twice() {
        let (echo, numbers) = (Arc::new(Echo::default()), Arc::<AtomicU64>::default());
        let case = Case { kind: Kind::Append, bytes: 1, in_flight: 7, writers: 0 };
        let measured = measure(&echo, &numbers, case, TIMING).await.expect("measured");
        let mut writes = std::mem::take(&mut *echo.writes.lock().expect("not poisoned"));
        assert_eq!(measured.answered_ever, writes.len() as u64);
        assert_eq!(measured.answered_ever + measured.failed(), numbers.load(Relaxed));
        assert!(measured.answered <= measured.answered_ever && measured.errors["refused"] > 0, "{measured:?}");
        assert_eq!(echo.most.load(Relaxed), 7, "that many are in flight at once, and never more");
        writes.sort_unstable();
        writes.dedup();
        assert_eq!(measured.answered_ever, writes.len() as u64);
    }

    /// Takes a while for each answer.
    #[derive(Debug)]
    struct Slow;

    impl Target for Slow {
        async fn write(&self, _worker: usize, _number: u64, _bytes: usize) -> Result<(), String> {
            tokio::time::sleep(Duration::from_millis(30)).await;
            Ok(())
        }

        async fn read(&self, worker: usize, number: u64) -> Result<(), String> {
            self.write(worker, number, 0).await
        }
    }

    #[tokio::test]
    async fn nothing_counts_until_everybody_was_answered_once() {
        let case = Case { kind: Kind::Append, bytes: 1, in_flight: 5, writers: 0 };
        let timing = Timing { warm_up: 0.001, seconds: 0.2 };
        let measured = measure(&Arc::new(Slow), &Arc::default(), case, timing).await.expect("measured");
        // The first answers are not among them.
        assert!((1..=measured.answered_ever - 5).contains(&measured.answered), "{measured:?}");
        assert!(measured.millis(0.0) >= 30.0, "{measured:?}");
    }

    #[tokio::test]
    async fn writes_beside_reads_are_counted_apart() {
        let (echo, numbers) = (Arc::new(Echo::default()), Arc::<AtomicU64>::default());
        let case = Case { kind: Kind::Read, bytes: 1, in_flight: 3, writers: 2 };
        let measured = measure(&echo, &numbers, case, TIMING).await.expect("measured");
        assert_eq!(measured.answered_ever, echo.reads.load(Relaxed));
        let writes = echo.writes.lock().expect("not poisoned").len() as u64;
        assert!(measured.written_beside > 0 && measured.written_beside <= writes, "{measured:?}");
        assert!(measured.errors.keys().all(|error| error == "writes beside: refused"), "{measured:?}");
    }

    #[tokio::test]
    async fn filling_writes_every_key_once() {
        let (echo, numbers) = (Arc::new(Echo::default()), Arc::new(AtomicU64::new(1)));
        fill(&echo, &numbers, 9, 1).await.expect("filled");
        assert_eq!(echo.writes.lock().expect("not poisoned").len(), 9);
        assert_eq!(numbers.load(Relaxed), 10);
    }
}
