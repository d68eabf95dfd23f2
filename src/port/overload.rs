//! Counts and logs what the port's limits refuse.

use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::driver::sync::lock;

/// Any client can cause an overload, so each cause is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) enum Overload {
    ConnectionLimit,
    Evicted,
    AcceptFailed,
    UnreadResponses,
    NotReading,
    ReaderEvicted,
    LongHeadClosed,
    LongHeadRefused,
}

/// The metric's label and the log message of each [`Overload`], in the same order.
const TEXTS: [(&str, &str); 8] = [
    ("connection_limit", "too many client connections, refusing requests; raise `ulimit -n` or LimitNOFILE"),
    ("evicted", "too many client connections, closing one that has made no authenticated request"),
    ("accept_failed", "cannot accept client connections"),
    ("unread_responses", "clients are not reading their responses, refusing requests"),
    ("not_reading", "closing a connection that sends requests and does not read the responses"),
    ("reader_evicted", "too many client connections, closing a read-only one for a writer"),
    ("long_headers_closed", "long request headers take too much memory, closing the oldest such connection"),
    ("long_headers_refused", "long request headers take too much memory, refusing further ones"),
];

/// For each cause, its count and when it was last logged.
#[derive(Debug, Default)]
pub(super) struct Overloads(Mutex<[(u64, Option<Instant>); TEXTS.len()]>);

impl Overloads {
    pub(super) fn record(&self, overload: Overload, detail: impl Display) {
        let mut tallies = lock(&self.0);
        let (count, logged) = &mut tallies[overload as usize];
        *count += 1;
        if logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            return;
        }
        *logged = Some(Instant::now());
        let total = *count;
        let (cause, message) = TEXTS[overload as usize];
        drop(tallies);
        tracing::warn!(%cause, total, "{message}: {detail}");
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let tallies = *lock(&self.0);
        TEXTS.into_iter().zip(tallies).map(|((cause, _), (count, _))| (cause, count))
    }
}
