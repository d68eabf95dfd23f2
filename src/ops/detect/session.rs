//! The detector's connection to ZooKeeper.
//!
//! A new session may reach a server that lags. Each connection therefore begins with a transaction that changes
//! nothing: the reads that follow it reflect every earlier write.

use std::sync::Mutex;
use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_recovery::keeper::{Op, Outcome, Reason, Reply, Request};
use bequest_recovery::path::GROUPS;
use bequest_recovery::zookeeper::Config;
use bytes::Bytes;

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

pub(super) struct Session {
    pub(super) connection: Connection,
    requested_timeout: Duration,
    /// The last connection on which a transaction completed, numbered by the disconnects before it.
    synced: Mutex<Option<u64>>,
}

impl Session {
    pub(super) fn connect(address: Address, timeout: Duration, credentials: &Credentials) -> Self {
        let connection = Connection::start(Config::new(address).session_timeout(timeout), "/", credentials);
        Self { connection, requested_timeout: timeout, synced: Mutex::default() }
    }

    /// The session timeout that was granted last or, before the first connection, the requested one.
    pub(super) fn timeout(&self) -> Duration {
        self.connection.granted_timeout().unwrap_or(self.requested_timeout)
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
        match self.connection.send(request).await {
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
            let check = Op::Check { path: GROUPS.to_owned(), version: 0 };
            if let Outcome::Unknown(_) = self.connection.send(Request::Multi(vec![check])).await {
                return Err(Failure::Retry);
            }
            *lock(&self.synced) = Some(number);
        }
        Ok(number)
    }
}
