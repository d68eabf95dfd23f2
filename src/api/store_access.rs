//! Access to a snapshot store outside the core, for backups, restores and checks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::OnceLock;
use std::time::Duration;

use bequest_recovery::export::{ObjectStore, StoreError};
use bequest_recovery::store::{Location, Reply, Request};
use tokio::time::Instant;

use super::store_admin::{self, Client};

/// A store that has never answered is probably misconfigured, and the caller should hear that soon.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(2);
/// An operation can have run for hours, so it outlasts a restart of the store.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Sends the requests of one operation on one group. The first request opens the client.
#[derive(Default)]
pub(super) struct StoreAccess {
    client: OnceLock<Result<Client, String>>,
    has_answered: AtomicBool,
}

impl StoreAccess {
    /// Contacts nothing.
    pub(super) fn client(&self, url: &str) -> Result<&Client, StoreError> {
        let open = || store_admin::open(&Location::parse(url).map_err(|error| error.to_string())?);
        self.client.get_or_init(open).as_ref().map_err(|cause| StoreError::new(url, cause))
    }
}

impl ObjectStore for StoreAccess {
    async fn request(&self, url: &str, request: Request) -> Result<Reply, StoreError> {
        let (client, mut failing_since) = (self.client(url)?, None);
        loop {
            let started = Instant::now();
            let cause = match client.execute(request.clone()).await {
                Reply::Failed(cause) => cause,
                reply => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return Ok(reply);
                }
            };
            let has_answered = self.has_answered.load(Ordering::Relaxed);
            if has_answered && failing_since.is_none() {
                tracing::warn!(url, cause, "the snapshot store has failed; retrying for up to {OUTAGE_TIMEOUT:?}");
            }
            let timeout = if has_answered { OUTAGE_TIMEOUT } else { FIRST_CONTACT_TIMEOUT };
            if failing_since.get_or_insert(started).elapsed() >= timeout {
                return Err(StoreError::new(url, cause));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
