//! Finds a replacement for a session whose server has gone silent.
//!
//! After a few usual latencies without an answer, it opens a session on every server, including the silent one. That
//! takes a transaction, so the results tell three cases apart:
//!
//! | Opens a session | Cause | Action |
//! |---|---|---|
//! | No server | The ensemble has stalled or is electing a leader. | Wait. |
//! | The silent server too | The request is large, or the server is busy. | Wait longer. |
//! | Only another server | The server or its network has failed. | Use the new session. |

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::connect::Opened;
use super::search::{Ensemble, Search};
use super::transport::Target;

const TIMEOUT_MIN: Duration = Duration::from_millis(50);
/// The least time that the silent server gets after another one has opened a session.
const GRACE_MIN: Duration = Duration::from_millis(20);
const GRACE_MAX: Duration = Duration::from_millis(100);
/// Each search but the first doubles the timeout, and one is forgotten per interval. That bounds their sustained rate.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);
const DOUBLINGS_MAX: u32 = 10;

pub(super) struct Watchdog {
    ensemble: Ensemble,
    timeout: Timeout,
    /// Since when requests have been in flight without any answer.
    waiting_since: Option<Instant>,
    /// Moved only when it has expired, so that a request costs no timer operation.
    timer: Pin<Box<Sleep>>,
    suspicion: Option<Suspicion>,
}

struct Suspicion {
    search: Search,
    /// The connection is lost, so waiting for an answer is pointless.
    is_certain: bool,
    /// A session on another server, and when to use it.
    spare: Option<(Opened, Instant)>,
}

impl Watchdog {
    pub(super) fn new(ensemble: Ensemble) -> Self {
        let timeout = Timeout::new(Instant::now());
        let timer = Box::pin(sleep(Duration::ZERO));
        Self { ensemble, timeout, waiting_since: None, timer, suspicion: None }
    }

    /// Records that requests are in flight, so that the server's silence counts.
    pub(super) fn expect_answer(&mut self) {
        self.waiting_since.get_or_insert_with(Instant::now);
    }

    /// Records that the server has answered a request or accepted a connection.
    pub(super) fn heard(&mut self) {
        if let Some(since) = self.waiting_since.take() {
            self.timeout.record(since.elapsed());
        }
        self.suspicion = None;
    }

    /// Tries the other servers while the library reconnects.
    pub(super) fn disconnected(&mut self) {
        self.waiting_since = None;
        if self.ensemble.has_several_servers() {
            self.suspicion = Some(Suspicion { search: self.ensemble.search(), is_certain: true, spare: None });
        }
    }

    /// Forgets the session, which has ended. Returns the search that is under way, unless it has already found a
    /// server.
    pub(super) fn reset(&mut self) -> Option<Search> {
        self.waiting_since = None;
        self.suspicion.take().filter(|suspicion| suspicion.spare.is_none()).map(|suspicion| suspicion.search)
    }

    /// Waits until the session on `server` should be replaced, and returns its replacement. Cancel safe.
    pub(super) async fn replacement(&mut self, server: &Target) -> Opened {
        loop {
            let Some(suspicion) = &mut self.suspicion else {
                self.silence().await;
                continue;
            };
            if let Some(spare) = suspicion.decide(server).await {
                self.suspicion = None;
                return spare;
            }
            self.suspicion = None;
            if let Some(since) = &mut self.waiting_since {
                *since = Instant::now();
            }
        }
    }

    /// Waits for the timeout, and starts a search.
    async fn silence(&mut self) {
        let Some(since) = self.waiting_since else { return pending().await };
        loop {
            self.timer.as_mut().await;
            let now = Instant::now();
            let due = since + self.timeout.get(now);
            if due <= now {
                break;
            }
            self.timer.as_mut().reset(due);
        }
        let now = Instant::now();
        self.timeout.expired(now);
        self.waiting_since = Some(now);
        if self.ensemble.has_several_servers() {
            self.suspicion = Some(Suspicion { search: self.ensemble.search(), is_certain: false, spare: None });
        }
    }
}

impl Suspicion {
    /// Returns a session on another server, or `None` if `server` turns out to work. Cancel safe.
    async fn decide(&mut self, server: &Target) -> Option<Opened> {
        loop {
            let due = self.spare.as_ref().map(|(_, due)| *due);
            tokio::select! {
                biased;
                result = self.search.next() => match result {
                    Ok(opened) if opened.server == *server => return None,
                    Ok(opened) if self.is_certain => return Some(opened),
                    Ok(opened) => {
                        // When a stall of the whole ensemble ends, its servers answer in any order.
                        let grace = (self.search.elapsed() / 4).clamp(GRACE_MIN, GRACE_MAX);
                        self.spare.get_or_insert((opened, Instant::now() + grace));
                    }
                    Err(_) => {}
                },
                () = async { sleep_until(due.unwrap_or_else(Instant::now)).await }, if due.is_some() => {
                    return self.spare.take().map(|(opened, _)| opened);
                }
            }
        }
    }
}

/// How long a silence is normal, estimated like TCP's retransmission timeout (RFC 6298).
struct Timeout {
    mean: Duration,
    deviation: Duration,
    /// Recent expiries, and when the next one is forgotten.
    expiries: u32,
    forget_at: Instant,
}

impl Timeout {
    fn new(now: Instant) -> Self {
        Self { mean: Duration::ZERO, deviation: Duration::ZERO, expiries: 0, forget_at: now }
    }

    fn base(&self) -> Duration {
        TIMEOUT_MIN.max(self.mean * 2 + self.deviation * 2)
    }

    fn record(&mut self, wait: Duration) {
        // One stall must not hide the next failure.
        let wait = wait.min(self.base());
        self.deviation = (self.deviation * 3 + self.mean.abs_diff(wait)) / 4;
        self.mean = (self.mean * 7 + wait) / 8;
    }

    fn get(&mut self, now: Instant) -> Duration {
        while self.expiries > 0 && now >= self.forget_at {
            self.expiries -= 1;
            self.forget_at += FORGET_INTERVAL;
        }
        self.base() * (1 << self.expiries.saturating_sub(1))
    }

    fn expired(&mut self, now: Instant) {
        if self.expiries == 0 {
            self.forget_at = now + FORGET_INTERVAL;
        }
        self.expiries = (self.expiries + 1).min(DOUBLINGS_MAX + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the searches while requests take these times, one after the other.
    fn searches(timeout: &mut Timeout, now: &mut Instant, millis: impl IntoIterator<Item = u64>) -> u32 {
        let mut count = 0;
        for wait in millis.into_iter().map(Duration::from_millis) {
            if wait >= timeout.get(*now) {
                timeout.expired(*now);
                count += 1;
            }
            timeout.record(wait);
            *now += wait;
        }
        count
    }

    #[test]
    fn a_distant_ensemble_soon_causes_no_searches() {
        let mut now = Instant::now();
        let mut timeout = Timeout::new(now);
        assert!((1..=5).contains(&searches(&mut timeout, &mut now, [300; 10])));
        assert_eq!(searches(&mut timeout, &mut now, [300, 1, 1].repeat(1_000)), 0);
    }

    #[test]
    fn frequent_stalls_cause_one_search_per_interval_and_are_forgotten() {
        let mut now = Instant::now();
        let mut timeout = Timeout::new(now);
        let second = [vec![1; 700], vec![300]].concat();
        assert!((10..=25).contains(&searches(&mut timeout, &mut now, second.repeat(100))));
        assert_eq!(searches(&mut timeout, &mut now, vec![1; 30_000]), 0);
        assert_eq!(timeout.get(now), TIMEOUT_MIN);
    }
}
