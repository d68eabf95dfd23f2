//! Bare clients of ZooKeeper, on the client library that bequest uses. They show the least that its log can cost.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use zookeeper_client::{Client, Error};

use super::bare::{BALLOT, Entrances, PERSISTENT, connect, connect_with, transact};
use super::threads::Threads;
use super::values::Values;
use super::{Case, Measured, Target, Timing, lock, parallel};

const PARENT: &str = "/bare";
/// The nodes' default.
const NODE_SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const DELETES_PER_TRANSACTION: usize = 500;
const DELETERS: usize = 4;
const UPDATED_ZNODES: u64 = 64;

async fn create_if_missing(client: &Client, path: &str) -> Result<()> {
    match client.create(path, b"", &PERSISTENT).await {
        Ok(_) | Err(Error::NodeExists) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// How bare transactions reach the server.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Via {
    Sessions(usize),
    Threads,
}

/// Measures bare transactions. Then checks that every acknowledged znode exists, and deletes them.
///
/// Each step opens new sessions: an overloaded server expires old ones, and the library does not replace them.
pub(crate) async fn measure(server: &str, via: Via, values: &Values, case: Case, timing: Timing) -> Result<Measured> {
    let mut sessions = vec![connect(server).await?];
    create_if_missing(&sessions[0], BALLOT).await?;
    sessions[0].create(PARENT, b"", &PERSISTENT).await?;
    let mut threads = None;
    match via {
        Via::Sessions(count) => {
            for _ in 1..count {
                sessions.push(connect(server).await?);
            }
        }
        Via::Threads => threads = Some(Threads::start(server).await?),
    }
    let target = Arc::new(Creates { sessions, threads, values: values.clone(), writes: Mutex::default() });
    let measured = super::measure(&target, case, timing).await?;
    let writes = std::mem::take(&mut *lock(&target.writes));
    writes.delete(connect(server).await?).await?;
    Ok(measured)
}

/// Creates a znode for each write.
struct Creates {
    sessions: Vec<Client>,
    threads: Option<Threads>,
    values: Values,
    writes: Mutex<Writes>,
}

impl Creates {
    async fn transact(&self, route: usize, create: Option<(String, Bytes)>) -> Result<()> {
        match &self.threads {
            Some(threads) => threads.transact(create).await,
            None => transact(&self.sessions[route % self.sessions.len()], create).await,
        }
    }
}

impl Target for Creates {
    async fn write(&self, route: usize, number: u64, bytes: usize) -> Result<()> {
        let result = self.transact(route, Some((path(number), self.values.value(number, bytes)))).await;
        let writes = &mut *lock(&self.writes);
        if result.is_ok() { &mut writes.acknowledged } else { &mut writes.failed }.push(number);
        result
    }

    async fn read(&self, route: usize, _number: u64) -> Result<()> {
        self.transact(route, None).await
    }
}

fn path(number: u64) -> String {
    format!("{PARENT}/{number:020}")
}

#[derive(Default)]
struct Writes {
    acknowledged: Vec<u64>,
    /// These may or may not exist.
    failed: Vec<u64>,
}

impl Writes {
    async fn delete(self, client: Client) -> Result<()> {
        let found = client.check_stat(PARENT).await?.context("the parent znode is gone")?.num_children as usize;
        let least = self.acknowledged.len();
        ensure!((least..=least + self.failed.len()).contains(&found), "acknowledged={least}, found={found}");
        for number in self.failed {
            drop(client.delete(&path(number), None).await);
        }
        let delete = |(client, numbers): (Client, Arc<[u64]>), batch: u64| async move {
            let mut writer = client.new_multi_writer();
            for number in numbers.chunks(DELETES_PER_TRANSACTION).nth(batch as usize).unwrap_or_default() {
                writer.add_delete(&path(*number), None)?;
            }
            Ok(writer.commit().await.map(drop)?)
        };
        let batches = 0..least.div_ceil(DELETES_PER_TRANSACTION) as u64;
        parallel(&(client.clone(), self.acknowledged.into()), batches, DELETERS, delete).await?;
        client.delete(PARENT, None).await.context("not every znode was deleted")
    }
}

/// Overwrites a few znodes in one session, which reconnects by itself and is replaced if it expires.
pub(crate) struct Updates {
    servers: Entrances,
    client: Mutex<Client>,
    values: Values,
}

impl Updates {
    pub(crate) async fn connect(servers: Entrances, values: &Values) -> Result<Arc<Self>> {
        let client = connect_with(&servers.joined(), NODE_SESSION_TIMEOUT).await?;
        for path in (0..UPDATED_ZNODES).map(Self::path).chain([BALLOT.to_owned()]) {
            create_if_missing(&client, &path).await?;
        }
        Ok(Arc::new(Self { servers, client: Mutex::new(client), values: values.clone() }))
    }

    fn path(number: u64) -> String {
        format!("{PARENT}-{:02}", number % UPDATED_ZNODES)
    }
}

impl Target for Updates {
    async fn write(&self, _route: usize, number: u64, bytes: usize) -> Result<()> {
        let client = lock(&self.client).clone();
        let mut writer = client.new_multi_writer();
        writer.add_check_version(BALLOT, 0)?;
        writer.add_set_data(&Self::path(number), &self.values.value(number, bytes), None)?;
        let result = writer.commit().await;
        if result.is_err() && client.state().is_terminated() {
            let replacement = connect_with(&self.servers.joined(), NODE_SESSION_TIMEOUT).await?;
            *lock(&self.client) = replacement;
        }
        Ok(result.map(drop)?)
    }
}

/// Opens a session for each write, with a route to each server. That needs a quorum, and unlike a write in an old
/// session, it does not depend on the library's reconnection delay.
pub(crate) struct Sessions(pub(crate) Entrances);

impl Target for Sessions {
    async fn write(&self, route: usize, _number: u64, _bytes: usize) -> Result<()> {
        let servers = self.0.addresses();
        let opened = Client::connector().with_fail_eagerly().connect(&servers[route % servers.len()]).await;
        if opened.is_err() {
            // A flood of refused connections would slow the election down.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(opened.map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use bequest_harness::ZooKeeperServer;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_is_measured_again_after_all_sessions_expired() -> Result<()> {
        let mut server = ZooKeeperServer::builder().setting("maxSessionTimeout", 4000).start().await?;
        let (address, values) = (server.address().to_string(), Values::new(1));
        let run = async |via| {
            measure(&address, via, &values, Case::writes(100, 1), Timing { warm_up: 0.0, seconds: 0.01 }).await
        };
        run(Via::Sessions(1)).await?;
        let younger = connect(&address).await?;
        let mut states = younger.state_watcher();
        server.kill().await?;
        while !states.changed().await.is_terminated() {}
        server.restart().await?;
        for via in [Via::Sessions(2), Via::Threads] {
            assert!(run(via).await?.answered_ever > 0, "{via:?}");
        }
        Ok(())
    }
}
