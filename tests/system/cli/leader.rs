//! `bequest leader`, and the detector behind it.

use std::process::Stdio;

use bequest::Addresses;
use bequest::election::{DetectError, LeaderDetector};
use bequest_harness::{Framing, Proxy, ZooKeeperServer};
use bequest_recovery::path::{self, GroupPaths};
use bequest_recovery::record::{self, Ballot, Registration};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode};

use crate::support::http::get_until;
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::{BEQUEST, check, command, json_of};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

/// A running `bequest leader --watch`.
struct Watch {
    lines: Lines<BufReader<ChildStdout>>,
    _child: Child,
}

impl Watch {
    fn start(zk: &str, options: &[&str]) -> Self {
        let mut command = Command::new(BEQUEST);
        command.args(["leader", "--watch", "--log", "error", "--group", "kv", "--zk", zk]).args(options);
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("the program starts");
        Self { lines: BufReader::new(child.stdout.take().expect("a pipe")).lines(), _child: child }
    }

    async fn next(&mut self) -> String {
        let line = timeout(TIMEOUT, self.lines.next_line()).await.expect("a line in time");
        line.expect("text").expect("the program runs")
    }

    async fn skip_to(&mut self, start: &str) {
        while !self.next().await.starts_with(start) {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_follows_a_failover_and_notices_the_death_of_the_last_node() {
    let mut single = ProcessCluster::single(&[]).await;
    let [first, second] = &mut single.nodes;
    let zk = &first.zk.clone();
    let term = get_until(first.http, "/status", |status| status.json()["role"] == "leader").await.json()["term"].take();
    let leader = json!({ "node": 1, "term": term, "client": first.http, "peer": first.listen });
    assert_eq!(json_of(zk, "leader").await, json!({ "leader": leader }));
    let mut watch = Watch::start(zk, &[]);
    assert_eq!(watch.next().await, format!("node=1 term={term} client={} peer={}", first.http, first.listen));

    second.start();
    first.kill().await;
    watch.skip_to("node=2 ").await;
    second.kill().await;
    watch.skip_to("no leader").await;
    check(command(zk, "leader --json"), 3, r#"{"leader":null}"#).await;
    first.start();
    assert!(watch.next().await.starts_with("node=1 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_cut_off_reports_no_leader_after_the_granted_timeout() {
    let zookeeper = ZooKeeperServer::builder().setting("maxSessionTimeout", 4000).start().await.expect("ZooKeeper");
    let proxy = Proxy::start(zookeeper.address(), Framing::ZooKeeper).await.expect("a proxy");
    let [zk, proxied] = [zookeeper.address(), proxy.address()].map(|address| format!("zk://{address}/cut"));
    check(command(&zk, "leader"), 1, "no such group").await;
    check(command(&zk, "leader --session-timeout 1ms"), 1, "bad session timeout").await;
    check(command(&zk, "init --voters 1"), 0, "is created").await;
    // The requested timeout is longer than this test waits.
    let mut watch = Watch::start(&proxied, &["--session-timeout", "90s"]);
    assert_eq!(watch.next().await, "no leader");
    let dir = tempfile::tempdir().expect("a directory");
    let mut node = Member::new(1, &zk, dir.path());
    node.start();
    watch.skip_to("node=1 ").await;

    proxy.silence();
    watch.skip_to("no leader").await;
    check(command(&proxied, "leader --session-timeout 1s"), 1, "no answer from zookeeper").await;
    check(command(&zk, "leader"), 0, "node=1 ").await;
    proxy.resume().await;
    assert!(watch.next().await.starts_with("node=1 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_detector_reports_no_older_ballot_and_no_former_incarnation() {
    let zookeeper = ZooKeeper::shared().await;
    let address = format!("{}{}", zookeeper.address(), zookeeper.chroot());
    let zk = &format!("zk://{address}");
    check(command(zk, "init --voters 1"), 0, "is created").await;
    let client = Client::connect(&address).await.expect("a session");
    let path = GroupPaths::new("kv").ballot();
    let initial: Ballot =
        record::open(&client.get_data(&path).await.expect("a znode").0.into(), None).expect("a ballot");
    let registration = Registration { format: 1, uuid: initial.uuid.clone(), incarnation: 2, ..Default::default() };
    let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.create(&path::node(1), &record::seal(&registration), &mode).await.expect("a registration");
    client.create(&path::live(1), b"", &mode).await.expect("a live znode");
    let addresses = Some(Addresses { peer: "peer".to_owned(), client: "two\nlines".to_owned() });
    let held =
        |term| Ballot { term, node: 1, incarnation: 2, vacant: false, addresses: addresses.clone(), ..initial.clone() };

    let mut detector = LeaderDetector::new(zk, "kv").expect("a detector");
    assert_eq!(timeout(TIMEOUT, detector.next()).await, Ok(Ok(None)));
    for (ballot, expected) in [
        (held(5), Ok(Some(5))),
        (held(4), Ok(None)),
        (held(5), Ok(Some(5))),
        (Ballot { nonce: 9, ..held(5) }, Ok(None)),
        (held(6), Ok(Some(6))),
        (Ballot { vacant: true, ..held(6) }, Ok(None)),
        (held(7), Ok(Some(7))),
        (Ballot { incarnation: 1, ..held(8) }, Ok(None)),
        (Ballot { uuid: vec![1; 16].into(), ..held(9) }, Err(DetectError::Deleted { name: "kv".to_owned() })),
    ] {
        client.set_data(&path, &record::seal(&ballot), None).await.expect("the ballot is written");
        let change = timeout(TIMEOUT, detector.next()).await.expect("a change");
        assert_eq!(change.map(|leader| leader.map(|leader| leader.term)), expected, "{ballot:?}");
    }
    check(command(zk, "leader"), 0, r#"term=9 client="two\nlines" peer=peer"#).await;
    client.set_data(&path, &record::seal(&Ballot { format: 99, ..held(10) }), None).await.expect("a ballot");
    check(command(zk, "leader"), 1, "run a newer release").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_a_private_cluster_needs_its_credentials() {
    let zookeeper = ZooKeeper::shared().await;
    let [with, without] = [zookeeper.url().replace("zk://", "zk://app:secret@"), zookeeper.url()];
    check(command(&with, "init --voters 1"), 0, "is created").await;
    check(command(&with, "leader"), 3, "no leader").await;
    check(command(&without, "leader"), 1, "access denied").await;
}
