//! Warms ZooKeeper up. For a minute or more after its start, the JIT compilers use more CPU than anything measured.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::ZooKeeperServer;
use tokio::task::JoinSet;
use zookeeper_client::{Client, Error};

use crate::load::bare::{Entrances, PERSISTENT, connect};
use crate::machine::busy_threads;

/// The usual limit on a warm-up.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);
const ROOT: &str = "/warm-up";
const SESSIONS_PER_SERVER: usize = 8;
/// A worker creates this many znodes, of which one is large, and then deletes them.
const BATCH: usize = 64;
const SMALL_BYTES: usize = 100;
const LARGE_BYTES: usize = 128 << 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The compilers are done when they use less than this share of a core.
const BUSY_SHARE: f64 = 0.1;
const COMPILER_THREADS: [&str; 2] = ["C1 CompilerThre", "C2 CompilerThre"];

/// Sends the kinds of request that the benchmarks use, until the compilers are done or `limit` has passed.
pub(super) async fn run(servers: &[ZooKeeperServer], limit: Duration) -> Result<()> {
    println!("warming up ZooKeeper for up to {limit:?}");
    let mut compilers = Compilers::watch(servers, limit);
    let entrances = Entrances::to(servers).await?;
    let client = connect(&entrances.addresses()[0]).await?;
    client.create(ROOT, b"", &PERSISTENT).await?;
    let (done, mut workers) = (Arc::<AtomicBool>::default(), JoinSet::new());
    for address in entrances.addresses().iter().cycle().take(servers.len() * SESSIONS_PER_SERVER) {
        let session = connect(address).await?;
        workers.spawn(keep_working(session, format!("{ROOT}/{}", workers.len()), done.clone()));
    }
    while compilers.are_busy() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    done.store(true, Relaxed);
    workers.join_all().await.into_iter().collect::<Result<(), _>>().context("ZooKeeper rejected a warm-up request")?;
    // Fails if an election made a worker abandon its few znodes.
    let _ = client.delete(ROOT, None).await;
    println!("ZooKeeper has warmed up for {compilers}");
    Ok(())
}

/// Watches the CPU time of the servers' JIT compilers. It displays as the duration of the warm-up.
#[derive(Debug)]
pub(crate) struct Compilers {
    pids: Vec<u32>,
    began: Instant,
    limit: Duration,
    /// The time of the last check, and the CPU time of each thread then.
    last: Option<(Instant, BTreeMap<u32, f64>)>,
}

impl Compilers {
    pub(crate) fn watch<'a>(servers: impl IntoIterator<Item = &'a ZooKeeperServer>, limit: Duration) -> Self {
        Self {
            pids: servers.into_iter().filter_map(ZooKeeperServer::pid).collect(),
            began: Instant::now(),
            limit,
            last: None,
        }
    }

    /// Whether they were busy since the last call. True on the first call, and false after the limit.
    pub(crate) fn are_busy(&mut self) -> bool {
        let threads = self.pids.iter().copied().flat_map(busy_threads);
        let threads = threads.filter(|(_, name, _)| COMPILER_THREADS.contains(&name.as_str()));
        let now: BTreeMap<u32, f64> = threads.map(|(id, _, seconds)| (id, seconds)).collect();
        let were_busy = self.last.replace((Instant::now(), now.clone())).is_none_or(|(at, before)| {
            let busy: f64 = now.iter().map(|(id, seconds)| seconds - before.get(id).unwrap_or(&0.0)).sum();
            busy > BUSY_SHARE * at.elapsed().as_secs_f64()
        });
        were_busy && self.began.elapsed() < self.limit
    }
}

impl fmt::Display for Compilers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let took = self.began.elapsed();
        write!(formatter, "{took:.0?}{}", if took < self.limit { "" } else { ", JIT compilation still active" })
    }
}

/// Starts over after a lost connection: cold servers that compete for a few cores can stall into an election.
async fn keep_working(client: Client, parent: String, done: Arc<AtomicBool>) -> Result<(), Error> {
    let mut attempt = 0;
    loop {
        match work(&client, format!("{parent}-{attempt}"), &done).await {
            Err(Error::ConnectionLoss) if !client.state().is_terminated() => attempt += 1,
            result => return result,
        }
    }
}

/// Appends, reads, lists and trims, as leaders and candidates do.
async fn work(client: &Client, parent: String, done: &AtomicBool) -> Result<(), Error> {
    client.create(&parent, b"", &PERSISTENT).await?;
    let (small, large) = ([0x5a; SMALL_BYTES], vec![0x5a; LARGE_BYTES]);
    let paths: Vec<String> = (0..BATCH).map(|number| format!("{parent}/{number:020}")).collect();
    while !done.load(Relaxed) {
        for (number, path) in paths.iter().enumerate() {
            let mut append = client.new_multi_writer();
            append.add_check_version(ROOT, 0)?;
            append.add_check_version(if number == 0 { &parent } else { &paths[number - 1] }, 0)?;
            append.add_create(path, if number == 0 { &large } else { &small }, &PERSISTENT)?;
            append.commit().await?;
            client.get_data(path).await?;
            client.check_stat(path).await?;
            client.list_children(&parent).await?;
        }
        let mut siblings = client.new_multi_reader();
        paths.iter().try_for_each(|path| siblings.add_get_data(path))?;
        siblings.commit().await?;
        let mut update = client.new_multi_writer();
        update.add_check_version(ROOT, 0)?;
        update.add_set_data(&paths[0], &small, Some(0))?;
        update.commit().await?;
        let mut trim = client.new_multi_writer();
        paths.iter().try_for_each(|path| trim.add_delete(path, None))?;
        trim.commit().await?;
    }
    client.delete(&parent, None).await
}
