//! A bare session with ZooKeeper, and the transaction that bequest would send on it.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions};

pub(crate) const PERSISTENT: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
/// The znode whose version every transaction checks.
pub(super) const BALLOT: &str = "/bare-ballot";
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);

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
