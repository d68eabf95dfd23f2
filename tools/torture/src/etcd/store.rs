//! Maps the workload's requests to the gateway, and records each as a transaction.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bequest_harness::ClientCredentials;
use bequest_harness::client::RequestError;
use bequest_harness::gateway::{Gateway, bytes, list, number, prefix, text};
use serde_json::{Value as Json, json};

use super::journal::{Journal, ROLE, Read, Transaction, Write};
use crate::history::{Moment, Outcome, Request, Value};

/// Keys that two-key transactions update.
const TRANSFERS: &str = "m/";
pub(super) const BALANCES: usize = 5;

/// A client whose requests go into a journal.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(super) gateway: Gateway,
    pub(super) journal: Arc<Journal>,
}

impl Store {
    pub(crate) fn new(timeout: Duration, credentials: &ClientCredentials, journal: Arc<Journal>) -> Self {
        Self { gateway: Gateway::with_credentials(timeout, credentials), journal }
    }

    pub(crate) fn with_deadlines(self) -> Self {
        Self { gateway: self.gateway.with_deadlines(), ..self }
    }

    /// Sends a request once.
    pub(crate) async fn execute(
        &self,
        node: SocketAddr,
        key: &str,
        request: &Request,
    ) -> Result<Outcome, RequestError> {
        match request {
            Request::Read => self.get(node, key).await.map(Outcome::Value),
            Request::Scan => self.scan(node, key, false).await.map(Outcome::Page),
            Request::Write(value) => self.write(node, key, value).await.map(|()| Outcome::Done),
            Request::Swap { from, to } => {
                let swapped =
                    self.swap(node, &[(key.to_owned(), from.clone())], vec![(key.to_owned(), to.clone())]).await?;
                Ok(swapped.map_or_else(|mut current| Outcome::Conflict(current.remove(0).1), |()| Outcome::Done))
            }
        }
    }

    /// Reads a node's local state. Returns the keys of the usual clients; the journal gets all of them.
    pub(crate) async fn local_state(&self, node: SocketAddr) -> Result<Vec<(String, String)>, RequestError> {
        let mut pairs = self.scan(node, "", true).await?;
        pairs.retain(|(key, _)| !key.starts_with(TRANSFERS) && !key.starts_with(ROLE));
        Ok(pairs)
    }

    /// Moves 1 between two balances in one transaction. `tag` makes the new values unique.
    pub(super) async fn transfer(&self, node: SocketAddr, accounts: [usize; 2], tag: &str) -> Result<(), RequestError> {
        let pairs = self.scan(node, TRANSFERS, false).await?;
        let before = accounts.map(|account| {
            let key = format!("{TRANSFERS}{account}");
            let value = pairs.iter().find(|(found, _)| *found == key).map(|(_, value)| value.clone());
            (key, value)
        });
        let after = before.iter().zip([-1, 1]).map(|((key, value), change)| {
            let balance = value.as_ref().and_then(|value| value.split(' ').next()?.parse::<i64>().ok());
            (key.clone(), Some(format!("{} {tag}", balance.unwrap_or(0) + change)))
        });
        match self.swap(node, &before, after.collect()).await? {
            Err(current) if current == before => Err(RequestError::Unexpected(format!("{before:?} compared unequal"))),
            _ => Ok(()),
        }
    }

    pub(super) async fn compact(&self, node: SocketAddr, revision: i64) -> Result<(), RequestError> {
        match self.gateway.call(node, "kv/compaction", &json!({ "revision": revision })).await {
            // The store also compacts by itself.
            Err(RequestError::Rejected(message)) if message.ends_with("has been compacted") => Ok(()),
            result => result.map(drop),
        }
    }

    async fn get(&self, node: SocketAddr, key: &str) -> Result<Value, RequestError> {
        let start = self.journal.clock.now();
        let response = self.gateway.call(node, "kv/range", &json!({ "key": bytes(key) })).await?;
        let value = first_value(&response);
        self.record(Some(start), Some(&response), vec![Read::Key(key.to_owned(), value.clone())], Vec::new());
        Ok(value)
    }

    async fn scan(&self, node: SocketAddr, key: &str, is_local: bool) -> Result<Vec<(String, String)>, RequestError> {
        let start = (!is_local).then(|| self.journal.clock.now());
        let mut request = prefix(key);
        request["serializable"] = is_local.into();
        let response = self.gateway.call(node, "kv/range", &request).await?;
        let pairs: Vec<_> = list(&response["kvs"]).iter().map(|kv| (text(&kv["key"]), text(&kv["value"]))).collect();
        self.record(start, Some(&response), vec![Read::Prefix(key.to_owned(), pairs.clone())], Vec::new());
        Ok(pairs)
    }

    async fn write(&self, node: SocketAddr, key: &str, value: &Value) -> Result<(), RequestError> {
        let start = self.journal.clock.now();
        let writes = vec![(key.to_owned(), value.clone())];
        let path = if value.is_some() { "kv/put" } else { "kv/deleterange" };
        let result = self.gateway.call(node, path, &write_request(&writes[0])).await;
        let response = self.record_if_unknown(result, start, &[], &writes)?;
        if value.is_none() && number(&response["deleted"]) == 0 {
            self.record(Some(start), Some(&response), vec![Read::Key(key.to_owned(), None)], Vec::new());
        } else {
            self.record(Some(start), Some(&response), Vec::new(), writes);
        }
        Ok(())
    }

    /// Writes if the keys have the `expected` values. Otherwise returns the values that they have.
    async fn swap(
        &self,
        node: SocketAddr,
        expected: &[Write],
        mut writes: Vec<Write>,
    ) -> Result<Result<(), Vec<Write>>, RequestError> {
        let start = self.journal.clock.now();
        let read_operation = |(key, _): &Write| json!({ "request_range": { "key": bytes(key) } });
        let request = json!({
            "compare": expected.iter().map(comparison).collect::<Json>(),
            "success": writes.iter().map(write_operation).collect::<Json>(),
            "failure": expected.iter().map(read_operation).collect::<Json>(),
        });
        // Deleting an absent key changes nothing.
        writes.retain(|write| write.1.is_some() || !expected.contains(write));
        let result = self.gateway.call(node, "kv/txn", &request).await;
        let response = self.record_if_unknown(result, start, expected, &writes)?;
        if response["succeeded"] == true {
            self.record(Some(start), Some(&response), reads(expected), writes);
            return Ok(Ok(()));
        }
        let found = |at: usize| first_value(&response["responses"][at]["response_range"]);
        let current: Vec<_> = expected.iter().enumerate().map(|(at, (key, _))| (key.clone(), found(at))).collect();
        self.record(Some(start), Some(&response), reads(&current), Vec::new());
        Ok(Err(current))
    }

    fn record_if_unknown(
        &self,
        result: Result<Json, RequestError>,
        start: Moment,
        expected: &[Write],
        writes: &[Write],
    ) -> Result<Json, RequestError> {
        if result.as_ref().is_err_and(RequestError::is_indeterminate) {
            self.record(Some(start), None, reads(expected), writes.to_vec());
        }
        result
    }

    fn record(&self, start: Option<Moment>, response: Option<&Json>, reads: Vec<Read>, writes: Vec<Write>) {
        let end = self.journal.clock.now();
        let revision = response.map(|response| number(&response["header"]["revision"]));
        self.journal.with(|records| records.transactions.push(Transaction { start, end, revision, reads, writes }));
    }
}

fn first_value(range: &Json) -> Value {
    list(&range["kvs"]).first().map(|kv| text(&kv["value"]))
}

fn reads(pairs: &[Write]) -> Vec<Read> {
    pairs.iter().map(|(key, value)| Read::Key(key.clone(), value.clone())).collect()
}

fn comparison((key, value): &Write) -> Json {
    match value {
        Some(value) => json!({ "key": bytes(key), "target": "VALUE", "value": bytes(value) }),
        None => json!({ "key": bytes(key), "target": "VERSION", "version": 0 }),
    }
}

fn write_request((key, value): &Write) -> Json {
    match value {
        Some(value) => json!({ "key": bytes(key), "value": bytes(value) }),
        None => json!({ "key": bytes(key) }),
    }
}

fn write_operation(write: &Write) -> Json {
    let operation = if write.1.is_some() { "request_put" } else { "request_delete_range" };
    json!({ operation: write_request(write) })
}
