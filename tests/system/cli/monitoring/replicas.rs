//! Stopped, diverged and outdated replicas, wherever an operator looks.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest::admin::{Admin, GroupBuilder};
use bequest::election::ElectionError;
use bequest::monitor::{DrillError, drill};
use bequest::{Bytes, Group, MachineError, Node, ReasonCode, Recovered, Restore, RowChange, Snapshot, StateMachine};
use bequest_storage::{KvCommand, KvMachine, KvOptions, Options, Store};
use futures::future::join_all;
use serde_json::json;

use super::metrics::{assert_valid, scrape_until, value};
use crate::support::http::{get_until, send};
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, json_of, run_until};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

const JSON: &str = "Content-Type: application/json";
const CAUSE: &str = "disk <b>full</b>\n\x1b[2J";
const SHOWN: &str = "disk <b>full</b>  [2J";

/// Has no state, and fails at its first command after it is broken.
#[derive(Clone, Default)]
struct Fragile {
    is_newer: bool,
    /// It no longer supports version 1, and begins with what it had committed.
    is_newest: bool,
    committed: Arc<Mutex<Recovered>>,
    is_broken: Arc<AtomicBool>,
    is_full: Arc<AtomicBool>,
}

impl StateMachine for Fragile {
    fn supported_versions(&self) -> RangeInclusive<u32> {
        1 + u32::from(self.is_newest)..=1 + u32::from(self.is_newer)
    }

    fn recover(&mut self) -> Result<Recovered, MachineError> {
        Ok(if self.is_newest { self.committed.lock().expect("no panic").clone() } else { Recovered::default() })
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        let mut committed = self.committed.lock().expect("no panic");
        committed.applied = applied;
        committed.rows.retain(|(key, _)| rows.iter().all(|(changed, _)| changed != key));
        committed.rows.extend(rows.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
        Ok(())
    }

    fn try_apply(&mut self, _: u64, _: &Bytes) -> Result<Bytes, MachineError> {
        match self.is_broken.load(Ordering::Relaxed) {
            true => Err(MachineError::new(CAUSE)),
            false => Ok(Bytes::new()),
        }
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(Bytes::new())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(MachineError::new("no room for a snapshot"));
        }
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(self.clone()))
    }
}

impl Snapshot for Fragile {
    fn write_to(self: Box<Self>, _: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        Ok(())
    }
}

impl Restore for Fragile {
    fn write(&mut self, _: Bytes) -> Result<(), MachineError> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: u64, _: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        Ok(())
    }
}

async fn open(id: u64, zk: &str, dir: &Path) -> Node {
    let builder = Node::builder(id).zookeeper(zk).listen("127.0.0.1:0").data_dir(dir.join(id.to_string()));
    builder.election_timeout(Duration::from_secs(5)).open().await.expect("the node opens")
}

async fn join(node: &Node, machine: &Fragile) -> Group {
    node.join("kv", machine.clone()).await.expect("the node joins")
}

/// Repeats a command until its output is as wanted.
async fn output_until(zk: &str, line: &str, wanted: impl Fn(&str) -> bool) {
    run_until(command(zk, line), |_, output| wanted(output)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_replicas_of_an_embedded_service_are_reported_until_they_join_again() {
    let (server, dir) = (ZooKeeper::own().await, tempfile::tempdir().expect("a directory"));
    let zk = &format!("zk://ann:secret@{}/embedded", server.address());
    let admin = Admin::connect(zk).await.expect("a valid address");
    admin.create(GroupBuilder::new("kv", &[1, 2])).await.expect("a new group");
    let (one, two) = (open(1, zk, dir.path()).await, open(2, zk, dir.path()).await);
    let machines = [Fragile::default(), Fragile::default()];
    let leader = join(&one, &machines[0]).await;
    let (client, election) = (leader.client().with_timeout(TIMEOUT), leader.client().election());
    election.leadership().await.expect("the only replica leads");
    join(&two, &machines[1]).await;
    output_until(zk, "status", |output| !output.contains("stopped")).await;

    machines[1].is_broken.store(true, Ordering::Relaxed);
    client.propose("x").await.expect("the leader works");
    let stopped = client.wait_for_status(|status| status.reason_code == ReasonCode::PeerStopped);
    tokio::time::timeout(TIMEOUT, stopped).await.expect("the leader learns of the stop");
    let standby = election.members().await.expect("members").remove(1);
    assert!(!standby.is_alive && standby.stopped.is_some_and(|cause| cause.contains("disk <b>full")));
    assert!(matches!(election.transfer_to(2).await, Err(ElectionError::TargetStopped { node: 2, .. })));
    let refused = drill(&leader, None).await;
    assert!(matches!(refused, Err(DrillError::NoHealthyFollower { found }) if found.contains("node 2 has stopped")));
    output_until(zk, "member list", |output| output.contains(SHOWN)).await;
    check(command(zk, "status"), 0, "problem  no node could take over: nodes [2] have stopped").await;
    let output = check(command(zk, "doctor"), 0, "no node could take over: node 2 has stopped").await;
    assert!(output.contains(SHOWN) && !output.contains("nodes are running"), "{output}");

    // The node creates this znode again without data, as in a new session.
    let session = zookeeper_client::Client::connect(&server.address().to_string()).await.expect("a session");
    session.auth("digest", b"ann:secret").await.expect("credentials");
    session.delete(&format!("/embedded{}", bequest_recovery::path::live(2)), None).await.expect("a live znode");
    // Until a node has reported its stop, the same cause is shown as a problem, from the group's notes.
    let stopped =
        |output: &str| output.lines().filter(|line| line.contains("stopped=") && line.contains(SHOWN)).count();
    output_until(zk, "status", |output| stopped(output) == 1).await;

    machines[0].is_broken.store(true, Ordering::Relaxed);
    client.propose("x").await.expect_err("the leader fails");
    output_until(zk, "status", |output| stopped(output) == 2).await;
    check(command(zk, "status"), 1, "(no leader)").await;
    let output = check(command(zk, "doctor"), 1, "no replica is running").await;
    assert_eq!(output.matches(SHOWN).count(), 2, "{output}");
    check(command(zk, "leader"), 3, "no leader").await;

    let newer = Fragile { is_newer: true, ..Fragile::default() };
    join(&one, &newer).await;
    join(&two, &Fragile::default()).await;
    let is_held_back = |output: &str| output.contains("nodes [2] hold the group at version 1");
    output_until(zk, "status", |output| is_held_back(output) && !output.contains("stopped")).await;
    assert!(is_held_back(&check(command(zk, "doctor"), 0, "group_version").await));

    two.leave("kv").await.expect("the node has joined");
    output_until(zk, "member list", |output| output.contains("left")).await;
    join(&two, &newer).await;
    output_until(zk, "status", |output| output.contains(" version=2") && !output.contains("problem")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_that_has_not_joined_the_group_is_no_standby() {
    let (server, dir) = (ZooKeeper::shared().await, tempfile::tempdir().expect("a directory"));
    let zk = &server.url();
    let admin = Admin::connect(zk).await.expect("a valid address");
    for name in ["kv", "other"] {
        admin.create(GroupBuilder::new(name, &[1, 2])).await.expect("a new group");
    }
    let nodes = [open(1, zk, dir.path()).await, open(2, zk, dir.path()).await];
    join(&nodes[0], &Fragile::default()).await;
    let is_shown = |output: &str, cause| output.contains(cause) && output.contains("take over: nodes [2]");
    output_until(zk, "status --group kv", |output| is_shown(output, "has not joined any group")).await;
    for node in &nodes {
        node.join("other", Fragile::default()).await.expect("the node joins");
    }
    output_until(zk, "status --group kv", |output| is_shown(output, "may not have joined the group")).await;
    join(&nodes[1], &Fragile::default()).await;
    output_until(zk, "status", |output| output.contains("member") && !output.contains("stopped")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_s_routes_show_who_holds_the_version_back_and_why_no_node_could_take_over() {
    let (single, dir) = (ProcessCluster::single(&[]).await, tempfile::tempdir().expect("a directory"));
    let (http, zk) = (single.http(), &single.zk);
    let (two, machine) = (open(2, zk, dir.path()).await, Fragile { is_newer: true, ..Fragile::default() });
    // The key-value store cannot be made to fail or to have a second version, so its peer is of the other kind.
    check(command(zk, "group kind application --force"), 0, "kind application").await;
    join(&two, &machine).await;
    let scrape = scrape_until(http, r#"member_version_max{group="kv",member="2"}"#, |highest| highest == 2.0).await;
    assert_eq!(value(&scrape, r#"group_version{group="kv"}"#), Some(1.0), "{scrape}");
    let status = get_until(http, "/status", |response| response.json()["standbys"] == 1).await.json();
    assert_eq!((&status["version"], &status["version_held_back"]["by"]), (&json!(1), &json!([1])), "{status}");
    get_until(http, "/ui", |page| page.text().contains("Nodes [1] hold the group at version 1.<br><small>Remedy"))
        .await;

    machine.is_broken.store(true, Ordering::Relaxed);
    assert_eq!(send(http, "PUT", "/kv/x", &[], b"v").await.status, 200);
    let scrape = scrape_until(http, r#"peer_stopped{group="kv",peer="2"}"#, |stopped| stopped == 1.0).await;
    assert_eq!(value(&scrape, r#"standbys{group="kv"}"#), Some(0.0), "{scrape}");
    assert_valid(&scrape).await;
    let status = get_until(http, "/status", |response| response.json()["reason_code"] == "peer_stopped").await.json();
    assert!(status["reason"].as_str().is_some_and(|reason| reason.contains("no node could take over")), "{status}");
    assert!(status["members"][1]["stopped"].as_str().is_some_and(|cause| cause.contains("disk <b>full")), "{status}");
    let page = send(http, "GET", "/ui", &[], b"").await.text();
    assert!(page.contains("No node could take over. Node 2 has stopped") && page.contains("disk &lt;b&gt;full"));
    assert!(!page.contains("<b>full") && !page.contains('\x1b'), "{page}");
    output_until(zk, "member list", |output| output.contains(SHOWN)).await;
    check(command(zk, "drill"), 1, "node 2: it has stopped").await;
    check(command(zk, "rebuild 2"), 1, "NodeBuilder::http").await;
    check(command(zk, "rebuild 1"), 1, "409 Conflict").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_knows_which_versions_are_stored_and_why_an_exited_node_failed() {
    let server = ZooKeeper::own().await;
    let examine = async |place: &str| {
        let (dir, zk) = (tempfile::tempdir().expect("a directory"), &format!("zk://{}/{place}", server.address()));
        let store = (place == "store").then(|| format!("--snapshot-store=file://{}", dir.path().display()));
        check(command(zk, "init --voters 1 --wal-bytes 64KiB").args(store), 0, "is created").await;
        check(command(zk, "group version --hold 0"), 2, "1 to 65535").await;
        check(command(zk, "group version --hold 1"), 0, "does not rise above version 1").await;
        let (node, machine) = (open(1, zk, dir.path()).await, Fragile { is_newer: true, ..Fragile::default() });
        let client = join(&node, &machine).await.client().with_timeout(TIMEOUT);
        for _ in 0..if place == "log" { 1 } else { 25 } {
            client.propose(vec![0; 4000]).await.expect("a write");
        }
        check(command(zk, "status"), 0, "version=1 version_hold=1").await;

        machine.is_full.store(true, Ordering::Relaxed);
        check(command(zk, "group version --release"), 0, "rises once").await;
        output_until(zk, "group version", |output| output.contains("is at version 2")).await;
        node.leave("kv").await.expect("the node has joined");
        let client = join(&node, &Fragile { is_newest: true, ..machine.clone() }).await.client();
        let is_found = |output: &str| output.contains("would fail: the stored state begins at version 1");
        output_until(zk, "doctor", |output| is_found(output) && output.contains("no room for a snapshot")).await;
        machine.is_full.store(false, Ordering::Relaxed);
        output_until(zk, "doctor", |output| output.contains("supports the stored") && output.contains("error=0")).await;

        machine.is_broken.store(true, Ordering::Relaxed);
        client.propose("x").await.expect_err("the replica fails");
        client.ended().await.expect("a cause");
        node.shutdown().await.expect("the node itself works");
        output_until(zk, "status", |output| output.contains("node 1 has failed")).await;
        check(command(zk, "doctor"), 1, SHOWN).await;

        let session = zookeeper_client::Client::connect(&server.address().to_string()).await.expect("a session");
        let notes = &format!("/{place}/groups/kv/pins/notes");
        session.set_data(notes, b"corrupt", None).await.expect("the notes exist");
        check(command(zk, "doctor"), 1, "delete that znode").await;
        session.delete(notes, None).await.expect("the notes exist");
        check(command(zk, "doctor"), 0, "error=0").await;
    };
    join_all(["log", "chunks", "store"].map(|place| Box::pin(examine(place)))).await;
}

/// Changes a value in a stopped node's state, without an entry in the log.
fn tamper(data_dir: &Path, uuid: [u8; 16]) {
    let (store, _) = Store::open(data_dir, Options::default()).expect("the node has released its directory");
    let mut state = KvMachine::open(&store, uuid, KvOptions { state_bytes_max: u64::MAX }).expect("a state");
    let applied = state.applied();
    state.apply(applied, &KvCommand::put("x", "wrong").into());
    state.commit(applied, &[]).expect("a writable state");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_divergence_is_shown_with_its_index_until_the_wrong_replica_is_rebuilt() {
    let mut pair = ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await;
    pair.add_options(&["--election-timeout", "5s"]);
    pair.start_at_once().await;
    let (zk, (leader, follower)) = (&pair.zk.clone(), pair.settled().await);
    let (right, wrong, id) = (pair.nodes[leader].http, pair.nodes[follower].http, pair.nodes[follower].id);
    let index = pair.ask(leader, "PUT", "/kv/x", b"right").await.json()["index"].as_u64().expect("an index");
    pair.nodes[follower].wait_for_applied(index).await;
    pair.nodes[follower].shut_down().await.expect("a graceful shutdown");
    let admin = Admin::connect(zk).await.expect("a valid address");
    tamper(&pair.nodes[follower].data_dir, admin.group("kv").await.expect("the group").uuid.0);
    pair.nodes[follower].start();
    pair.settled().await;

    let written = pair.ask(leader, "PUT", "/kv/x?expect=right", b"next").await;
    let index = written.json()["index"].as_u64().expect("an index");
    let status = get_until(right, "/status", |response| response.json()["reason_code"] == "diverged").await.json();
    let found = &status["divergence"];
    assert_eq!((&found["index"], &found["peer"]), (&json!(index.to_string()), &json!(id)), "{status}");
    assert!(found["remedy"].as_str().is_some_and(|remedy| remedy.contains("bequest rebuild")), "{status}");
    assert_eq!(found["serves"], true, "{status}");
    get_until(wrong, "/status", |response| response.json()["divergence"]["serves"] == false).await;
    for (method, path) in [("GET", "/kv/x"), ("PUT", "/kv/y"), ("GET", "/readyz"), ("GET", "/health")] {
        let refusal = send(wrong, method, path, &[], b"").await;
        assert!(refusal.status == 503 && refusal.text().contains("diverged"), "{path}: {}", refusal.text());
    }
    assert_eq!(send(right, "GET", "/readyz", &[], b"").await.status, 200);
    let scrape = scrape_until(right, r#"diverged{group="kv"}"#, |diverged| diverged == 1.0).await;
    assert_eq!(value(&scrape, r#"divergence_index{group="kv"}"#), Some(index as f64), "{scrape}");
    let page = send(right, "GET", "/ui", &[], b"").await.text();
    assert!(page.contains(&format!("first at index {index}.")) && page.contains("bequest rebuild"), "{page}");
    output_until(zk, "status", |output| output.contains(&format!("diverged: first index={index};"))).await;
    assert!(check(command(zk, "doctor"), 1, &format!("first index={index}\n")).await.contains("bequest rebuild"));
    check(command(zk, "can-stop 127.0.0.1 --only node"), 1, &format!("have diverged: first index={index};")).await;

    let body = &format!(r#"{{"group":"kv","node":{id}}}"#)[..];
    for (node, headers, body, status, reason) in [
        (wrong, &[JSON, "Origin: http://example.invalid"][..], body, 403, "another origin"),
        (wrong, &[JSON, "Sec-Fetch-Site: same-origin"], body, 403, "browsers"),
        (wrong, &[JSON], r#"{"group":"kv"}"#, 400, "expected"),
        (wrong, &[JSON], &body.replace("kv", "other"), 400, "another group"),
        (right, &[JSON], body, 400, "another node"),
    ] {
        let response = send(node, "POST", "/rebuild", headers, body.as_bytes()).await;
        assert!(response.status == status && response.text().contains(reason), "{body}: {}", response.text());
    }
    check(command(zk, "group accept 9"), 1, "not a member: node=9 members=[1, 2]").await;
    check(command(zk, "rebuild 9"), 1, "not a member: node=9 members=[1, 2]").await;
    assert_eq!(pair.ask(follower, "GET", "/kv/x?stale=true", b"").await.text(), "wrong");

    check(command(zk, &format!("rebuild {id}")), 0, &format!("rebuilt node {id} from the snapshot")).await;
    assert_eq!(pair.ask(follower, "GET", "/kv/x?stale=true", b"").await.text(), "next");
    assert_eq!(pair.ask(follower, "PUT", "/kv/x?expect=next", b"last").await.status, 200);
    for node in [right, wrong] {
        get_until(node, "/status", |response| response.json()["reason_code"] == "ok").await;
    }
    output_until(zk, "status", |output| !output.contains("diverged")).await;
    assert_eq!(json_of(zk, "doctor").await["summary"]["error"], 0);
}
