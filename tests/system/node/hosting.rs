//! Nodes with many groups on a real ZooKeeper: their readiness, their routes, restores, and detectors.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use axum::routing::get;
use bequest::admin::{GroupBuilder, Hosted};
use bequest::config::HttpPort;
use bequest::election::LeaderDetector;
use bequest::{Node, TypedClient};
use bequest_recovery::path::GROUPS;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, GROUP, within};
use crate::support::http::{get_until, send};
use crate::support::program::{check, command};
use crate::support::sum::Sum;
use crate::support::wait::{TIMEOUT, eventually, require};

const API: &str = "sums";

async fn host(cluster: &Cluster, id: u64) -> TestResult<(Node, Hosted<TypedClient<Sum>>)> {
    let builder = cluster.builder(id).election_timeout(ELECTION_TIMEOUT).http(HttpPort::new("127.0.0.1:0"));
    let node = Box::pin(builder.open()).await?;
    let hosted = node.host_typed(API, Sum::default())?;
    Ok((node, hosted))
}

fn shard(name: &str) -> GroupBuilder {
    GroupBuilder::new(name, &[1, 2]).api(API).priority(1, 2)
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_that_come_and_go_never_make_both_nodes_unready() -> TestResult {
    let cluster = Cluster::start_with(GroupBuilder::new("unrelated", &[3])).await?;
    let admin = cluster.admin().await?;
    let nodes = [host(&cluster, 1).await?, host(&cluster, 2).await?];
    let ports = nodes.each_ref().map(|(node, _)| node.http_address().expect("a port"));
    for port in ports {
        get_until(port, "/readyz", |response| response.status == 200).await;
    }
    let is_over = Cell::new(false);
    let probe = async {
        while !is_over.get() {
            for path in ["/readyz", "/health?balancer", "/livez"] {
                let mut bodies = Vec::new();
                for port in [ports[0], ports[1], ports[0]] {
                    let response = send(port, "GET", path, &[], b"").await;
                    bodies.push((response.status, response.text()));
                }
                assert!(bodies.iter().any(|(status, _)| *status == 200), "{path}: {bodies:?}");
            }
        }
    };
    let churn = async {
        for name in ["a", "b", "c"] {
            admin.create(shard(name)).await?;
            for (_, hosted) in &nodes {
                hosted.get(name).await?.with_timeout(TIMEOUT).propose(1).await?;
            }
        }
        for name in ["a", "b", "c"] {
            admin.delete_group(name, admin.group(name).await?.uuid).await?;
        }
        eventually("no groups", async || require(nodes[1].1.names(), Vec::is_empty)).await;
        is_over.set(true);
        TestResult::Ok(())
    };
    tokio::select! {
        result = churn => result,
        () = probe => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_hosts_a_restored_group_with_its_priorities_and_one_that_nobody_has_announced() -> TestResult {
    let cluster = Cluster::empty().await;
    // The node opens before its cluster exists.
    let (_node, hosted) = host(&cluster, 1).await?;
    let (idle, _) = host(&cluster, 3).await?;
    let zk = &cluster.url;
    check(command(zk, "init --group a --api sums --voters 1,2 --priorities 2=0"), 0, "is created").await;
    get_until(idle.http_address().expect("a port"), "/readyz", |response| response.status == 200).await;
    eventually("the group", async || require(hosted.names(), |names| *names == ["a"])).await;
    hosted.get("a").await?.with_timeout(TIMEOUT).propose(7).await?;
    let file = cluster.scratch.path().join("a.backup");
    check(command(zk, "backup --group a").arg("--output").arg(&file), 0, "").await;
    let admin = cluster.admin().await?;
    admin.delete_group("a", admin.group("a").await?.uuid).await?;
    eventually("the deletion", async || require(hosted.names(), Vec::is_empty)).await;
    check(command(zk, "group version --all-groups --api sums --hold 1"), 0, "held 0 of 0 groups").await;
    check(command(zk, "restore --group a --epoch 1").arg("--input").arg(&file), 0, "").await;
    eventually("the restore", async || require(hosted.names(), |names| *names == ["a"])).await;
    let restored = hosted.get("a").await?.with_timeout(TIMEOUT);
    assert_eq!((restored.read(()).await?, restored.status().version_hold), (7, Some(1)));
    assert!(admin.members("a").await?[1].is_copy());

    // Release 0.1.8 creates a group without an announcement.
    let group =
        bequest_recovery::genesis::NewGroup::new(bequest::Uuid([9; 16]), &[1], bequest::limits::default_limits());
    let ops = bequest_recovery::genesis::NewGroup { api: Some(API.to_owned()), ..group }.transaction("old");
    let zookeeper = cluster.zookeeper_client().await?;
    let options = zookeeper_client::CreateMode::Persistent.with_acls(zookeeper_client::Acls::anyone_all());
    let mut transaction = zookeeper.new_multi_writer();
    for op in &ops {
        match op {
            bequest_recovery::keeper::Op::Create { path, data, .. } => transaction.add_create(path, data, &options)?,
            announcement => assert_eq!(announcement.path(), GROUPS),
        }
    }
    transaction.commit().await?;
    eventually("the old release's group", async || require(hosted.names(), |names| *names == ["a", "old"])).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_group_whose_name_gets_another_label_no_longer_counts() -> TestResult {
    let cluster = Cluster::start_with(GroupBuilder::new("unrelated", &[3])).await?;
    let admin = cluster.admin().await?;
    let (node, sums) = host(&cluster, 1).await?;
    let port = node.http_address().expect("a port");
    let broken = node.host("broken", |_| Err::<bequest::Typed<Sum>, _>(bequest::MachineError::new("no disk")))?;
    for api in ["foreign", API] {
        admin.create(GroupBuilder::new(api, &[1]).api("broken")).await?;
    }
    for api in ["foreign", API] {
        assert!(broken.get(api).await.is_err_and(|error| error.to_string().contains("no disk")));
        get_until(port, "/readyz", |response| response.status == 503).await;
        admin.delete_group(api, admin.group(api).await?.uuid).await?;
        admin.create(GroupBuilder::new(api, &[1]).api(api)).await?;
    }
    eventually("the dismissals", async || require(broken.names(), Vec::is_empty)).await;
    get_until(port, "/readyz", |response| response.status == 200).await;
    eventually("the other label's group", async || sums.get(API).await).await.with_timeout(TIMEOUT).propose(1).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_its_own_routes_hold_can_be_shut_down_and_opened_again() -> TestResult {
    let cluster = Cluster::start().await?;
    let address = crate::support::program::address();
    let mut stale = Vec::new();
    for round in 1..=2 {
        let shared = Arc::<OnceLock<Node>>::default();
        let held = shared.clone();
        let id = get(async move || held.get().map(Node::id).unwrap_or_default().to_string());
        let port = HttpPort::new(address.to_string()).routes(move |routes| routes.route("/id", id.clone()));
        let node = Box::pin(cluster.builder(1).http(port).open()).await?;
        shared.get_or_init(|| node.clone());
        let sum = node.join_typed(GROUP, Sum::default()).await?.with_timeout(TIMEOUT);
        drop(node.clone());
        assert_eq!(sum.propose(1).await?.answer, round);
        assert_eq!(send(address, "GET", "/id", &[], b"").await.text(), "1");
        stale.push(node.clone());
        let (first, second) = tokio::join!(node.clone().shutdown(), node.shutdown());
        assert_eq!([first, second], [Ok(()), Ok(())]);
        assert_eq!(within(sum.ended()).await, None);
    }
    assert_eq!(stale[0].join_typed(GROUP, Sum::default()).await.err(), Some(bequest::JoinError::ShutDown));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn detectors_share_one_connection() -> TestResult {
    let cluster = Cluster::empty().await;
    let admin = cluster.admin().await?;
    let names = Vec::from_iter((0..70).map(|number| format!("q{number}")));
    for name in &names {
        admin.create(GroupBuilder::new(name, &[1]).api(API)).await?;
    }
    let (node, _hosted) = host(&cluster, 1).await?;
    // A forwarder that accepts a single connection stands for ZooKeeper's limit per address.
    let (server, path) = cluster.url.trim_start_matches("zk://").split_once('/').expect("a path");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("zk://{}/{path}", listener.local_addr()?);
    let mut upstream = tokio::net::TcpStream::connect(server).await?;
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut listener.accept().await?.0, &mut upstream).await });
    let mut detectors = Vec::new();
    for name in &names {
        detectors.extend([LeaderDetector::new(&url, name)?, admin.detector(name)?]);
    }
    for detector in &mut detectors {
        while within(detector.next()).await?.is_none() {}
    }
    node.shutdown().await?;
    for detector in &mut detectors {
        while within(detector.next()).await?.is_some() {}
    }
    Ok(())
}
