//! Runs the code of `docs/guides/embedding.md`. `tests/repository/readme.rs` checks that the page shows excerpts of it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bequest::admin::GroupBuilder;
use bequest::backup::{BackupJob, RestoreJob};
use bequest::election::LeaderDetector;
use bequest::etcd::{self, Etcd};
use bequest::testkit::{Cluster, check_state_machine};
use bequest::{Admin, KvClient, Node, Typed, TypedStateMachine};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use crate::support::TestResult;
use crate::support::http::get_until;
use crate::support::zookeeper::ZooKeeper;

#[derive(Clone, Serialize, Deserialize)]
struct Counter(i64);

impl TypedStateMachine for Counter {
    type Command = i64;
    type Answer = i64;
    type Query = ();
    type QueryAnswer = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Leases {
    now: Duration,
    expiries: BTreeMap<String, Duration>,
}

impl TypedStateMachine for Leases {
    type Command = (String, Duration);
    type Answer = ();
    type Query = String;
    type QueryAnswer = bool;

    fn query(&self, name: String) -> bool {
        self.expiries.contains_key(&name)
    }

    fn apply(&mut self, (name, ttl): (String, Duration)) {
        self.expiries.insert(name, self.now.saturating_add(ttl));
    }

    fn uses_time(&self) -> bool {
        true
    }

    fn advance_time(&mut self, now: Duration) {
        self.now = now;
        self.expiries.retain(|_, expiry| *expiry > now);
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.expiries.values().min().copied()
    }
}

/// Version 2 charges a fee.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
    #[serde(default)]
    fee: i64,
}

impl TypedStateMachine for Account {
    type Command = i64;
    type Answer = i64;
    type Query = ();
    type QueryAnswer = i64;

    fn query(&self, (): ()) -> i64 {
        self.balance
    }

    fn apply(&mut self, amount: i64) -> i64 {
        self.balance = self.balance.saturating_add(amount).saturating_sub(self.fee);
        self.balance
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=2
    }

    fn upgrade_to(&mut self, _version: u32) {
        self.fee = 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_runs_every_kind_of_group() -> TestResult {
    let (server, scratch) = (ZooKeeper::shared().await, tempfile::tempdir()?);
    let zk = &server.url();
    let (peer_address, data_dir, file) = ("127.0.0.1:0", scratch.path().join("data"), &scratch.path().join("backup"));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let client_address = listener.local_addr()?;

    let admin = Admin::connect(zk).await?;
    admin.create(GroupBuilder::new("counter", &[1, 2])).await?;

    let builder = Node::builder(1).zookeeper(zk).listen(peer_address).data_dir(data_dir);
    let node = builder.client_address(client_address.to_string()).open().await?;
    let counter = node.join_typed("counter", Counter(0)).await?;

    let written = counter.propose(5).await?;
    assert_eq!(written.answer, 5);
    assert_eq!(counter.read(()).await?, 5);
    assert_eq!(counter.read_at(written.index, ()).await?, 5);

    let session = counter.open_session().await?;
    let retried = session.propose(10).await?;
    assert_eq!(retried.answer, 15);

    let status = counter.client().status();
    println!("role={} healthy={} reason={}", status.role.as_str(), status.is_healthy(), status.reason);

    let mut changes = counter.changes(written.index);
    let change = changes.next().await?;
    assert_eq!(change.command, 5);

    let mut detector = LeaderDetector::new(zk, "counter")?;
    let address = detector.next().await?.map(|leader| leader.addresses.client);
    assert_eq!(address, Some(client_address.to_string()));

    let left = counter;
    node.leave("counter").await?;
    let counter = node.join_typed("counter", Counter(0)).await?;
    assert!(left.client().ended().await.is_some());
    assert_eq!(counter.read(()).await?, 15);

    BackupJob::new("counter", file).run(&admin).await?;
    RestoreJob::new(file, 1).name("counter-copy").run(&admin).await?;
    assert_eq!(node.join_typed("counter-copy", Counter(0)).await?.read(()).await?, 15);

    admin.create(GroupBuilder::new("settings", &[1, 2])).await?;
    let settings = KvClient::new(node.join_key_value("settings").await?.client());
    settings.put("color", "blue").await?;
    settings.compare_and_set("color", Some("blue".into()), Some("green".into())).await?;
    assert_eq!(settings.get("color").await?, Some("green".into()));

    admin.create(etcd::group_builder("coordination", &[1, 2])).await?;
    let etcd = Etcd::join(&node, "coordination").await?;
    tokio::spawn(async move { etcd.serve(listener).await });
    get_until(client_address, "/version", |version| version.text().contains("3.5")).await;

    Ok(node.shutdown().await?)
}

#[tokio::test]
async fn the_test_kit_checks_and_runs_a_state_machine() -> TestResult {
    let mut cluster = Cluster::builder(|_node, _dir| Typed::new(Counter(0))).start().await?;
    let leader = cluster.leader().await?;
    let survivor = cluster.typed_client(3 - leader)?;
    survivor.propose(5).await?;
    cluster.kill(leader).await;
    assert_eq!(survivor.read(()).await?, 5);

    let commands = [Typed::<Counter>::encode_command(&1)?, Typed::<Counter>::encode_command(&2)?];
    let queries = [Typed::<Counter>::encode_query(&())?];
    check_state_machine(|_dir| Typed::new(Counter(0)), &commands, &queries)?;
    Ok(())
}

#[test]
fn the_leases_and_the_account_conform() -> TestResult {
    let lease = |name: &str| Typed::<Leases>::encode_command(&(name.to_owned(), Duration::from_secs(60)));
    let query = Typed::<Leases>::encode_query(&"a".to_owned())?;
    check_state_machine(|_| Typed::new(Leases::default()), &[lease("a")?, lease("b")?], &[query])?;
    let commands = [Typed::<Account>::encode_command(&5)?, Typed::<Account>::encode_command(&7)?];
    check_state_machine(|_| Typed::new(Account::default()), &commands, &[Typed::<Account>::encode_query(&())?])?;
    Ok(())
}
