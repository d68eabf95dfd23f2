//! Real processes under load: leader kills, a rolling upgrade and the loss of both disks.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bequest_harness::StoreKind;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use twox_hash::XxHash3_128;

use crate::deployment::{Api, Deployment, until};

const MIB: u64 = 1 << 20;
const ROW_BYTES: u64 = 16 << 10;
const ROWS_PER_TRANSACTION: u64 = 4;
const TRANSACTION_BYTES: u64 = ROW_BYTES * ROWS_PER_TRANSACTION;
/// Each row is a part of one random text. It starts at the row's id modulo this number.
const OFFSETS: u64 = 65_521;

struct Plan {
    kills: u64,
    mib: u64,
    wal_mib: u32,
    writers: usize,
    store: StoreKind,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_row_survives_kills_an_upgrade_and_the_loss_of_both_disks() {
    prove(Plan { kills: 2, mib: 3, wal_mib: 1, writers: 2, store: StoreKind::File }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes when optimized, and 25 GiB of disk; BEQUEST_SQLITE_MIB sets another size"]
async fn two_gib_survive_twenty_kills_an_upgrade_and_the_loss_of_both_disks() {
    let mib = std::env::var("BEQUEST_SQLITE_MIB").map_or(2048, |text| text.parse().expect("a number of MiB"));
    let wal_mib = (mib / 16).clamp(1, 64) as u32;
    prove(Plan { kills: 20, mib, wal_mib, writers: 8, store: StoreKind::for_tests().unwrap() }).await;
}

async fn prove(plan: Plan) {
    let started = Instant::now();
    let report = |text: String| println!("{:6.1} s  {text}", started.elapsed().as_secs_f64());
    let mut deployment = Deployment::start(plan.store, plan.wal_mib, 1).await;
    let api = deployment.api.clone();
    let schema = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, noise, at DEFAULT CURRENT_TIMESTAMP, body)";
    api.execute(0, schema).await.unwrap();
    let load = Arc::new(Load::new());
    let mut writers = JoinSet::from_iter((0..plan.writers).map(|writer| load.clone().write(api.clone(), writer % 2)));
    report(format!("started, with a store of the kind {:?}", plan.store));

    let bytes = plan.mib * MIB;
    let mut outages = Vec::new();
    for kill in 1..=plan.kills {
        load.slow_after.store(bytes / 2 * (kill + 1) / plan.kills, Relaxed);
        load.reach(bytes / 2 * kill / plan.kills).await;
        outages.push(kill_leader(&mut deployment).await);
    }
    outages.sort();
    let median = outages[outages.len() / 2];
    let longest = outages[outages.len() - 1];
    report(format!("{} leader kills; the next write took {median:.0?} (median), {longest:.0?} (most)", plan.kills));
    load.slow_after.store(bytes, Relaxed);
    upgrade(&mut deployment, &load).await;
    report(format!("upgraded to version 3 at {} MiB", load.bytes() / MIB));

    // ZooKeeper can hold the newest writes, so this puts at least `bytes` in the store.
    let total = bytes + 2 * u64::from(plan.wal_mib) * MIB;
    load.slow_after.store(total, Relaxed);
    load.reach(total).await;
    report(format!("wrote {} MiB", load.bytes() / MIB));
    deployment.leader().await;
    for node in 0..2 {
        deployment.inspect(node).await;
    }
    (0..2).for_each(|node| deployment.process(node).kill_now().unwrap());
    load.stopped.store(true, Relaxed);
    while let Some(writer) = writers.join_next().await {
        writer.unwrap();
    }
    assert_eq!(load.rejection.lock().unwrap().clone(), None);
    for node in 0..2 {
        deployment.exit(node).await;
        std::fs::remove_dir_all(deployment.data_dir(node)).unwrap();
    }
    let stored: u64 = deployment.store.objects().await.unwrap().iter().map(|object| object.bytes).sum();
    assert!(stored >= bytes, "the store has only {stored} bytes");
    report(format!("killed both nodes and erased their disks; the store has {} MiB", stored / MIB));

    let erased = Instant::now();
    (0..2).for_each(|node| deployment.spawn(node, 3));
    deployment.leader().await;
    for node in 0..2 {
        api.execute(node, "SELECT uuid()").await.expect("the group is still at version 3");
    }
    report(format!("both nodes serve again after {:.1?}", erased.elapsed()));
    let (first, second) = tokio::join!(load.verify(&api, 0), load.verify(&api, 1));
    assert!(first == second, "the nodes have different rows, random values or times");
    for node in 0..2 {
        deployment.inspect(node).await;
    }
    let rows = load.bytes() / ROW_BYTES;
    let peak = deployment.peak_bytes.map(|bytes| bytes / MIB);
    report(format!("both nodes have all {rows} acknowledged rows; no divergence; peak memory {peak:?} MiB"));
    assert!(peak.iter().all(|mib| *mib < 512), "{peak:?} MiB");
}

/// Kills and restarts the leader. Returns the time from the kill until the other node acknowledged a new write.
async fn kill_leader(deployment: &mut Deployment) -> Duration {
    let leader = deployment.leader().await;
    deployment.inspect(leader).await;
    let killed = Instant::now();
    deployment.process(leader).kill().await.unwrap();
    deployment.api.execute(1 - leader, "SELECT random()").await.unwrap();
    let outage = killed.elapsed();
    deployment.spawn(leader, 1);
    // The restarted node catches up, so that the next kill measures a failover and not a replay.
    deployment.api.query(leader, "SELECT 1", json!([])).await;
    outage
}

async fn upgrade(deployment: &mut Deployment, load: &Load) {
    let api = deployment.api.clone();
    for node in 0..2 {
        for asked in 0..2 {
            let error = api.execute(asked, "SELECT uuid()").await.expect_err("a node is still capped at version 1");
            assert!(error.contains("no such function"), "{error}");
        }
        deployment.inspect(node).await;
        deployment.process(node).terminate().unwrap();
        assert!(deployment.exit(node).await, "a graceful shutdown succeeds");
        // The other node serves alone.
        load.reach(0).await;
        deployment.spawn(node, 3);
        deployment.leader().await;
    }
    for node in 0..2 {
        until("version 3", || async {
            let status = api.status(node).await;
            (status["version"] == 3).then_some(()).ok_or(status)
        })
        .await;
        api.execute(node, "SELECT uuid()").await.unwrap();
    }
}

/// Transactions with consecutive numbers, each sent once, and what became of them.
struct Load {
    text: String,
    next: AtomicU64,
    /// Beyond this many bytes the writers slow down, so that a slow step does not make the database much larger.
    slow_after: AtomicU64,
    acknowledged: Mutex<Vec<u64>>,
    refused: Mutex<Vec<u64>>,
    rejection: Mutex<Option<Value>>,
    stopped: AtomicBool,
}

impl Load {
    fn new() -> Self {
        let words = (0..=(OFFSETS + ROW_BYTES) / 32).map(|word| XxHash3_128::oneshot(&word.to_le_bytes()));
        Self {
            text: words.map(|word| format!("{word:032x}")).collect(),
            next: AtomicU64::new(0),
            slow_after: AtomicU64::new(0),
            acknowledged: Mutex::default(),
            refused: Mutex::default(),
            rejection: Mutex::default(),
            stopped: AtomicBool::new(false),
        }
    }

    fn bytes(&self) -> u64 {
        self.acknowledged.lock().unwrap().len() as u64 * TRANSACTION_BYTES
    }

    /// Waits until another transaction, and at least `bytes` in all, have been acknowledged.
    async fn reach(&self, bytes: u64) {
        loop {
            let before = self.bytes();
            until("another write", || async {
                assert_eq!(self.rejection.lock().unwrap().clone(), None);
                (self.bytes() > before).then_some(()).ok_or(json!({ "acknowledged_bytes": before }))
            })
            .await;
            if self.bytes() >= bytes {
                return;
            }
        }
    }

    async fn write(self: Arc<Self>, api: Api, node: usize) {
        while !self.stopped.load(Relaxed) {
            if self.bytes() > self.slow_after.load(Relaxed) {
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            let number = self.next.fetch_add(1, Relaxed);
            let inserts = ids(number).map(|id| {
                let body = &self.text[(id % OFFSETS) as usize..][..ROW_BYTES as usize];
                let sql = "INSERT INTO t (id, noise, body) VALUES (?, random(), ?) RETURNING noise, at";
                json!({ "sql": sql, "params": [id, body] })
            });
            let (status, body) = api.call(node, "/execute", inserts.collect()).await;
            match status {
                200 => self.acknowledged.lock().unwrap().push(number),
                503 => self.refused.lock().unwrap().push(number),
                0 | 504 => {}
                _ => *self.rejection.lock().unwrap() = Some(body),
            }
            if status != 200 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Checks the presence and the contents of every row on one node. Returns the rows without their bodies.
    async fn verify(&self, api: &Api, node: usize) -> Vec<Value> {
        let sql = "SELECT id, noise, at, CAST(body AS BLOB) = substr(CAST(?1 AS BLOB), id % ?2 + 1, ?3)
                   FROM t WHERE id > ?4 ORDER BY id LIMIT 2000";
        let mut rows = Vec::<Value>::new();
        loop {
            let after = rows.last().map_or(json!(-1), |row| row[0].clone());
            match api.query(node, sql, json!([self.text, OFFSETS, ROW_BYTES, after])).await {
                Value::Array(page) if !page.is_empty() => rows.extend(page),
                _ => break,
            }
        }
        assert_eq!(rows.iter().find(|row| row[3] != 1), None, "node {node} has a wrong body");
        let present: BTreeSet<u64> = rows.iter().map(|row| row[0].as_u64().unwrap()).collect();
        let count = |number: u64| ids(number).filter(|id| present.contains(id)).count() as u64;
        for number in 0..self.next.load(Relaxed) {
            assert!([0, ROWS_PER_TRANSACTION].contains(&count(number)), "node {node} has part of transaction {number}");
        }
        for &number in self.acknowledged.lock().unwrap().iter() {
            assert_ne!(count(number), 0, "node {node} lost transaction {number}");
        }
        for &number in self.refused.lock().unwrap().iter() {
            assert_eq!(count(number), 0, "node {node} has the refused transaction {number}");
        }
        rows
    }
}

fn ids(transaction: u64) -> std::ops::Range<u64> {
    transaction * ROWS_PER_TRANSACTION..(transaction + 1) * ROWS_PER_TRANSACTION
}
