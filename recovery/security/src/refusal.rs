//! Why a connection or request was refused, and the counts of each cause.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::cause::Cause;
use crate::explain::explain;

/// Anybody can cause refusals, so each cause is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A connection or request was refused, and changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    cause: Cause,
    detail: Option<String>,
}

impl Refusal {
    /// Returns the cause.
    pub fn cause(&self) -> Cause {
        self.cause
    }

    /// Explains an error of a TLS stream. Returns `None` for other errors, such as a closed connection.
    #[doc(hidden)]
    pub fn of_io(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().map(Self::of_tls)
    }

    pub(crate) fn new(cause: Cause, detail: String) -> Self {
        Self { cause, detail: Some(detail) }
    }

    pub(crate) fn of_tls(error: &rustls::Error) -> Self {
        let (cause, detail) = explain(error);
        Self::new(cause, detail)
    }
}

impl From<Cause> for Refusal {
    fn from(cause: Cause) -> Self {
        Self { cause, detail: None }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, description) = self.cause.texts();
        formatter.write_str(description)?;
        if let Some(detail) = &self.detail {
            write!(formatter, ": {detail}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Refusal {}

/// Counts and logs the refusals on one port.
#[derive(Debug)]
pub struct Refusals {
    port: &'static str,
    tallies: Mutex<[Tally; Cause::ALL.len()]>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    logged: Option<Instant>,
}

impl Tally {
    /// Counts an event. Returns the total if the event is to be logged.
    pub(crate) fn add(&mut self) -> Option<u64> {
        self.count += 1;
        if self.was_just_logged() {
            return None;
        }
        self.logged = Some(Instant::now());
        Some(self.count)
    }

    pub(crate) fn was_just_logged(&self) -> bool {
        self.logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL)
    }
}

impl Refusals {
    pub(crate) fn new(port: &'static str) -> Self {
        Self { port, tallies: Mutex::default() }
    }

    /// Returns the count of every cause since the start.
    pub fn counts(&self) -> Vec<(Cause, u64)> {
        let tallies = self.tallies();
        Cause::ALL.iter().map(|cause| (*cause, tallies[*cause as usize].count)).collect()
    }

    /// Counts a refusal, and logs it unless its cause was logged within the last 10 s.
    pub fn record(&self, refusal: &Refusal, from: SocketAddr) {
        let Some(total) = self.tallies()[refusal.cause as usize].add() else { return };
        tracing::warn!(%from, cause = %refusal.cause.as_str(), total, "refused a {}: {refusal}", self.port);
    }

    fn tallies(&self) -> MutexGuard<'_, [Tally; Cause::ALL.len()]> {
        self.tallies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
