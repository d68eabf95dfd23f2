//! Maps the workload's requests to the HTTP API.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bequest_harness::client::{Client, Item, RequestError};

use super::etcd;
use super::history::{Outcome, Request};
use super::load::LoadConfig;

/// Keys per page of a listing.
const PAGE_KEYS: usize = 1000;

/// A client of either API.
#[derive(Clone, Debug)]
pub(crate) enum Transport {
    KeyValue(Client),
    Etcd(etcd::Store),
}

impl Transport {
    /// A client of etcd's API if there is a journal for it.
    pub(crate) fn new(timeout: Duration, config: &LoadConfig) -> Self {
        let LoadConfig { credentials, journal, .. } = config;
        match journal {
            Some(journal) => Self::Etcd(etcd::Store::new(timeout, credentials, Arc::clone(journal)).with_deadlines()),
            None => Self::KeyValue(Client::with_credentials(timeout, credentials)),
        }
    }

    /// Sends a request once.
    pub(crate) async fn execute(
        &self,
        node: SocketAddr,
        key: &str,
        request: &Request,
    ) -> Result<Outcome, RequestError> {
        match self {
            Self::KeyValue(client) => execute(client, node, key, request).await,
            Self::Etcd(store) => store.execute(node, key, request).await,
        }
    }

    /// Reads the clients' keys from a node's local state.
    pub(crate) async fn local_state(&self, node: SocketAddr) -> Result<Vec<(String, String)>, RequestError> {
        match self {
            Self::KeyValue(client) => local_state(client, node).await,
            Self::Etcd(store) => store.local_state(node).await,
        }
    }
}

async fn execute(client: &Client, node: SocketAddr, key: &str, request: &Request) -> Result<Outcome, RequestError> {
    match request {
        Request::Read => client.get(node, key).await.map(Outcome::Value),
        Request::Write(None) => client.delete(node, key).await.map(|_| Outcome::Done),
        Request::Write(Some(value)) => client.put(node, key, value.clone()).await.map(|_| Outcome::Done),
        Request::Swap { from, to } => {
            let swapped = client.compare_and_swap(node, key, from.as_deref(), to.clone()).await?;
            Ok(swapped.map_or_else(Outcome::Conflict, |_| Outcome::Done))
        }
        Request::Scan => {
            let listing = client.list(node, key, "", PAGE_KEYS, false).await?;
            if listing.more {
                return Err(RequestError::Unexpected(format!("more than {PAGE_KEYS} keys")));
            }
            Ok(Outcome::Page(listing.entries.into_iter().map(pair).collect()))
        }
    }
}

async fn local_state(client: &Client, node: SocketAddr) -> Result<Vec<(String, String)>, RequestError> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let listing = client.list(node, "", &after, PAGE_KEYS, true).await?;
        all.extend(listing.entries.into_iter().map(pair));
        match all.last() {
            _ if !listing.more => return Ok(all),
            Some((last, _)) if *last > after => after = last.clone(),
            _ => return Err(RequestError::Unexpected("the listing makes no progress".to_owned())),
        }
    }
}

fn pair(item: Item) -> (String, String) {
    (item.key, item.value.unwrap_or_default())
}
