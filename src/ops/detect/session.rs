//! A detector's use of a connection to ZooKeeper, which it shares with others.
//!
//! A new session may reach a server that lags. Each connection therefore begins with a transaction that changes
//! nothing: the reads that follow it reflect every earlier write.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_recovery::keeper::{Op, Outcome, Reason, Reply, Request};
use bequest_recovery::path::GROUPS;
use bequest_recovery::zookeeper::Config;
use bytes::Bytes;
use tokio::sync::Notify;

use super::error::DetectError;
use crate::driver::sync::lock;
use crate::ops::connection::Connection;
use crate::security::Credentials;

pub(super) enum Failure {
    Retry,
    Fatal(DetectError),
}

impl From<DetectError> for Failure {
    fn from(error: DetectError) -> Self {
        Self::Fatal(error)
    }
}

/// What detectors must agree in to share a connection.
struct Target {
    address: Address,
    timeout: Duration,
    credentials: Credentials,
}

/// The connections of this process's detectors. Each is closed with the last of its users.
static CONNECTIONS: Mutex<Vec<(Target, Weak<Connection>)>> = Mutex::new(Vec::new());

pub(super) struct Session {
    connection: Arc<Connection>,
    /// Signalled when a znode that was read has changed, or the connection has.
    pub(super) changed: Arc<Notify>,
    requested_timeout: Duration,
    /// The last connection on which a transaction completed, numbered by the disconnects before it.
    synced: Mutex<Option<u64>>,
}

impl Session {
    /// Uses the connection of another detector with the same arguments, or opens one.
    pub(super) fn connect(address: Address, timeout: Duration, credentials: Credentials) -> Self {
        let mut connections = lock(&CONNECTIONS);
        connections.retain(|(_, connection)| connection.strong_count() > 0);
        let mut equal = connections.iter().filter(|(target, _)| {
            target.address == address && target.timeout == timeout && target.credentials.is_clone_of(&credentials)
        });
        let connection = equal.find_map(|(_, connection)| connection.upgrade()).unwrap_or_else(|| {
            let config = Config::new(address.clone()).session_timeout(timeout);
            let connection = Arc::new(Connection::start(config, "/", &credentials));
            connections.push((Target { address, timeout, credentials }, Arc::downgrade(&connection)));
            connection
        });
        Self::on(connection, timeout)
    }

    pub(super) fn on(connection: Arc<Connection>, requested_timeout: Duration) -> Self {
        Self { connection, changed: Arc::default(), requested_timeout, synced: Mutex::default() }
    }

    /// The session timeout that was granted last or, before the first connection, the requested one.
    pub(super) fn timeout(&self) -> Duration {
        self.connection.granted_timeout().unwrap_or(self.requested_timeout)
    }

    /// Reads a znode, and watches it if it exists.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Bytes>, Failure> {
        match self.read(path, |path| Request::Get { path, watch: true }).await? {
            Reply::Data(found) => Ok(found.map(|(data, _)| data)),
            other => unreachable!("a get is answered with data: {other:?}"),
        }
    }

    /// Returns whether a znode exists, and watches it.
    pub(super) async fn exists(&self, path: &str) -> Result<bool, Failure> {
        let reply = self.read(path, |path| Request::Exists { path, watch: true }).await?;
        Ok(matches!(reply, Reply::Stat(Some(_))))
    }

    async fn read(&self, path: &str, request: fn(String) -> Request) -> Result<Reply, Failure> {
        let synced = self.sync().await?;
        let absolute = self.connection.path(path);
        self.connection.notify_on_change(&absolute, &self.changed);
        match self.connection.send(request(absolute)).await {
            _ if self.connection.disconnects() != synced => Err(Failure::Retry),
            Outcome::Ok(reply) => Ok(reply),
            Outcome::Refused(refusal) if refusal.reason == Reason::NoAuth => {
                Err(DetectError::Denied { path: path.to_owned() }.into())
            }
            Outcome::Refused(_) | Outcome::Unknown(_) => Err(Failure::Retry),
        }
    }

    /// Completes a transaction unless this connection has done so. Returns the connection's number.
    async fn sync(&self) -> Result<u64, Failure> {
        let number = self.connection.disconnects();
        if *lock(&self.synced) != Some(number) {
            // A failed check is ordered by the quorum too.
            let check = Op::Check { path: self.connection.path(GROUPS), version: 0 };
            if let Outcome::Unknown(_) = self.connection.send(Request::Multi(vec![check])).await {
                return Err(Failure::Retry);
            }
            *lock(&self.synced) = Some(number);
        }
        Ok(number)
    }
}
