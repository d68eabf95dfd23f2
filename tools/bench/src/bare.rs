//! Bare ZooKeeper, by the client library that bequest uses: what its log costs at least.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use zookeeper_client::Client;

use crate::load::{self, Measured, Target, Timing};
use crate::plan::Case;
use crate::threads::Threads;
use crate::transaction::{connect, transact, BALLOT, OPTIONS};
use crate::values::Values;

/// Deletions in one transaction, and such transactions in flight.
const DELETES: usize = 500;
const DELETERS: usize = 4;

/// Bare clients of one server.
///
/// Each measurement has sessions of its own, and so has the clearing up behind it: a server that anybody's load has brought to a halt ends
/// sessions, and the client library never opens another.
#[derive(Debug)]
pub(crate) struct Bare {
    server: String,
    values: Values,
    numbers: Arc<AtomicU64>,
    folders: u64,
}

impl Bare {
    /// Creates what their transactions check.
    pub(crate) async fn prepare(server: String, values: Values) -> Result<Self> {
        connect(&server).await?.create(BALLOT, b"", &OPTIONS).await?;
        Ok(Self { server, values, numbers: Arc::default(), folders: 0 })
    }

    /// Measures over so many sessions, or by way of [`Threads`]; then looks whether everything acknowledged is there, and deletes it.
    pub(crate) async fn measure(
        &mut self,
        case: Case,
        connections: usize,
        by_threads: bool,
        timing: Timing,
    ) -> Result<Measured> {
        self.folders += 1;
        let folder = format!("/bare-{}", self.folders);
        let mut sessions = Vec::new();
        for _ in 0..connections {
            sessions.push(connect(&self.server).await?);
        }
        sessions.first().context("at least one session")?.create(&folder, b"", &OPTIONS).await?;
        let (values, writes) = (self.values.clone(), Mutex::default());
        let threads = if by_threads { Some(Threads::start(&self.server).await?) } else { None };
        let target = Arc::new(Transactions { sessions, threads, folder, values, writes });
        let measured = load::measure(&target, &self.numbers, case, timing).await?;
        target.clear(&connect(&self.server).await?).await?;
        Ok(measured)
    }
}

/// A folder that transactions create znodes in.
#[derive(Debug)]
struct Transactions {
    sessions: Vec<Client>,
    /// Who makes them, if not the caller.
    threads: Option<Threads>,
    folder: String,
    values: Values,
    writes: Mutex<Writes>,
}

/// Numbers of writes.
#[derive(Debug, Default)]
struct Writes {
    acknowledged: Vec<u64>,
    /// They may be there or not.
    failed: Vec<u64>,
}

impl Transactions {
    fn path(&self, number: u64) -> String {
        format!("{}/{number:020}", self.folder)
    }

    fn writes(&self) -> std::sync::MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks whether all that was acknowledged is there, and deletes it, with the folder.
    async fn clear(self: &Arc<Self>, client: &Client) -> Result<()> {
        let Writes { acknowledged: numbers, failed } = std::mem::take(&mut *self.writes());
        let stat = client.check_stat(&self.folder).await?.context("the folder is gone")?;
        let there = usize::try_from(stat.num_children)?;
        let most = numbers.len() + failed.len();
        anyhow::ensure!((numbers.len()..=most).contains(&there), "acknowledged={}, there={there}", numbers.len());
        for number in failed {
            // It may never have been created.
            let _ = client.delete(&self.path(number), None).await;
        }
        let share = numbers.len().div_ceil(DELETERS).max(1);
        let deleters: Vec<_> = numbers
            .chunks(share)
            .map(|share| tokio::spawn(self.clone().delete(client.clone(), share.to_vec())))
            .collect();
        for deleter in deleters {
            deleter.await??;
        }
        client.delete(&self.folder, None).await.context("not everything was deleted")?;
        Ok(())
    }

    async fn delete(self: Arc<Self>, client: Client, numbers: Vec<u64>) -> Result<()> {
        for some in numbers.chunks(DELETES) {
            let mut writer = client.new_multi_writer();
            for number in some {
                writer.add_delete(&self.path(*number), None)?;
            }
            writer.commit().await?;
        }
        Ok(())
    }
}

impl Target for Transactions {
    async fn write(&self, worker: usize, number: u64, bytes: usize) -> Result<(), String> {
        let (path, value) = (self.path(number), self.values.value(number, bytes));
        let outcome = match &self.threads {
            Some(threads) => threads.transact(Some((path, value))).await,
            None => transact(&self.sessions[worker % self.sessions.len()], Some((&path, &value))).await,
        };
        let mut writes = self.writes();
        if outcome.is_ok() { &mut writes.acknowledged } else { &mut writes.failed }.push(number);
        outcome
    }

    async fn read(&self, worker: usize, _number: u64) -> Result<(), String> {
        match &self.threads {
            Some(threads) => threads.transact(None).await,
            None => transact(&self.sessions[worker % self.sessions.len()], None).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use bequest_harness::ZooKeeperServer;

    use super::*;
    use crate::plan::Kind;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_that_was_away_for_longer_than_sessions_last_is_measured_again() -> Result<()> {
        let mut server = ZooKeeperServer::builder().setting("maxSessionTimeout", 4000).start().await?;
        let address = server.address().to_string();
        let mut bare = Bare::prepare(address.clone(), Values::new(1)).await?;
        let younger = connect(&address).await?;
        let mut states = younger.state_watcher();
        server.kill().await?;
        while !states.changed().await.is_terminated() {}
        server.restart().await?;
        let case = Case { kind: Kind::Append, bytes: 100, in_flight: 1, writers: 0 };
        for by_threads in [false, true] {
            let measured = bare.measure(case, 1, by_threads, Timing { warm_up: 0.0, seconds: 0.01 }).await?;
            assert!(measured.answered_ever > 0, "{measured:?}");
        }
        Ok(())
    }
}
