//! A light load that measures downtime: the longest time between two acknowledged writes.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bequest_harness::longest_gap;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::values::SMALL_BYTES;
use super::{Target, lock, next_number};
use crate::report::millis;

/// The default number of writers.
pub(crate) const WRITERS: usize = 8;
/// Between a response and the next attempt, so that the writers leave CPU time to the servers.
const PAUSE: Duration = Duration::from_millis(1);
/// Longer, because sequential writers may run beside the others.
const SEQUENTIAL_PAUSE: Duration = Duration::from_millis(5);
/// After this time without a response, a writer tries the next route. The first attempt stays open.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_millis(2);

/// An acknowledged attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

#[derive(Debug, Default)]
struct Log {
    /// In the order in which they ended.
    acks: Mutex<Vec<Ack>>,
    /// When attempts failed or timed out.
    failures: Mutex<Vec<Instant>>,
    last_error: Mutex<String>,
}

impl Log {
    /// Makes one attempt, and returns whether it was acknowledged.
    async fn attempt(&self, target: &impl Target, route: usize) -> bool {
        let began = Instant::now();
        let result = target.write(route, next_number(), SMALL_BYTES).await;
        match &result {
            Ok(()) => lock(&self.acks).push(Ack { began, ended: Instant::now() }),
            Err(error) => {
                lock(&self.failures).push(Instant::now());
                *lock(&self.last_error) = format!("{error:#}");
            }
        }
        result.is_ok()
    }
}

/// When a fault was injected, and how long it is observed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// Before the injection began.
    pub(crate) from: Instant,
    /// After it was complete. Only an attempt that begins later proves a recovery.
    pub(crate) struck: Instant,
    /// The end of the observation.
    pub(crate) until: Instant,
}

impl Window {
    /// Injects a fault. The window ends at once, unless it is extended.
    pub(crate) async fn open(fault: impl Future<Output = Result<()>>) -> Result<Self> {
        let from = Instant::now();
        fault.await?;
        let struck = Instant::now();
        Ok(Self { from, struck, until: struck })
    }

    /// Waits until the writers recover, and extends the window to `watch` after that, so that a second outage counts.
    pub(crate) async fn extend(&mut self, writers: &Writers, watch: Duration) -> Result<()> {
        let recovered = writers.wait_for(|ack| ack.began >= self.struck).await?;
        self.until = self.until.max(recovered.ended + watch);
        Ok(())
    }
}

/// Running writers. Dropping it cancels them.
#[derive(Debug)]
pub(crate) struct Writers {
    log: Arc<Log>,
    _tasks: JoinSet<()>,
    /// The limit on each wait for an acknowledgement.
    timeout: Duration,
}

impl Writers {
    /// Starts writers that switch to the next of `routes` after an error or [`ATTEMPT_TIMEOUT`]. They find a new leader
    /// within milliseconds, so they measure the system and not its client.
    pub(crate) fn start<T: Target>(target: &Arc<T>, routes: usize, count: usize, timeout: Duration) -> Self {
        let log = Arc::<Log>::default();
        // If all writers gave up at the same time, they would see a new leader only once per timeout.
        let stagger = |writer| ATTEMPT_TIMEOUT * writer as u32 / count as u32;
        let tasks = (0..count).map(|at| write(target.clone(), log.clone(), at % routes, routes, stagger(at)));
        Self { _tasks: tasks.collect(), log, timeout }
    }

    /// Starts one writer that waits for each response, and calls `connect` again after `request_timeout` without one.
    pub(crate) fn sequential<T: Target>(
        connect: impl Fn() -> Arc<T> + Send + 'static,
        request_timeout: Duration,
        timeout: Duration,
    ) -> Self {
        let (log, mut tasks) = (Arc::<Log>::default(), JoinSet::new());
        let shared = log.clone();
        tasks.spawn(async move {
            loop {
                let target = connect();
                while tokio::time::timeout(request_timeout, shared.attempt(&*target, 0)).await.is_ok() {
                    sleep(SEQUENTIAL_PAUSE).await;
                }
                lock(&shared.failures).push(Instant::now());
            }
        });
        Self { log, _tasks: tasks, timeout }
    }

    pub(crate) fn acknowledged(&self) -> usize {
        lock(&self.log.acks).len()
    }

    /// The attempts that have failed since the fault.
    pub(crate) fn failed_calls(&self, window: Window) -> usize {
        lock(&self.log.failures).iter().filter(|at| **at >= window.from).count()
    }

    /// Returns the first acknowledgement that `matches`, and waits for it if necessary.
    pub(crate) async fn wait_for(&self, matches: impl Fn(&Ack) -> bool) -> Result<Ack> {
        let (began, timeout, mut seen) = (Instant::now(), self.timeout, 0);
        loop {
            let found = lock(&self.log.acks)[seen..].iter().copied().inspect(|_| seen += 1).find(&matches);
            if let Some(ack) = found {
                return Ok(ack);
            }
            ensure!(began.elapsed() <= timeout, "no write for {timeout:?}; last error: {}", lock(&self.log.last_error));
            sleep(POLL).await;
        }
    }

    /// Lets the writers run for `time`, and then until a write is acknowledged.
    pub(crate) async fn run_for(&self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        sleep(time).await;
        self.wait_for(|ack| ack.ended >= end).await.map(drop)
    }

    /// Waits for the end of the window and of any outage that began in it. Returns the downtime in milliseconds.
    pub(crate) async fn downtime(&self, window: Window) -> Result<f64> {
        self.wait_for(|ack| ack.ended >= window.until).await?;
        Ok(millis(longest_gap(&self.ends(), window.from, window.until).0))
    }

    /// The downtime in the `time` before the fault, which is the machine's noise.
    pub(crate) fn baseline(&self, window: Window, time: Duration) -> f64 {
        let before: Vec<_> = self.ends().into_iter().take_while(|ended| *ended <= window.from).collect();
        millis(longest_gap(&before, window.from - time, window.from).0)
    }

    fn ends(&self) -> Vec<Instant> {
        lock(&self.log.acks).iter().map(|ack| ack.ended).collect()
    }
}

async fn write<T: Target>(target: Arc<T>, log: Arc<Log>, mut route: usize, routes: usize, stagger: Duration) {
    let (mut attempts, mut limit) = (JoinSet::new(), ATTEMPT_TIMEOUT + stagger);
    loop {
        let (target, log, (sender, acknowledged)) = (target.clone(), log.clone(), oneshot::channel());
        attempts.spawn(async move { sender.send(log.attempt(&*target, route).await) });
        match timeout(limit, acknowledged).await {
            Ok(Ok(true)) => limit = ATTEMPT_TIMEOUT + stagger,
            Ok(_) => route = (route + 1) % routes,
            Err(_) => {
                (route, limit) = ((route + 1) % routes, ATTEMPT_TIMEOUT);
                continue;
            }
        }
        while attempts.try_join_next().is_some() {}
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    /// Of three servers, the leader acknowledges, the next refuses, and the last is silent.
    #[derive(Default)]
    struct Three {
        leader: AtomicUsize,
    }

    impl Target for Three {
        async fn write(&self, route: usize, _number: u64, _bytes: usize) -> Result<()> {
            match (route + 3 - self.leader.load(Relaxed)) % 3 {
                0 => Ok(()),
                1 => anyhow::bail!("not the leader"),
                _ => std::future::pending().await,
            }
        }
    }

    #[tokio::test]
    async fn writers_find_the_leader_and_its_successor() -> Result<()> {
        let servers = Arc::new(Three::default());
        let writers = Writers::start(&servers, 3, 3, Duration::from_secs(60));
        writers.run_for(Duration::ZERO).await?;
        let fault = async {
            servers.leader.store(2, Relaxed);
            Ok(())
        };
        let mut window = Window::open(fault).await?;
        window.extend(&writers, Duration::ZERO).await?;
        assert!(writers.downtime(window).await? > 0.0);
        Ok(())
    }

    #[tokio::test]
    async fn a_sequential_writer_reconnects_only_after_silence() -> Result<()> {
        // Route 0 is silent on the first connection, and leads on the second.
        let connections = Arc::new(AtomicUsize::new(0));
        let count = connections.clone();
        let connect = move || Arc::new(Three { leader: usize::from(count.fetch_add(1, Relaxed) == 0).into() });
        let window = Window::open(async { Ok(()) }).await?;
        let writer = Writers::sequential(connect, Duration::from_millis(10), Duration::from_secs(60));
        writer.run_for(Duration::from_millis(50)).await?;
        assert_eq!(connections.load(Relaxed), 2);
        assert_eq!(writer.failed_calls(window), 1);
        Ok(())
    }

    #[tokio::test]
    async fn a_timeout_names_the_last_error() {
        let servers = Arc::new(Three { leader: 2.into() });
        let writers = Writers::start(&servers, 1, 1, Duration::ZERO);
        while lock(&writers.log.last_error).is_empty() {
            sleep(POLL).await;
        }
        let error = writers.wait_for(|_| true).await.expect_err("the only route refuses");
        assert_eq!(error.to_string(), "no write for 0ns; last error: not the leader");
    }
}
