//! Reads the clusters in `served/fixtures`, each of which the `bequest` program of that commit wrote. Never rewrite one.
//!
//! `capture.rs` describes their groups. Every test runs on every fixture.

mod capture;
mod contents;
mod site;

use std::fs;
use std::path::PathBuf;

use bequest_harness::client::Client;
use bequest_harness::{Node, ZooKeeperServer, wait_until_settled};
use serde_json::Value;
use tempfile::TempDir;

use self::contents::{Api, BACKUPS, Contents, DELETED, ETCD, ETCD_SNAPSHOT, Group, LIMITS};
use self::site::{Site, addresses_of};
use super::archive;
use crate::support::TestResult;
use crate::support::http::get_until;
use crate::support::program::{BEQUEST, no_defect};
use crate::support::wait::{TIMEOUT, eventually, require};
use crate::support::zookeeper::ZooKeeper;

/// The fields of `bequest status` that depend on which sessions ZooKeeper still has.
const TRANSIENT: [&str; 4] = ["leader", "live", "version", "problems"];
/// The key that the tests write, and delete again.
const NEW_KEY: &str = "new";

/// An unpacked fixture.
struct Fixture {
    archive: PathBuf,
    groups: Vec<Group>,
    dir: TempDir,
}

impl Fixture {
    /// Unpacks one fixture after another.
    fn all() -> TestResult<impl Iterator<Item = TestResult<Self>>> {
        let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/release/served/fixtures"))?;
        let mut archives = files.map(|file| Ok(file?.path())).collect::<TestResult<Vec<_>>>()?;
        archives.sort();
        assert!(!archives.is_empty());
        Ok(archives.into_iter().map(Self::unpack))
    }

    fn unpack(archive: PathBuf) -> TestResult<Self> {
        println!("fixture {}", archive.display());
        let dir = tempfile::tempdir()?;
        archive::unpack(&archive, dir.path())?;
        Ok(Self { archive, groups: Group::load_all(dir.path())?, dir })
    }

    /// Runs the current program on the fixture's files, with the cluster `zk`.
    fn site(&self, zk: String) -> Site {
        Site { program: BEQUEST.into(), zk, dir: self.dir.path().to_owned(), addresses: None, prefix: Vec::new() }
    }

    /// Starts ZooKeeper on the fixture's data, and reserves the nodes' addresses.
    async fn open(&self) -> TestResult<(ZooKeeperServer, Site)> {
        let mut server = ZooKeeperServer::builder().prepare()?;
        archive::start_zookeeper(&mut server, self.dir.path()).await?;
        let addresses = Some(addresses_of(&self.archive).await?);
        let site = Site { addresses, ..self.site(archive::url(&server)) };
        Ok((server, site))
    }

    fn remove_disks(&self) -> TestResult {
        for id in self.groups.iter().flat_map(|group| group.nodes) {
            fs::remove_dir_all(self.dir.path().join(format!("node-{id}")))?;
        }
        Ok(())
    }

    fn start_nodes(&self, site: &Site) -> TestResult<Vec<[Node; 2]>> {
        self.groups.iter().map(|group| site.start(&group.name, group.nodes)).collect()
    }
}

/// Asserts that `found` has every field of `expected`, except for the [`TRANSIENT`] ones. It may have more.
fn assert_includes(found: &Value, expected: &Value, path: &str) {
    match (found, expected) {
        (_, Value::Object(fields)) => {
            for (name, field) in fields.iter().filter(|(name, _)| !TRANSIENT.contains(&name.as_str())) {
                assert_includes(&found[name], field, &format!("{path}.{name}"));
            }
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            found.iter().zip(expected).for_each(|(found, expected)| assert_includes(found, expected, path));
        }
        // Indexes and terms were numbers at first, and are text now.
        (Value::String(found), Value::Number(expected)) => assert_eq!(*found, expected.to_string(), "{path}"),
        _ => assert_eq!(found, expected, "{path}"),
    }
}

/// Waits until `read` finds `expected` on `node`.
async fn assert_holds(node: &Node, expected: &Contents, read: impl AsyncFn() -> TestResult<Contents>) {
    eventually(&format!("the contents of {} on node {}", node.group, node.id), async || {
        let found = read().await.map_err(|error| error.to_string());
        found.and_then(|found| found.compare(expected)).map_err(|error| format!("{error}\n{}", node.log_tail()))
    })
    .await;
}

/// Both nodes must hold all data of the group, with its history.
async fn assert_complete(group: &Group, nodes: &[Node; 2]) -> TestResult {
    wait_until_settled(nodes.each_ref(), TIMEOUT).await?;
    for node in nodes {
        assert_holds(node, &group.contents, async || group.api.read(node.http).await).await;
    }
    Ok(())
}

/// Writes to a group that holds `contents`. All nodes must get that write, and lose nothing else.
async fn assert_writable(api: Api, nodes: &[Node], contents: &Contents) {
    api.write(&nodes[0], NEW_KEY, Some("value")).await;
    for node in nodes {
        eventually("the new key", async || {
            let mut found = api.read_without_history(node.http).await?;
            TestResult::Ok(require(found.values.remove(NEW_KEY), |value| value.as_deref() == Some("value"))?)
        })
        .await;
    }
    api.write(&nodes[0], NEW_KEY, None).await;
    let expected = contents.clone().without_history();
    for node in nodes {
        assert_holds(node, &expected, async || api.read_without_history(node.http).await).await;
    }
}

/// Writes until the group has published a snapshot of its own, which builds on the stored ones and retires them.
async fn write_snapshot(group: &Group, nodes: &[Node; 2]) -> TestResult {
    let client = Client::new(TIMEOUT);
    let start = client.status(nodes[0].http).await?.applied;
    eventually("a new snapshot", async || {
        group.api.write(&nodes[0], NEW_KEY, Some("filler")).await;
        TestResult::Ok(require(client.status(nodes[0].http).await?, |status| status.snapshot > start)?)
    })
    .await;
    Ok(())
}

/// Stops the nodes, none of which may have met an internal error or put corrupt data aside.
async fn stop(site: &Site, nodes: impl IntoIterator<Item = Node>) -> TestResult {
    for mut node in nodes {
        node.kill().await?;
        no_defect(&fs::read_to_string(node.log_path())?);
        assert!(!site.dir.join(&node.data_dir).join("damaged-1").exists(), "{}", node.log_tail());
    }
    Ok(())
}

/// Starts one node of each restored group. It must have the group's settings and data, and accept a write.
async fn assert_restored(site: &Site, groups: &[Group]) -> TestResult {
    let mut nodes =
        groups.iter().map(|group| site.node(&group.name, group.nodes[0])).collect::<TestResult<Vec<_>>>()?;
    nodes.iter_mut().try_for_each(Node::start)?;
    for (group, node) in groups.iter().zip(&nodes) {
        assert_writable(group.api, std::slice::from_ref(node), &group.contents).await;
        let status = site.status(&group.name).await?;
        assert_eq!(status["api"], group.status["api"], "{}", group.name);
        // A release whose backups lack the hold does not have it in its data directories either.
        assert_eq!(status["version_hold"], group.backup["version_hold"], "{}", group.name);
    }
    stop(site, nodes).await
}

#[tokio::test(flavor = "multi_thread")]
async fn released_clusters_restart_from_their_disks() -> TestResult {
    for fixture in Fixture::all()? {
        let fixture = fixture?;
        let (_server, site) = fixture.open().await?;
        for group in &fixture.groups {
            assert_includes(&site.status(&group.name).await?, &group.status, &group.name);
        }
        let pairs = fixture.start_nodes(&site)?;
        for (group, nodes) in fixture.groups.iter().zip(&pairs) {
            assert_complete(group, nodes).await?;
            for node in nodes {
                let recovered = &get_until(node.http, "/status", |it| it.status == 200).await.json()["recovered"];
                let used_disk = recovered["snapshot"] == 0 && recovered["store"] == 0;
                assert!(used_disk || group.may_lack_state(node.id), "node {}: {recovered}", node.id);
            }
            write_snapshot(group, nodes).await?;
            assert_writable(group.api, nodes, &group.contents).await;
        }
        stop(&site, pairs.into_iter().flatten()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn released_clusters_are_reborn_without_their_disks() -> TestResult {
    for fixture in Fixture::all()? {
        let fixture = fixture?;
        fixture.remove_disks()?;
        let (_server, site) = fixture.open().await?;
        let pairs = fixture.start_nodes(&site)?;
        for (group, nodes) in fixture.groups.iter().zip(&pairs) {
            assert_complete(group, nodes).await?;
            assert_writable(group.api, nodes, &group.contents).await;
        }
        stop(&site, pairs.into_iter().flatten()).await?;

        site.run(&format!("init --group {DELETED} --voters 10")).await;
        let mut node = site.node(DELETED, 10)?;
        node.start()?;
        assert_writable(Api::KeyValue, std::slice::from_ref(&node), &Contents::default()).await;
        stop(&site, [node]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn released_backups_restore_whole() -> TestResult {
    for fixture in Fixture::all()? {
        let fixture = fixture?;
        fixture.remove_disks()?;
        fs::remove_dir_all(fixture.dir.path().join("store"))?;
        let site = fixture.site(ZooKeeper::shared().await.url());
        for group in &fixture.groups {
            let mut expected = group.backup.clone();
            // Without a label or a kind, a backup's API is unknown until a node has joined the restored group.
            expected.as_object_mut().ok_or("not an object")?.remove("api");
            assert_includes(&site.verify(&group.backup_file()).await?, &expected, &group.name);
        }
        // The address that a backup records may belong to another test's server.
        let options = "--epoch 2 --already-retired";
        if site.dir.join(BACKUPS).join("groups.json").exists() {
            site.run(&format!("restore --all-groups --input {BACKUPS} {options}")).await;
        } else {
            for group in &fixture.groups {
                site.run(&format!("restore --input {} {options}", group.backup_file())).await;
            }
        }
        assert_restored(&site, &fixture.groups).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn released_data_directories_are_rescued_whole_without_zookeeper() -> TestResult {
    for fixture in Fixture::all()? {
        let fixture = fixture?;
        let site = fixture.site(ZooKeeper::shared().await.url());
        for group in &fixture.groups {
            let Group { name, nodes: [first, second], .. } = group;
            let node = if group.may_lack_state((*first).into()) { second } else { first };
            site.run_offline(&format!(
                "backup --group {name} --data-dir node-{node} --output rescued --overwrite {LIMITS}"
            ))
            .await;
            site.run(&format!("restore --input rescued --epoch 2 --voters {first},{second}")).await;
        }
        fixture.remove_disks()?;
        assert_restored(&site, &fixture.groups).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn released_etcd_snapshots_restore_every_key() -> TestResult {
    for fixture in Fixture::all()? {
        let fixture = fixture?;
        let site = fixture.site(ZooKeeper::shared().await.url());
        let output = site.run(&format!("restore --input {ETCD_SNAPSHOT} --epoch 1 --group {ETCD} --voters 10")).await;
        let mut node = site.node(ETCD, 10)?;
        node.start()?;
        let source = &fixture.groups.iter().find(|group| group.name == ETCD).ok_or("no etcd group")?.contents;
        let mut expected = source.clone().without_history();
        // A stream of format 0 has only the keys, so their leases get a default TTL.
        if output.contains("without a checksum") {
            expected.leases.values_mut().for_each(|ttl| *ttl = 60);
        }
        assert_holds(&node, &expected, async || Api::Etcd.read_without_history(node.http).await).await;
        stop(&site, [node]).await?;
    }
    Ok(())
}
