//! The record of whom a cluster admits, the refusals that follow from it, and the ways out of them.
//!
//! A wildcard address stands for one beyond loopback. Connections to it stay on this host.

use std::net::{Ipv4Addr, SocketAddr};

use axum::Router;
use axum::routing::get;
use bequest::Admin;
use bequest::admin::{AdminError, BootstrapError, GroupBuilder};
use bequest::config::HttpPort;
use bequest::etcd::{self, Etcd};
use bequest::security::{ClientCredentials, ClientTls, ClusterAccess, ClusterAddress, Credentials, ZooKeeperSecurity};
use bequest_harness::{Authority, ZooKeeperServer, free_address};
use bequest_recovery::record::{Cluster as ClusterRecord, open, seal};
use tokio::net::TcpListener;
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

use super::raw::{self, assert_has, exchange, http};
use super::secret::{new_secret, use_secret};
use super::setup::open_cluster;
use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, group_of, leads};
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command, refused, run, run_until};
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

fn beyond_loopback(url: &str) -> String {
    url.replace("127.0.0.1", "0.0.0.0")
}

fn listen_on_the_network(cluster: &mut ProcessCluster) {
    for node in &mut cluster.nodes {
        node.http_listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
        let advertised = node.http.to_string();
        node.set("HTTP_ADVERTISE", advertised);
    }
}

async fn ask(port: SocketAddr, line: &str) -> String {
    exchange(raw::plain(SocketAddr::from((Ipv4Addr::LOCALHOST, port.port()))).await, &http(line, &[], "{}")).await
}

async fn await_answer(port: SocketAddr, line: &str, part: &str) {
    eventually(part, async || require(ask(port, line).await, |answer| answer.contains(part))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_strangers_could_reach_is_created_only_with_an_identity_or_as_insecure() -> TestResult {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let existing = beyond_loopback(&cluster.zk);
    let new = |name| format!("{existing}-{name}");
    let backup = cluster.dir().join("backup");
    check(command(&existing, "backup").arg("--output").arg(&backup), 0, "backed up").await;
    let secret = new_secret(cluster.dir(), "secret", &[]).await;
    let restore = format!("restore --rehearsal --epoch 1 --input {}", backup.display());
    for (name, line) in [("init", "init --voters 1,2"), ("restore", restore.as_str())] {
        let (open, closed) = (new(format!("{name}-open")), new(format!("{name}-closed")));
        let refusal = refused(command(&open, line)).await;
        assert_has(&refusal, &["--secret-file", "--insecure"]);
        assert!(refusal.lines().count() <= 2, "{refusal}");
        check(command(&open, "access"), 1, "no such cluster").await;
        check(command(&open, line).arg("--insecure"), 0, "").await;
        check(command(&open, "access"), 0, "insecure").await;
        check(command(&closed, line).env("BEQUEST_SECRET_FILE", &secret), 0, "").await;
        check(command(&closed, "access").env("BEQUEST_SECRET_FILE", &secret), 0, "closed").await;
    }
    let admin = Admin::connect(&new("library".to_owned())).await?;
    assert!(matches!(admin.create(group_of(&[1])).await, Err(BootstrapError::Unprotected { .. })));
    admin.clone().insecure(true).create(group_of(&[1])).await?;
    assert_eq!(admin.access().await?, Some(ClusterAccess::Insecure));

    // A repeated call creates no cluster, but a node without an identity would create open znodes.
    check(command(&existing, "init --voters 1,2"), 0, "nothing changed").await;
    check(command(&existing, "init --voters 1,2 --insecure"), 0, "run `bequest access insecure`").await;
    cluster.nodes[0].zk = existing;
    assert_has(&cluster.nodes[0].refused().await, &["no identity for ZooKeeper", "bequest access insecure"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_not_recorded_as_closed_while_its_znodes_are_open() -> TestResult {
    let cluster = ProcessCluster::prepare(&[]).await;
    let zk = beyond_loopback(&cluster.zk);
    let secret = new_secret(cluster.dir(), "secret", &[]).await;
    let with_secret = |line| command(&zk, line).env("BEQUEST_SECRET_FILE", &secret);
    check(with_secret("access insecure"), 0, "recorded").await;
    check(with_secret("access closed"), 1, "run `bequest secure`").await;
    check(with_secret("access"), 0, "insecure").await;
    check(with_secret("secure"), 0, "secured").await;
    check(with_secret("access closed"), 0, "recorded").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_refuses_a_misspelt_variable_only_if_strangers_would_get_access() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let tokens = cluster.file("tokens", "read-write 0123456789abcdef\n");
    for (name, meant) in [
        ("HTTP_TOKEN", "HTTP_TOKENS"),
        ("HTTP_TOKEN_FILE", "HTTP_TOKENS"),
        ("SECRETS_FILE", "SECRET_FILE"),
        ("ZK_CREDENTIAL", "ZK_CREDENTIALS"),
    ] {
        let open = cluster.nodes[0].command().env(format!("BEQUEST_{name}"), &tokens);
        check(open, 2, &format!("rename it to BEQUEST_{meant},")).await;
    }
    let init = command(&format!("{}-new", cluster.zk), "init --voters 1").env("BEQUEST_ZK_CREDENTIAL", &tokens);
    check(init, 2, "rename it to BEQUEST_ZK_CREDENTIALS").await;
    let secret = new_secret(cluster.dir(), "secret", &[]).await;
    use_secret(&mut cluster, &secret);
    cluster.nodes[0].set("HTTP_TOKEN", tokens);
    cluster.start_at_once().await;
    cluster.put("closed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_refuses_an_unprotected_port_until_the_cluster_is_recorded_as_insecure() {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    listen_on_the_network(&mut cluster);
    let tokens = cluster.file("tokens", "read-write 0123456789abcdef\n");
    let refusals = [cluster.nodes[0].command(), cluster.nodes[1].command().env("BEQUEST_HTTP_TOKENS", tokens)];
    for node in refusals {
        assert_has(&refused(node).await, &["lacks TLS or credentials", "--secret-file", "bequest access insecure"]);
    }
    check(command(&cluster.zk, "access insecure"), 0, "recorded").await;
    cluster.start_nodes().await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrecorded_cluster_serves_is_reported_and_moves_to_closed_without_a_stop() -> TestResult {
    let mut cluster = open_cluster(ZooKeeper::shared().await);
    cluster.init(&[]).await;
    let zk = cluster.zk.clone();
    let root = zookeeper_client::Client::connect(zk.trim_start_matches("zk://")).await?;
    let record: ClusterRecord = open(&root.get_data("/").await?.0.into(), None)?;
    root.set_data("/", &seal(&ClusterRecord { access: 0, ..record }), None).await?;
    listen_on_the_network(&mut cluster);
    cluster.start_at_once().await;
    cluster.put("open").await;
    check(command(&zk, "access"), 0, "unrecorded").await;
    check(command(&zk, "doctor"), 1, "error     access").await;
    check(command(&zk, "access closed"), 1, "nodes=[1, 2]").await;

    let secret = new_secret(cluster.dir(), "secret", &[]).await;
    let with_secret = |line| command(&zk, line).env("BEQUEST_SECRET_FILE", &secret);
    use_secret(&mut cluster, &secret);
    let secured = cluster.nodes[0].credentials.clone();
    // Clients stay in plaintext until the nodes admit both kinds.
    for (admits_anonymous, key, credentials) in
        [("true", "moving", ClientCredentials::default()), ("false", "closed", secured)]
    {
        for node in &mut cluster.nodes {
            node.set("ADMIT_ANONYMOUS", admits_anonymous);
            node.credentials = credentials.clone();
        }
        let leader = cluster.leader().await;
        for at in [1 - leader, leader] {
            cluster.nodes[at].kill().await;
            cluster.nodes[at].start();
            cluster.leader().await;
        }
        cluster.put(key).await;
        if admits_anonymous == "true" {
            check(with_secret("access closed"), 1, "run `bequest secure`").await;
            check(with_secret("secure"), 0, "secured").await;
            check(with_secret("access closed"), 1, "--admit-anonymous").await;
            let metrics = ask(cluster.http(), "GET /metrics").await;
            assert!(metrics.contains("\nbequest_anonymous_requests_total "), "{metrics}");
            assert!(!metrics.contains("\nbequest_anonymous_requests_total 0"), "{metrics}");
        }
    }
    assert_has(&ask(cluster.http(), "GET /kv/open").await, &["tls_required"]);
    check(with_secret("access closed"), 0, "recorded").await;
    assert_has(&run(with_secret("doctor")).await.1, &["ok        access: recorded as closed", "ok        acl"]);
    assert_eq!(cluster.keys().await, ["closed", "moving", "open"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exposed_embedded_port_serves_only_health_checks_in_a_closed_cluster() -> TestResult {
    let cluster = Cluster::start_with(etcd::group_builder(GROUP, &[1])).await?;
    let admin = cluster.admin().await?;
    let own = |routes: Router| routes.route("/version", get("the service's own")).fallback(get("its fallback"));
    let port = HttpPort::new("0.0.0.0:0").routes(own);
    let public = cluster.builder(1).http(port.clone().routes_guard_themselves(true)).open().await?;
    let address = public.http_address().ok_or("no port")?;
    await_answer(address, "GET /status", "403 Forbidden").await;
    assert_has(&ask(address, "GET /version").await, &["200 OK", "the service's own"]);
    public.shutdown().await?;
    let node = cluster.builder(1).http(port).open().await?;
    let address = node.http_address().ok_or("no port")?;
    let etcd = Etcd::join(&node, GROUP).await?;
    leads(&etcd.group().client()).await;
    let listener = TcpListener::bind("0.0.0.0:0").await?;
    let etcd_address = listener.local_addr()?;
    let _serving = tokio::task::JoinSet::from_iter([async move { etcd.serve(listener).await }]);

    let own_routes = [
        (address, "GET /status"),
        (address, "GET /metrics"),
        (address, "GET /version"),
        (address, "GET /other"),
        (etcd_address, "POST /v3/maintenance/status"),
    ];
    for (port, line) in own_routes.into_iter().chain([(address, "POST /rebuild")]) {
        await_answer(port, line, "403 Forbidden").await;
        assert_has(&ask(port, line).await, &["secret", "bequest access insecure"]);
    }
    await_answer(address, "GET /health", "200 OK").await;
    run_until(command(&cluster.url, "doctor"), |_, output| output.contains("nodes [1] lack protection")).await;

    assert!(admin.set_access(ClusterAccess::Insecure).await?);
    for (port, line) in own_routes {
        await_answer(port, line, "200 OK").await;
    }
    assert!(matches!(admin.set_access(ClusterAccess::Closed).await, Err(AdminError::NodesExposed { .. })));
    Ok(node.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_alone_makes_a_new_cluster_private_and_leaves_an_open_one_usable_for_all() -> TestResult {
    let (port, dir) = (free_address()?, tempfile::tempdir()?);
    let ca = Authority::create(dir.path());
    let server = ca.secure_zookeeper(ZooKeeperServer::builder(), &["127.0.0.1"]);
    let server = server.setting("secureClientPort", port.port()).setting("secureClientPortAddress", port.ip());
    let zookeeper = ZooKeeper::configured(server).await;
    let as_user = |name| {
        let own = ca.issue(name, &[name]);
        let tls = ClientTls::load(ca.ca(), Some((&own.certificate, &own.key))).expect("valid files");
        Credentials::new().zookeeper(ZooKeeperSecurity::new().with_tls(tls))
    };
    let (ann, bob) = (as_user("ann"), as_user("bob"));
    let prepared =
        [Acl::new(Permission::READ, AuthId::anyone()), Acl::new(Permission::ALL, AuthId::new("x509", "CN=ann"))];
    let operator = zookeeper_client::Client::connect(&zookeeper.address().to_string()).await?;
    operator.create("/prepared", &[], &CreateMode::Persistent.with_acls(Acls::new(&prepared))).await?;
    for (path, is_private) in [("private", true), ("prepared", true), ("open", false)] {
        let (plain, secure) = (format!("zk://{}/{path}", zookeeper.address()), format!("zk://{port}/{path}"));
        let creator = if is_private { ClusterAddress::new(&secure, ann.clone()) } else { (&plain).into() };
        Admin::connect(creator).await?.create(GroupBuilder::new(GROUP, &[1])).await?;
        let cluster = Cluster::at(secure.clone());
        let node = cluster.builder(1).credentials(ann.clone()).open().await?;
        leads(&node.join_key_value(GROUP).await?.client()).await;
        for other in [ClusterAddress::new(&secure, bob.clone()), (&plain).into()] {
            // This reads the registration, which the node has created.
            let members = Admin::connect(other).await?.members(GROUP).await;
            assert_eq!(matches!(members, Err(AdminError::Refused { .. })), is_private, "{members:?}");
        }
        let raw = zookeeper_client::Client::connect(plain.trim_start_matches("zk://")).await?;
        assert_eq!(raw.get_data(&bequest_recovery::path::node(1)).await.is_err(), is_private);
        node.shutdown().await?;
    }
    Ok(())
}
