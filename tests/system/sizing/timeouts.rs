//! The shipped files on slow disks and with silent servers, on every installed ZooKeeper release.
//!
//! No test measures a duration. Each sets the timeouts so that applying the wrong one changes the outcome.

use std::fs;
use std::time::Duration;

use bequest_harness::{Installation, Mode, Process, ZooKeeperServer, ZooKeeperServerBuilder, four_letter_word};
use zookeeper_client::Client;

use crate::sizing::SLOW_TIMEOUT;
use crate::sizing::zoo_cfg::{ensemble, start};
use crate::support::TestResult;
use crate::support::wait::{eventually, require};

const LAUNCHER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/FastFailover.java");

fn releases() -> impl Iterator<Item = ZooKeeperServerBuilder> {
    let all = Installation::every().expect("ZooKeeper is installed");
    all.into_iter().map(|installation| ZooKeeperServer::builder().installation(installation))
}

/// Delays these system calls. ZooKeeper uses `fdatasync` for its log, and `fsync` during elections.
pub(super) fn slow(server: &ZooKeeperServerBuilder, calls: &str, delay: &str) -> ZooKeeperServerBuilder {
    // With -D, the server remains this process's child.
    let strace = format!("strace -Dfy -qq --seccomp-bpf -o trace -e {calls} -e inject={calls}:delay_enter={delay}");
    server.clone().prefix(strace.split(' '))
}

/// Rises with every election that reaches the server.
fn epoch(server: &ZooKeeperServer) -> TestResult<u32> {
    Ok(fs::read_to_string(server.dir().join("data/version-2/acceptedEpoch"))?.parse()?)
}

async fn leads(server: &ZooKeeperServer) -> bool {
    server.info().await.is_ok_and(|info| info.mode == Mode::Leader)
}

async fn write_without_an_election(servers: &mut [ZooKeeperServer], writes: u8) -> TestResult {
    start(servers).await?;
    let before = epoch(&servers[0])?;
    let connector = Client::connector().with_session_timeout(Duration::from_secs(40));
    let client = connector.connect(&servers[0].address().to_string()).await?;
    for value in 0..writes {
        client.set_data("/", &[value], None).await?;
    }
    assert_eq!(epoch(&servers[0])?, before);
    assert!(fs::read_to_string(servers[0].dir().join("trace"))?.contains("DELAYED"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unmodified_zookeeper_elects_once_and_writes_on_slow_disks() -> TestResult {
    let server = slow(&ZooKeeperServer::builder(), "fsync,fdatasync", "700ms");
    write_without_an_election(&mut ensemble([&server; 3], "")?, 4).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "half a minute of slow disks"]
async fn the_launcher_waits_longer_for_a_disk_than_for_silence() -> TestResult {
    for server in releases() {
        let server = slow(&server.launcher(true), "fdatasync", "5s");
        write_without_an_election(&mut ensemble([&server; 3], "silenceLimit=30\n")?, 1).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a minute of slow disks"]
async fn the_launcher_follows_a_leader_whose_disk_is_slow_during_the_election() -> TestResult {
    for server in releases() {
        let server = server.launcher(true);
        let mut servers = ensemble([&server, &slow(&server, "fsync", "5s"), &server], "silenceLimit=30\n")?;
        start(&mut servers[..2]).await?;
        assert!(leads(&servers[1]).await);
        assert_eq!(epoch(&servers[0])?, 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_launcher_detects_silence_without_waiting_for_sync_limit() -> TestResult {
    for server in releases() {
        let mut servers = ensemble([&server.launcher(true); 3], "syncLimit=36000\nsilenceLimit=20\n")?;
        // The highest id wins.
        start(&mut servers[1..]).await?;
        start(&mut servers).await?;
        let [first, second, third] = &servers;
        let report = async |word| four_letter_word(first.address(), word).await.unwrap_or_default();
        for (word, line) in [("mntr", "zk_silence_timeout_ms\t2000\n"), ("conf", "syncLimit=36000\n")] {
            eventually(line, async || require(report(word).await, |text| text.contains(line))).await;
        }

        third.pause().await?;
        eventually("a new leader", async || require(leads(first).await || leads(second).await, |leads| *leads)).await;
        let (leader, follower) = if leads(first).await { (first, second) } else { (second, first) };
        follower.wait_until_serving().await?;
        follower.pause().await?;
        eventually("the isolated leader to step down", async || require(leads(leader).await, |leads| !leads)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for initLimit"]
async fn a_leader_that_goes_silent_before_it_serves_is_replaced_after_init_limit() -> TestResult {
    let server = ZooKeeperServer::builder().launcher(true);
    let mut servers = ensemble([&server, &server, &slow(&server, "fsync", "2s")], "silenceLimit=9999\n")?;
    servers[1..].iter_mut().try_for_each(ZooKeeperServer::launch)?;
    let proposed = servers[2].dir().join("data/version-2/acceptedEpoch.tmp");
    eventually("a saved epoch", async || require(fs::read(&proposed).unwrap_or_default(), |epoch| epoch == b"1")).await;
    servers[2].pause().await?;
    start(&mut servers[..2]).await?;
    let conf = four_letter_word(servers[0].address(), "conf").await?;
    assert!(conf.contains("tickTime=100\n") && conf.contains("initLimit=200\n"), "the guide says 20 s: {conf}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_launcher_refuses_an_unknown_release_and_an_invalid_limit() -> TestResult {
    let (dir, installation) = (tempfile::tempdir()?, Installation::find(None)?);
    let version = r#"package org.apache.zookeeper;
        public class Version { public static String getFullVersion() { return "3.10.0-0a1b, built on"; } }"#;
    fs::write(dir.path().join("Version.java"), version)?;
    let java = Process::builder(installation.java()).dir(dir.path()).arg("-XX:TieredStopAtLevel=1");
    java.clone().args(["com.sun.tools.javac.Main", "-d", ".", "Version.java"]).run(SLOW_TIMEOUT).await?;
    let class_path = format!(".:{}", installation.class_path().display());
    let (status, output) = java.args(["-cp", &class_path, LAUNCHER, "zoo.cfg"]).run(SLOW_TIMEOUT).await?;
    assert!(status.code() == Some(2) && output.contains("3.10.0 is not supported: use 3.8 or 3.9"), "{output}");

    for (key, value, expected) in [
        ("silenceLimit", "1", "invalid silenceLimit=1: use 2 to 9999"),
        ("silenceLimit", "500ms", "invalid silenceLimit=500ms: use 2 to 9999"),
        ("paceSnapshots", "no", "invalid paceSnapshots=no: use true or false"),
        ("silencelimit", "5", "unknown setting silencelimit: write silenceLimit"),
        ("zookeeper.host_prob_port", "0", "unknown setting zookeeper.host_prob_port: write hostProbePort"),
    ] {
        let [mut server, ..] = ensemble([&ZooKeeperServer::builder().launcher(true); 3], "")?;
        server.add_setting(key, value)?;
        let error = server.restart().await.expect_err("an invalid setting").to_string();
        assert!(error.contains(expected), "{error}");
    }
    Ok(())
}
