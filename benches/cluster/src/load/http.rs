//! Writes to the nodes' `/kv` API.

use std::net::SocketAddr;

use anyhow::Result;
use bequest_harness::client::Client;

use super::Target;
use super::values::Values;

/// Overwrites `keys` keys in order. Each server is a route.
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
