//! `bequest doctor`, with real faults in ZooKeeper.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bequest::monitor::Severity;
use bequest_harness::{Ensemble, Installation, ProcessBuilder, ZooKeeperServer};
use bequest_recovery::record::{self, Manifest};
use serde_json::Value;
use tokio::io::{AsyncReadExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use super::{SMALL_LIMITS, write_until_two_snapshots};
use crate::support::http::{get_until, send};
use crate::support::noise::noise;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, json_of};
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// In the chroot of [`ZooKeeper::own`]. The doctor judges a whole server, so these tests share none.
const GROUP: &str = "/test/groups/kv";

pub(crate) struct Findings(Vec<Value>);

impl Findings {
    /// Runs the doctor, and checks its exit code and that every finding has a remedy.
    pub(crate) async fn of(zk: &str, code: i32) -> Self {
        Self::with(command(zk, "doctor"), code).await
    }

    pub(crate) async fn with(doctor: ProcessBuilder, code: i32) -> Self {
        let output = check(doctor.arg("--json"), code, "findings").await;
        let report: Value = serde_json::from_str(&output).expect(&output);
        let findings = report["findings"].as_array().expect("findings").clone();
        assert!(findings.iter().all(|found| (found["severity"] == "ok") == found["remedy"].is_null()), "{output}");
        Self(findings)
    }

    /// Asserts that there is such a finding, and that one of its fields contains each part.
    #[track_caller]
    pub(crate) fn has(&self, severity: &str, check: &str, parts: &[&str]) -> &Self {
        let mut matching = self.0.iter().filter(|found| found["severity"] == severity && found["check"] == check);
        let has_parts = |found: &Value| parts.iter().all(|part| found.to_string().contains(part));
        assert!(
            matching.any(has_parts),
            "no {severity} from {check} with {parts:?}: {:#}",
            Value::from(self.0.clone())
        );
        self
    }
}

async fn connect(server: &ZooKeeperServer) -> Client {
    Client::connect(&server.address().to_string()).await.expect("a session")
}

/// Every znode from `root` down, with its data and the transactions that last changed it and its children.
async fn tree(client: &Client, root: &str) -> BTreeMap<String, (Vec<u8>, i64, i64)> {
    let (mut found, mut open) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        let (data, stat) = client.get_data(&path).await.expect("a znode");
        open.extend(client.list_children(&path).await.expect("a znode").iter().map(|child| format!("{path}/{child}")));
        found.insert(path, (data, stat.mzxid, stat.pzxid));
    }
    found
}

async fn create(client: &Client, path: &str, data: &[u8]) {
    client.create(path, data, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.expect("a new znode");
}

/// Returns a group with two snapshots and several segments after them. Its node has been shut down.
async fn stopped_group() -> ProcessCluster {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &SMALL_LIMITS).await;
    let zk = single.zk.clone();
    // The library's future can be spawned, and its reads race with trims.
    let under_load = tokio::spawn(async move { bequest::monitor::doctor(&zk, None).await });
    write_until_two_snapshots(single.http()).await;
    let diagnosis = under_load.await.expect("no panic").expect("a valid address");
    assert_eq!(diagnosis.count(Severity::Error), 0, "{diagnosis:#?}");
    loop {
        get_until(single.http(), "/leader", |response| response.status == 200).await;
        let mut indexes = Vec::new();
        while indexes.len() < 5 {
            indexes.extend(send(single.http(), "PUT", "/kv/tail", &[], b"value").await.json()["index"].as_u64());
        }
        let node = &mut single.nodes[0];
        node.shut_down().await.expect("a graceful shutdown");
        // A late snapshot may have covered these writes.
        let snapshot = json_of(&node.zk, "status").await["groups"][0]["snapshots"][0]["index"].take();
        if snapshot.as_str().and_then(|index| index.parse::<u64>().ok()).expect("a snapshot") < indexes[0] {
            return single;
        }
        node.start();
    }
}

fn segments(znodes: &BTreeMap<String, (Vec<u8>, i64, i64)>) -> Vec<&String> {
    znodes.keys().filter(|path| path.strip_prefix(GROUP).is_some_and(|path| path.matches('/').count() == 4)).collect()
}

/// What a proxy does with the rest of a connection's requests.
enum Rest {
    Forward,
    Discard,
    Close,
}

/// Runs the doctor through a proxy that calls `stall` once a connection has carried 512 KiB of requests.
async fn through_proxy<F: Future<Output = Rest> + Send + 'static>(stall: fn() -> F, code: i32) -> Findings {
    const STALL_AT: u64 = 512 << 10;
    let zookeeper = ZooKeeper::own().await;
    let (target, proxy) = (zookeeper.address(), TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
    let zk = format!("zk://{}/test", proxy.local_addr().expect("an address"));
    let forward = move |client: TcpStream| async move {
        let (mut requests, mut to_client) = client.into_split();
        let (mut replies, mut to_server) = TcpStream::connect(target).await?.into_split();
        tokio::spawn(async move { copy(&mut replies, &mut to_client).await });
        let sent = copy(&mut (&mut requests).take(STALL_AT), &mut to_server).await?;
        match if sent == STALL_AT { stall().await } else { Rest::Close } {
            Rest::Forward => copy(&mut requests, &mut to_server).await,
            Rest::Discard => copy(&mut requests, &mut sink()).await,
            Rest::Close => Ok(0),
        }
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(forward(client));
        }
    });
    check(command(&zk, "init --voters 1,2"), 0, "is created").await;
    Findings::of(&zk, code).await
}

/// Takes longer than the client library waits for a reply.
async fn slowly(rest: Rest) -> Rest {
    tokio::time::sleep(Duration::from_secs(3)).await;
    rest
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_is_checked_despite_a_timeout() {
    static STALLED: AtomicBool = AtomicBool::new(false);
    let once = || async { if STALLED.swap(true, Ordering::Relaxed) { Rest::Forward } else { Rest::Discard } };
    through_proxy(once, 0).await.has("ok", "request_size", &["1048575"]);
    assert!(STALLED.load(Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_is_checked_if_every_large_request_is_slow() {
    through_proxy(|| slowly(Rest::Forward), 0).await.has("ok", "request_size", &["1048575"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_size_limit_is_found_if_every_rejection_is_slow() {
    through_proxy(|| slowly(Rest::Close), 1).await.has("error", "request_size", &["262144", "jute.maxbuffer"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_session_is_not_taken_for_a_request_size_limit() {
    through_proxy(|| async { Rest::Discard }, 0).await.has("unchecked", "request_size", &["1048575", "within 10s"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_snapshots_replace_a_corrupt_fallback() {
    let mut single = stopped_group().await;
    let (zk, client) = (&single.zk.clone(), connect(single.zookeeper.server()).await);
    let read = async |path: String| client.get_data(&format!("/test{path}")).await.expect("a znode").0.into();
    let paths = bequest_recovery::path::GroupPaths::new("kv");
    let pointer = async || record::open::<record::Pointer>(&read(paths.pointer()).await, None).expect("a pointer");
    let record::Pointer { newest, previous, .. } = pointer().await;
    let previous = previous.expect("two snapshots");
    let manifest: Manifest =
        record::open(&read(paths.manifest(previous.index, previous.term)).await, None).expect("a manifest");
    let chunk = paths.chunk(&manifest.chunks[0].hash);
    client.set_data(&format!("/test{chunk}"), b"corrupt", None).await.expect("a write");
    Findings::of(zk, 0).await.has("warning", "fallback", &[&chunk, "next snapshot"]);

    single.start_at_once().await;
    eventually("a new snapshot", async || {
        if pointer().await.newest != newest {
            return Ok(());
        }
        for node in &single.nodes {
            send(node.http, "PUT", "/kv/tail", &[], &[7; 4096]).await;
        }
        Err(format!("{newest:?}"))
    })
    .await;
    single.kill_at_once().await;
    Findings::of(zk, 0).await.has("ok", "fallback", &["the previous snapshot at index"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_and_missing_data_is_named_and_nothing_is_changed() {
    let single = stopped_group().await;
    let (zk, client) = (&single.zk, connect(single.zookeeper.server()).await);
    let before = tree(&client, "/test").await;
    (Findings::of(zk, 0).await)
        .has("ok", "rebirth", &["and the snapshot at index"])
        .has("ok", "fallback", &["the previous snapshot at index"])
        .has("ok", "request_size", &["1048575"])
        .has("ok", "write_access", &[])
        .has("warning", "members", &["none of the nodes"])
        .has("warning", "ensemble", &["survives no failure"])
        .has("warning", "acl", &["bequest secure"])
        .has("unchecked", "heap", &["add envi"])
        .has("unchecked", "settings", &["forceSync"]);
    check(command(zk, "doctor --strict"), 3, "summary: error=0").await;
    assert!(tree(&client, "/test").await == before, "the doctor has changed a znode");

    let manifests = before.iter().filter(|(path, _)| path.contains("/snapshots/"));
    let manifests =
        manifests.map(|(_, (data, ..))| record::open::<Manifest>(&data.clone().into(), None).expect("a manifest"));
    let pointer: record::Pointer =
        record::open(&before[&format!("{GROUP}/snapshot")].0.clone().into(), None).expect("a pointer");
    // The first chunk holds the index, so no two snapshots share it.
    let first_chunks: BTreeMap<_, _> =
        manifests.map(|manifest| (manifest.index, manifest.chunks[0].hash.clone())).collect();
    let paths = bequest_recovery::path::GroupPaths::new("kv");
    let [newest, previous] =
        [pointer.newest, pointer.previous].map(|name| paths.chunk(&first_chunks[&name.expect("two").index]));
    let segment = segments(&before).into_iter().nth_back(2).expect("segments");

    // The fallback also needs the WAL between the two snapshots.
    let between = segments(&before).into_iter().rev().find(|path| {
        path.rsplit('/').next().and_then(|first| first.parse().ok()) <= pointer.previous.map(|name| name.index + 1)
    });
    for path in [&format!("/test{previous}"), between.expect("a segment")] {
        client.set_data(path, b"", None).await.expect("a write");
        Findings::of(zk, 0).await.has("warning", "fallback", &[&path["/test".len()..]]);
        client.set_data(path, &before[path].0, None).await.expect("a write");
    }
    client.set_data(segment, b"corrupt", None).await.expect("a write");
    Findings::of(zk, 1).await.has("error", "rebirth", &["would fail", &segment["/test".len()..], "--data-dir"]);
    client.delete(segment, None).await.expect("a deletion");
    Findings::of(zk, 1).await.has("error", "rebirth", &["would fail", "/wal/"]);
    create(&client, segment, &before[segment].0).await;
    client.set_data(&format!("/test{newest}"), b"corrupt", None).await.expect("a write");
    Findings::of(zk, 1).await.has("error", "rebirth", &["depends on the previous one", &newest]);
    client.delete(&format!("/test{previous}"), None).await.expect("a deletion");
    check(command(zk, "doctor"), 1, "a rebirth would fail").await;

    let read_only = [Acl::new(Permission::READ, AuthId::anyone())];
    client.set_acl(&format!("{GROUP}/wal"), &read_only, None).await.expect("a new ACL");
    let anchor = before.keys().find(|path| path.contains("/id/")).expect("an anchor");
    client.delete(anchor, None).await.expect("a deletion");
    create(&client, "/zookeeper/quota/test", b"").await;
    create(
        &client,
        "/zookeeper/quota/test/zookeeper_limits",
        b"count=-1,bytes=-1=;byteHardLimit=9999999;countHardLimit=-1",
    )
    .await;
    (Findings::of(&zk.replace("zk://", "zk://user:secret@"), 1).await)
        .has("error", "acl", &["despite the credentials"])
        .has("error", "write_access", &["/groups/kv/wal", "NoAuth"])
        .has("error", "rebirth", &["nodes cannot join"])
        .has("warning", "quota", &["/test has a hard quota of 9999999 bytes", "setquota -B"]);
    Findings::of(&format!("{zk}-typo"), 1).await.has("error", "cluster", &["no such cluster"]);
    check(command(zk, "doctor --group other"), 1, "no such group").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lacks_the_end_of_the_wal_is_found() {
    let single = stopped_group().await;
    let copy = ZooKeeperServer::builder().dir(single.zookeeper.server().dir().join("copy")).prepare();
    let mut copy = copy.expect("a directory");
    for (from, to) in single.zookeeper.server().data_dirs().into_iter().zip(copy.data_dirs()) {
        check(bequest_harness::Process::builder("cp").arg("-rT").args([from, to]), 0, "").await;
    }
    copy.restart().await.expect("the copy starts");
    let client = connect(&copy).await;
    client.delete(segments(&tree(&client, GROUP).await).last().expect("segments"), None).await.expect("a deletion");
    let [short, whole] = [&copy, single.zookeeper.server()].map(|server| server.address().to_string());
    (Findings::of(&format!("zk://{short},{whole}/test"), 1).await)
        .has("error", "rebirth", &[&short, "the last segments are missing", "another server has the data"])
        .has("ok", "rebirth", &[&whole])
        .has("error", "ensemble", &["independent servers"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_server_of_an_ensemble_is_examined_on_its_own() {
    let server = ZooKeeperServer::builder().setting("4lw.commands.whitelist", "srvr,mntr,conf,envi");
    let first = Installation::every().expect("ZooKeeper").remove(0);
    let mut ensemble = Ensemble::builder(3).server(server).installations([first]).start().await.expect("an ensemble");
    let zk = &format!("zk://user:secret@{}/three", ensemble.addresses());
    let names: Vec<_> = ensemble.servers().iter().map(|server| server.address().to_string()).collect();
    check(command(zk, "init --voters 1,2"), 0, "is created").await;
    let mut versions = Vec::new();
    for server in ensemble.servers() {
        versions.push(server.info().await.expect("a version").version);
    }
    let findings = Findings::of(zk, 0).await;
    findings.has("ok", "ensemble", &["3 voting"]).has("ok", "acl", &[]);
    findings.has(if versions[0] == versions[1] { "ok" } else { "warning" }, "mixed_versions", &[]);
    for (name, version) in names.iter().zip(&versions) {
        if ["3.8.0", "3.9.5", "3.9.6"].contains(&version.as_str()) {
            findings.has("warning", "version", &[name, "CVE-2026-100300", "upgrade ZooKeeper to 3.9.7"]);
        }
        findings.has("ok", "rebirth", &[name]).has("warning", "heap", &[name, "-Xmx5602m"]).has(
            "ok",
            "settings",
            &[name],
        );
        assert!(findings.0.iter().any(|found| found["check"] == "latency" && found["server"] == **name));
    }
    Findings::of(&format!("zk://{}/three", names[0]), 1).await.has("error", "cluster", &["NoAuth"]).has(
        "unchecked",
        "ensemble",
        &["1 of 3"],
    );

    let leader = ensemble.leader().await.expect("a leader");
    Findings::of(zk, 0).await.has("ok", "zookeeper_leader", &[&names[leader]]);
    let (small, down) = ((leader + 1) % 3, (leader + 2) % 3);
    let server = &mut ensemble.servers_mut()[small];
    server.kill().await.expect("a signal");
    server.add_jvm_opts(["-Djute.maxbuffer=300000"]);
    server.restart().await.expect("the server starts");
    ensemble.servers_mut()[down].kill().await.expect("a signal");
    (Findings::of(zk, 1).await)
        .has("error", "request_size", &[&names[small], "262144", "jute.maxbuffer"])
        .has("ok", "request_size", &[&names[leader]])
        .has("ok", "rebirth", &[&names[small]])
        .has("error", "server", &[&names[down]])
        .has("unchecked", "rebirth", &[&names[down]]);

    ensemble.kill_all().await.expect("signals");
    let output = check(command(zk, "doctor"), 1, "nothing else was checked").await;
    assert!(!output.contains("secret"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_timers_and_a_silent_server_are_named() {
    // Short ticks, with limits that were meant for long ones.
    let server = ZooKeeperServer::builder().tick_ms(250).setting("syncLimit", "40").setting("initLimit", "39");
    let server = server.setting("4lw.commands.whitelist", "srvr,conf");
    let mut ensemble = Ensemble::builder(3).server(server).start().await.expect("an ensemble");
    let zk = &format!("zk://{}/three", ensemble.addresses());
    check(command(zk, "init --voters 1,2"), 0, "is created").await;
    let leader = ensemble.leader().await.expect("a leader");
    let [leads, silent] = [leader, (leader + 1) % 3].map(|at| ensemble.servers()[at].address().to_string());
    ensemble.servers_mut()[(leader + 1) % 3].pause().await.expect("a signal");
    (Findings::of(zk, 1).await)
        .has("error", "server", &[&silent, "it is silent"])
        .has("ok", "zookeeper_leader", &[&leads])
        .has("ok", "rebirth", &[&leads])
        .has("warning", "timers", &[&leads, "tickTime=250 and syncLimit=40", "over 10000 ms", "deploy/zoo.cfg"])
        .has("warning", "timers", &[&leads, "initLimit=39", "over 9750 ms", "set initLimit=240"])
        .has("warning", "settings", &[&leads, "5000 ms (its default of 20 ticks)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_timers_and_repeated_elections_are_named() {
    let server = ZooKeeperServer::builder().tick_ms(100).setting("syncLimit", "19").setting("initLimit", "600");
    let server = server.setting("minSessionTimeout", 8000).setting("maxSessionTimeout", 90_000);
    let server = server.setting("4lw.commands.whitelist", "*");
    let ensemble = Ensemble::builder(3).server(server).start().await.expect("an ensemble");
    let zk = &format!("zk://{}/three", ensemble.addresses());
    check(command(zk, "init --voters 1,2"), 0, "is created").await;
    for _ in 0..3 {
        let leader = ensemble.wait_until_settled().await.expect("a leader");
        let [paused, other] = [leader, (leader + 1) % 3].map(|at| &ensemble.servers()[at]);
        let elections = async || {
            let counters = bequest_harness::four_letter_word(other.address(), "mntr").await.ok()?;
            counters.lines().find_map(|line| line.strip_prefix("zk_looking_count\t")?.parse::<u64>().ok())
        };
        let before = elections().await;
        paused.pause().await.expect("a signal");
        eventually("an election", async || require(elections().await, |count| *count > before)).await;
        paused.resume().expect("a signal");
    }
    ensemble.wait_until_settled().await.expect("a leader");
    (Findings::of(zk, 0).await)
        .has("warning", "elections", &["raise syncLimit"])
        .has("warning", "timers", &["stall for 1900 ms", "set syncLimit="])
        .has("warning", "settings", &["minSessionTimeout is 8000 ms", "leave a shared one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_others_counts_for_the_heap_and_for_elections() {
    let server = ZooKeeperServer::builder().tick_ms(2000).heap_mb(1024).setting("4lw.commands.whitelist", "*");
    let single = ProcessCluster::single_on(ZooKeeper::configured(server).await, &["--zk-heap", "1GiB"]).await;
    let (zk, client) = (&single.zk, connect(single.zookeeper.server()).await);
    for _ in 0..5 {
        assert_eq!(send(single.http(), "PUT", "/kv/x", &[], &noise(0, 500_000)).await.status, 200);
    }
    Findings::of(zk, 0).await.has("ok", "heap", &[]).has(
        "ok",
        "data",
        &["stores 2 MiB", "others 0 MiB", "a snapshot store"],
    );
    for name in 0..260 {
        create(&client, &format!("/other-{name}"), &vec![0; 512 << 10]).await;
    }
    (Findings::of(zk, 0).await).has("warning", "heap", &["about 195 MiB for what others store", "-Xmx1211m"]).has(
        "warning",
        "data",
        &["others 130 MiB", "own ensemble"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_reports_its_own_zookeeper_latency() {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &[]).await;
    single.nodes[1].start();
    single.leader().await;
    (Findings::of(&single.zk, 0).await)
        .has("ok", "node_latency", &["node 1 takes"])
        .has("ok", "node_latency", &["node 2 takes"])
        .has("ok", "node_latency", &["s per ZooKeeper transaction; it leads"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn local_sessions_and_an_unreadable_acl_are_named() {
    let server = ZooKeeperServer::builder().setting("localSessionsEnabled", true);
    let ensemble = Ensemble::builder(2).server(server).start().await.expect("an ensemble");
    let zk = &format!("zk://user:secret@{}/two", ensemble.addresses());
    check(command(zk, "init --voters 1,2"), 0, "is created").await;
    let client = connect(&ensemble.servers()[0]).await;
    client.auth("digest", b"user:secret").await.expect("valid credentials");
    let write_only = [Acl::new(Permission::WRITE, AuthId::anyone())];
    let mode = CreateMode::Persistent.with_acls(Acls::new(&write_only));
    client.create("/two/groups/kv/hidden", b"", &mode).await.expect("a write");
    let findings = Findings::of(zk, 1).await;
    findings.has("unchecked", "acl", &["/two/groups/kv/hidden"]);
    for server in ensemble.servers() {
        findings.has("error", "settings", &[&server.address().to_string(), "localSessionsEnabled=false"]);
    }
}
