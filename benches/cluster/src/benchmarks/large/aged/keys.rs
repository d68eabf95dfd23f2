//! The keys of the aged group: their fill, their overwrites and their verification.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bequest::etcd::proto::request_op::Request;
use bequest::etcd::proto::{PutRequest, RequestOp, ResponseHeader, TxnRequest};

use super::super::etcd::{count_records, key, read_record};
use super::ledger::{Ledger, Write};
use crate::load::grpc::{Connection, compact};
use crate::load::values::Values;
use crate::load::{self, Case, Load, Target, lock};

pub(super) const VALUE_BYTES: usize = 200;
/// A snapshot has a little more than this for each key, with its value and revisions.
const KEY_BYTES_MIN: u64 = 256;
/// etcd's limit.
const PUTS_PER_TRANSACTION: u64 = 128;
const TRANSACTIONS_IN_FLIGHT: usize = 32;
const CONNECTIONS: usize = 4;
/// The history is compacted whenever it has a version for one in this many keys.
const KEYS_PER_OLD_VERSION: u64 = 200;
const PUTS_PER_COMPACTION_MIN: u64 = 500;

pub(super) struct Keys {
    count: u64,
    seed: u64,
    values: Values,
    ledger: Mutex<Ledger>,
}

impl Keys {
    /// Enough keys for a snapshot of at least `state_bytes`.
    pub(super) fn new(state_bytes: u64, seed: u64) -> Arc<Self> {
        let count = state_bytes.div_ceil(KEY_BYTES_MIN);
        Arc::new(Self { count, seed, values: Values::new(seed), ledger: Mutex::new(Ledger::new(count)) })
    }

    /// Writes every key in transactions.
    pub(super) async fn fill(self: &Arc<Self>, node: SocketAddr) -> Result<()> {
        let began = Instant::now();
        let target = Arc::new(Fill(Client::connect(self, node).await?));
        let transactions = self.count.div_ceil(PUTS_PER_TRANSACTION);
        load::fill(&target, 0..transactions, VALUE_BYTES, TRANSACTIONS_IN_FLIGHT).await?;
        println!("filled {} keys in {:.1} s", self.count, began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Starts single puts to random keys, and regular compactions.
    pub(super) async fn overwrite(self: &Arc<Self>, node: SocketAddr, in_flight: usize) -> Result<Load> {
        let target = Arc::new(Overwrite(Client::connect(self, node).await?));
        Ok(Load::start(&target, Case::writes(VALUE_BYTES, in_flight)))
    }

    /// Checks the number of keys, and a sample of the acknowledged writes. Returns how many overwrites it has found.
    pub(super) async fn verify(&self, node: SocketAddr) -> Result<u64> {
        let found = count_records(node).await?;
        ensure!(found == self.count, "keys are lost: found={found} written={}", self.count);
        let mut overwrites = 0;
        let writes = lock(&self.ledger).writes();
        for write in writes {
            let record = read_record(node, write.key).await?;
            let is_current = write.check(&record, &self.values.value(write.value, VALUE_BYTES))?;
            overwrites += u64::from(is_current && record.version > 1);
        }
        Ok(overwrites)
    }

    fn put(&self, number: u64, value: u64) -> PutRequest {
        PutRequest { key: key(number), value: self.values.value(value, VALUE_BYTES), ..Default::default() }
    }
}

struct Client {
    keys: Arc<Keys>,
    node: SocketAddr,
    connections: Vec<Connection>,
}

impl Client {
    async fn connect(keys: &Arc<Keys>, node: SocketAddr) -> Result<Self> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(Connection::open(node).await?);
        }
        Ok(Self { keys: keys.clone(), node, connections })
    }

    fn connection(&self, route: usize) -> &Connection {
        &self.connections[route % CONNECTIONS]
    }
}

/// A request's number selects consecutive keys.
struct Fill(Client);

impl Target for Fill {
    async fn write(&self, route: usize, number: u64, _bytes: usize) -> Result<()> {
        let keys = &self.0.keys;
        let first = number * PUTS_PER_TRANSACTION;
        let range = first..keys.count.min(first + PUTS_PER_TRANSACTION);
        let put = |key| RequestOp { request: Some(Request::RequestPut(keys.put(key, key))) };
        let request = TxnRequest { success: range.clone().map(put).collect(), ..Default::default() };
        let revision = revision(self.0.connection(route).ask(&request).await?.header)?;
        let mut ledger = lock(&keys.ledger);
        range.for_each(|key| ledger.note(Write { key, value: key, revision }));
        Ok(())
    }
}

struct Overwrite(Client);

impl Target for Overwrite {
    async fn write(&self, route: usize, number: u64, _bytes: usize) -> Result<()> {
        let keys = &self.0.keys;
        let key = BuildHasherDefault::<DefaultHasher>::new().hash_one((keys.seed, number)) % keys.count;
        // Lower numbers are the values of the fill.
        let value = keys.count + number;
        let revision = revision(self.0.connection(route).ask(&keys.put(key, value)).await?.header)?;
        lock(&keys.ledger).note(Write { key, value, revision });
        // Unlike a timer, the count gives each snapshot the same history at any rate.
        if number.is_multiple_of(PUTS_PER_COMPACTION_MIN.max(keys.count / KEYS_PER_OLD_VERSION)) {
            compact(self.0.node, false).await?;
        }
        Ok(())
    }
}

fn revision(header: Option<ResponseHeader>) -> Result<i64> {
    Ok(header.context("the response has no header")?.revision)
}
