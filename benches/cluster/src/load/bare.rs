//! A bare session with ZooKeeper, and the transaction that bequest would send on it.

use std::time::Duration;

use anyhow::{Context, Result};
use bequest_harness::{Tunnel, ZooKeeperServer};
use bytes::Bytes;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions};

pub(crate) const PERSISTENT: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
/// The znode whose version every transaction checks.
pub(super) const BALLOT: &str = "/bare-ballot";
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses at which the client library reaches servers. It is built without TLS, so closed ones need tunnels.
pub(crate) struct Entrances(Vec<Tunnel>);

impl Entrances {
    pub(crate) async fn to(servers: impl IntoIterator<Item = &ZooKeeperServer>) -> Result<Self> {
        let mut tunnels = Vec::new();
        for server in servers {
            tunnels.push(Tunnel::to(server).await?);
        }
        Ok(Self(tunnels))
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.0.iter().map(|tunnel| tunnel.address().to_string()).collect()
    }

    /// The addresses in the form that [`connect`] takes.
    pub(crate) fn joined(&self) -> String {
        self.addresses().join(",")
    }
}

pub(crate) async fn connect(servers: &str) -> Result<Client> {
    connect_with(servers, SESSION_TIMEOUT).await
}

pub(super) async fn connect_with(servers: &str, timeout: Duration) -> Result<Client> {
    Client::connector().with_session_timeout(timeout).connect(servers).await.context("no session with ZooKeeper")
}

/// The equivalent of a leader's append or, without `create`, of its check before a read.
pub(super) async fn transact(client: &Client, create: Option<(String, Bytes)>) -> Result<()> {
    let mut writer = client.new_multi_writer();
    writer.add_check_version(BALLOT, 0)?;
    if let Some((path, value)) = &create {
        writer.add_create(path, value, &PERSISTENT)?;
    }
    writer.commit().await?;
    Ok(())
}
