//! Runs the whole demo against a fake cluster with injected defects.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bequest_harness::Mode;
use clap::Parser;
use serde_json::json;

use super::Run;
use crate::clock::Clock;
use crate::journal::Journal;
use crate::ledger::Ledger;
use crate::load::{LoadSettings, SLOTS};
use crate::options::Options;
use crate::stored::Stored;
use crate::summary::Summary;
use crate::world::{Address, World};

/// The fake cluster's defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    None,
    /// After a disk has been deleted, acknowledges one client's register writes without applying them.
    AcknowledgesForNothing,
    /// Forgets the newest unique key when the leader dies.
    LosesUniqueOnDeath,
    /// Answers every tenth read from an old state.
    ReadsThePast,
    /// The follower's local state lacks a key.
    FollowerLacksKey,
    /// Never serves again after the leader died.
    StaysDown,
    /// Takes snapshots but keeps the whole WAL, so that recovery needs none.
    NeverTrims,
    /// The snapshot always covers the whole log.
    NoTail,
    /// A node that returns has every write without reading ZooKeeper.
    RecoversNothing,
}

#[derive(Debug)]
struct Shared {
    defect: Defect,
    alive: [bool; 2],
    leader: usize,
    term: u64,
    index: u64,
    reads: u64,
    wiped: bool,
    keys: BTreeMap<String, String>,
    past: BTreeMap<String, String>,
}

type Fake = Arc<Mutex<Shared>>;

fn lock(fake: &Fake) -> MutexGuard<'_, Shared> {
    fake.lock().unwrap_or_else(PoisonError::into_inner)
}

struct FakeWorld {
    shared: Fake,
    addresses: [Address; 2],
}

impl FakeWorld {
    async fn start(defect: Defect) -> Self {
        let shared = Arc::new(Mutex::new(Shared {
            defect,
            alive: [true; 2],
            leader: 0,
            term: 1,
            index: 0,
            reads: 0,
            wiped: false,
            keys: BTreeMap::new(),
            past: BTreeMap::new(),
        }));
        let mut listeners = Vec::new();
        for _ in 0..2 {
            listeners.push(tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a loopback port"));
        }
        let http: Vec<SocketAddr> = listeners.iter().map(|it| it.local_addr().expect("it is bound")).collect();
        let addresses = [Address { id: 1, http: http[0] }, Address { id: 2, http: http[1] }];
        for (node, listener) in listeners.into_iter().enumerate() {
            let state = FakeNode { node, shared: Arc::clone(&shared), addresses };
            let app = Router::new()
                .route("/kv", get(list))
                .route("/kv/{*key}", get(read).put(write).delete(remove))
                .route("/status", get(status))
                .with_state(state);
            tokio::spawn(async move { axum::serve(listener, app).await });
        }
        Self { shared, addresses }
    }

    fn take_over(&self) {
        let mut shared = lock(&self.shared);
        if let Some(next) = (0..2).find(|node| shared.alive[*node]) {
            shared.leader = next;
            shared.term += 1;
        }
    }
}

impl World for FakeWorld {
    fn addresses(&self) -> [Address; 2] {
        self.addresses
    }

    fn start(&mut self, node: usize) -> Result<()> {
        lock(&self.shared).alive[node] = true;
        self.take_over();
        Ok(())
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        let mut shared = lock(&self.shared);
        shared.alive[node] = false;
        if shared.defect == Defect::LosesUniqueOnDeath {
            let newest = shared.keys.keys().rfind(|key| key.starts_with("u/")).cloned();
            shared.keys.remove(&newest.unwrap_or_default());
        }
        if shared.defect == Defect::StaysDown {
            return Ok(());
        }
        drop(shared);
        self.take_over();
        Ok(())
    }

    async fn wait_for_exit(&mut self, _: usize) -> Result<()> {
        Ok(())
    }

    fn wipe(&mut self, _: usize) -> Result<()> {
        lock(&self.shared).wiped = true;
        Ok(())
    }

    async fn freeze(&mut self, node: usize) -> Result<()> {
        self.kill(node)
    }

    fn thaw(&mut self, node: usize) -> Result<()> {
        lock(&self.shared).alive[node] = true;
        Ok(())
    }

    async fn shut_down(&mut self, node: usize) -> Result<()> {
        self.kill(node)
    }

    async fn kill_zookeeper(&mut self) -> Result<String> {
        Ok("nothing".to_owned())
    }

    async fn restart_zookeeper(&mut self) -> Result<()> {
        Ok(())
    }

    async fn freeze_site(&mut self, node: usize, _: Mode) -> Result<()> {
        self.kill(node)
    }

    async fn thaw_zookeeper(&mut self) -> Result<()> {
        Ok(())
    }

    async fn stored(&self) -> Result<Stored> {
        let Shared { defect, index, .. } = *lock(&self.shared);
        let snapshot = if defect == Defect::NoTail { index } else { index.saturating_sub(20) };
        let wal_first = if defect == Defect::NeverTrims { 1 } else { snapshot + 1 };
        Ok(Stored { snapshot, wal_first, ..Stored::default() })
    }

    fn check(&self) -> Result<()> {
        Ok(())
    }
}

#[derive(Clone)]
struct FakeNode {
    node: usize,
    shared: Fake,
    addresses: [Address; 2],
}

impl FakeNode {
    /// The shared state if this node leads, or else its error response.
    fn leading(&self, path: &str) -> Result<MutexGuard<'_, Shared>, Box<Response>> {
        let shared = lock(&self.shared);
        let leader = shared.leader;
        if !shared.alive[self.node] || !shared.alive[leader] {
            return Err(Box::new(StatusCode::SERVICE_UNAVAILABLE.into_response()));
        }
        if leader != self.node {
            let location = format!("http://{}{path}", self.addresses[leader].http);
            let redirect = (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]);
            return Err(Box::new(redirect.into_response()));
        }
        Ok(shared)
    }
}

async fn write(State(node): State<FakeNode>, Path(key): Path<String>, body: String) -> Response {
    let mut shared = match node.leading(&format!("/kv/{key}")) {
        Ok(shared) => shared,
        Err(response) => return *response,
    };
    shared.index += 1;
    let index = shared.index;
    if index % 50 == 0 {
        shared.past = shared.keys.clone();
    }
    let register = key.starts_with("r/");
    let drops = shared.defect == Defect::AcknowledgesForNothing && shared.wiped && key.starts_with("r/0000/");
    if !drops {
        shared.keys.insert(key, body);
    }
    // Occasionally, the response is lost although the write took effect.
    if register && index % 97 == 0 {
        return StatusCode::GATEWAY_TIMEOUT.into_response();
    }
    Json(json!({ "index": index })).into_response()
}

async fn remove(State(node): State<FakeNode>, Path(key): Path<String>) -> Response {
    let mut shared = match node.leading(&format!("/kv/{key}")) {
        Ok(shared) => shared,
        Err(response) => return *response,
    };
    shared.index += 1;
    shared.keys.remove(&key);
    Json(json!({ "index": shared.index })).into_response()
}

async fn read(State(node): State<FakeNode>, Path(key): Path<String>) -> Response {
    let mut shared = match node.leading(&format!("/kv/{key}")) {
        Ok(shared) => shared,
        Err(response) => return *response,
    };
    shared.reads += 1;
    let is_stale = shared.defect == Defect::ReadsThePast && shared.reads % 10 == 0;
    let keys = if is_stale { &shared.past } else { &shared.keys };
    keys.get(&key).cloned().map_or(StatusCode::NOT_FOUND.into_response(), IntoResponse::into_response)
}

async fn list(State(node): State<FakeNode>, Query(query): Query<BTreeMap<String, String>>) -> Response {
    let stale = query["stale"] == "true";
    let answer = if stale { Ok(lock(&node.shared)) } else { node.leading("/kv") };
    let shared = match answer {
        Ok(shared) => shared,
        Err(response) => return *response,
    };
    let limit: usize = query["limit"].parse().expect("a number");
    let hides = stale && shared.defect == Defect::FollowerLacksKey && shared.leader != node.node;
    let mut found: Vec<_> = shared
        .keys
        .iter()
        .filter(|(key, _)| key.starts_with(&query["prefix"]) && key.as_str() > query["after"].as_str())
        .skip(usize::from(hides))
        .map(|(key, value)| json!({ "key": key, "value": value }))
        .take(limit + 1)
        .collect();
    let more = found.len() > limit;
    found.truncate(limit);
    Json(json!({ "entries": found, "more": more })).into_response()
}

async fn status(State(node): State<FakeNode>) -> Response {
    let shared = lock(&node.shared);
    if !shared.alive[node.node] {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let role = if shared.leader == node.node { "leader" } else { "follower" };
    let wal = if shared.defect == Defect::RecoversNothing { 0 } else { shared.term };
    let recovered = json!({ "wal": wal, "snapshot": 0, "store": 0 });
    Json(json!({ "role": role, "term": shared.term, "applied": shared.index, "recovered": recovered })).into_response()
}

/// Runs one short cycle of `steps` against a fake cluster with this defect.
async fn run(defect: Defect, steps: &str) -> Summary {
    run_with_store(defect, steps, None).await
}

/// The fake world ignores `store`.
async fn run_with_store(defect: Defect, steps: &str, store: Option<&str>) -> Summary {
    let arguments = [
        "rebirth",
        "--cycles",
        "1",
        "--steps",
        steps,
        "--patience",
        "3s",
        "--session-timeout",
        "300ms",
        "--clients",
        "3",
    ];
    let options = Options::try_parse_from(arguments).expect("known options");
    let world = FakeWorld::start(defect).await;
    let clock = Clock::start();
    let ledger = Arc::new(Ledger::new(clock, options.clients, SLOTS));
    let settings = LoadSettings {
        nodes: world.addresses.map(|address| address.http).to_vec(),
        clients: options.clients,
        pause: Duration::from_millis(1),
        attempt_timeout: Duration::from_secs(2),
        seed: 3,
    };
    let mut journal = Journal::new(clock, crate::journal::Verbosity::Silent);
    journal.store = store.map(str::to_owned);
    let run = Run::new(world, Arc::clone(&ledger), journal, settings, &options, 3);
    let (journal, cycles) = run.all().await.expect("the fake world serves at first");
    Summary::new(&journal, &ledger, cycles, 3)
}

#[tokio::test]
async fn an_honest_world_passes_every_step() {
    let summary = run(Defect::None, "a,b,c,d,e,f,g,h,i,j").await;
    assert!(summary.succeeded(), "{:?} {:?}", summary.violations, summary.failures);
    assert_eq!(summary.cycles, 1);
    assert!(
        summary.totals.acked > 100 && summary.totals.unknown > 0 && summary.totals.reads > 0,
        "{:?}",
        summary.totals
    );
    let letters: String = summary.rows.iter().filter_map(|row| row.kind.chars().next()).collect();
    assert_eq!(letters, "abccdefgghijj");
    assert_eq!(summary.rebirths.len(), 1);
}

#[tokio::test]
async fn register_writes_lost_with_both_disks_are_found() {
    let summary = run(Defect::AcknowledgesForNothing, "f").await;
    assert!(summary.totals.lost > 0, "{}", summary.last_line());
    assert!(!summary.succeeded());
}

#[tokio::test]
async fn a_unique_key_lost_with_the_leader_is_found() {
    let summary = run(Defect::LosesUniqueOnDeath, "a").await;
    assert_eq!(summary.totals.lost, 1, "{:?}", summary.violations);
    assert!(!summary.succeeded());
}

#[tokio::test]
async fn a_read_of_the_past_is_found() {
    let summary = run(Defect::ReadsThePast, "b").await;
    assert!(summary.totals.stale > 0, "{}", summary.last_line());
    assert!(!summary.succeeded());
}

#[tokio::test]
async fn a_follower_that_lacks_a_key_is_found() {
    let summary = run(Defect::FollowerLacksKey, "b").await;
    assert!(summary.totals.lost > 0, "{:?}", summary.violations);
    assert!(summary.violations.iter().all(|found| found.what.contains("local state")), "{:?}", summary.violations);
}

#[tokio::test]
async fn a_world_that_stays_down_fails_the_step() {
    let summary = run(Defect::StaysDown, "a").await;
    assert!(!summary.succeeded());
    assert!(summary.failures[0].contains("no recovery within 3s"), "{:?}", summary.failures);
    assert_eq!(summary.cycles, 0);
}

#[tokio::test]
async fn run_fails_without_a_rebirth_from_both_snapshot_and_tail() {
    for (defect, cause) in [(Defect::NeverTrims, "the WAL was not trimmed"), (Defect::NoTail, "the WAL had no tail")] {
        let summary = run(defect, "f").await;
        assert!(!summary.succeeded() && summary.rebirths.is_empty(), "{summary:?}");
        assert!(summary.failures[0].contains(cause), "{:?}", summary.failures);
    }
}

#[tokio::test]
async fn step_c_fails_if_nothing_was_recovered_from_zookeeper() {
    let summary = run(Defect::RecoversNothing, "c").await;
    assert!(summary.failures[0].contains("A has recovered none of B's writes"), "{:?}", summary.failures);
}

#[tokio::test]
async fn run_without_step_f_needs_no_rebirth() {
    let summary = run(Defect::NeverTrims, "d").await;
    assert!(summary.succeeded(), "{summary:?}");
}

#[tokio::test]
async fn run_with_a_store_fails_if_the_snapshot_is_in_zookeeper() {
    let summary = run_with_store(Defect::None, "f", Some("file:///unused")).await;
    assert!(!summary.succeeded() && summary.rebirths.is_empty(), "{summary:?}");
    assert!(summary.failures[0].contains("no rebirth from the object store"), "{:?}", summary.failures);
}
