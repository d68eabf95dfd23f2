//! Watches every key, and resumes after the last revision that it has received, as etcd's clients do.

use std::net::SocketAddr;
use std::time::Duration;

use bequest_harness::client::RequestError;
use bequest_harness::gateway::{list, number, prefix, text};
use serde_json::{Value as Json, json};

use super::journal::Delivery;
use super::store::Store;

/// Watches at one node for `length`, or until the stream breaks.
pub(super) async fn watch(store: &Store, node: SocketAddr, watcher: usize, length: Duration) {
    if let Ok(result) = tokio::time::timeout(length, receive(store, node, watcher)).await {
        store.journal.accept("a watch", result);
    }
}

async fn receive(store: &Store, node: SocketAddr, watcher: usize) -> Result<(), RequestError> {
    let journal = &store.journal;
    let mut request = prefix("");
    request["start_revision"] = (journal.with(|records| records.watched_by(watcher)) + 1).into();
    let mut messages = store.gateway.stream(node, "watch", &json!({ "create_request": request })).await?;
    loop {
        let message = messages.next().await?;
        if message["canceled"] == true {
            return Err(RequestError::Unexpected(format!("{request} was cancelled: {message}")));
        }
        // A revision that is split between messages is recorded twice, and reported as repeated.
        let revisions = list(&message["events"]).chunk_by(|one, next| revision(one) == revision(next));
        let at = journal.clock.now();
        let deliveries = revisions.map(|events| {
            let write = |event: &Json| {
                (text(&event["kv"]["key"]), (event["type"] != "DELETE").then(|| text(&event["kv"]["value"])))
            };
            Delivery { at, revision: revision(&events[0]), writes: events.iter().map(write).collect() }
        });
        journal.with(|records| {
            records.resumptions += u64::from(message["created"] == true && !records.deliveries[watcher].is_empty());
            records.deliveries[watcher].extend(deliveries);
        });
    }
}

fn revision(event: &Json) -> i64 {
    number(&event["kv"]["mod_revision"])
}
