//! The fenced ZooKeeper transaction that the baselines issue.

use std::time::Duration;

use anyhow::{Context, Result};
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions};

const SESSION_TIMEOUT: Duration = Duration::from_secs(20);
/// The znode whose version every transaction checks.
pub(crate) const BALLOT: &str = "/bare-ballot";
pub(crate) const OPTIONS: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());

/// Opens a session.
pub(crate) async fn connect(server: &str) -> Result<Client> {
    let connector = Client::connector().with_session_timeout(SESSION_TIMEOUT);
    connector.connect(server).await.context("no session with ZooKeeper")
}

/// The equivalent of a leader's append or, without `create`, of its check before a read.
pub(crate) async fn transact(client: &Client, create: Option<(&str, &[u8])>) -> Result<(), String> {
    let mut writer = client.new_multi_writer();
    writer.add_check_version(BALLOT, 0).map_err(|error| error.to_string())?;
    if let Some((path, value)) = create {
        writer.add_create(path, value, &OPTIONS).map_err(|error| error.to_string())?;
    }
    writer.commit().await.map(drop).map_err(|error| error.to_string())
}
