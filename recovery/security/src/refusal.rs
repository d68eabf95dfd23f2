//! Why a connection or request was refused, and the counts of each cause.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::explain::explain;

/// Anybody can cause refusals, so each cause is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The cause of a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Plaintext arrived on a TLS port.
    Plaintext,
    /// A required certificate was not presented.
    NoCertificate,
    /// The certificate is not signed by a trusted CA.
    UnknownCa,
    /// The certificate has expired or is not valid yet.
    Expired,
    /// The certificate is for another node or host.
    WrongName,
    /// The handshake failed for another reason, or the other side rejected it.
    Handshake,
    /// The handshake took too long.
    Timeout,
    /// The handshake was dropped to make room for a newer one.
    Overload,
    /// The request has neither a token nor a client certificate.
    NoCredentials,
    /// The request's token is unknown.
    BadToken,
    /// A caller with read-only access tried to write.
    ReadOnly,
}

impl Cause {
    const ALL: [Self; 11] = [
        Self::Plaintext,
        Self::NoCertificate,
        Self::UnknownCa,
        Self::Expired,
        Self::WrongName,
        Self::Handshake,
        Self::Timeout,
        Self::Overload,
        Self::NoCredentials,
        Self::BadToken,
        Self::ReadOnly,
    ];

    /// Returns the stable name that logs, metrics and responses use.
    pub fn as_str(self) -> &'static str {
        self.texts().0
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Plaintext => ("plaintext", "this port requires TLS"),
            Self::NoCertificate => ("no_certificate", "no certificate was presented"),
            Self::UnknownCa => ("unknown_ca", "the certificate is not signed by a trusted CA"),
            Self::Expired => ("expired", "the certificate has expired or is not valid yet"),
            Self::WrongName => ("wrong_name", "the certificate is for another node or host"),
            Self::Handshake => ("handshake", "the TLS handshake failed"),
            Self::Timeout => ("timeout", "the handshake timed out"),
            Self::Overload => ("overload", "too many handshakes are pending"),
            Self::NoCredentials => ("no_credentials", "a client certificate or token is required"),
            Self::BadToken => ("bad_token", "the token is not valid"),
            Self::ReadOnly => ("read_only", "the credentials are read-only"),
        }
    }
}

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

    pub(crate) fn of_tls(error: &rustls::Error) -> Self {
        let (cause, detail) = explain(error);
        Self { cause, detail: Some(detail) }
    }
}

impl From<Cause> for Refusal {
    fn from(cause: Cause) -> Self {
        Self { cause, detail: None }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.cause.texts().1)?;
        self.detail.iter().try_for_each(|detail| write!(formatter, ": {detail}"))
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
struct Tally {
    count: u64,
    logged: Option<Instant>,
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
        let mut tallies = self.tallies();
        let tally = &mut tallies[refusal.cause as usize];
        tally.count += 1;
        if tally.logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            return;
        }
        tally.logged = Some(Instant::now());
        let total = tally.count;
        drop(tallies);
        tracing::warn!(%from, cause = %refusal.cause.as_str(), total, "refused a {}: {refusal}", self.port);
    }

    fn tallies(&self) -> MutexGuard<'_, [Tally; Cause::ALL.len()]> {
        self.tallies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
