//! The operator's routes and commands on nodes that embed the library.

use std::future::IntoFuture;
use std::sync::Arc;

use axum::Router;
use axum::routing::{any, get};
use bequest::admin::GroupBuilder;
use bequest::config::HttpPort;
use bequest::security::{ClientPort, ServerTls, Tokens};
use bequest::{MachineError, Node, OpenError, Restore, Snapshot, StateMachine, Typed, TypedClient};
use bequest_harness::{Authority, Close, Framing, Proxy};
use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Barrier;

use crate::support::TestResult;
use crate::support::embedded::{Cluster, ELECTION_TIMEOUT, GROUP, await_status, leads, within};
use crate::support::http::{get_until, send};
use crate::support::program::{address, check, command, run};
use crate::support::sum::Sum;
use crate::support::wait::{eventually, require};

const CALL: &str = "NodeBuilder::http";
const READY: [u16; 3] = [200; 3];
const UNREADY: [u16; 3] = [200, 503, 503];

async fn probes(node: &Node) -> [u16; 3] {
    let ask = async |path| send(node.http_address().expect("a port"), "GET", path, &[], b"").await.status;
    [ask("/livez").await, ask("/health").await, ask("/readyz").await]
}

async fn two_groups() -> TestResult<Cluster> {
    let cluster = Cluster::start().await?.with_group(GroupBuilder::new("later", &[1, 2])).await?;
    Ok(cluster.with_settings(|node| node.election_timeout(ELECTION_TIMEOUT)))
}

async fn open(cluster: &Cluster, id: u64, port: HttpPort) -> Result<Node, OpenError> {
    Box::pin(cluster.builder(id).http(port).open()).await
}

/// Joins both nodes so that the first leads, and returns the second's client.
async fn join(nodes: &[Node; 2], group: &str) -> TestResult<TypedClient<Sum>> {
    let leader = nodes[0].join_typed(group, Sum::default()).await?;
    leads(leader.client()).await;
    let follower = nodes[1].join_typed(group, Sum::default()).await?;
    follower.propose(1).await?;
    await_status(leader.client(), "a standby", |status| status.is_fully_linked()).await;
    Ok(follower)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_every_group_through_a_restart_and_a_rebirth() -> TestResult {
    let (cluster, ports) = (two_groups().await?, [address(), address()]);
    let [one, two] = ports.map(|port| HttpPort::new(port.to_string()));
    let ask = async |path| send(ports[0], "GET", path, &[], b"").await;
    for round in 1..=3 {
        let nodes = [open(&cluster, 1, one.clone()).await?, open(&cluster, 2, two.clone()).await?];
        assert_eq!([ask("/livez").await.status, ask("/readyz").await.status], [200, 503]);
        assert_eq!(ask("/health?balancer").await.text(), "starting\n");
        join(&nodes, GROUP).await?;
        assert_eq!(ask("/leader").await.status, 200);
        assert_eq!(probes(&nodes[0]).await, UNREADY);
        assert!(ask("/health").await.text().contains("group later: not joined yet"));
        assert_eq!(ask("/health?group=later").await.json()["error"], "not_joined");
        let later = join(&nodes, "later").await?;
        for (path, status, part) in [
            ("/health", 200, "\"healthy\":true"),
            ("/readyz", 200, "ok"),
            ("/health?balancer", 200, "ok"),
            ("/leader", 400, "add ?group=NAME"),
            ("/leader?group=later", 200, "\"is_leader\":true"),
            ("/status?group=later&group=orders", 400, "limit=1"),
            ("/metrics", 200, "group=\"later\""),
            ("/metrics", 200, "bequest_joined 1"),
            ("/ui", 200, "later"),
        ] {
            let response = ask(path).await;
            assert!(response.status == status && response.text().contains(part), "{path}: {}", response.text());
        }
        assert_eq!(ask("/status").await.json()["groups"][1]["group"], "later");
        let uuid = cluster.admin().await?.group("later").await?.uuid.to_string();
        assert_eq!(ask("/status").await.json()["groups"][1]["group_uuid"], uuid);
        assert_eq!(ask("/status?group=later").await.json()["group_uuid"], uuid);
        check(command(&cluster.url, "drill --group later"), 0, "node 1 leads again").await;
        check(command(&cluster.url, "rebuild 2 --group later"), 0, "rebuilt node 2").await;
        assert_eq!(later.read(()).await?, round);
        drop(nodes);
        if round == 2 {
            (1..=2).try_for_each(|id| std::fs::remove_dir_all(cluster.dir(id)))?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_each_lead_a_group_stay_ready_without_their_link() -> TestResult {
    let (cluster, mut proxies) = (two_groups().await?, Vec::new());
    let mut open = async |id| -> TestResult<Node> {
        let listen = address();
        let proxy = Proxy::start(listen, Framing::Raw).await?;
        let builder = cluster.builder(id).listen(listen.to_string()).advertise(proxy.address().to_string());
        proxies.push(proxy);
        Ok(Box::pin(builder.http(HttpPort::new("127.0.0.1:0")).open()).await?)
    };
    let mut nodes = [open(1).await?, open(2).await?];
    join(&nodes, GROUP).await?;
    nodes.reverse();
    join(&nodes, "later").await?;
    for proxy in &proxies {
        proxy.silence();
        proxy.cut(Close::Reset);
    }
    for (node, followed) in nodes.iter().zip([GROUP, "later"]) {
        let port = node.http_address().expect("a port");
        get_until(port, &format!("/health?balancer&group={followed}"), |response| response.status == 503).await;
        assert_eq!(send(port, "GET", "/health?balancer", &[], b"").await.status, 200);
        eventually("readiness", async || require(probes(node).await, |found| *found == [200, 503, 200])).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_group_fails_readiness_but_not_liveness_until_it_is_left() -> TestResult {
    let (cluster, faulty) = (two_groups().await?, Sum::default());
    let node = open(&cluster, 1, HttpPort::new("127.0.0.1:0")).await?;
    let port = node.http_address().expect("a port");
    leads(node.join_typed(GROUP, Sum::default()).await?.client()).await;
    faulty.fails.store(true, std::sync::atomic::Ordering::Relaxed);
    drop(node.join_typed("later", faulty).await?.propose(1).await);
    let health = get_until(port, "/health", |response| response.json()["reason_code"] == "stopped").await;
    assert!(health.status == 503 && health.text().contains("group later: "), "{}", health.text());
    for (path, status) in [
        ("/livez", 200),
        ("/livez?group=later", 503),
        ("/readyz", 503),
        ("/readyz?group=orders", 200),
        ("/health?balancer&group=later", 503),
        ("/health?balancer&group=orders", 200),
    ] {
        assert_eq!(send(port, "GET", path, &[], b"").await.status, status, "{path}");
    }
    get_until(port, "/health?balancer", |response| response.status == 200).await;
    node.leave("later").await?;
    assert_eq!(send(port, "GET", "/readyz", &[], b"").await.status, 200);
    node.join_typed("later", Sum::default()).await?;
    get_until(port, "/leader?group=later", |response| response.status == 200).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_unready_after_a_join_has_failed_and_while_the_group_opens_again() -> TestResult {
    let cluster = Cluster::start().await?.with_group(GroupBuilder::new("foreign", &[2])).await?;
    let node = open(&cluster, 1, HttpPort::new("127.0.0.1:0")).await?;
    node.join_typed(GROUP, Sum::default()).await?.propose(1).await?;
    for name in ["foreign", "unknown", GROUP] {
        node.join_typed(name, Sum::default()).await.map(drop).expect_err(name);
        assert_eq!(probes(&node).await, READY, "{name}");
    }
    let port = node.http_address().expect("a port");
    let keeps_clients = async || get_until(port, "/health?balancer", |response| response.status == 200).await;
    keeps_clients().await;
    cluster.create(GroupBuilder::new("shard", &[1, 2]).api("sum")).await?;
    // Only the first attempt at a new group is spared, because all its members make it at once.
    for while_opening in [READY, UNREADY] {
        let ((began, opening), (finish, finished)) =
            (tokio::sync::oneshot::channel(), std::sync::mpsc::channel::<()>());
        let joining = node.join_api::<Typed<Sum>>("shard", "sum", move |_| {
            let _ = (began.send(()), finished.recv());
            Err(MachineError::new("a bad page"))
        });
        let probing = async { (opening.await, probes(&node).await, keeps_clients().await, finish.send(())).1 };
        assert_eq!([tokio::join!(joining, probing).1, probes(&node).await], [while_opening, UNREADY]);
    }
    let health = send(node.http_address().expect("a port"), "GET", "/health", &[], b"").await;
    assert!(health.json()["reason_code"] == "stopped" && health.text().contains("a bad page"), "{}", health.text());
    node.leave("shard").await?;
    assert_eq!(probes(&node).await, READY);

    node.join_typed("shard", Sum::default()).await.map(drop).expect_err("another API");
    assert_eq!(probes(&node).await, UNREADY);
    cluster.admin().await?.remove_member("shard", 1).await?;
    eventually("readiness", async || require(probes(&node).await, |found| *found == READY)).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_or_deletion_leaves_the_node_ready_while_it_runs_another_group() -> TestResult {
    let cluster = two_groups().await?;
    let (node, admin) = (open(&cluster, 1, HttpPort::new("127.0.0.1:0")).await?, cluster.admin().await?);
    let last = node.join_typed(GROUP, Sum::default()).await?;
    last.propose(1).await?;
    for deletes in [false, true] {
        admin.add_member("later", 1).await?;
        let later = node.join_typed("later", Sum::default()).await?;
        if deletes {
            admin.delete_group("later", admin.group("later").await?.uuid).await?;
        } else {
            admin.remove_member("later", 1).await?;
        }
        within(later.client().ended()).await;
        assert_eq!(probes(&node).await, READY);
        assert_eq!(
            send(node.http_address().expect("a port"), "GET", "/readyz?group=later", &[], b"").await.status,
            503
        );
    }
    admin.remove_member(GROUP, 1).await?;
    within(last.client().ended()).await;
    assert_eq!(probes(&node).await, [503; 3]);
    Ok(())
}

struct Unwilling(Typed<Sum>);

impl StateMachine for Unwilling {
    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        self.0.apply(index, command)
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        self.0.query(query)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        self.0.snapshot()
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        self.0.restore()
    }

    fn ready_to_lead(&self) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_could_not_take_over_is_ready_only_if_it_was_never_meant_to() -> TestResult {
    let (cluster, port) = (Cluster::start().await?, HttpPort::new("127.0.0.1:0"));
    let leader = open(&cluster, 1, port.clone()).await?;
    leader.join_typed(GROUP, Sum::default()).await?.propose(1).await?;
    for (is_candidate, expected) in [(true, [200, 200, 503]), (false, READY)] {
        let node = Box::pin(cluster.builder(2).candidate(is_candidate).http(port.clone()).open()).await?;
        node.join(GROUP, Unwilling(Typed::new(Sum::default()))).await?;
        eventually("the probes", async || {
            let members = node.monitor().overview().groups.remove(0).members;
            require(members, |all| all.iter().flat_map(|one| &one.unready).any(|why| !why.contains("recovering")))?;
            require([probes(&leader).await, probes(&node).await], |found| *found == [READY, expected])
        })
        .await;
        node.shutdown().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_name_the_call_and_then_work_with_tls_and_tokens() -> TestResult {
    let (cluster, other) = (two_groups().await?, TcpListener::bind("127.0.0.1:0").await?);
    let first = cluster.builder(1).client_address(other.local_addr()?.to_string());
    tokio::spawn(axum::serve(other, Router::new()).into_future());
    let nodes = [Box::pin(first.open()).await?, cluster.open(2).await?];
    join(&nodes, GROUP).await?;
    join(&nodes, "later").await?;
    for line in ["drill", "rebuild 1", "rebuild 2"] {
        check(command(&cluster.url, line).args(["--group", GROUP]), 1, CALL).await;
    }
    let (_, report) = run(command(&cluster.url, "doctor")).await;
    assert_eq!([CALL, "node_latency"].map(|part| report.matches(part).count()), [1, 1], "{report}");
    drop(nodes);

    let [ca, tokens, token] = ["ca", "tokens", "token"].map(|name| cluster.scratch.path().join(name));
    std::fs::write(&tokens, "read-write writer-0123456789-0123456789")?;
    std::fs::write(&token, "writer-0123456789-0123456789")?;
    let ca = Authority::create(ca);
    let own = ca.issue("node", &["127.0.0.1"]);
    let security = ClientPort::default().with_tls(ServerTls::load(&own.certificate, &own.key, None)?);
    let port = HttpPort::new("127.0.0.1:0").security(security.with_tokens(Tokens::load(tokens)?));
    let nodes = [open(&cluster, 1, port.clone()).await?, open(&cluster, 2, port).await?];
    join(&nodes, GROUP).await?;
    let anonymous = |line| command(&cluster.url, line).args(["--group", GROUP, "--cacert"]).arg(ca.ca());
    for line in ["drill", "rebuild 2"] {
        check(anonymous(line), 1, "401 Unauthorized").await;
        check(anonymous(line).arg("--token-file").arg(&token), 0, "node 2").await;
    }
    let (_, report) = run(anonymous("doctor").arg("--token-file").arg(&token)).await;
    assert!(report.contains("node 1 takes") && !report.contains(CALL), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_completes_the_requests_of_the_services_own_routes() -> TestResult {
    let (cluster, port, step) = (Cluster::start().await?, address(), Arc::new(Barrier::new(2)));
    let handler_step = step.clone();
    let slow = get(move || async move {
        handler_step.wait().await;
        handler_step.wait().await;
        "done"
    });
    let http = HttpPort::new(port.to_string()).routes(move |routes| routes.route("/slow", slow.clone()));
    let node = open(&cluster, 1, http.clone()).await?;
    let taken = open(&cluster, 2, http).await;
    assert!(matches!(taken, Err(OpenError::HttpListen { .. })), "{taken:?}");
    let request = tokio::spawn(send(port, "GET", "/slow", &[], b""));
    within(step.wait()).await;
    let shutdown = tokio::spawn(node.shutdown());
    eventually("a closed port", async || require(TcpStream::connect(port).await, Result::is_err).map(drop)).await;
    within(step.wait()).await;
    assert_eq!(request.await?.text(), "done");
    Ok(shutdown.await??)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_overlaps_with_a_built_in_one_is_an_error_whose_remedy_works() -> TestResult {
    let (cluster, port) = (Cluster::start().await?, address());
    let http = || HttpPort::new(port.to_string());
    for path in ["/health", "/metrics", "/rebuild", "/readyz/{other}"] {
        let own = move |routes: Router| routes.route(path, get("own").post("own"));
        let error = open(&cluster, 1, http().routes(own)).await.expect_err(path);
        assert!(matches!(&error, OpenError::HttpRoutes { cause, .. } if cause.contains(path)), "{error}");
    }
    let own = Router::new().route("/health", any("own"));
    let http = http().routes(move |routes| own.clone().fallback_service(routes.fallback("other")));
    let _node = open(&cluster, 1, http).await?;
    for (path, part) in [("/health", "own"), ("/unknown", "other"), ("/metrics", "bequest_")] {
        let text = send(port, "GET", path, &[], b"").await.text();
        assert!(text.contains(part), "{path}: {text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_responds_while_the_node_waits_for_zookeeper() -> TestResult {
    let (silent, port) = (TcpListener::bind("127.0.0.1:0").await?, address());
    let cluster = Cluster::at(format!("zk://user:s3cr3t@{}/test", silent.local_addr()?));
    let health = tokio::select! {
        opened = open(&cluster, 1, HttpPort::new(port.to_string())) => panic!("{opened:?}"),
        health = get_until(port, "/health", |response| response.status == 503) => health.text(),
    };
    assert!(health.contains("waiting for zookeeper") && !health.contains("s3cr3t"), "{health}");
    // The cancelled call has released the port.
    Ok(TcpListener::bind(port).await.map(drop)?)
}
