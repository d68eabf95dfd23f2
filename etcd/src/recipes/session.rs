//! A lease that is renewed in the background, and the time until which it cannot have expired.

use std::time::Duration;

use tokio::sync::watch;

use super::clock::BootTime;
use super::requests::{RETRY_PAUSE, is_lease_missing, persist};
use crate::client::{Client, Error};
use crate::proto::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest};

const TTL_SECONDS: std::ops::RangeInclusive<u64> = 2..=86_400;
const RENEWALS_PER_TTL: u32 = 5;
/// Holders give up a tenth of the TTL. By default, chrony corrects a clock by changing its rate by up to a twelfth.
const MARGIN_DIVISOR: u32 = 10;
/// How long a caller waits for a release, which then continues in the background.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the TTL of a recipe's lease.
///
/// # Errors
/// [`Error::Invalid`] unless it is a whole number of seconds from 2 to 86,400.
pub fn check_ttl(ttl: Duration) -> Result<(), Error> {
    if ttl.subsec_nanos() == 0 && TTL_SECONDS.contains(&ttl.as_secs()) {
        return Ok(());
    }
    let (min, max) = TTL_SECONDS.into_inner();
    Err(Error::invalid(format!("invalid TTL {ttl:?}; use a whole number of seconds from {min} to {max}")))
}

/// A handle of a lease. The lease is revoked when the last one is dropped.
///
/// Renewals continue after `valid_until` has passed. If one succeeds, the lease has existed all the time.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) lease: i64,
    ttl: Duration,
    /// `None` once the server has reported that the lease is gone.
    valid_until: watch::Receiver<Option<BootTime>>,
    /// Closes when the background task ends.
    finished: watch::Receiver<()>,
}

impl Session {
    pub(super) async fn start(client: &Client, ttl: Duration) -> Result<Self, Error> {
        check_ttl(ttl)?;
        let sent = BootTime::now();
        // A repeated grant leaves a lease without keys, which expires.
        let lease = client.call_idempotent(LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: 0 }).await?.id;
        let (state, valid_until) = watch::channel(Some(deadline(sent, ttl)));
        let (finishing, finished) = watch::channel(());
        let renewer = Renewer { client: client.clone(), lease, ttl, state };
        tokio::spawn(async move {
            renewer.run(sent).await;
            drop(finishing);
        });
        Ok(Self { lease, ttl, valid_until, finished })
    }

    pub(super) fn valid_until(&self) -> Option<BootTime> {
        *self.valid_until.borrow()
    }

    /// Waits until `valid_until` meets a condition.
    pub(super) async fn wait_for(&self, condition: impl Fn(Option<BootTime>) -> bool) {
        if self.valid_until.clone().wait_for(|until| condition(*until)).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    pub(super) async fn ended(&self) {
        self.wait_for(|until| until.is_none()).await;
    }

    /// Waits until more than half of the TTL is left, so that work is worth starting, or the lease has ended.
    pub(super) async fn fresh(&self) {
        self.wait_for(|until| until.is_none_or(|until| until.remaining() > self.ttl / 2)).await;
    }

    /// Waits until all other handles are dropped too, and the lease is revoked.
    pub(super) async fn close(self) {
        let Self { mut finished, valid_until, .. } = self;
        drop(valid_until);
        let _ = finished.changed().await;
    }
}

/// The server starts the TTL after the request was first sent, however long the answer takes.
fn deadline(sent: BootTime, ttl: Duration) -> BootTime {
    sent + (ttl - ttl / MARGIN_DIVISOR)
}

struct Renewer {
    client: Client,
    lease: i64,
    ttl: Duration,
    state: watch::Sender<Option<BootTime>>,
}

impl Renewer {
    async fn run(self, granted: BootTime) {
        tokio::select! {
            () = self.renew(granted) => {
                self.state.send_replace(None);
            }
            () = self.state.closed() => self.revoke().await,
        }
    }

    /// Returns when the lease is gone.
    async fn renew(&self, mut sent: BootTime) {
        let interval = self.ttl / RENEWALS_PER_TTL;
        let client = self.client.with_timeouts(interval * 2, interval / 2);
        let mut is_failing = false;
        loop {
            if !is_failing {
                (sent + interval).reached().await;
            }
            sent = BootTime::now();
            match client.call(LeaseKeepAliveRequest { id: self.lease }).await {
                Ok(renewed) if renewed.ttl <= 0 => return,
                Ok(renewed) => {
                    // If the lease was lost and its ID granted again, the TTL may differ.
                    let ttl = self.ttl.min(Duration::from_secs(renewed.ttl.unsigned_abs()));
                    self.state.send_replace(Some(deadline(sent, ttl)));
                    if std::mem::take(&mut is_failing) {
                        tracing::info!(lease = self.lease, "lease renewed again");
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(lease = self.lease, %error, "cannot renew the lease; retrying");
                    }
                    tokio::time::sleep(RETRY_PAUSE.min(interval / 4)).await;
                }
            }
        }
    }

    /// Persists, because leases do not run down during an outage, and others would wait for this one afterwards.
    async fn revoke(&self) {
        let result = persist(|| self.client.call_idempotent(LeaseRevokeRequest { id: self.lease })).await;
        if let Some(error) = result.err().filter(|error| !is_lease_missing(error)) {
            tracing::warn!(lease = self.lease, %error, "cannot revoke the lease; it will expire");
        }
    }
}
