//! Finds a session on a server that is clearly faster than the current one.
//!
//! It times requests, because `srvr` may be disabled and does not show the network. Every server is measured on a new
//! session, so that the node's own requests do not count against the current one.

use std::time::Duration;

use futures::future::{join_all, BoxFuture};
use futures::FutureExt;
use tokio::time::{sleep, sleep_until, timeout, Instant};
use zookeeper_client::{Client, MultiWriteError};

use super::connect::Opened;
use super::request::empty_transaction;
use super::search::Ensemble;
use super::transport::Target;

/// The first survey follows each connection, and thus each election. The interval then grows fourfold.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(256);
/// The same while a server does not answer. It may be the fastest one when it returns.
const INTERVAL_INCOMPLETE_MAX: Duration = Duration::from_secs(16);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(750);
/// A survey takes the fastest of several samples. It ends early on a slow network, where they differ little.
const ROUNDS: std::ops::RangeInclusive<u32> = 3..=12;
const ROUNDS_TIME: Duration = Duration::from_millis(200);
/// A move must save a fifth of the time, and at least this much.
const GAIN_MIN: Duration = Duration::from_micros(100);
/// A move restarts read passes, so it waits for this long a pause in reads, but not forever.
const READ_PAUSE: Duration = Duration::from_millis(250);
const POSTPONE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Survey {
    ensemble: Ensemble,
    interval: Duration,
    state: State,
    last_read: Instant,
}

enum State {
    Idle,
    Measuring(BoxFuture<'static, Findings>),
    Found(Box<Opened>, Instant),
}

struct Findings {
    faster: Option<Opened>,
    is_complete: bool,
}

impl Survey {
    pub(super) fn new(ensemble: Ensemble) -> Self {
        Self { ensemble, interval: INTERVAL_MIN, state: State::Idle, last_read: Instant::now() }
    }

    /// The session has failed, so the ensemble may have changed. A voluntary move keeps the interval, and cannot flap.
    pub(super) fn restart(&mut self) {
        (self.interval, self.state) = (INTERVAL_MIN, State::Idle);
    }

    /// A read without a watch was sent.
    pub(super) fn note_read(&mut self) {
        self.last_read = Instant::now();
    }

    /// Waits for a session that is faster than one on `server`. Cancel safe.
    pub(super) async fn faster_than(&mut self, server: &Target) -> Opened {
        loop {
            match &mut self.state {
                State::Idle => {
                    let (ensemble, server) = (self.ensemble.clone(), server.clone());
                    self.state = State::Measuring(sleep(self.interval).then(|()| measure(ensemble, server)).boxed());
                }
                State::Measuring(measuring) => {
                    let Findings { faster, is_complete } = measuring.await;
                    let limit = if is_complete { INTERVAL_MAX } else { INTERVAL_INCOMPLETE_MAX };
                    self.interval = (self.interval * 4).min(limit);
                    self.state = faster.map_or(State::Idle, |faster| State::Found(Box::new(faster), Instant::now()));
                }
                State::Found(_, since) => {
                    sleep_until((self.last_read + READ_PAUSE).min(*since + POSTPONE_MAX)).await;
                    match std::mem::replace(&mut self.state, State::Idle) {
                        State::Found(faster, _) if faster.is_connected() => return *faster,
                        _ => {}
                    }
                }
            }
        }
    }
}

async fn measure(ensemble: Ensemble, current: Target) -> Findings {
    let mut servers = ensemble.look_up().await.targets;
    if servers.len() < 2 {
        return Findings { faster: None, is_complete: true };
    }
    if !servers.contains(&current) {
        servers.push(current.clone());
    }
    let count = servers.len();
    let opened = join_all(servers.into_iter().map(|server| timeout(ANSWER_TIMEOUT, ensemble.open(server)))).await;
    let mut sessions: Vec<_> = opened.into_iter().flatten().flatten().map(|opened| (opened, Latency::NONE)).collect();
    let began = Instant::now();
    for round in 0..*ROUNDS.end() {
        if round >= *ROUNDS.start() && began.elapsed() > ROUNDS_TIME {
            break;
        }
        // One at a time: concurrent transactions would share a sync of ZooKeeper's log, and end together.
        for (opened, best) in std::mem::take(&mut sessions) {
            if let Ok(Some(sample)) = timeout(ANSWER_TIMEOUT, Latency::sample(&opened.client)).await {
                sessions.push((opened, best.min(sample)));
            }
        }
    }
    let is_complete = sessions.len() == count;
    let now = sessions.iter().find(|(opened, _)| opened.server == current).map(|(_, latency)| *latency);
    let fastest = sessions.into_iter().min_by_key(|(_, latency)| latency.total());
    let faster = fastest.filter(|(_, latency)| now.is_some_and(|now| latency.is_clearly_below(now)));
    Findings { faster: faster.map(|(opened, _)| opened), is_complete }
}

#[derive(Clone, Copy, Debug)]
struct Latency {
    transaction: Duration,
    read: Duration,
}

impl Latency {
    const NONE: Self = Self { transaction: ANSWER_TIMEOUT, read: ANSWER_TIMEOUT };

    /// A refusal takes as long as a success, so it counts.
    async fn sample(client: &Client) -> Option<Self> {
        let began = Instant::now();
        if let Err(MultiWriteError::RequestFailed { .. }) = empty_transaction(client).await {
            return None;
        }
        let transaction = began.elapsed();
        drop(client.check_stat("/").await);
        Some(Self { transaction, read: began.elapsed() - transaction })
    }

    fn min(self, other: Self) -> Self {
        Self { transaction: self.transaction.min(other.transaction), read: self.read.min(other.read) }
    }

    /// Transactions through a local follower take as long as on a remote leader. The read breaks that tie in favour of
    /// the local server, which cannot be lost with another site.
    fn total(self) -> Duration {
        self.transaction + self.read
    }

    fn is_clearly_below(self, other: Self) -> bool {
        self.total() + (other.total() / 5).max(GAIN_MIN) < other.total()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(transaction: u64, read: u64) -> Latency {
        Latency { transaction: Duration::from_micros(transaction), read: Duration::from_micros(read) }
    }

    #[test]
    fn a_local_follower_beats_a_remote_leader_and_noise_moves_nothing() {
        let (local_follower, remote_leader) = (latency(21_500, 200), latency(20_800, 10_200));
        assert!(local_follower.is_clearly_below(remote_leader));
        assert!(remote_leader.is_clearly_below(latency(31_500, 10_200)), "a remote follower");
        assert!(!latency(18_000, 200).is_clearly_below(local_follower));
        assert!(!latency(200, 50).is_clearly_below(latency(290, 50)));
    }
}
