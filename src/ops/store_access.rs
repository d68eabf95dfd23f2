//! Access to a snapshot store outside the core, for backups, restores and checks.

use std::sync::OnceLock;
use std::time::Duration;

use bequest_recovery::export::{ObjectStore, StoreError};
use bequest_recovery::store::{Location, Reply, Request};

use super::store_admin::{self, Client};
use crate::security::Credentials;

/// How long a request is repeated. An operation can have run for hours, so its retries outlast a restart of the store.
const RETRY_TIME: Duration = Duration::from_secs(120);

/// Sends the requests of one operation on one group. The first request opens the client.
pub(crate) struct StoreAccess {
    client: OnceLock<Result<Client, String>>,
    credentials: Credentials,
    retry_time: Duration,
}

impl StoreAccess {
    pub(crate) fn new(credentials: &Credentials) -> Self {
        Self { client: OnceLock::new(), credentials: credentials.clone(), retry_time: RETRY_TIME }
    }

    pub(super) fn with_retry_time(self, retry_time: Duration) -> Self {
        Self { retry_time, ..self }
    }

    /// Returns the client, which the first call opens without contacting the store.
    pub(super) fn client(&self, url: &str) -> Result<&Client, StoreError> {
        let open = || {
            let location = Location::parse(url).map_err(|error| error.to_string())?;
            store_admin::open(&location, &self.credentials, self.retry_time)
        };
        self.client.get_or_init(open).as_ref().map_err(|cause| StoreError::new(url, cause))
    }
}

impl ObjectStore for StoreAccess {
    async fn request(&self, url: &str, request: Request) -> Result<Reply, StoreError> {
        match self.client(url)?.execute(request).await {
            Reply::Failed(cause) | Reply::Full(cause) => Err(StoreError::new(url, cause)),
            reply => Ok(reply),
        }
    }
}
