//! A compatibility wrapper around [`Client`] with a coarser error type.

use std::net::SocketAddr;
use std::time::Duration;

use crate::client::{Client, RequestError};
pub use crate::client::{Item, Listing, Status, Succession, Wal};

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Not executed. Retry at this leader.
    Elsewhere(SocketAddr),
    /// Not executed.
    Refused,
    /// The request may have been executed, or may still be.
    Unknown(String),
}

fn coarsen(error: RequestError) -> Failure {
    match error {
        RequestError::Redirect(leader) => Failure::Elsewhere(leader),
        RequestError::Unavailable | RequestError::Rejected(_) => Failure::Refused,
        RequestError::Unknown(cause) | RequestError::Unexpected(cause) => Failure::Unknown(cause),
    }
}

/// A [`Client`] whose requests fail with [`Failure`].
#[derive(Clone, Debug)]
pub struct Kv(Client);

impl Kv {
    /// See [`Client::new`].
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self(Client::new(timeout))
    }

    /// See [`Client::put`].
    pub async fn put(&self, node: SocketAddr, key: &str, value: String) -> Result<u64, Failure> {
        self.0.put(node, key, value).await.map_err(coarsen)
    }

    /// See [`Client::delete`].
    pub async fn delete(&self, node: SocketAddr, key: &str) -> Result<u64, Failure> {
        self.0.delete(node, key).await.map_err(coarsen)
    }

    /// See [`Client::get`].
    pub async fn get(&self, node: SocketAddr, key: &str) -> Result<Option<String>, Failure> {
        self.0.get(node, key).await.map_err(coarsen)
    }

    /// See [`Client::list`].
    pub async fn list(
        &self,
        node: SocketAddr,
        prefix: &str,
        after: &str,
        limit: usize,
        stale: bool,
    ) -> Result<Listing, Failure> {
        self.0.list(node, prefix, after, limit, stale).await.map_err(coarsen)
    }

    /// See [`Client::status`].
    pub async fn status(&self, node: SocketAddr) -> Result<Status, Failure> {
        self.0.status(node).await.map_err(coarsen)
    }
}
