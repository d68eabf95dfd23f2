//! Clients that write and read through the public HTTP API, and record every request with its outcome.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bequest_harness::ClientCredentials;
use bequest_harness::client::{RequestError, Router};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::chain;
use super::etcd::Journal;
use super::history::{Clock, Outcome, Record, Request, Value};
use super::http::Transport;

/// Keys that are read, written, swapped and deleted.
pub(crate) const REGISTERS: &str = "r/";
/// Keys that hold counters.
pub(crate) const COUNTERS: &str = "c/";
/// Keys that hold balances.
pub(crate) const ACCOUNTS: &str = "a/";
/// Keys that are written once and deleted once, and listed.
pub(crate) const SETS: &str = "s/";
/// Keys that surges overwrite, one per client.
pub(crate) const SURGES: &str = "u/";
/// The sum of an account's balances, which transfers preserve.
pub(crate) const ACCOUNTS_SUM: i64 = 1000;
/// The process that reads every key at the end of the run.
pub(crate) const LAST_PROCESS: u64 = 1_000_000_000;

const REGISTERS_COUNT: usize = 6;
const COUNTERS_COUNT: u64 = 3;
const BALANCES: usize = 10;
/// A register moves to a new key after this many requests, or this many unknown outcomes. Every deletion of unknown
/// outcome doubles the number of cases that a checker must consider.
const REGISTER_REQUESTS_MAX: u64 = 3000;
const REGISTER_UNKNOWN_MAX: u64 = 6;
/// The maximum number of keys in one set. A scan counts as a read of each.
const SET_KEYS_MAX: u64 = 24;
/// How long a client retries a refused request before it records the refusal.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MS_MAX: u64 = 40;
/// The chance that a client picks a random node for a request. Otherwise faults would drive all clients to the leader.
const MOVE_PROBABILITY: f64 = 0.05;
/// Each client has up to two connections, and all must fit into the usual limit of 1,024 open files.
const SURGE_CLIENTS: u32 = 200;
const SURGE_BURSTS: u32 = 4;
const SURGE_VALUE_BYTES: usize = 1024;
const SURGE_TIMEOUTS_MS: [u64; 4] = [20, 100, 300, 1000];

/// The settings of the clients.
#[derive(Clone, Debug)]
pub(crate) struct LoadConfig {
    /// The addresses of the nodes, and of the gateway if there is one.
    pub(crate) nodes: Vec<SocketAddr>,
    /// What clients present to all of them.
    pub(crate) credentials: ClientCredentials,
    /// How many clients there are.
    pub(crate) clients: u64,
    /// How long a client pauses after a request.
    pub(crate) pause: Duration,
    /// How long a client waits for an answer before the outcome counts as unknown.
    pub(crate) timeout: Duration,
    /// Seeds the clients' random choices.
    pub(crate) seed: u64,
    /// Present if the group has etcd's API.
    pub(crate) journal: Option<Arc<Journal>>,
}

/// The state that all clients share.
#[derive(Debug)]
pub(crate) struct Shared {
    clock: Clock,
    acknowledged: AtomicU64,
    /// The next value to write. No value is used twice.
    values: AtomicU64,
    processes: AtomicU64,
    registers: Mutex<Vec<Register>>,
    set: Mutex<Set>,
    invalid_responses: Mutex<Vec<String>>,
    served: Mutex<BTreeMap<SocketAddr, Served>>,
}

/// The requests that one node has completed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Served {
    pub(crate) writes: u64,
    pub(crate) reads: u64,
}

#[derive(Clone, Debug, Default)]
struct Register {
    generation: u64,
    requests: u64,
    unknown: u64,
    /// The last known value. Swaps expect it, so that some of them succeed.
    last_known: Value,
}

#[derive(Clone, Debug, Default)]
struct Set {
    generation: u64,
    keys: u64,
    /// Keys whose write was acknowledged and whose deletion has not been requested.
    present: Vec<String>,
}

impl Shared {
    pub(crate) fn new(clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            clock,
            acknowledged: AtomicU64::new(0),
            values: AtomicU64::new(1),
            processes: AtomicU64::new(0),
            registers: Mutex::new(vec![Register::default(); REGISTERS_COUNT]),
            set: Mutex::new(Set::default()),
            invalid_responses: Mutex::new(Vec::new()),
            served: Mutex::default(),
        })
    }

    /// Writes acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Descriptions of the responses that no node may ever give.
    pub(crate) fn invalid_responses(&self) -> Vec<String> {
        lock(&self.invalid_responses).clone()
    }

    pub(crate) fn served_by(&self, node: SocketAddr) -> Served {
        lock(&self.served).get(&node).copied().unwrap_or_default()
    }

    fn count_served(&self, node: SocketAddr, is_write: bool) {
        let mut all = lock(&self.served);
        let served = all.entry(node).or_default();
        served.writes += u64::from(is_write);
        served.reads += u64::from(!is_write);
    }

    fn next_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    fn next_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The running clients.
#[derive(Debug)]
pub(crate) struct Load {
    stop: watch::Sender<bool>,
    clients: JoinSet<Vec<Record>>,
    config: LoadConfig,
    shared: Arc<Shared>,
}

impl Load {
    /// Starts the clients.
    pub(crate) fn start(config: &LoadConfig, shared: &Arc<Shared>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut clients = JoinSet::new();
        for id in 0..config.clients {
            let seed = config.seed ^ (id + 1).rotate_left(32);
            clients.spawn(Client::new(config, shared, seed).run(stopped.clone()));
        }
        Self { stop, clients, config: config.clone(), shared: Arc::clone(shared) }
    }

    /// Adds clients that write in simultaneous bursts for about `length`.
    pub(crate) fn surge(&mut self, length: Duration, random: &mut StdRng) {
        for id in 0..SURGE_CLIENTS {
            let client = Client::new(&self.config, &self.shared, random.random());
            self.clients.spawn(client.surge(format!("{SURGES}{id}"), self.config.clone(), length));
        }
    }

    /// Lets every client finish its current operation, and returns the records of all clients.
    pub(crate) async fn stop(mut self) -> Vec<Record> {
        self.stop.send_replace(true);
        let mut records = Vec::new();
        while let Some(ended) = self.clients.join_next().await {
            match ended {
                Ok(client_records) => records.extend(client_records),
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            }
        }
        records
    }
}

/// One client. It has at most one request in flight.
#[derive(Debug)]
pub(crate) struct Client {
    process: u64,
    http: Transport,
    nodes: Vec<SocketAddr>,
    router: Router,
    random: StdRng,
    pause: Duration,
    shared: Arc<Shared>,
    records: Vec<Record>,
}

impl Client {
    pub(crate) fn new(config: &LoadConfig, shared: &Arc<Shared>, seed: u64) -> Self {
        Self {
            process: shared.next_process(),
            http: Transport::new(config.timeout, config),
            nodes: config.nodes.clone(),
            router: Router::new(&config.nodes, 0),
            random: StdRng::seed_from_u64(seed),
            pause: config.pause,
            shared: Arc::clone(shared),
            records: Vec::new(),
        }
    }

    async fn run(mut self, stopped: watch::Receiver<bool>) -> Vec<Record> {
        while !*stopped.borrow() {
            match self.random.random_range(0..100) {
                0..40 => self.access_register().await,
                40..60 => self.increment_counter().await,
                60..75 => self.transfer().await,
                75..90 => self.update_set().await,
                _ => self.scan().await,
            }
            tokio::time::sleep(self.pause).await;
        }
        self.records
    }

    /// Reads its key between bursts, so that the history shows a refused write that was applied.
    async fn surge(mut self, key: String, config: LoadConfig, length: Duration) -> Vec<Record> {
        let start = tokio::time::Instant::now();
        let interval = length / SURGE_BURSTS;
        for burst in 0..SURGE_BURSTS {
            tokio::time::sleep_until(start + interval * burst).await;
            let timeout = SURGE_TIMEOUTS_MS[self.random.random_range(0..SURGE_TIMEOUTS_MS.len())];
            self.http = Transport::new(Duration::from_millis(timeout), &config);
            self.router = Router::new(&self.nodes, self.random.random_range(0..self.nodes.len()));
            let value = format!("{:.<SURGE_VALUE_BYTES$}", self.shared.next_value());
            self.send_retrying(&key, &Request::Write(Some(value)), Duration::ZERO).await;
            tokio::time::sleep(interval / 2).await;
            self.http = Transport::new(config.timeout, &config);
            self.send(&key, &Request::Read).await;
            if start.elapsed() > length {
                break;
            }
        }
        self.records
    }

    /// Reads, writes, swaps or deletes a random register.
    async fn access_register(&mut self) {
        let slot = self.random.random_range(0..REGISTERS_COUNT);
        let (key, last_known) = {
            let mut registers = lock(&self.shared.registers);
            let register = &mut registers[slot];
            if register.requests >= REGISTER_REQUESTS_MAX || register.unknown >= REGISTER_UNKNOWN_MAX {
                *register = Register { generation: register.generation + 1, ..Register::default() };
            }
            register.requests += 1;
            (format!("{REGISTERS}{slot}/{}", register.generation), register.last_known.clone())
        };
        let number = self.shared.next_value();
        // Only a segment with a large value is compressed.
        let width = if number.is_multiple_of(4) { SURGE_VALUE_BYTES } else { 0 };
        let value = Some(format!("{number:.<width$}"));
        let request = match self.random.random_range(0..100) {
            0..40 => Request::Read,
            40..70 => Request::Write(value),
            70..82 => Request::Swap { from: last_known, to: value },
            82..90 => Request::Swap { from: last_known, to: None },
            _ => Request::Write(None),
        };
        let outcome = self.send(&key, &request).await;
        let mut registers = lock(&self.shared.registers);
        let register = &mut registers[slot];
        match (outcome, request) {
            (Outcome::Unknown, _) => register.unknown += 1,
            (Outcome::Value(value) | Outcome::Conflict(value), _) => register.last_known = value,
            (Outcome::Done, Request::Write(to) | Request::Swap { to, .. }) => register.last_known = to,
            _ => {}
        }
    }

    /// Increments a counter with a read and a compare-and-swap.
    async fn increment_counter(&mut self) {
        let key = format!("{COUNTERS}{}", self.random.random_range(0..COUNTERS_COUNT));
        let Outcome::Value(from) = self.send(&key, &Request::Read).await else { return };
        let Some(count) = chain::count(from.as_deref()) else {
            self.report_invalid_value(&key, &from);
            return;
        };
        let to = Some(format!("{} {}", count + 1, self.shared.next_value()));
        self.send(&key, &Request::Swap { from, to }).await;
    }

    /// Moves a random amount from one balance to another.
    async fn transfer(&mut self) {
        let key = format!("{ACCOUNTS}0");
        let Outcome::Value(from) = self.send(&key, &Request::Read).await else { return };
        let balances = match &from {
            None => Some(vec![ACCOUNTS_SUM / BALANCES as i64; BALANCES]),
            Some(value) => chain::balances(value).filter(|balances| balances.len() == BALANCES),
        };
        let Some(mut balances) = balances else {
            self.report_invalid_value(&key, &from);
            return;
        };
        let payer = self.random.random_range(0..BALANCES);
        let payee = self.random.random_range(0..BALANCES);
        let amount = self.random.random_range(1..=20).min(balances[payer]);
        balances[payer] -= amount;
        balances[payee] += amount;
        let to = Some(chain::account(&balances, self.shared.next_value()));
        self.send(&key, &Request::Swap { from, to }).await;
    }

    /// Adds a new key to the current set, or deletes one of its keys.
    async fn update_set(&mut self) {
        let number = self.shared.next_value();
        let (key, request) = {
            let mut set = lock(&self.shared.set);
            let delete = self.random.random_bool(0.4) && !set.present.is_empty();
            if delete {
                let position = self.random.random_range(0..set.present.len());
                (set.present.swap_remove(position), Request::Write(None))
            } else {
                if set.keys >= SET_KEYS_MAX {
                    *set = Set { generation: set.generation + 1, ..Set::default() };
                }
                set.keys += 1;
                (format!("{SETS}{}/{number}", set.generation), Request::Write(Some(number.to_string())))
            }
        };
        let outcome = self.send(&key, &request).await;
        let mut set = lock(&self.shared.set);
        let current = key.starts_with(&format!("{SETS}{}/", set.generation));
        if outcome == Outcome::Done && request != Request::Write(None) && current {
            set.present.push(key);
        }
    }

    async fn scan(&mut self) {
        let prefix = format!("{SETS}{}/", lock(&self.shared.set).generation);
        self.send(&prefix, &Request::Scan).await;
    }

    fn report_invalid_value(&self, key: &str, value: &Value) {
        lock(&self.shared.invalid_responses).push(format!("{key} holds a value that was never written: {value:?}"));
    }

    /// Sends a request and records its outcome. Refused requests and failed reads are retried for a limited time. A
    /// write of unknown outcome is never retried, because it could be applied twice.
    async fn send(&mut self, key: &str, request: &Request) -> Outcome {
        self.send_retrying(key, request, RETRY_TIMEOUT).await
    }

    async fn send_retrying(&mut self, key: &str, request: &Request, retry_for: Duration) -> Outcome {
        let start = self.shared.clock.now();
        let is_write = matches!(request, Request::Write(_) | Request::Swap { .. });
        let began = std::time::Instant::now();
        if self.random.random_bool(MOVE_PROBABILITY) {
            self.router = Router::new(&self.nodes, self.random.random_range(0..self.nodes.len()));
        }
        self.router.begin_request();
        let outcome = loop {
            let failure = match self.http.execute(self.router.node(), key, request).await {
                Ok(outcome) => {
                    self.shared.count_served(self.router.node(), is_write);
                    break outcome;
                }
                Err(failure) => failure,
            };
            if self.router.reroute(&failure) {
                let pause = self.random.random_range(1..=RETRY_PAUSE_MS_MAX);
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            // The workload sends only valid requests within the limits, so a rejection is a defect too.
            let invalid = matches!(failure, RequestError::Rejected(_) | RequestError::Unexpected(_));
            if invalid {
                lock(&self.shared.invalid_responses).push(format!("{request:?} of {key}: {failure}"));
            }
            if is_write && (invalid || failure.is_indeterminate()) {
                break Outcome::Unknown;
            }
            if began.elapsed() >= retry_for {
                break Outcome::Refused;
            }
        };
        let end = self.shared.clock.now();
        if outcome == Outcome::Done {
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        let record = Record {
            process: self.process,
            key: key.to_owned(),
            request: request.clone(),
            start,
            end,
            outcome: outcome.clone(),
        };
        self.records.push(record);
        if outcome == Outcome::Unknown && self.process != LAST_PROCESS {
            self.process = self.shared.next_process();
        }
        outcome
    }

    /// Reads each of `keys`, and scans those that end with `/`. Each is retried for up to `timeout`.
    ///
    /// Returns the outcomes, which end with `None` at the first key that got no response, and the client's records.
    pub(crate) async fn read_all(
        mut self,
        keys: impl IntoIterator<Item = String>,
        timeout: Duration,
    ) -> (Vec<(String, Option<Outcome>)>, Vec<Record>) {
        self.process = LAST_PROCESS;
        let mut found = Vec::new();
        for key in keys {
            let request = if key.ends_with('/') { Request::Scan } else { Request::Read };
            let began = std::time::Instant::now();
            let answer = loop {
                match self.send(&key, &request).await {
                    outcome @ (Outcome::Value(_) | Outcome::Page(_)) => break Some(outcome),
                    _ if began.elapsed() > timeout => break None,
                    _ => {}
                }
            };
            let unanswered = answer.is_none();
            found.push((key, answer));
            if unanswered {
                break;
            }
        }
        (found, self.records)
    }
}
