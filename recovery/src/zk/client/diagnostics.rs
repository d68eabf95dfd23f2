//! Explains failed connections and requests to operators.
//!
//! The client library reports little more than "connection lost". The relay records here what it saw on the server's
//! socket. The resulting text goes to logs and the status. Callers act only on its [`Fault`].

use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::transport::rejection;
use crate::zk::keeper::{Cause, Fault};

/// The library reports rejected credentials and missing ones as the same error.
pub(super) static AUTH_FAILED: LazyLock<String> = LazyLock::new(|| {
    format!("ZooKeeper {} (the credentials were rejected, or enforce.auth requires credentials)", Fault::Authentication)
});
pub(super) const AUTH_REMEDY: &str = if cfg!(feature = "kerberos") {
    "check --zk-credentials or user:password in the address; if the ensemble requires Kerberos, check --zk-kerberos"
} else {
    "check --zk-credentials or user:password in the address; if the ensemble requires Kerberos, build with \
     `--features kerberos`"
};

/// Smaller requests are not suspected of exceeding a server's size limit.
const LARGE_REQUEST_BYTES: usize = 1024;

/// Observations about the connections of one session. Clones share them.
#[derive(Clone)]
pub(super) struct Diagnostics {
    server: Arc<str>,
    requested_timeout: Duration,
    observed: Arc<Mutex<Observed>>,
}

#[derive(Default)]
struct Observed {
    granted_timeout: Option<Duration>,
    /// The result of the last attempt to reach the server.
    attempt: Option<String>,
    /// Whether that attempt ended with an error.
    has_failed: bool,
    /// Why the TLS or SASL handshake of that attempt failed, if it did.
    rejection: Option<Cause>,
    /// The socket error that ended the last connection, unless the client closed it.
    closed_with: Option<ErrorKind>,
    /// The last request failure that a size limit would explain.
    size_failure: Option<String>,
}

impl Diagnostics {
    pub(super) fn new(server: &str, requested_timeout: Duration) -> Self {
        Self { server: server.into(), requested_timeout, observed: Arc::default() }
    }

    pub(super) fn dialling(&self) {
        self.record_pending("no response");
    }

    #[cfg(feature = "kerberos")]
    pub(super) fn awaiting_ticket(&self) {
        self.record_pending("no Kerberos ticket in time (check that the KDC and DNS are reachable)");
    }

    pub(super) fn dial_failed(&self, error: &io::Error) {
        match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                self.record_attempt(
                    "closed during the handshake (no quorum, a read-only server, maxClientCnxns or maxCnxns reached, \
                     connection throttling, or TLS is required: see --secret-file)",
                );
            }
            _ => self.record_attempt(&error.to_string()),
        }
        self.observed().has_failed = true;
        self.observed().rejection = rejection(error).cloned();
    }

    /// Whether TLS or SASL failed.
    pub(super) fn is_rejected(&self) -> bool {
        self.observed().rejection.is_some()
    }

    /// The fault for which TLS or SASL failed, if it is known.
    pub(super) fn fault(&self) -> Option<Fault> {
        self.observed().rejection.as_ref()?.fault
    }

    pub(super) fn connected(&self, granted_timeout: Duration) {
        self.record_attempt("no response after the handshake");
        if !granted_timeout.is_zero() {
            self.observed().granted_timeout = Some(granted_timeout);
        }
    }

    pub(super) fn disconnected(&self, server_error: Option<ErrorKind>) {
        if server_error.is_some() {
            self.record_attempt("closed after the handshake (check the credentials if enforce.auth is enabled)");
        }
        self.observed().closed_with = server_error;
    }

    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// The session timeout of the latest connection. The library only exposes that of the first.
    pub(super) fn session_timeout(&self) -> Duration {
        self.observed().granted_timeout.unwrap_or(self.requested_timeout)
    }

    /// A warning if the server granted a shorter session timeout than requested.
    pub(super) fn timeout_warning(&self) -> Option<String> {
        let granted = self.session_timeout().as_millis();
        let asked = self.requested_timeout.as_millis();
        (granted < asked).then(|| {
            format!("ZooKeeper lowered the session timeout: granted={granted}ms asked={asked}ms; raise its maxSessionTimeout")
        })
    }

    /// Why the server could not be used.
    pub(super) fn connect_failure(&self) -> String {
        let Some(attempt) = self.observed().attempt.clone() else {
            let remedy = "check the firewall, the free ephemeral ports and the open file limit";
            return format!("cannot connect to this process over loopback; {remedy}");
        };
        self.with_timeout_warning(format!("{}: {attempt}", self.server))
    }

    /// Why a request was lost with its connection. `request_bytes` is the size of the largest unanswered request.
    pub(super) fn request_failure(&self, library_error: &str, request_bytes: usize) -> Cause {
        let server = self.server();
        let closed_with = self.observed().closed_with;
        let (fault, text) = match closed_with {
            // ZooKeeper rejects an oversized request by closing the connection, which looks the same as a crash.
            Some(error) if request_bytes >= LARGE_REQUEST_BYTES => {
                let text = format!(
                    "ZooKeeper closed the connection ({error}): server={server} request_bytes={request_bytes}; {}",
                    Fault::RequestSize
                );
                (Some(Fault::RequestSize), self.observed().size_failure.insert(text).clone())
            }
            Some(error) => (None, format!("ZooKeeper closed the connection ({error}): server={server}")),
            None => (None, library_error.to_owned()),
        };
        Cause { fault, text: self.with_timeout_warning(text) }
    }

    /// Why the session was abandoned after several short-lived connections.
    pub(super) fn instability(&self) -> Cause {
        let size_failure = self.observed().size_failure.clone();
        let (fault, detail) = match size_failure {
            Some(detail) => (Some(Fault::RequestSize), detail),
            None => (None, format!("server={}", self.server())),
        };
        Cause { fault, text: self.with_timeout_warning(format!("connections to ZooKeeper keep failing: {detail}")) }
    }

    pub(super) fn with_timeout_warning(&self, cause: String) -> String {
        match self.timeout_warning() {
            Some(warning) => format!("{cause}; {warning}"),
            None => cause,
        }
    }

    /// Records what an attempt waits for, unless the previous attempt has failed. That error stays, because the library
    /// may give up just after it has begun another.
    fn record_pending(&self, awaited: &str) {
        let has_failed = self.observed().has_failed;
        if !has_failed {
            self.record_attempt(awaited);
        }
    }

    fn record_attempt(&self, result: &str) {
        let mut observed = self.observed();
        observed.attempt = Some(result.to_owned());
        observed.has_failed = false;
        observed.rejection = None;
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::super::transport::rejected;
    use super::*;

    #[test]
    fn an_unfinished_attempt_does_not_hide_the_last_error() {
        let diagnostics = Diagnostics::new("mock", Duration::ZERO);
        diagnostics.dial_failed(&io::Error::other("unknown name"));
        diagnostics.dialling();
        assert_eq!(diagnostics.connect_failure(), "mock: unknown name");
        diagnostics.connected(Duration::ZERO);
        diagnostics.dialling();
        assert_eq!(diagnostics.connect_failure(), "mock: no response");
    }

    #[test]
    fn a_fault_follows_from_the_error_and_never_from_its_text() {
        let diagnostics = Diagnostics::new("mock", Duration::ZERO);
        diagnostics.dial_failed(&rejected(Fault::Authentication.cause("wrong password")));
        assert_eq!(diagnostics.fault(), Some(Fault::Authentication));
        diagnostics.dial_failed(&rejected(Fault::Authentication.to_string()));
        assert_eq!((diagnostics.is_rejected(), diagnostics.fault()), (true, None));
        assert_eq!(diagnostics.request_failure(&Fault::RequestSize.to_string(), LARGE_REQUEST_BYTES).fault, None);
    }

    #[test]
    fn only_a_large_request_that_the_server_cuts_off_is_blamed_on_its_size() {
        let diagnostics = Diagnostics::new("mock", Duration::ZERO);
        diagnostics.disconnected(Some(ErrorKind::ConnectionReset));
        assert_eq!(diagnostics.request_failure("lost", LARGE_REQUEST_BYTES - 1).fault, None);
        assert_eq!(diagnostics.instability().fault, None);
        assert_eq!(diagnostics.request_failure("lost", LARGE_REQUEST_BYTES).fault, Some(Fault::RequestSize));
        assert_eq!(diagnostics.instability().fault, Some(Fault::RequestSize));
    }
}
