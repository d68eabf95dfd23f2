//! A candidate for a role. The oldest key under the role's prefix holds it, and its creation revision is the token.

use std::net::SocketAddr;
use std::time::Duration;

use bequest_harness::client::RequestError;
use bequest_harness::gateway::{bytes, list, number, prefix, text};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use super::journal::{Expiry, Holder, ROLE};
use super::store::Store;
use crate::history::Moment;

const TTL_SECONDS: u32 = 2;
const POLL: Duration = Duration::from_millis(100);
/// Polls after which a candidate that reaches no node, or has stopped renewing, starts over.
const POLLS_MAX: u32 = 50;
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";

/// Runs one candidacy. It ends by resigning, or by letting the lease expire as a dead holder would.
pub(super) async fn campaign(store: &Store, node: SocketAddr, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let polls_as_holder = random.random_range(1..10);
    let resigns = random.random_bool(0.6);
    if let Some(mut candidate) = store.journal.accept("a candidacy", Candidate::enter(store, node).await) {
        let mut held = 0;
        for _ in 0..POLLS_MAX {
            sleep(POLL).await;
            let result = match (held < polls_as_holder, resigns) {
                (true, _) => candidate.renew().await,
                (false, true) => candidate.resign().await,
                (false, false) => candidate.is_alive().await,
            };
            if store.journal.accept("a lease call", result) == Some(false) || store.journal.is_stopping() {
                break;
            }
            held += u32::from(store.journal.accept("a read of the role", candidate.holds().await) == Some(true));
        }
    }
    sleep(POLL).await;
}

/// The lease methods return whether the lease still exists.
struct Candidate<'a> {
    store: &'a Store,
    node: SocketAddr,
    lease: i64,
    key: String,
    renewed: Moment,
}

impl<'a> Candidate<'a> {
    async fn enter(store: &'a Store, node: SocketAddr) -> Result<Self, RequestError> {
        let renewed = store.journal.clock.now();
        let lease = number(&store.gateway.call(node, "lease/grant", &json!({ "TTL": TTL_SECONDS })).await?["ID"]);
        let candidate = Self { store, node, lease, key: format!("{ROLE}{lease:x}"), renewed };
        let put = json!({ "key": bytes(&candidate.key), "value": bytes("host"), "lease": lease.to_string() });
        match store.gateway.call(node, "kv/put", &put).await {
            // The first renewal finds the lease gone, and records when.
            Err(RequestError::Rejected(message)) if message == LEASE_NOT_FOUND => Ok(candidate),
            result => result.map(|_| candidate),
        }
    }

    async fn renew(&mut self) -> Result<bool, RequestError> {
        let sent = self.store.journal.clock.now();
        let request = json!({ "ID": self.lease.to_string() });
        let mut responses = self.store.gateway.stream(self.node, "lease/keepalive", &request).await?;
        let response = tokio::time::timeout(POLL * 10, responses.next()).await;
        if number(&response.map_err(|_| RequestError::Unavailable)??["TTL"]) == 0 {
            return Ok(self.expired());
        }
        self.renewed = sent;
        Ok(true)
    }

    async fn is_alive(&self) -> Result<bool, RequestError> {
        let request = json!({ "ID": self.lease.to_string() });
        let response = self.store.gateway.call(self.node, "lease/timetolive", &request).await?;
        Ok(number(&response["TTL"]) >= 0 || self.expired())
    }

    async fn resign(&self) -> Result<bool, RequestError> {
        match self.store.gateway.call(self.node, "lease/revoke", &json!({ "ID": self.lease.to_string() })).await {
            Err(RequestError::Rejected(message)) if message == LEASE_NOT_FOUND => Ok(false),
            result => result.map(|_| false),
        }
    }

    async fn holds(&self) -> Result<bool, RequestError> {
        let journal = &self.store.journal;
        let mut request = prefix(ROLE);
        request["sort_target"] = "CREATE".into();
        request["sort_order"] = "ASCEND".into();
        request["limit"] = 1.into();
        let start = journal.clock.now();
        let response = self.store.gateway.call(self.node, "kv/range", &request).await?;
        let Some(oldest) = list(&response["kvs"]).first() else { return Ok(false) };
        let key = text(&oldest["key"]);
        let token = number(&oldest["create_revision"]);
        let holds = key == self.key;
        journal.with(|records| records.holders.push(Holder { start, end: journal.clock.now(), key, token }));
        Ok(holds)
    }

    fn expired(&self) -> bool {
        let journal = &self.store.journal;
        let expiry = Expiry { renewed: self.renewed, noticed: journal.clock.now(), ttl_seconds: TTL_SECONDS };
        journal.with(|records| records.expiries.push(expiry));
        false
    }
}
