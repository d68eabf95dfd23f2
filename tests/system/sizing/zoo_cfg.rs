//! `deploy/zoo.cfg` works as its comments say. Its addresses and directories are replaced.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use bequest_harness::{ZooKeeperServer, ZooKeeperServerBuilder, free_port};
use tokio::time::sleep;

use crate::sizing::{SLOW_TIMEOUT, put_key, recover, recover_key};
use crate::support::TestResult;
use crate::support::embedded::{Cluster, group_of};
use crate::support::wait::{eventually, require};

const ZOO_CFG: &str = include_str!("../../../deploy/zoo.cfg");

#[tokio::test(flavor = "multi_thread")]
async fn an_initialized_ensemble_serves_and_wiped_servers_cannot_form_a_quorum() -> TestResult {
    let mut servers = ensemble([&ZooKeeperServer::builder(); 3], "")?;
    start(&mut servers).await?;
    let url = format!("zk://{}/shipped", servers[0].address());
    let cluster = Cluster::at(url).with_group(group_of(&[1])).await?;
    assert!(put_key(&recover(&cluster).await?, 1, b"kept".to_vec()).await?);

    // A single wiped server copies the data from the others.
    wipe(&mut servers[0]).await?;
    servers[0].restart().await?;
    assert_eq!(recover_key(&cluster, 1).await?, Some("kept".into()));

    servers[2].kill().await?;
    let wiped = &mut servers[..2];
    for server in wiped.iter_mut() {
        wipe(server).await?;
    }
    wiped.iter_mut().try_for_each(ZooKeeperServer::launch)?;
    for server in wiped.iter() {
        eventually("the client port", async || std::net::TcpStream::connect(server.address())).await;
    }
    // With `db.autocreate=true` they elect a leader within a second.
    sleep(Duration::from_secs(5)).await;
    for server in wiped.iter() {
        let error = server.info().await.expect_err("an empty ensemble serves");
        assert!(error.to_string().contains("not currently serving"), "{error}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn old_snapshots_and_logs_are_purged() -> TestResult {
    // One server, which takes a snapshot every few transactions.
    let config = replace(ZOO_CFG, "\nserver.", "\n#server.") + "snapCount=4\npreAllocSize=64\n";
    let mut server = prepare(&ZooKeeperServer::builder(), &config, 1)?;
    server.restart().await?;
    let dir = server.dir().to_owned();
    let files = |kind: &str| fs::read_dir(dir.join(kind).join("version-2")).expect("directory").count();
    let url = format!("zk://{}/shipped", server.address());
    let cluster = Cluster::at(url).with_group(group_of(&[1])).await?;
    let replica = recover(&cluster).await?;
    let mut key = 0;
    while files("data") < 12 {
        key += 1;
        assert!(put_key(&replica, key, b"kept".to_vec()).await? && key < 10_000);
    }
    drop(replica);
    let logs = files("log");

    // The hourly purge first runs at startup. The restart itself adds snapshots to the three that are retained.
    server.restart().await?;
    let is_purged = |counts: &[usize; 2]| counts[0] <= 6 && counts[1] < logs;
    eventually("the purge", async || require(["data", "log"].map(files), is_purged)).await;
    assert_eq!(recover_key(&cluster, 1).await?, Some("kept".into()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lost_either_disk_does_not_start() -> TestResult {
    for (launcher, advice) in [(false, "Unable to access datadir"), (true, "empty the other one")] {
        let servers = ensemble([&ZooKeeperServer::builder().launcher(launcher); 3], "")?;
        for (mut server, disk) in servers.into_iter().zip(["data", "log"]) {
            fs::remove_dir_all(server.dir().join(disk).join("version-2"))?;
            server.restart().await.expect_err("a disk is missing");
            let log = fs::read_to_string(server.dir().join("zookeeper.log"))?;
            assert!(log.contains(advice), "{log}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_file_ends_at_its_size_limit_and_not_at_every_sync() -> TestResult {
    let mut server = prepare(&ZooKeeperServer::builder(), &replace(ZOO_CFG, "\nserver.", "\n#server."), 1)?;
    server.restart().await?;
    let connector = zookeeper_client::Client::connector().with_session_timeout(SLOW_TIMEOUT);
    let client = connector.connect(&server.address().to_string()).await?;
    for _ in 0..400 {
        client.set_data("/", &vec![1; 100 << 10], None).await?;
    }
    assert_eq!(fs::read_dir(server.dir().join("log/version-2"))?.count(), 2);
    Ok(())
}

/// Prepares three servers with the shipped file, followed by `settings`.
pub(crate) fn ensemble(servers: [&ZooKeeperServerBuilder; 3], settings: &str) -> TestResult<[ZooKeeperServer; 3]> {
    let mut config = format!("{ZOO_CFG}{settings}");
    for id in 1..=3 {
        let port = || free_port(Ipv4Addr::LOCALHOST.into());
        config = replace(&config, &format!("zoo{id}:2888:3888"), &format!("127.0.0.1:{}:{}", port()?, port()?));
    }
    Ok([prepare(servers[0], &config, 1)?, prepare(servers[1], &config, 2)?, prepare(servers[2], &config, 3)?])
}

pub(crate) async fn start(servers: &mut [ZooKeeperServer]) -> TestResult {
    servers.iter_mut().try_for_each(ZooKeeperServer::launch)?;
    for server in servers {
        server.wait_until_serving().await?;
    }
    Ok(())
}

/// Writes the configuration of server `id`, and runs the setup commands from its opening comment.
fn prepare(server: &ZooKeeperServerBuilder, config: &str, id: u32) -> TestResult<ZooKeeperServer> {
    let server = server.clone().prepare()?;
    let client = format!("clientPortAddress=127.0.0.1\nclientPort={}", server.address().port());
    let config = replace(config, "clientPort=2181", &client);
    let config = replace(&config, "quorumListenOnAllIPs=true", "");
    // The server's working directory is its temporary one.
    let config = replace(&config, "/var/lib/zookeeper", ".");
    for command in config.lines().filter_map(|line| line.strip_prefix("#   ")) {
        let command = command.replace(" N ", &format!(" {id} "));
        let status = std::process::Command::new("sh").args(["-c", &command]).current_dir(server.dir()).status()?;
        assert!(status.success(), "{command}");
    }
    fs::write(server.config_path(), config)?;
    Ok(server)
}

async fn wipe(server: &mut ZooKeeperServer) -> TestResult {
    server.kill().await?;
    for kind in ["data", "log"] {
        let dir = server.dir().join(kind).join("version-2");
        fs::remove_dir_all(&dir)?;
        fs::create_dir(&dir)?;
    }
    Ok(())
}

fn replace(config: &str, from: &str, to: &str) -> String {
    assert!(config.contains(from), "zoo.cfg lacks {from:?}");
    config.replace(from, to)
}
