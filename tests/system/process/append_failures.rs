//! ZooKeeper settings that make appends fail: the node reports the cause, fails its health check, and recovers.

use bequest_harness::ZooKeeperServer;

use crate::support::noise::noise;
use crate::support::processes::{Member, ProcessCluster};
use crate::support::wait::eventually;
use crate::support::zookeeper::ZooKeeper;

const LARGE: usize = 200_000;

/// Starts only the first node, so that no failover ends the condition under test.
async fn start_leader(mut cluster: ProcessCluster) -> ProcessCluster {
    cluster.nodes[0].start();
    cluster.write(3, 10).await;
    cluster
}

async fn restart_zookeeper(cluster: &mut ProcessCluster, options: &[&str]) {
    cluster.zookeeper.server_mut().kill().await.expect("it runs");
    cluster.zookeeper.server_mut().add_jvm_opts(options.iter().copied());
    cluster.zookeeper.server_mut().restart().await.expect("it starts");
}

/// Waits until `/status` and `/health` both report the code and the cause.
async fn reports(node: &Member, code: &str, cause: &str) {
    for (path, http_status) in [("/status", 200), ("/health", 503)] {
        eventually(&format!("{code} and {cause:?} in {path}"), async || {
            let answer = node.ask("GET", path, b"").await.ok_or("no answer")?;
            let body = answer.json();
            if body["reason_code"] != code || !body["reason"].as_str().is_some_and(|reason| reason.contains(cause)) {
                return Err(body.to_string());
            }
            println!("{path}: {} {code}: {}", answer.status, body["reason"]);
            assert_eq!(answer.status, http_status, "{body}");
            assert!(body["mode"] != "full" && body["mode"] != "solo", "{body}");
            Ok(())
        })
        .await;
    }
}

async fn large_write_fails(cluster: &mut ProcessCluster, cause: &str) {
    cluster.write(1, 10).await;
    let write = cluster.nodes[0].ask("PUT", "/kv/large", &noise(0, LARGE)).await;
    assert!(write.as_ref().is_none_or(|answer| answer.status >= 500), "{write:?}");
    reports(&cluster.nodes[0], "appends_failing", cause).await;
}

async fn recovers(mut cluster: ProcessCluster) {
    cluster.write(1, LARGE).await;
    cluster.nodes[1].start();
    cluster.nothing_is_lost().await;
    cluster.nodes[0].wait_for("reason_code", "ok").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_jute_maxbuffer_is_reported() {
    let mut cluster = start_leader(ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await).await;
    // The extra size lets the server read back the large transactions that it has already logged.
    restart_zookeeper(&mut cluster, &["-Djute.maxbuffer=100000", "-Dzookeeper.jute.maxbuffer.extrasize=1048576"]).await;
    large_write_fails(&mut cluster, "jute.maxbuffer").await;
    restart_zookeeper(&mut cluster, &["-Djute.maxbuffer=1048575"]).await;
    recovers(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_limit_is_reported() {
    let mut cluster = start_leader(ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await).await;
    let limit = ["-Dzookeeper.largeRequestThreshold=50000", "-Dzookeeper.largeRequestMaxBytes=100000"];
    restart_zookeeper(&mut cluster, &limit).await;
    large_write_fails(&mut cluster, "largeRequestMaxBytes").await;
    restart_zookeeper(&mut cluster, &["-Dzookeeper.largeRequestMaxBytes=100000000"]).await;
    recovers(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hard_quota_is_reported() {
    let zookeeper = ZooKeeperServer::builder().setting("enforceQuota", true).start().await.expect("it starts");
    let mut cluster = start_leader(ProcessCluster::prepare_on(zookeeper.into(), &[]).await).await;
    let (operator, quota) = (cluster.operator().await, format!("///zookeeper/quota{}", cluster.zookeeper.chroot()));
    let limits = b"count=-1,bytes=-1=;byteHardLimit=100000;countHardLimit=-1";
    operator.create(&quota, b"").await;
    operator.create(&format!("{quota}/zookeeper_limits"), limits).await;
    operator.create(&format!("{quota}/zookeeper_stats"), b"count=0,bytes=0").await;
    large_write_fails(&mut cluster, "hard quota").await;
    operator.delete(&quota).await;
    recovers(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enforced_authentication_is_reported() {
    let mut cluster = start_leader(ProcessCluster::prepare_on(ZooKeeper::own().await, &[]).await).await;
    let enforce = ["-Dzookeeper.enforce.auth.enabled=true", "-Dzookeeper.enforce.auth.schemes=digest"];
    restart_zookeeper(&mut cluster, &enforce).await;
    reports(&cluster.nodes[0], "zookeeper_unavailable", "enforce.auth").await;
    cluster.nodes[0].wait_for("role", "resigning").await;
    restart_zookeeper(&mut cluster, &["-Dzookeeper.enforce.auth.enabled=false"]).await;
    recovers(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_session_timeout_is_reported_and_bounds_the_step_down() {
    let builder = ZooKeeperServer::builder().setting("minSessionTimeout", 1000).setting("maxSessionTimeout", 3000);
    let mut cluster = ProcessCluster::prepare_on(ZooKeeper::configured(builder).await, &[]).await;
    // A leader that used this value would still lead when the test gives up.
    cluster.nodes[0].options.extend(["--session-timeout", "600s"].map(String::from));
    let cluster = start_leader(cluster).await;
    let leader = &cluster.nodes[0];
    leader.wait_for_log("maxSessionTimeout", 1).await;
    cluster.zookeeper.server().pause().await.expect("it runs");
    let write = leader.ask("PUT", "/kv/x", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status >= 500), "{write:?}");
    leader.wait_for("role", "resigning").await;
    reports(leader, "zookeeper_unavailable", "no connection to zookeeper").await;
    cluster.zookeeper.server().resume().expect("it is paused");
    recovers(cluster).await;
}
