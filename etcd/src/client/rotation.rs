//! The choice of an endpoint, and retries.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::endpoint::{Connection, Dialer, Endpoint, Unprocessed};
use super::error::Error;

/// The pause after every endpoint has failed. It doubles with each round.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) total: Duration,
    pub(super) attempt: Duration,
}

/// Whether a request that was sent may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// Only if the server is known not to have begun it.
    Unprocessed,
    Read,
    Write,
}

#[derive(Debug)]
pub(super) struct Rotation {
    dialer: Arc<Dialer>,
    /// Never empty. The first one is in use.
    endpoints: watch::Sender<VecDeque<Arc<Endpoint>>>,
    /// Whether a call has succeeded, so that the credentials were right once.
    has_succeeded: AtomicBool,
}

impl Rotation {
    pub(super) fn new(dialer: Dialer, endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        let rotation =
            Self { dialer: Arc::new(dialer), endpoints: watch::Sender::default(), has_succeeded: false.into() };
        rotation.replace(endpoints)?;
        Ok(rotation)
    }

    pub(super) fn replace(&self, texts: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        let parsed = texts.into_iter().map(|text| Endpoint::new(text.as_ref(), self.dialer.clone()));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        if parsed.is_empty() {
            return Err(Error::invalid("no endpoint; expected at least one HOST:PORT"));
        }
        self.endpoints.send_modify(|endpoints| {
            endpoints.retain(|old| parsed.iter().any(|new| new.address == old.address));
            for new in parsed {
                if endpoints.iter().all(|old| old.address != new.address) {
                    endpoints.push_back(Arc::new(new));
                }
            }
        });
        Ok(())
    }

    /// Calls `send` on one endpoint after another, until one answers or the time is up.
    pub(super) async fn run<T, F: Future<Output = Result<T, Status>>>(
        &self,
        timeouts: Timeouts,
        retry: Retry,
        mut send: impl FnMut(Connection) -> F,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let left = || timeouts.total.saturating_sub(started.elapsed());
        let mut attempt = timeouts.attempt;
        let mut pause = PAUSE_MIN;
        let mut causes = BTreeMap::new();
        let mut was_sent = false;
        let is_repeatable = matches!(retry, Retry::Read | Retry::Write);
        for failures in 1.. {
            let endpoint = self.endpoints.borrow()[0].clone();
            let cause = match timeout(attempt.min(left()), endpoint.connect()).await {
                Err(_) => "connecting timed out".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Ok(Ok(connection)) => {
                    let was_sent_before = std::mem::replace(&mut was_sent, true);
                    let limit = if is_repeatable { attempt.min(left()) } else { left() };
                    match timeout(limit, send(connection)).await {
                        Ok(Ok(response)) => {
                            self.has_succeeded.store(true, Ordering::Relaxed);
                            return Ok(response);
                        }
                        Ok(Err(status)) if self.may_be_token_rotation(&status) => {
                            // A refused request has no effect.
                            was_sent = was_sent_before;
                            "the token is no longer accepted; update it here or on that node".to_owned()
                        }
                        Ok(Err(status)) if retry != Retry::Never && is_unprocessed(&status) => {
                            was_sent = was_sent_before;
                            describe(&status)
                        }
                        Ok(Err(status)) => Error::refusal(&status).map_or_else(|| Ok(describe(&status)), Err)?,
                        Err(_) => "timed out".to_owned(),
                    }
                }
            };
            self.abandon(&endpoint);
            // An attempt that the end of the time cut short says less than an earlier one.
            if !left().is_zero() || !causes.contains_key(&endpoint.address) {
                causes.insert(endpoint.address.clone(), cause);
            }
            if was_sent && !is_repeatable {
                break;
            }
            if failures % self.len() == 0 {
                sleep(pause.min(left())).await;
                attempt = attempt.saturating_mul(2);
                pause = PAUSE_MAX.min(pause * 2);
            }
            if left().is_zero() {
                break;
            }
        }
        let causes =
            causes.iter().map(|(address, cause)| format!("{address} ({cause})")).collect::<Vec<_>>().join(", ");
        Err(if was_sent && retry != Retry::Read { Error::Unknown { causes } } else { Error::Unavailable { causes } })
    }

    /// Moves on from a failed endpoint, unless another call already has.
    pub(super) fn abandon(&self, failed: &Arc<Endpoint>) {
        failed.disconnect();
        self.endpoints.send_if_modified(|endpoints| {
            let is_current = Arc::ptr_eq(&endpoints[0], failed);
            endpoints.rotate_left(usize::from(is_current));
            is_current
        });
    }

    /// Completes when `endpoint` is not the one in use.
    pub(super) async fn moved_from(&self, endpoint: &Arc<Endpoint>) {
        let _ = self.endpoints.subscribe().wait_for(|endpoints| !Arc::ptr_eq(&endpoints[0], endpoint)).await;
    }

    fn may_be_token_rotation(&self, status: &Status) -> bool {
        status.code() == Code::Unauthenticated
            && self.dialer.has_rotating_token()
            && self.has_succeeded.load(Ordering::Relaxed)
    }

    fn len(&self) -> usize {
        self.endpoints.borrow().len()
    }
}

fn is_unprocessed(status: &Status) -> bool {
    std::error::Error::source(status).is_some_and(|cause| cause.is::<Unprocessed>())
}

/// Returns the innermost cause, because hyper's own text is only "http2 error".
fn describe(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    let cause = causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string);
    // This is how a TLS alert or an HTTP/1 response reads as a frame.
    if cause.ends_with("frame with invalid size") {
        return "the answer is not HTTP/2; if the port uses TLS, pass its CA certificate with --cacert".to_owned();
    }
    cause
}
