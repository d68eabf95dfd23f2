//! The launcher's paced snapshots, when an election or a crash interrupts them.

use std::fs;

use bequest_harness::{Installation, Process, ZooKeeperServer, four_letter_word};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use crate::sizing::SLOW_TIMEOUT;
use crate::sizing::timeouts::slow;
use crate::sizing::zoo_cfg::{ensemble, start};
use crate::support::TestResult;
use crate::support::wait::{eventually_within, require};

const ZNODES: u32 = 80;
const ZNODE_BYTES: usize = 512 << 10;

fn newest_is_complete(server: &ZooKeeperServer) -> bool {
    let files = fs::read_dir(server.dir().join("data/version-2")).expect("a directory").flatten();
    let zxids =
        files.filter_map(|file| u64::from_str_radix(file.file_name().to_str()?.strip_prefix("snapshot.")?, 16).ok());
    let newest = format!("data/version-2/snapshot.{:x}", zxids.max().expect("a snapshot"));
    fs::read(server.dir().join(newest)).expect("a file").ends_with(b"\0\0\0\x01/")
}

fn is_writing(server: &ZooKeeperServer) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid().expect("it runs"))).expect("its threads");
    threads.flatten().any(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"Snapshot Thread\n"))
}

/// The syncs of snapshot files, which only the launcher makes.
fn steps(server: &ZooKeeperServer) -> usize {
    fs::read_to_string(server.dir().join("trace")).expect("a trace").matches("/snapshot.").count()
}

async fn connect(server: &ZooKeeperServer) -> Client {
    let (address, connector) = (server.address().to_string(), Client::connector().with_session_timeout(SLOW_TIMEOUT));
    eventually_within(SLOW_TIMEOUT, "a session", async || connector.clone().connect(&address).await).await
}

/// Creates znodes and deletes the oldest, as a WAL does, until `paced` is in the middle of a snapshot.
async fn write_into_a_snapshot(paced: &ZooKeeperServer, next: &mut u32) -> TestResult {
    let (client, before) = (connect(paced).await, steps(paced));
    let mode = CreateMode::Persistent.with_acls(Acls::anyone_all());
    while *next < ZNODES || steps(paced) < before + 3 {
        assert!(*next < 4_000, "no snapshot is paced");
        let writes = (*next..*next + 8).map(async |number| {
            let mut writer = client.new_multi_writer();
            writer.add_create(&format!("/{number}"), &vec![number as u8; ZNODE_BYTES], &mode)?;
            if number >= ZNODES {
                writer.add_delete(&format!("/{}", number - ZNODES), None)?;
            }
            TestResult::Ok(writer.commit().await?)
        });
        futures::future::try_join_all(writes).await?;
        *next += 8;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a minute of slow disks for each ZooKeeper release"]
async fn plain_zookeeper_recovers_every_write_after_a_paced_snapshot_however_it_ends() -> TestResult {
    for installation in Installation::every()? {
        if ["3.9.0", "3.9.1", "3.9.2", "3.9.3"].contains(&installation.version().await?.as_str()) {
            continue;
        }
        let server = ZooKeeperServer::builder().installation(installation.clone()).heap_mb(4096).launcher(true);
        let settings = "snapSizeLimitInKb=196608\nsilenceLimit=100\n";
        let mut servers = ensemble([&slow(&server, "fdatasync", "100ms"), &server, &server], settings)?;
        let mut next = 0;
        for end in ["crash", "election", "another ACL", "completion"] {
            start(&mut servers).await?;
            let other = connect(&servers[1]).await;
            other.set_acl("/zookeeper/quota", &[Acl::new(Permission::ADMIN, AuthId::anyone())], None).await?;
            write_into_a_snapshot(&servers[0], &mut next).await?;
            if end == "another ACL" {
                // The number of ACLs stays the same.
                let acl = Acl::new(Permission::ADMIN | Permission::READ, AuthId::anyone());
                other.set_acl("/zookeeper/quota", &[acl], None).await?;
            }
            if end == "election" {
                servers[1].kill().await?;
                servers[2].kill().await?;
            }
            let has_ended = async || require(is_writing(&servers[0]), |writes| end == "crash" || !writes);
            eventually_within(SLOW_TIMEOUT, end, has_ended).await;
            for server in &mut servers {
                server.kill().await?;
            }
            assert_eq!(newest_is_complete(&servers[0]), end == "completion", "{end}");

            // Each start also purges old files.
            let mut plain = Vec::new();
            for server in &servers {
                let java = Process::builder(installation.java()).dir(server.dir()).log(server.dir().join("plain.log"));
                let java = java.args(["-Xmx4g", "-XX:TieredStopAtLevel=1", "-cp"]).arg(installation.class_path());
                plain.push(java.args(["org.apache.zookeeper.server.quorum.QuorumPeerMain", "zoo.cfg"]).spawn()?);
            }
            let client = connect(&servers[0]).await;
            assert_eq!(client.list_children("/").await?.len(), ZNODES as usize + 1, "{end}");
            for number in next - ZNODES..next {
                assert!(client.get_data(&format!("/{number}")).await?.0 == vec![number as u8; ZNODE_BYTES], "{end}");
            }
            let counters = four_letter_word(servers[0].address(), "mntr").await?;
            assert!(counters.contains("zk_digest_mismatches_count\t0"), "{end}");
            for process in plain {
                process.kill().await?;
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts two ensembles"]
async fn a_snapshot_is_not_paced_if_that_is_turned_off_or_if_it_is_compressed() -> TestResult {
    for setting in ["paceSnapshots=false", "snapshot.compression.method=gz"] {
        let server = ZooKeeperServer::builder().launcher(true);
        let settings = format!("snapCount=100\nsilenceLimit=100\n{setting}\n");
        let mut servers = ensemble([&slow(&server, "fdatasync", "1ms"), &server, &server], &settings)?;
        start(&mut servers).await?;
        let client = connect(&servers[0]).await;
        let files = || fs::read_dir(servers[0].dir().join("data/version-2")).expect("a directory").count();
        let (before, mode) = (files(), CreateMode::PersistentSequential.with_acls(Acls::anyone_all()));
        while files() == before {
            client.create("/n", &vec![0; 100 << 10], &mode).await?;
        }
        eventually_within(SLOW_TIMEOUT, setting, async || require(is_writing(&servers[0]), |writes| !writes)).await;
        assert_eq!(steps(&servers[0]), 0, "{setting}");
    }
    Ok(())
}
