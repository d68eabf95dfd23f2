//! Carries out the core's requests to snapshot stores, and reports the replies to the inbox.
//!
//! A store's client, and with it any thread, is created at the first request. Requests in flight are abandoned when the
//! node stops, which the protocol treats like a crash.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bequest_recovery::store::{Client, Location, Reply, Request, Traffic};
use tokio::runtime::Handle;

use super::inbox::Inbox;
use super::monitor::store::StoreStatistics;
use crate::replica::{Input, StoreCall};
use crate::security::Credentials;

/// A client that has had no request for this long is closed. No request takes as long.
const IDLE_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// The clients of a node, by URL.
pub(crate) struct Stores {
    clients: HashMap<String, Open>,
    inbox: Inbox,
    /// Only waits for replies. The clients have their own threads.
    runtime: Handle,
    statistics: Arc<StoreStatistics>,
    credentials: Credentials,
}

struct Open {
    client: Client,
    used_at: Instant,
    /// The part of its traffic that the statistics include.
    counted: Traffic,
}

impl Stores {
    pub(crate) fn new(
        inbox: Inbox,
        runtime: Handle,
        statistics: Arc<StoreStatistics>,
        credentials: Credentials,
    ) -> Self {
        Self { clients: HashMap::new(), inbox, runtime, statistics, credentials }
    }

    /// Starts a request without blocking.
    pub(crate) fn submit(&mut self, StoreCall { id, url, request }: StoreCall) {
        let client = self.client(&url);
        let inbox = self.inbox.clone();
        let statistics = self.statistics.clone();
        self.runtime.spawn(async move {
            let (operation, object) = match &request {
                Request::Put(..) => ("put", None),
                Request::Get(name) => ("get", Some(*name)),
                Request::Peek(_) => ("get", None),
                Request::List(_) => ("list", None),
                Request::Delete(_) => ("delete", None),
            };
            let reply = match client {
                Ok(client) => client.execute(request).await,
                Err(why) => Reply::Failed(why),
            };
            match (object, &reply) {
                (Some(object), Reply::Missing) => tracing::warn!(store = url, %object, "object is missing"),
                (Some(object), Reply::Corrupt(cause)) => {
                    tracing::warn!(store = url, %object, cause, "object is corrupt");
                }
                (_, Reply::Failed(cause) | Reply::Full(cause)) => {
                    tracing::debug!(store = url, operation, cause, "store request failed");
                }
                _ => {}
            }
            statistics.count(operation, outcome(&reply));
            inbox.input(Input::Store { id, reply });
        });
    }

    /// Updates the statistics, and closes idle clients.
    pub(crate) fn sample(&mut self) {
        self.clients.retain(|_, open| {
            let traffic = open.client.traffic();
            self.statistics.sent_bytes.inc_by(traffic.sent_bytes - open.counted.sent_bytes);
            self.statistics.received_bytes.inc_by(traffic.received_bytes - open.counted.received_bytes);
            open.counted = traffic;
            open.used_at.elapsed() < IDLE_TIME_MAX
        });
    }

    /// A failure is not remembered, so settings that are registered later take effect at the core's next attempt.
    fn client(&mut self, url: &str) -> Result<Client, String> {
        if let Some(open) = self.clients.get_mut(url) {
            open.used_at = Instant::now();
            return Ok(open.client.clone());
        }
        let location = Location::parse(url).map_err(|error| error.to_string())?;
        let client = self.credentials.open_store(&location).map_err(|error| error.to_string())?;
        let open = Open { client: client.clone(), used_at: Instant::now(), counted: Traffic::default() };
        self.clients.insert(url.to_owned(), open);
        Ok(client)
    }
}

fn outcome(reply: &Reply) -> &'static str {
    match reply {
        Reply::Missing => "missing",
        Reply::Corrupt(_) => "corrupt",
        Reply::Failed(_) | Reply::Full(_) => "failed",
        _ => "ok",
    }
}
