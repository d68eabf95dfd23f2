//! ZooKeeper settings that make appends fail: the node reports the cause, fails its health check, and recovers.

use bequest_harness::ZooKeeperServer;

use crate::process::world::{eventually, Member, World, CHROOT};

const LARGE: usize = 200_000;

/// Starts only the first node, so that no failover ends the condition under test.
async fn start_leader(mut world: World) -> World {
    world.nodes[0].start();
    world.write(3, 10).await;
    world
}

async fn restart_zookeeper(world: &mut World, options: &[&str]) {
    world.zookeeper.kill().await.expect("it runs");
    world.zookeeper.add_jvm_opts(options.iter().copied());
    world.zookeeper.restart().await.expect("it starts");
}

/// Waits until `/status` and `/health` both report the code and the cause.
async fn reports(node: &Member, code: &str, cause: &str) {
    for (path, http_status) in [("/status", 200), ("/health", 503)] {
        eventually(&format!("{code} and {cause:?} in {path}"), || async {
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

async fn large_write_fails(world: &mut World, cause: &str) {
    world.write(1, 10).await;
    let write = world.nodes[0].ask("PUT", "/kv/large", &vec![b'x'; LARGE]).await;
    assert!(write.as_ref().is_none_or(|answer| answer.status >= 500), "{write:?}");
    reports(&world.nodes[0], "appends_failing", cause).await;
}

async fn recovers(mut world: World) {
    world.write(1, LARGE).await;
    world.nodes[1].start();
    world.nothing_is_lost().await;
    world.nodes[0].says("reason_code", "ok").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_jute_maxbuffer_is_reported() {
    let mut world = start_leader(World::prepare(&[]).await).await;
    // The extra size lets the server read back the large transactions that it has already logged.
    restart_zookeeper(&mut world, &["-Djute.maxbuffer=100000", "-Dzookeeper.jute.maxbuffer.extrasize=1048576"]).await;
    large_write_fails(&mut world, "jute.maxbuffer").await;
    restart_zookeeper(&mut world, &["-Djute.maxbuffer=1048575"]).await;
    recovers(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_limit_is_reported() {
    let mut world = start_leader(World::prepare(&[]).await).await;
    let limit = ["-Dzookeeper.largeRequestThreshold=50000", "-Dzookeeper.largeRequestMaxBytes=100000"];
    restart_zookeeper(&mut world, &limit).await;
    large_write_fails(&mut world, "largeRequestMaxBytes").await;
    restart_zookeeper(&mut world, &["-Dzookeeper.largeRequestMaxBytes=100000000"]).await;
    recovers(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hard_quota_is_reported() {
    let zookeeper = ZooKeeperServer::builder().setting("enforceQuota", true).start().await.expect("it starts");
    let mut world = start_leader(World::on(zookeeper, &[]).await).await;
    let (operator, quota) = (world.operator().await, format!("///zookeeper/quota{CHROOT}"));
    let limits = b"count=-1,bytes=-1=;byteHardLimit=100000;countHardLimit=-1";
    operator.create(&quota, b"").await;
    operator.create(&format!("{quota}/zookeeper_limits"), limits).await;
    operator.create(&format!("{quota}/zookeeper_stats"), b"count=0,bytes=0").await;
    large_write_fails(&mut world, "hard quota").await;
    operator.delete(&quota).await;
    recovers(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enforced_authentication_is_reported() {
    let mut world = start_leader(World::prepare(&[]).await).await;
    let enforce = ["-Dzookeeper.enforce.auth.enabled=true", "-Dzookeeper.enforce.auth.schemes=digest"];
    restart_zookeeper(&mut world, &enforce).await;
    reports(&world.nodes[0], "zookeeper_unavailable", "enforce.auth").await;
    world.nodes[0].says("role", "resigning").await;
    restart_zookeeper(&mut world, &["-Dzookeeper.enforce.auth.enabled=false"]).await;
    recovers(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_session_timeout_is_reported_and_bounds_the_step_down() {
    let builder = ZooKeeperServer::builder().setting("minSessionTimeout", 1000).setting("maxSessionTimeout", 3000);
    let mut world = World::on(builder.start().await.expect("it starts"), &[]).await;
    // A leader that used this value would still lead when the test gives up.
    world.nodes[0].options.extend(["--session-timeout", "600s"].map(String::from));
    let world = start_leader(world).await;
    let leader = &world.nodes[0];
    leader.wrote("maxSessionTimeout", 1).await;
    world.zookeeper.pause().await.expect("it runs");
    let write = leader.ask("PUT", "/kv/x", b"1").await;
    assert!(write.as_ref().is_none_or(|answer| answer.status >= 500), "{write:?}");
    leader.says("role", "resigning").await;
    reports(leader, "zookeeper_unavailable", "no connection to zookeeper").await;
    world.zookeeper.resume().expect("it is paused");
    recovers(world).await;
}
