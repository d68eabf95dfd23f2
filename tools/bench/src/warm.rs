//! ZooKeeper as it is in production, where it has served for a long time: Java has compiled what it runs often.
//!
//! On the day it starts, its compilers take more of two cores than everything that is measured, for a minute or more.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bequest_harness::{ZooKeeperServer, ZooKeeperServerBuilder};
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions, Error};

use crate::machine::busy_threads;
use crate::options::Common;

/// ZooKeeper's heap: log, snapshots and everybody's znodes, without its collector being what is measured.
const HEAP_MB: u32 = 4096;
/// The options of `examples/zookeeper.service`, in place of what makes them start fast for tests.
const JVM_OPTIONS: [&str; 5] = [
    "-XX:-UseSerialGC",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=50",
    "-XX:+PerfDisableSharedMem",
    "-XX:TieredStopAtLevel=4",
];
const FOLDER: &str = "/warm-up";
const OPTIONS: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);
/// Workers for each server, each with a session of its own.
const WORKERS: usize = 8;
/// Znodes that a worker makes before it deletes them.
const BATCH: usize = 64;
const SMALL_BYTES: usize = 100;
/// One of each batch.
const LARGE_BYTES: usize = 128 << 10;
/// For so long, Java's compilers must not have been busy.
const DONE_TIME: Duration = Duration::from_secs(4);
/// They are not when they took less than this share of a core.
const BUSY_SHARE: f64 = 0.1;
/// It is not waited for longer.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);
/// What Linux calls the threads of Java's compilers.
const COMPILERS: [&str; 2] = ["C1 CompilerThre", "C2 CompilerThre"];

/// A ZooKeeper server as in production.
pub(crate) fn keeper(options: &Common) -> ZooKeeperServerBuilder {
    let server = ZooKeeperServer::builder().home(options.zookeeper.clone()).heap_mb(HEAP_MB).jvm_opts(JVM_OPTIONS);
    if options.no_launcher {
        server.shipped_settings().launcher(false)
    } else {
        server.shipped_settings()
    }
}

/// Starts one server as in production, with its data below `dir`, and warms it up.
pub(crate) async fn start_warm(options: &Common, dir: &Path) -> Result<ZooKeeperServer> {
    let server = keeper(options).dir(dir.join("zookeeper")).start().await?;
    warm_up(std::slice::from_ref(&server), options).await?;
    Ok(server)
}

/// Gives servers the requests that everybody who is measured makes, until Java compiles no more. Not for a short look.
pub(crate) async fn warm_up(servers: &[ZooKeeperServer], options: &Common) -> Result<()> {
    warm_up_within(servers, options, LIMIT).await
}

/// [`warm_up`] with another time limit.
pub(crate) async fn warm_up_within(servers: &[ZooKeeperServer], options: &Common, limit: Duration) -> Result<()> {
    if options.quick {
        return Ok(());
    }
    println!("warming up ZooKeeper for up to {limit:?}");
    let mut compiling = Compiling::on(servers).within(limit);
    let first = servers.first().context("no server")?;
    let client = connect(first).await?;
    client.create(FOLDER, b"", &OPTIONS).await?;
    let done = Arc::<AtomicBool>::default();
    let mut workers = Vec::new();
    for (at, server) in servers.iter().enumerate() {
        for worker in 0..WORKERS {
            let folder = format!("{FOLDER}/{at}-{worker}");
            workers.push(tokio::spawn(keep_working(connect(server).await?, folder, done.clone())));
        }
    }
    while compiling.goes_on() {
        tokio::time::sleep(DONE_TIME).await;
    }
    done.store(true, Relaxed);
    for worker in workers {
        worker.await?.context("ZooKeeper rejected a warm-up request")?;
    }
    // Fails if an election made a worker abandon its few znodes.
    let _ = client.delete(FOLDER, None).await;
    println!("ZooKeeper has warmed up for {}", compiling.told());
    Ok(())
}

async fn connect(server: &ZooKeeperServer) -> Result<Client> {
    let connector = Client::connector().with_session_timeout(SESSION_TIMEOUT);
    connector.connect(&server.address().to_string()).await.context("no session with ZooKeeper")
}

/// Load for as long as Java has much to compile for it.
#[derive(Debug)]
pub(crate) struct Compiling {
    servers: Vec<u32>,
    began: Instant,
    limit: Duration,
    /// The last look, and the seconds that each thread of the compilers had been busy then.
    before: Option<(Instant, BTreeMap<u32, f64>)>,
}

impl Compiling {
    /// On these servers, from now on.
    pub(crate) fn on(servers: &[ZooKeeperServer]) -> Self {
        Self {
            servers: servers.iter().filter_map(ZooKeeperServer::pid).collect(),
            began: Instant::now(),
            limit: LIMIT,
            before: None,
        }
    }

    /// Sets the time after which the load ends anyway.
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Whether there is to be more load: at first, and then if the compilers have taken a share of the processors since, that
    /// others would miss. Not for ever.
    pub(crate) fn goes_on(&mut self) -> bool {
        if self.began.elapsed() >= self.limit {
            return false;
        }
        let threads = self.servers.iter().copied().flat_map(busy_threads);
        let threads = threads.filter(|(_, name, _)| COMPILERS.contains(&name.as_str()));
        let now: BTreeMap<u32, f64> = threads.map(|(id, _, seconds)| (id, seconds)).collect();
        let before = self.before.replace((Instant::now(), now.clone()));
        before.is_none_or(|(at, before)| {
            let busy: f64 = now.iter().map(|(id, seconds)| seconds - before.get(id).unwrap_or(&0.0)).sum();
            busy > BUSY_SHARE * at.elapsed().as_secs_f64()
        })
    }

    /// How long it took, in words.
    pub(crate) fn told(&self) -> String {
        let took = self.began.elapsed();
        format!("{took:.0?}{}", if took < self.limit { "" } else { ", JIT compilation still active" })
    }
}

/// Starts over after a lost connection: cold servers that compete for a few cores can stall into an election.
async fn keep_working(client: Client, folder: String, done: Arc<AtomicBool>) -> Result<(), Error> {
    let mut attempt = 0;
    loop {
        match work(&client, format!("{folder}-{attempt}"), &done).await {
            Err(Error::ConnectionLoss) if !client.state().is_terminated() => attempt += 1,
            result => return result,
        }
    }
}

/// Appends, reads, lists and trims, as leaders and their heirs do.
async fn work(client: &Client, folder: String, done: &AtomicBool) -> Result<(), Error> {
    client.create(&folder, b"", &OPTIONS).await?;
    let small = [0x5a; SMALL_BYTES];
    let large = vec![0x5a; LARGE_BYTES];
    while !done.load(Relaxed) {
        let paths: Vec<String> = (0..BATCH).map(|number| format!("{folder}/{number:020}")).collect();
        for (number, path) in paths.iter().enumerate() {
            let mut append = client.new_multi_writer();
            append.add_check_version(FOLDER, 0)?;
            append.add_check_version(if number == 0 { &folder } else { &paths[number - 1] }, 0)?;
            append.add_create(path, if number == 0 { &large } else { &small }, &OPTIONS)?;
            append.commit().await?;
            client.get_data(path).await?;
            client.check_stat(path).await?;
            client.list_children(&folder).await?;
        }
        let mut siblings = client.new_multi_reader();
        paths.iter().try_for_each(|path| siblings.add_get_data(path))?;
        siblings.commit().await?;
        let mut changed = client.new_multi_writer();
        changed.add_check_version(FOLDER, 0)?;
        changed.add_set_data(&paths[0], &small, Some(0))?;
        changed.commit().await?;
        let mut trim = client.new_multi_writer();
        paths.iter().try_for_each(|path| trim.add_delete(path, None))?;
        trim.commit().await?;
    }
    client.delete(&folder, None).await
}
