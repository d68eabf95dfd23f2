//! Finds a session on a server that is clearly faster than the current one.
//!
//! It times requests, because `srvr` may be disabled and does not show the network. Every server is measured on a new
//! session, so that the node's own requests do not count against the current one.
//!
//! Transactions take as long through a local follower as on a remote leader, so a read is timed too, to break that tie.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zookeeper_client::{Client, MultiWriteError};

use super::connect::Opened;
use super::request::empty_transaction;
use super::search::Ensemble;
use super::transport::Target;

/// The first survey follows each connection, and thus each election. The interval then grows fourfold.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(256);
/// The longest interval while a server does not answer. That server may be the fastest one when it returns.
const INTERVAL_INCOMPLETE_MAX: Duration = Duration::from_secs(16);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(750);
/// Samples per server. A survey ends early on a slow network, where they differ little.
const ROUNDS: std::ops::RangeInclusive<u32> = 5..=12;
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

    /// Starts again at the shortest interval after a session has failed, because the ensemble may have changed. A
    /// voluntary move keeps the interval, and cannot flap.
    pub(super) fn restart(&mut self) {
        self.interval = INTERVAL_MIN;
        self.state = State::Idle;
    }

    /// Records that a read without a watch was sent, which postpones a move.
    pub(super) fn note_read(&mut self) {
        self.last_read = Instant::now();
    }

    /// Waits for a session that is faster than one on `server`. Cancel safe.
    pub(super) async fn faster_than(&mut self, server: &Target) -> Opened {
        loop {
            match &mut self.state {
                State::Idle => {
                    let ensemble = self.ensemble.clone();
                    let server = server.clone();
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
    let mut sessions: Vec<_> =
        opened.into_iter().flatten().flatten().map(|opened| (opened, Samples::default())).collect();
    let began = Instant::now();
    for round in 0..*ROUNDS.end() {
        if round >= *ROUNDS.start() && began.elapsed() > ROUNDS_TIME {
            break;
        }
        // Sample one server at a time: concurrent transactions would share a sync of ZooKeeper's log, and end together.
        for (opened, mut samples) in std::mem::take(&mut sessions) {
            ensemble.count(1);
            if let Ok(Some(sample)) = timeout(ANSWER_TIMEOUT, sample(&opened.client)).await {
                samples.add(sample);
                sessions.push((opened, samples));
            }
        }
    }
    let is_complete = sessions.len() == count;
    let Some(at) = sessions.iter().position(|(opened, _)| opened.server == current) else {
        return Findings { faster: None, is_complete };
    };
    let (_, own) = sessions.swap_remove(at);
    let fastest = sessions.into_iter().min_by_key(|(_, samples)| samples.median());
    let faster = fastest.filter(|(_, samples)| samples.is_clearly_below(&own));
    Findings { faster: faster.map(|(opened, _)| opened), is_complete }
}

/// Times a transaction and a read. A refusal takes as long as a success, so it counts.
///
/// Transactions through a local follower take as long as on a remote leader. The read breaks that tie in favour of the
/// local server, which cannot be lost with another site.
async fn sample(client: &Client) -> Option<Duration> {
    let began = Instant::now();
    if let Err(MultiWriteError::RequestFailed { .. }) = empty_transaction(client).await {
        return None;
    }
    drop(client.check_stat("/").await);
    Some(began.elapsed())
}

/// One server's samples, in rising order.
#[derive(Default)]
struct Samples(Vec<Duration>);

impl Samples {
    fn add(&mut self, sample: Duration) {
        self.0.insert(self.0.partition_point(|other| *other < sample), sample);
    }

    fn median(&self) -> Duration {
        self.0[self.0.len() / 2]
    }

    fn fastest(&self) -> Duration {
        self.0[0]
    }

    /// Whether this server is so much faster than the other that a move pays off. Its median must also beat all of the
    /// other's samples, which the noise of a busy ensemble rarely achieves.
    fn is_clearly_below(&self, other: &Self) -> bool {
        let gain_min = (other.fastest() / 5).max(GAIN_MIN);
        self.median() < other.fastest() && self.fastest() + gain_min < other.fastest()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_faster(one: [u64; 3], other: [u64; 3]) -> bool {
        let [one, other] = [one, other].map(|micros| {
            let mut samples = Samples::default();
            for sample in micros {
                samples.add(Duration::from_micros(sample));
            }
            samples
        });
        one.is_clearly_below(&other)
    }

    #[test]
    fn a_round_trip_less_is_worth_a_move_and_noise_is_not() {
        let local_follower = [22_000, 60_000, 21_700];
        let remote_leader = [31_500, 31_000, 32_000];
        assert!(is_faster(local_follower, remote_leader));
        assert!(is_faster(remote_leader, [41_700; 3]), "a remote follower");
        assert!(!is_faster([18_200; 3], local_follower), "less than a fifth");
        assert!(!is_faster([250; 3], [340; 3]), "too little to matter");
        assert!(!is_faster([30_000, 2_000, 9_000], [8_000, 40_000, 12_000]), "one lucky sample");
    }
}
