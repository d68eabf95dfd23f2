//! Costs depend on what a cluster holds, not on its history.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bequest::admin::GroupBuilder;
use bequest::etcd::{self, Etcd};
use bequest::limits::default_limits;
use bequest::storage::Options;
use bequest::{Admin, KvClient, Limits, Node, NodeBuilder, ReasonCode};
use bequest_harness::four_letter_word;
use bequest_harness::gateway::{Gateway, bytes};
use futures::future::try_join_all;
use rand::Rng;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, GROUP, await_status, group_of, within};
use crate::support::program::{command, run};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// The groups that one unit of age creates and deletes.
const TENANTS: u64 = 20;
const COMMANDS: [&str; 8] = [
    "status",
    "doctor",
    "group list",
    "group limits --group orders",
    "member list --group orders",
    "leader --group orders",
    "init --group orders --voters 1,2 --wal-bytes 64KiB",
    "backup --all-groups --output DIR",
];

/// Two nodes that run [`GROUP`] on a ZooKeeper of their own.
struct Service {
    nodes: [Node; 2],
    clients: [KvClient; 2],
    admin: Admin,
    zookeeper: SocketAddr,
    cluster: Cluster,
}

/// Buffers that fill within one unit of age, so that any later growth is a leak.
fn small_buffers(node: NodeBuilder) -> NodeBuilder {
    node.change_history(64 << 10).storage(Options {
        write_buffer_bytes: 1 << 20,
        recent_bytes: 256 << 10,
        lengths_bytes: 64 << 10,
        block_cache_bytes: 1 << 20,
        log_file_bytes: 1 << 20,
        ..Options::default()
    })
}

async fn join(node: &Node, name: &str) -> TestResult<KvClient> {
    Ok(KvClient::new(node.join_key_value(name).await?.client().with_timeout(TIMEOUT)))
}

impl Service {
    async fn start(settings: fn(NodeBuilder) -> NodeBuilder) -> TestResult<Self> {
        let server = ZooKeeper::own().await;
        let (zookeeper, limits) = (server.address(), Limits { wal_bytes: 64 << 10, ..default_limits() });
        let cluster = Cluster::on(server).with_settings(settings).with_group(group_of(&[1, 2]).limits(limits)).await?;
        let nodes = [cluster.open(1).await?, cluster.open(2).await?];
        let clients = [join(&nodes[0], GROUP).await?, join(&nodes[1], GROUP).await?];
        Ok(Self { nodes, clients, admin: cluster.admin().await?, zookeeper, cluster })
    }

    /// Deletes a group that the second node still runs, has left, or was removed from. The first node never leaves.
    async fn retire(&self, name: &str, variant: u64) -> TestResult {
        match variant % 3 {
            0 => self.nodes[1].leave(name).await?,
            1 => assert!(self.admin.remove_member(name, 2).await?),
            _ => {}
        }
        self.admin.delete_group(name, self.admin.group(name).await?.uuid).await?;
        Ok(())
    }

    async fn await_groups(&self, count: usize) {
        let shown = || self.nodes.each_ref().map(|node| node.monitor().overview().groups.len());
        eventually("the cleanup", async || require(shown(), |shown| *shown == [count; 2])).await;
    }

    async fn figure(&self, name: &str) -> u64 {
        field(&four_letter_word(self.zookeeper, "mntr").await.expect("ZooKeeper answers"), name)
    }

    /// Adds one unit of age, and leaves the cluster with the content that it had.
    async fn age(&self, unit: u64, etcd: SocketAddr) -> TestResult {
        let (gateway, client) = (Gateway::new(TIMEOUT), &self.clients[0]);
        for number in unit * TENANTS..(unit + 1) * TENANTS {
            let (name, mut value) = (format!("tenant-{number}"), vec![0; 256 << 10]);
            rand::rng().fill_bytes(&mut value);
            self.admin.create(GroupBuilder::new(&name, &[1, 2])).await?;
            join(&self.nodes[0], &name).await?.put("key", value).await?;
            join(&self.nodes[1], &name).await?.get("key").await?;
            self.retire(&name, number).await?;

            let keys = || (0..50).map(|job| format!("jobs/{number:06}/{job}"));
            try_join_all(keys().map(|key| client.put(key, "job"))).await?;
            client.scan("jobs/", None, 1).await?;
            try_join_all(keys().map(|key| client.delete(key))).await?;
            client.client().open_session().await?.close().await?;

            let lease = &gateway.call(etcd, "lease/grant", &json!({ "TTL": 600 })).await?["ID"];
            gateway.call(etcd, "kv/put", &json!({ "key": bytes(&name), "lease": lease })).await?;
            gateway.call(etcd, "lease/revoke", &json!({ "ID": lease })).await?;
        }
        // Each new member leads and then crashes.
        for id in [10 + 2 * unit, 11 + 2 * unit] {
            self.admin.add_member(GROUP, id).await?;
            let builder = Node::builder(id).zookeeper(&self.cluster.url).listen("127.0.0.1:0");
            let node = Box::pin(small_buffers(builder).data_dir(self.cluster.dir(id)).open()).await?;
            let member = join(&node, GROUP).await?;
            eventually("the transfer", async || {
                for client in &self.clients {
                    drop(client.client().election().transfer_to(id).await);
                }
                require(member.client().status(), |status| status.is_serving_leader())
            })
            .await;
            drop(node);
            client.get("key").await?;
            self.admin.remove_member(GROUP, id).await?;
        }
        Ok(())
    }

    /// Fills the WALs until they are trimmed, because their length varies within their limits.
    async fn trim(&self, etcd: SocketAddr) -> TestResult {
        let gateway = Gateway::new(TIMEOUT);
        let read = json!({ "key": bytes(&"x".repeat(256 << 10)) });
        for _ in 0..etcd::WAL_BYTES_MIN >> 18 {
            gateway.call(etcd, "kv/deleterange", &read).await?;
            self.clients[0].put("filler", vec![0; 8 << 10]).await?;
        }
        Ok(())
    }

    async fn costs(&self, age: u64) -> TestResult<BTreeMap<&'static str, u64>> {
        self.await_groups(2).await;
        let mut costs = BTreeMap::from([
            ("memory KiB", field(&fs::read_to_string("/proc/self/status")?, "RssAnon:")),
            ("disk KiB", (size(&self.cluster.dir(1)) + size(&self.cluster.dir(2))) >> 10),
            ("descriptors", fs::read_dir("/proc/self/fd")?.count() as u64),
            ("metrics", self.nodes[0].monitor().metrics().lines().count() as u64),
            ("watches", self.figure("zk_watch_count").await),
            // Eight znodes of a deleted group and three of a former member must stay (docs/reference/limitations.md).
            ("other znodes", self.figure("zk_znode_count").await - age * (8 * TENANTS + 3 * 2)),
        ]);
        for line in COMMANDS {
            let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0").await?, unbounded_channel());
            let url = self.cluster.url.replace(&self.zookeeper.to_string(), &listener.local_addr()?.to_string());
            let (proxy, dir) = (tokio::spawn(count_requests(listener, self.zookeeper, sender)), tempfile::tempdir()?);
            let (code, output) = run(command(&url, &line.replace("DIR", &dir.path().to_string_lossy()))).await;
            // The doctor objects to the settings of the test's server.
            assert!(code == Some(0) || (line == "doctor" && output.contains(GROUP)), "{line}: {output}");
            proxy.abort();
            costs.insert(line, requests.len() as u64);
        }
        Ok(costs)
    }
}

/// Forwards connections to ZooKeeper, and reports each request. It drops four-letter commands.
async fn count_requests(listener: TcpListener, zookeeper: SocketAddr, requests: UnboundedSender<()>) {
    while let Ok((client, _)) = listener.accept().await {
        let server = TcpStream::connect(zookeeper).await.expect("ZooKeeper listens");
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.into_split(), server.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
        let requests = requests.clone();
        tokio::spawn(async move {
            while let length @ ..=0xff_ffff = from_client.read_u32().await? {
                let mut frame = length.to_be_bytes().to_vec();
                (&mut from_client).take(length.into()).read_to_end(&mut frame).await?;
                let _ = requests.send(());
                to_server.write_all(&frame).await?;
            }
            std::io::Result::Ok(())
        });
    }
}

fn field(text: &str, name: &str) -> u64 {
    text.split_whitespace().skip_while(|word| *word != name).nth(1).and_then(|value| value.parse().ok()).expect(name)
}

fn size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes, and measures its process: the nightly step `ageing` runs it alone"]
async fn no_cost_grows_with_age() -> TestResult {
    let (service, listener) = (Service::start(small_buffers).await?, TcpListener::bind("127.0.0.1:0").await?);
    let limits = Limits { wal_bytes: etcd::WAL_BYTES_MIN, ..default_limits() };
    service.admin.create(etcd::group_builder("etcd", &[1, 2]).limits(limits)).await?;
    let (etcd, _peer) = (Etcd::join(&service.nodes[0], "etcd").await?, Etcd::join(&service.nodes[1], "etcd").await?);
    let (address, mut costs) = (listener.local_addr()?, Vec::new());
    tokio::spawn(async move { etcd.serve(listener).await });
    for units in [0..1, 1..10] {
        for unit in units.clone() {
            Box::pin(service.age(unit, address)).await?;
        }
        service.trim(address).await?;
        // The lowest of several samples excludes work in the background.
        let mut lowest = service.costs(units.end).await?;
        for _ in 0..2 {
            tokio::time::sleep(Duration::from_secs(2)).await;
            let sample = service.costs(units.end).await?;
            lowest.iter_mut().for_each(|(name, cost)| *cost = sample[name].min(*cost));
        }
        costs.push(lowest);
    }
    let rows = costs[0].iter().map(|(name, young)| (*name, *young, costs[1][name]));
    let rows = rows.inspect(|(name, young, old)| println!("{young:>8} {old:>8}  {name}"));
    let grown = Vec::from_iter(rows.filter(|(_, young, old)| *old > 2 * young));
    assert_eq!(grown, [], "these costs have more than doubled at ten times the age");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_groups_and_former_members_keep_no_files_watches_or_change_history() -> TestResult {
    let service = Service::start(|node| node).await?;
    let Service { nodes, admin, cluster, .. } = &service;
    let watches = service.figure("zk_watch_count").await;
    for number in 0..16 {
        let name = format!("tenant-{number}");
        admin.create(GroupBuilder::new(&name, &[1, 2, 10 + number]).api("count")).await?;
        for node in nodes {
            node.join_api(&name, "count", |_| Ok(Counter::default())).await?;
        }
        service.retire(&name, number).await?;
    }
    service.await_groups(1).await;
    let files = |id| fs::read_dir(cluster.dir(id).join("rocksdb/machines")).expect("a directory").count();
    eventually("the erasure", async || require([1, 2].map(files), |files| *files == [0; 2])).await;
    // A liveness probe or a failover adds a few.
    eventually("fewer watches", async || require(service.figure("zk_watch_count").await, |now| *now < watches + 16))
        .await;
    nodes[0].leave("tenant-0").await?;

    admin.create(GroupBuilder::new("new", &[1])).await?;
    let new = join(&nodes[0], "new").await?;
    let index = new.put("key", "first").await?;
    new.put("key", "second").await?;
    within(new.client().changes(index).next()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_left_reports_that_to_a_restarted_peer() -> TestResult {
    let cluster = Cluster::start().await?;
    let ((one, _), (two, _)) = (cluster.join(1).await?, cluster.join(2).await?);
    two.leave(GROUP).await?;
    one.shutdown().await?;
    let (_one, client) = cluster.join(1).await?;
    await_status(&client, "the peer's stop", |status| status.reason.contains("left the group")).await;
    two.join_key_value(GROUP).await?;
    await_status(&client, "a healthy pair", |status| status.reason_code == ReasonCode::Ok).await;
    Ok(())
}
