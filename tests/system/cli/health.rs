//! `/status`, `/health`, `/leader` and the probes.

mod port;

use serde_json::json;

use crate::support::http::{ask, get_until, send};
use crate::support::noise::noise;
use crate::support::processes::{Member, ProcessCluster};
use crate::support::program::json_of;
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_passes_the_leader_check() {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &[]).await;
    single.nodes[1].start();
    let leader = single.leader().await;
    let (leader, follower) = (&single.nodes[leader], &single.nodes[1 - leader]);
    for method in ["GET", "HEAD", "OPTIONS"] {
        assert_eq!(send(leader.http, method, "/leader", &[], b"").await.status, 200, "{method}");
        assert_eq!(send(follower.http, method, "/leader", &[], b"").await.status, 503, "{method}");
    }
    get_until(follower.http, "/health", |health| health.status == 200 && health.json()["reason_code"] == "ok").await;

    // The old leader resumes without any way to learn that it was replaced.
    let [old, new] = [leader, follower].map(Member::process);
    old.pause().await.expect("the leader pauses");
    get_until(follower.http, "/leader", |response| response.status == 200).await;
    new.pause().await.expect("the new leader pauses");
    single.zookeeper.server().pause().await.expect("ZooKeeper pauses");
    old.resume().expect("the old leader resumes");
    let response = send(leader.http, "GET", "/leader", &[], b"").await;
    assert_eq!((response.status, &response.json()["is_leader"]), (503, &json!(false)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_has_the_groups_uuid_once_the_node_knows_it() {
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::own().await, &["--api", "etcd"]).await;
    let uuid = json_of(&cluster.zk, "group list").await["groups"][0]["uuid"].clone();
    assert!(uuid.is_string(), "{uuid}");
    cluster.zookeeper.server().pause().await.expect("ZooKeeper pauses");
    cluster.nodes[0].start();
    let waiting = get_until(cluster.http(), "/status", |status| status.status == 200).await.json();
    assert_eq!(waiting.get("group_uuid"), Some(&json!(null)), "{waiting}");
    cluster.zookeeper.server().resume().expect("ZooKeeper resumes");
    for path in ["/status", "/status?group=kv"] {
        let leading = get_until(cluster.http(), path, |status| status.json()["role"] == "leader").await.json();
        assert_eq!(leading["group_uuid"], uuid);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_warns_before_the_state_is_full() {
    let single = ProcessCluster::single(&["--state-bytes", "10kB"]).await;
    for (bytes, nearly_full) in [(1000, false), (9000, true), (500, false)] {
        assert_eq!(send(single.http(), "PUT", "/kv/x", &[], &vec![0; bytes - 1]).await.status, 200);
        let state = json!({ "bytes": bytes, "limit": 10_000, "nearly_full": nearly_full });
        let status = get_until(single.http(), "/status", |status| status.json()["state"] == state).await.json();
        assert_eq!(status["log_lines_dropped"], 0);
        assert_eq!(send(single.http(), "GET", "/health", &[], b"").await.status, 200);
        if nearly_full {
            let process = single.nodes[0].process();
            process.wait_for_log("nearly full", TIMEOUT).await.expect("a warning");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_appends_fail_passes_neither_check() {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &[]).await;
    let http = single.http();
    single.zookeeper.server_mut().kill().await.expect("ZooKeeper stops");
    get_until(http, "/health", |health| health.json()["reason_code"] == "zookeeper_unavailable").await;
    let limit = ["-Dzookeeper.largeRequestThreshold=10000", "-Dzookeeper.largeRequestMaxBytes=20000"];
    single.zookeeper.server_mut().add_jvm_opts(limit);
    single.zookeeper.server_mut().restart().await.expect("ZooKeeper restarts");
    get_until(http, "/leader", |response| response.status == 200).await;
    let writer = tokio::spawn(async move {
        loop {
            ask(http, "PUT", "/kv/x", &noise(0, 100_000)).await;
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    });
    for path in ["/health", "/leader"] {
        let response = get_until(http, path, |response| response.json()["reason_code"] == "appends_failing").await;
        assert_eq!(response.status, 503, "{path}: {}", response.text());
    }
    writer.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_answer_as_etcds_and_liveness_outlasts_an_outage() {
    let mut single = ProcessCluster::single_on(ZooKeeper::own().await, &["--api", "etcd"]).await;
    let http = single.http();
    let probe = async |path| {
        let response = send(http, "GET", path, &[], b"").await;
        (response.status, response.text())
    };
    assert_eq!(get_until(http, "/readyz", |response| response.status == 200).await.text(), "ok\n");
    assert_eq!(probe("/livez?verbose").await, (200, "[+]serializable_read ok\nok\n".to_owned()));
    assert_eq!(probe("/readyz/data_corruption").await, (200, "ok\n".to_owned()));
    assert_eq!(probe("/livez/linearizable_read").await.0, 404);
    for (action, status) in [("ACTIVATE", 503), ("DEACTIVATE", 200)] {
        let alarm = format!(r#"{{"action":"{action}","memberID":1,"alarm":"CORRUPT"}}"#);
        assert_eq!(send(http, "POST", "/v3/maintenance/alarm", &[], alarm.as_bytes()).await.status, 200);
        get_until(http, "/readyz/data_corruption", |response| response.status == status).await;
        assert_eq!([probe("/health").await.0, probe("/livez").await.0], [status, 200]);
        assert_eq!(probe("/health?balancer").await.0, 200, "every node has the alarm");
    }

    single.zookeeper.server_mut().kill().await.expect("ZooKeeper stops");
    get_until(http, "/health", |health| health.json()["reason_code"] == "zookeeper_unavailable").await;
    for (path, status, text) in [
        ("/livez", 200, "ok\n"),
        ("/readyz", 503, "[+]serializable_read ok\n[-]linearizable_read failed: "),
        ("/readyz/linearizable_read", 503, "[-]linearizable_read failed: "),
        ("/readyz?exclude=unknown&exclude=linearizable_read", 200, "ok\n"),
        ("/health?exclude=NOSPACE&serializable=true", 200, r#""health":"true""#),
        ("/health?serializable=false", 503, r#""health":"false""#),
    ] {
        let response = probe(path).await;
        assert!(response.0 == status && response.1.contains(text), "{path}: {response:?}");
    }
}
