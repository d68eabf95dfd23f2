//! The detector's connection to ZooKeeper.
//!
//! A new session may reach a server that lags. Each connection therefore begins with a transaction that changes
//! nothing: the reads that follow it reflect every earlier write.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_recovery::keeper::{Keeper, KeeperEvent, Op, Outcome, Reason, Reply, Request};
use bequest_recovery::path::GROUPS;
use bequest_recovery::zookeeper::{Config, ZooKeeper};
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::error::DetectError;
use crate::driver::requester::{Requester, Waiting};

pub(super) enum Failure {
    Retry,
    Fatal(DetectError),
}

impl From<DetectError> for Failure {
    fn from(error: DetectError) -> Self {
        Self::Fatal(error)
    }
}

pub(super) struct Session {
    _keeper: Arc<dyn Keeper>,
    requester: Requester,
    shared: Arc<Shared>,
}

struct Shared {
    connection: Mutex<Connection>,
    changed: Notify,
}

struct Connection {
    timeout: Duration,
    /// The number of connections that were lost before this one.
    number: u64,
    /// The last connection on which a transaction completed.
    synced: Option<u64>,
}

impl Session {
    pub(super) fn connect(address: Address, timeout: Duration) -> Self {
        let connection = Mutex::new(Connection { timeout, number: 0, synced: None });
        let (shared, waiting) = (Arc::new(Shared { connection, changed: Notify::new() }), Arc::<Waiting>::default());
        let sink = {
            let (shared, waiting) = (shared.clone(), waiting.clone());
            move |event| waiting.sift(event).into_iter().for_each(|event| shared.handle(event))
        };
        let config = Config::new(address).session_timeout(timeout);
        let keeper: Arc<dyn Keeper> = Arc::new(ZooKeeper::start(config, sink, &Handle::current()));
        Self { requester: Requester::new(&keeper, waiting), _keeper: keeper, shared }
    }

    /// The session timeout that was granted last or, before the first connection, the requested one.
    pub(super) fn timeout(&self) -> Duration {
        self.shared.connection().timeout
    }

    /// Waits until a watch has fired or the connection has changed since the previous call.
    pub(super) async fn changed(&self) {
        self.shared.changed.notified().await;
    }

    /// Reads a znode, and watches it if it exists.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Bytes>, Failure> {
        match self.read(path, Request::Get { path: path.to_owned(), watch: true }).await? {
            Reply::Data(found) => Ok(found.map(|(data, _)| data)),
            other => unreachable!("a get is answered with data: {other:?}"),
        }
    }

    /// Returns whether a znode exists, and watches it.
    pub(super) async fn exists(&self, path: &str) -> Result<bool, Failure> {
        let reply = self.read(path, Request::Exists { path: path.to_owned(), watch: true }).await?;
        Ok(matches!(reply, Reply::Stat(Some(_))))
    }

    async fn read(&self, path: &str, request: Request) -> Result<Reply, Failure> {
        let synced = self.sync().await?;
        match self.requester.request(request).await {
            _ if self.shared.connection().number != synced => Err(Failure::Retry),
            Outcome::Ok(reply) => Ok(reply),
            Outcome::Refused(refusal) if refusal.reason == Reason::NoAuth => {
                Err(DetectError::Denied { path: path.to_owned() }.into())
            }
            Outcome::Refused(_) | Outcome::Unknown(_) => Err(Failure::Retry),
        }
    }

    /// Completes a transaction unless this connection has done so. Returns the connection's number.
    async fn sync(&self) -> Result<u64, Failure> {
        let Connection { number, synced, .. } = *self.shared.connection();
        if synced != Some(number) {
            // A failed check is ordered by the quorum too.
            let check = Op::Check { path: GROUPS.to_owned(), version: 0 };
            if let Outcome::Unknown(cause) = self.requester.request(Request::Multi(vec![check])).await {
                tracing::debug!(cause, "waiting for zookeeper");
                return Err(Failure::Retry);
            }
            self.shared.connection().synced = Some(number);
        }
        Ok(number)
    }
}

impl Shared {
    fn handle(&self, event: KeeperEvent) {
        match event {
            KeeperEvent::Connected { timeout_ms, .. } => self.connection().timeout = Duration::from_millis(timeout_ms),
            KeeperEvent::Disconnected { .. } | KeeperEvent::Expired { .. } => self.connection().number += 1,
            KeeperEvent::Changed { .. } => {}
            KeeperEvent::Trouble(_) | KeeperEvent::Outcome { .. } => return,
        }
        self.changed.notify_one();
    }

    fn connection(&self) -> MutexGuard<'_, Connection> {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
