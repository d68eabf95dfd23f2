//! TLS, certificates and tokens with etcd's API.

use std::time::Duration;

use bequest::etcd::client::Client;
use bequest::etcd::proto::RangeRequest;
use bequest::etcd::{self, Etcd, ServerConfig};
use bequest::limits::default_limits;
use bequest::security::{ClientPort, PeerTls, ServerTls, Tokens, with_login};
use bequest::{Admin, Node};
use bequest_harness::{Authority, Issued};
use tokio::net::TcpListener;

use super::raw::{self, assert_has, exchange, http};
use super::setup::{READER, WRITER, assert_no_secret_is_logged, open_cluster, secured_cluster};
use crate::cli::etcd::etcdctl;
use crate::support::program::{self, check, run, run_until};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_and_the_gateway_authenticate_by_certificate_or_token() {
    let (mut cluster, ca) = secured_cluster(&["--api", "etcd"]).await;
    let at = cluster.start_at_once().await;
    let follower = &cluster.nodes[1 - at];
    let command = |own: Option<&Issued>, arguments: &str| {
        let command = etcdctl(&format!("https://{}", follower.http), arguments).arg("--cacert").arg(ca.ca());
        own.into_iter()
            .fold(command, |command, own| command.arg("--cert").arg(&own.certificate).arg("--key").arg(&own.key))
    };
    let (writer, reader) = (ca.issue("writer", &["app"]), ca.issue("reader", &["bequest-read-only"]));

    check(command(Some(&writer), "put key by-certificate"), 0, "OK").await;
    check(command(Some(&reader), "get key"), 0, "by-certificate").await;
    check(command(Some(&writer), "member list"), 0, &format!("https://{}", follower.http)).await;
    check(command(Some(&writer), "endpoint status --cluster"), 0, &format!("https://{}", follower.http)).await;
    check(command(Some(&writer), "defrag"), 0, "Finished defragmenting").await;
    check(command(None, &format!("--user any:{WRITER} put key by-token")), 0, "OK").await;
    check(command(None, &format!("--user any:{READER} get key")), 0, "by-token").await;

    check(command(None, "get key"), 1, "a client certificate or token is required").await;
    for write in ["put key refused", "del key", "lease grant 60", "compact 2"] {
        check(command(Some(&reader), write), 1, "permission denied").await;
    }
    check(command(None, &format!("--user any:{READER} put key refused")), 1, "permission denied").await;
    let (code, output) = run(command(None, "--user any:unknown-s3cr3t-0123456789 put key refused")).await;
    assert!(code != Some(0) && output.contains("authentication failed"), "{output}");
    for cause in ["no_credentials", "read_only", "bad_token"] {
        follower.wait_for_log(&format!("cause={cause}"), 1).await;
    }

    let post = async |path: &str, headers: &[&str], body: &str| {
        let stream = raw::tls(follower.http, "127.0.0.1", &ca, None).await;
        exchange(stream, &http(&format!("POST {path}"), headers, body)).await
    };
    let (key, as_reader) = (r#"{"key":"a2V5"}"#, format!("Authorization: {READER}"));
    assert_has(&post("/v3/kv/range", &[], key).await, &["401 Unauthorized"]);
    assert_has(&post("/v3/kv/put", &[&as_reader], key).await, &["403 Forbidden", "permission denied"]);
    assert_has(&post("/v3/kv/range", &[&as_reader], key).await, &["200 OK", r#""version":"2""#]);
    let login = format!(r#"{{"name":"any","password":"{READER}"}}"#);
    assert_has(&post("/v3/auth/authenticate", &[], &login).await, &["200 OK", READER]);
    assert_has(&post("/v3/auth/authenticate", &[], &(login + &" ".repeat(5000))).await, &["401 Unauthorized"]);
    check(command(Some(&reader), "get key --write-out json"), 0, r#""revision":3"#).await;
    assert_has(&post("/v3/orders", &[&as_reader], "").await, &["403 Forbidden", "read_only"]);

    let plaintext = Client::new([follower.http.to_string()]).expect("valid");
    let plaintext = plaintext.with_timeouts(Duration::from_secs(1), Duration::from_secs(1));
    let error = async || plaintext.call(RangeRequest::default()).await.expect_err("no TLS").to_string();
    eventually("the remedy", async || require(error().await, |error| error.contains("--cacert"))).await;

    // The program's own clients find the nodes' https addresses in ZooKeeper.
    let with_token = |line: &str, token: &str| {
        let command = program::command(&follower.zk, line).arg("--cacert").arg(ca.ca());
        command.arg("--token-file").arg(cluster.file("token", &format!("{token}\n")))
    };
    check(with_token("task add --pool mail inbox", READER), 1, "permission denied").await;
    check(with_token("task add --pool mail inbox", WRITER), 0, "").await;
    check(with_token("task list --pool mail", READER), 0, "inbox").await;
    check(with_token("drill", READER), 1, "read-only").await;
    check(with_token("drill", WRITER), 0, "leads again").await;
    assert_no_secret_is_logged(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_running_command_follows_its_token_also_if_the_nodes_change_first() {
    let (mut cluster, ca) = secured_cluster(&["--api", "etcd"]).await;
    cluster.start_at_once().await;
    let (token, new) = (cluster.file("token", WRITER), "rotated-s3cr3t-0123456789");
    let client = |line: &str| {
        let command = program::command(&cluster.zk, line).arg("--cacert").arg(ca.ca());
        command.env("BEQUEST_TOKEN_FILE", &token)
    };
    let list = || client("service list --service web").env("BEQUEST_TOKEN_FILE", cluster.file("new", new));
    let register = client("service register --service web --name a --ttl 2s").env("BEQUEST_LOG", "info");
    let register = register.log(cluster.dir().join("register.log")).spawn().expect("the program starts");
    let shows = async |text| register.wait_for_log(text, TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
    shows("instance registered").await;

    cluster.file("tokens", &format!("read-write {new}\n"));
    shows("the token is no longer accepted").await;
    run_until(list(), |code, output| code == Some(0) && !output.contains("name=a")).await;
    cluster.file("token", new);
    run_until(list(), |code, output| code == Some(0) && output.contains("name=a")).await;
    cluster.file("token", WRITER);
    check(client("run --role r").args(["--", "true"]), 1, "invalid auth token").await;
    assert!(!register.log_tail().contains("s3cr3t"), "{}", register.log_tail());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_server_has_the_same_checks() {
    let cluster = open_cluster(ZooKeeper::shared().await);
    let ca = Authority::create(cluster.dir().join("trusted"));
    let (zk, own) = (&cluster.zk, ca.issue_node(1, "127.0.0.1"));
    let admin = Admin::connect(zk).await.expect("a session");
    admin.create(etcd::group_builder("kv", &[1]).limits(default_limits())).await.expect("the group is created");
    let peer_tls = PeerTls::load(1, &own.certificate, &own.key, ca.ca()).expect("valid files");
    let builder = |id| Node::builder(id).zookeeper(zk).listen("127.0.0.1:0").data_dir(cluster.dir().join("data"));
    let error = builder(2).peer_tls(peer_tls.clone()).open().await.expect_err("another node's certificate");
    assert_has(&error.to_string(), &["the certificate of node 1"]);

    let tokens = cluster.file("tokens", &format!("read-write {WRITER}\nread-only {READER}\n"));
    let port = ClientPort::default()
        .with_tls(ServerTls::load(&own.certificate, &own.key, None).expect("valid files"))
        .with_tokens(Tokens::load(tokens).expect("a valid file"));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("https://{}", listener.local_addr().expect("it is bound"));
    let node = builder(1).peer_tls(peer_tls).client_address(&url).open().await.expect("the node opens");
    let etcd = Etcd::join_with(&node, "kv", with_login(ServerConfig::default(), &port)).await.expect("the node joins");
    tokio::spawn(async move { etcd.serve_with(listener, port).await });

    let command = |arguments: &str| etcdctl(&url, arguments).arg("--cacert").arg(ca.ca());
    check(command(&format!("--user any:{WRITER} put key written")), 0, "OK").await;
    check(command(&format!("--user any:{READER} del key")), 1, "permission denied").await;
    check(command("del key"), 1, "a client certificate or token is required").await;
    check(command(&format!("--user any:{READER} get key")), 0, "written").await;
}
