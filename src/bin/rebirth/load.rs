//! The clients, which write and read continuously and record each result in the ledger.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;

use bequest_harness::client::{Client, RequestError, Router};

use super::ledger::Ledger;
use super::value::{FILLER_BYTES, filler_key, unique_key, write_once_value};

/// The number of registers that each client overwrites.
pub(crate) const SLOTS: u32 = 4;
/// The number of unique keys that a client keeps before it deletes its oldest.
const UNIQUES_KEPT: u64 = 500;
/// The longest pause before retrying a refused attempt. It is short because it limits the resolution of the downtime.
const REFUSED_PAUSE_MS: u64 = 3;
/// The number of fillers written concurrently.
const FILL_WINDOW: u64 = 8;

/// The clients' settings.
#[derive(Clone, Debug)]
pub(crate) struct LoadSettings {
    /// The nodes' HTTP addresses.
    pub(crate) nodes: Vec<SocketAddr>,
    /// The number of clients.
    pub(crate) clients: u32,
    /// Pause after an answered operation.
    pub(crate) pause: Duration,
    /// How long to wait for an answer.
    pub(crate) attempt_timeout: Duration,
    /// The seed of their random choices.
    pub(crate) seed: u64,
}

/// The running clients.
#[derive(Debug)]
pub(crate) struct Load {
    stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

impl Load {
    /// Starts the clients.
    pub(crate) fn start(settings: &LoadSettings, ledger: &Arc<Ledger>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut clients = JoinSet::new();
        for id in 0..settings.clients {
            let client = Worker {
                id,
                kv: Client::new(settings.attempt_timeout),
                router: Router::new(&settings.nodes, id as usize),
                random: StdRng::seed_from_u64(settings.seed ^ (u64::from(id) << 32)),
                pause: settings.pause,
                ledger: Arc::clone(ledger),
                stopped: stopped.clone(),
                uniques: 0,
                kept: std::collections::VecDeque::new(),
            };
            clients.spawn(client.work());
        }
        Self { stop, clients }
    }

    /// Lets every client finish its current attempt, and waits for all of them.
    pub(crate) async fn stop(mut self) {
        self.stop.send_replace(true);
        while self.clients.join_next().await.is_some() {}
    }

    /// Whether a client has exited before it was stopped, which is a bug in the demo itself.
    pub(crate) fn is_broken(&mut self) -> bool {
        self.clients.try_join_next().is_some()
    }
}

#[derive(Debug)]
struct Worker {
    id: u32,
    kv: Client,
    router: Router,
    random: StdRng,
    pause: Duration,
    ledger: Arc<Ledger>,
    stopped: watch::Receiver<bool>,
    uniques: u64,
    kept: std::collections::VecDeque<u64>,
}

impl Worker {
    async fn work(mut self) {
        while !*self.stopped.borrow() {
            match self.random.random_range(0..100) {
                0..55 => self.overwrite().await,
                55..70 => self.write_unique().await,
                _ => self.read().await,
            }
            tokio::time::sleep(self.pause).await;
        }
    }

    async fn overwrite(&mut self) {
        let slot = self.random.random_range(0..SLOTS);
        let (number, value) = self.ledger.register_write_began(self.id, slot);
        let key = super::value::register_key(self.id, slot);
        if let Some(index) = self.write(&key, Some(value)).await {
            self.ledger.register_write_acknowledged(self.id, slot, number, index);
        }
    }

    async fn write_unique(&mut self) {
        if self.kept.len() as u64 >= UNIQUES_KEPT {
            let Some(oldest) = self.kept.pop_front() else { return };
            let key = unique_key(self.id, oldest);
            self.ledger.delete_began(&key);
            if let Some(index) = self.write(&key, None).await {
                self.ledger.delete_acknowledged(&key, index);
            }
            return;
        }
        self.uniques += 1;
        let count = self.uniques;
        let key = unique_key(self.id, count);
        self.ledger.write_once_began(&key);
        if let Some(index) = self.write(&key, Some(write_once_value(&key))).await {
            self.ledger.write_once_acknowledged(&key, index);
            self.kept.push_back(count);
        }
    }

    async fn read(&mut self) {
        let position = self.random.random_range(0..self.ledger.registers());
        let key = self.ledger.register_key(position);
        let start = self.ledger.clock().now();
        self.router.begin_request();
        while !*self.stopped.borrow() {
            match self.kv.get(self.router.node(), &key).await {
                Ok(value) => {
                    self.ledger.register_read(position, start, value.as_deref());
                    return;
                }
                // A read is always safe to retry. Its start time remains that of the first attempt.
                Err(failure) => self.reroute(&failure).await,
            }
        }
    }

    /// Writes a key, or deletes it if `value` is `None`, until the write is acknowledged or its outcome is unknown.
    ///
    /// Returns the log index of an acknowledged write, or `None` if the outcome is unknown or the client was stopped.
    ///
    /// Only refused attempts are retried. Repeating one with an unknown outcome could apply an old value over a newer
    /// one.
    async fn write(&mut self, key: &str, value: Option<String>) -> Option<u64> {
        self.router.begin_request();
        while !*self.stopped.borrow() {
            let node = self.router.node();
            let answer = match &value {
                Some(value) => self.kv.put(node, key, value.clone()).await,
                None => self.kv.delete(node, key).await,
            };
            match answer {
                Ok(index) => return Some(index),
                Err(failure) if failure.is_indeterminate() => {
                    self.ledger.write_unknown();
                    self.reroute(&failure).await;
                    return None;
                }
                Err(failure) => {
                    self.ledger.refused();
                    self.reroute(&failure).await;
                }
            }
        }
        None
    }

    /// Chooses the node for the next attempt, and pauses if necessary.
    async fn reroute(&mut self, failure: &RequestError) {
        if self.router.reroute(failure) {
            let pause = self.random.random_range(1..=REFUSED_PAUSE_MS);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }
}

/// Writes fillers with a total size of `bytes`, retrying each until it is acknowledged.
pub(crate) async fn fill(settings: &LoadSettings, ledger: &Arc<Ledger>, bytes: u64) {
    let count = bytes.div_ceil(FILLER_BYTES as u64);
    let mut writers = JoinSet::new();
    for writer in 0..FILL_WINDOW.min(count) {
        let mut loader = Loader::new(settings);
        let ledger = Arc::clone(ledger);
        writers.spawn(async move {
            for filler in (writer..count).step_by(FILL_WINDOW as usize) {
                let key = filler_key(filler);
                ledger.write_once_began(&key);
                let index = loader.put(&key).await;
                ledger.write_once_acknowledged(&key, index);
            }
        });
    }
    while writers.join_next().await.is_some() {}
}

/// Writes bulk data, retrying until each write is acknowledged.
pub(crate) struct Loader {
    kv: Client,
    router: Router,
}

impl Loader {
    pub(crate) fn new(settings: &LoadSettings) -> Self {
        Self { kv: Client::new(Duration::from_secs(5)), router: Router::new(&settings.nodes, 0) }
    }

    /// Writes a key and returns the log index. Retries are safe, because the value depends only on the key.
    pub(crate) async fn put(&mut self, key: &str) -> u64 {
        loop {
            let error = match self.kv.put(self.router.node(), key, write_once_value(key)).await {
                Ok(index) => return index,
                Err(error) => error,
            };
            if self.router.reroute(&error) {
                tokio::time::sleep(Duration::from_millis(REFUSED_PAUSE_MS)).await;
            }
        }
    }
}
