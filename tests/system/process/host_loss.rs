//! ZooKeeper's launcher on three hosts, where it tells a lost host from a paused JVM.
//!
//! No duration is measured: `silenceLimit` is so long that only the host probes can cause an election.

use std::process::Command;
use std::time::Duration;

use bequest_harness::{Ensemble, Installation, Mode, ZooKeeperServer, four_letter_word};

use super::namespaces::{Cable, Hosts};
use crate::support::TestResult;
use crate::support::wait::{eventually, require};

/// The hosts by server. Those of the last two can be cut off.
const ORDER: [usize; 3] = [Hosts::KEEPER, 0, 1];

async fn metric(server: &ZooKeeperServer, name: &str) -> Option<u64> {
    let text = four_letter_word(server.address(), "mntr").await.ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_launcher_replaces_a_lost_host_but_not_a_paused_jvm_even_behind_a_firewall() -> TestResult {
    for installation in Installation::every()? {
        let Some(hosts) = Hosts::make() else { return Ok(()) };
        let server = ZooKeeperServer::builder().installation(installation).shipped_settings();
        let places = ORDER.map(|host| (hosts.keeper_address(host).parse().expect("an address"), hosts.prefix(host)));
        let mut ensemble =
            Ensemble::builder(3).server(server.setting("silenceLimit", 9999)).hosts(places).start().await?;
        if ensemble.wait_until_settled().await? == 0 {
            ensemble.servers_mut()[0].kill().await?;
            ensemble.wait_for_leader().await?;
            ensemble.servers_mut()[0].restart().await?;
        }
        let leader = ensemble.wait_until_settled().await?;
        let (host, servers) = (ORDER[leader], ensemble.servers());
        let followers = [&servers[0], &servers[3 - leader]];
        let elections =
            async || [metric(followers[0], "zk_looking_count").await, metric(followers[1], "zk_looking_count").await];
        let before = elections().await;
        assert!(before.iter().all(Option::is_some));

        // The rule drops the refusals that the leader's host sends.
        for (change, is_in_force) in [("add", false), ("del", true)] {
            let rule = ["ip", "rule", change, "ipproto", "tcp", "sport", "2889", "blackhole"].map(String::from);
            let command = [&hosts.prefix(host)[..], &rule].concat();
            assert!(Command::new(&command[0]).args(&command[1..]).status()?.success());
            tokio::time::sleep(Duration::from_secs(1)).await;
            for follower in followers {
                let timeout = async || metric(follower, "zk_host_timeout_ms").await;
                let is_right = |millis: &Option<u64>| millis.is_some_and(|millis| (millis > 0) == is_in_force);
                eventually("the probes' state", async || require(timeout().await, is_right)).await;
                assert_eq!(metric(follower, "zk_launcher_fallback").await, Some(0));
            }
            servers[leader].pause().await?;
            tokio::time::sleep(Duration::from_secs(2)).await;
            servers[leader].resume()?;
            assert_eq!(elections().await, before, "in force: {is_in_force}");
        }

        hosts.cut(Cable::Keeper(host));
        let leads = async |server: &ZooKeeperServer| server.info().await.is_ok_and(|info| info.mode == Mode::Leader);
        eventually("a new leader", async || require(leads(followers[0]).await || leads(followers[1]).await, |it| *it))
            .await;
    }
    Ok(())
}
