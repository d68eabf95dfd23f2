//! Writes to the nodes' `/kv` API.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::Result;
use bequest_harness::client::{Client, RequestError};

use super::values::Values;
use super::Target;

/// Overwrites `keys` keys in order. Each server is a route, and a redirect is an error.
#[derive(Debug)]
pub(crate) struct Http {
    pub(crate) client: Client,
    pub(crate) servers: Vec<SocketAddr>,
    pub(crate) keys: u64,
    /// The length of the keys. Clients with different lengths do not overwrite each other's values.
    pub(crate) digits: usize,
    pub(crate) values: Values,
}

impl Target for Http {
    async fn write(&self, route: usize, number: u64, bytes: usize) -> Result<()> {
        let key = format!("{:01$}", number % self.keys, self.digits);
        self.client.put(self.servers[route % self.servers.len()], &key, self.values.text(number, bytes)).await?;
        Ok(())
    }
}

/// Has one route, which follows the leader of two nodes.
#[derive(Debug)]
pub(crate) struct ToLeader {
    pub(crate) http: Http,
    pub(crate) leader: AtomicUsize,
}

impl Target for ToLeader {
    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        let node = self.leader.load(Relaxed);
        self.http.write(node, number, bytes).await.inspect_err(|error| {
            if let Some(RequestError::Redirect(_)) = error.downcast_ref() {
                self.leader.store(1 - node, Relaxed);
            }
        })
    }
}
