//! Writes a fixture with a released program. `scripts/checks/release fixture` runs this.
//!
//! | Group | What it stores |
//! |---|---|
//! | `kv` | Snapshots in ZooKeeper, changed limits and members, a version hold, and the notes of a rebuild |
//! | `etcd` | The same with a snapshot store, and leases and a partly compacted history |
//! | `restored` | A backup of `etcd` as its only snapshot, and a command of several entries |
//! | `level-1` | Snapshots in ZooKeeper, and no configuration, if the program can create that |
//! | `deleted` | What a deletion leaves |
//!
//! Each group that has nodes has writes after its newest snapshot, and ends with a killed leader. All of those but
//! `restored` have had a failover.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use bequest_harness::client::{Client, Status};
use bequest_harness::gateway::{Gateway, bytes, number};
use bequest_harness::{Node, wait_until_settled};
use serde_json::{Value, json};

use super::contents::{Api, BACKUPS, Contents, DELETED, ETCD, ETCD_SNAPSHOT, Group, LIMITS, etcd, range};
use super::site::{STORE, Site, addresses_of};
use crate::release::archive;
use crate::support::TestResult;
use crate::support::wait::{TIMEOUT, eventually};

/// RocksDB writes the host's name into its files, so the nodes get another one.
const ANONYMOUS: [&str; 7] =
    ["unshare", "--map-root-user", "--uts", "sh", "-c", r#"hostname localhost && exec "$@""#, "sh"];
/// In seconds. No lease may expire, whenever the fixture is read.
const TTL: i64 = 4_000_000_000;
/// A member that is never started.
const PLACEHOLDER: u16 = 9;
/// Far more than a group needs for its snapshots.
const CHANGES_MAX: usize = 500;

/// A running group, and the values that it has acknowledged.
struct Writer<'a> {
    site: &'a Site,
    name: &'static str,
    api: Api,
    ids: [u16; 2],
    nodes: [Node; 2],
    values: BTreeMap<String, String>,
    changes: usize,
}

impl<'a> Writer<'a> {
    async fn create(site: &'a Site, name: &'static str, api: Api, ids: [u16; 2], options: &str) -> TestResult<Self> {
        site.run(&format!("init --group {name} --voters {},{} {LIMITS} {options}", ids[0], ids[1])).await;
        Self::start(site, name, api, ids).await
    }

    async fn start(site: &'a Site, name: &'static str, api: Api, ids: [u16; 2]) -> TestResult<Self> {
        let writer = Self { site, name, api, ids, nodes: site.start(name, ids)?, values: BTreeMap::new(), changes: 0 };
        writer.leader().await?;
        Ok(writer)
    }

    async fn leader(&self) -> TestResult<usize> {
        Ok(wait_until_settled(self.nodes.each_ref(), TIMEOUT).await?)
    }

    /// Runs a command on this group.
    async fn run(&self, line: &str) {
        self.site.run(&format!("{line} --group {}", self.name)).await;
    }

    /// Writes through each running node in turn, so that some writes are forwarded.
    async fn write(&mut self, key: String, value: Option<String>) {
        let running = self.nodes.iter().filter(|node| node.process.is_some());
        let node = running.cycle().nth(self.changes).expect("a node runs");
        self.api.write(node, &key, value.as_deref()).await;
        self.changes += 1;
        match value {
            Some(value) => self.values.insert(key, value),
            None => self.values.remove(&key),
        };
    }

    /// Puts, overwrites and deletes keys. Every value is different, and worth compressing.
    async fn change(&mut self, count: usize) {
        for _ in 0..count {
            let word = format!("{}-{:03} ", self.name, self.changes);
            let value = (self.changes % 7 != 6).then(|| word.repeat(40));
            self.write(format!("key-{:02}", self.changes % 20), value).await;
        }
    }

    async fn status(&self) -> TestResult<Status> {
        Ok(Client::new(TIMEOUT).status(self.nodes[self.leader().await?].http).await?)
    }

    /// Makes changes until there is a newer snapshot or, with a store, a newer manifest.
    async fn await_snapshot(&mut self) -> TestResult {
        let start = self.status().await?.applied;
        while self.status().await?.snapshot <= start {
            assert!(self.changes < CHANGES_MAX, "no snapshot");
            self.change(1).await;
        }
        Ok(())
    }

    /// Kills the leader, makes a few changes without it, and starts it again.
    async fn fail_over(&mut self) -> TestResult {
        let leader = self.leader().await?;
        self.nodes[leader].kill().await?;
        self.change(3).await;
        self.nodes[leader].start()?;
        self.leader().await.map(drop)
    }

    /// Changes everything that an operator can. Both a snapshot and the WAL after it get a state limit.
    async fn administer(&mut self) -> TestResult {
        self.run("group limits --state-bytes 9437184").await;
        self.change(1).await;
        if self.site.offers("group", "version").await {
            self.run("group version --hold 1").await;
        }
        for change in ["add", "remove"] {
            self.run(&format!("member {change} {PLACEHOLDER}")).await;
            self.change(1).await;
        }
        if self.site.offers("help", "rebuild").await {
            let follower = 1 - self.leader().await?;
            self.run(&format!("rebuild {}", self.ids[follower])).await;
        }
        self.await_snapshot().await?;
        self.run("group limits --state-bytes 10485760").await;
        self.change(1).await;
        Ok(())
    }

    /// Grants a lease with one key.
    async fn lease(&mut self, id: i64) -> TestResult {
        let node = self.nodes[self.leader().await?].http;
        let key = format!("leased-{id}");
        etcd(node, "lease/grant", json!({"ID": id, "TTL": TTL + id})).await?;
        etcd(node, "kv/put", json!({"key": bytes(&key), "value": bytes(&key), "lease": id})).await?;
        self.values.insert(key.clone(), key);
        Ok(())
    }

    /// Compacts all but the last few revisions.
    async fn compact(&self) -> TestResult {
        let node = self.nodes[self.leader().await?].http;
        let revision = number(&range(node).await?["header"]["revision"]);
        etcd(node, "kv/compaction", json!({"revision": revision - 5})).await.map(drop)
    }

    async fn save_etcd_snapshot(&self) -> TestResult {
        let node = self.nodes[self.leader().await?].http;
        let mut stream = Gateway::new(TIMEOUT).stream(node, "maintenance/snapshot", &json!({})).await?;
        let mut file = Vec::new();
        // The stream ends with an error in any case. A restore notices if that was too early.
        while let Ok(message) = stream.next().await {
            file.extend(BASE64_STANDARD.decode(message["blob"].as_str().unwrap_or_default())?);
        }
        Ok(fs::write(self.site.dir.join(ETCD_SNAPSHOT), file)?)
    }

    /// Makes the writes that only the WAL has. Returns an index before the last of them.
    async fn write_tail(&mut self) -> TestResult<u64> {
        self.change(4).await;
        let index = self.status().await?.applied;
        self.write("last".to_owned(), Some(String::new())).await;
        Ok(index)
    }

    /// Waits until both nodes have the acknowledged values and agree on all else.
    async fn contents(&self) -> Contents {
        let agreed = eventually("equal contents", async || {
            let first = self.api.read(self.nodes[0].http).await?;
            let expected = Contents { values: self.values.clone(), ..first.clone() };
            first.compare(&expected)?;
            self.api.read(self.nodes[1].http).await?.compare(&expected)?;
            TestResult::Ok(expected)
        });
        agreed.await
    }

    /// Stops the follower and kills the leader, so that the fixture has a data directory of either kind.
    async fn finish(mut self) -> TestResult<Group> {
        let tail = self.write_tail().await?;
        if self.name == ETCD {
            self.save_etcd_snapshot().await?;
        }
        let contents = self.contents().await;
        let leader = self.leader().await?;
        self.nodes[1 - leader].shut_down().await?;
        self.nodes[leader].kill().await?;
        let status = self.site.status(self.name).await?;
        assert_eq!(status["leader"], self.ids[leader], "the killed node's session has expired; capture again");
        let newest = status["snapshots"][0]["index"].to_string().trim_matches('"').parse::<u64>()?;
        assert!(newest <= tail, "a snapshot has the last write; capture again: {status}");
        Ok(Group { name: self.name.to_owned(), api: self.api, nodes: self.ids, status, backup: Value::Null, contents })
    }
}

impl Site {
    /// Whether the help of `command` mentions a subcommand or option, which not every release has.
    async fn offers(&self, command: &str, word: &str) -> bool {
        let help = match command {
            "help" => self.run_offline(command).await,
            _ => self.run_offline(&format!("help {command}")).await,
        };
        help.lines().any(|line| line.split_whitespace().next() == Some(word))
    }
}

async fn key_value_group(site: &Site) -> TestResult<Group> {
    let mut writer = Writer::create(site, "kv", Api::KeyValue, [1, 2], "--api kv").await?;
    writer.await_snapshot().await?;
    writer.fail_over().await?;
    writer.administer().await?;
    writer.finish().await
}

async fn etcd_group(site: &Site) -> TestResult<Group> {
    let options = format!("--api etcd --snapshot-store {STORE}");
    let mut writer = Writer::create(site, ETCD, Api::Etcd, [3, 4], &options).await?;
    writer.lease(1).await?;
    writer.await_snapshot().await?;
    writer.fail_over().await?;
    writer.compact().await?;
    writer.administer().await?;
    writer.lease(2).await?;
    writer.finish().await
}

async fn restored_group(site: &Site, source: &Group) -> TestResult<Group> {
    site.run(&format!("backup --group {} --output source.backup", source.name)).await;
    site.run("restore --input source.backup --epoch 1 --group restored --voters 5,6").await;
    fs::remove_file(site.dir.join("source.backup"))?;
    // No snapshot may become due, or a rebirth would not read the backup.
    site.run("group limits --group restored --wal-segments 200").await;
    let mut writer = Writer::start(site, "restored", source.api, [5, 6]).await?;
    writer.values = source.contents.values.clone();
    writer.write("large".to_owned(), Some("large ".repeat(90_000))).await;
    let group = writer.finish().await?;
    assert!(group.status["snapshots"][1].is_null(), "a snapshot has replaced the backup; capture again");
    Ok(group)
}

async fn level_1_group(site: &Site) -> TestResult<Group> {
    let mut writer = Writer::create(site, "level-1", Api::KeyValue, [7, 8], "--level 1").await?;
    writer.await_snapshot().await?;
    writer.fail_over().await?;
    writer.await_snapshot().await?;
    writer.finish().await
}

async fn deleted_group(site: &Site) -> TestResult {
    site.run(&format!("init --group {DELETED} --voters {PLACEHOLDER} {LIMITS}")).await;
    let status = site.status(DELETED).await?;
    let uuid = status.get("uuid").and_then(Value::as_str).ok_or("no UUID")?;
    site.run(&format!("group delete {DELETED} --confirm {uuid}")).await;
    Ok(())
}

async fn back_up(site: &Site, groups: &mut [Group]) -> TestResult {
    if site.offers("backup", "--all-groups").await {
        site.run(&format!("backup --all-groups --output {BACKUPS}")).await;
    } else {
        fs::create_dir(site.dir.join(BACKUPS))?;
        for group in &*groups {
            site.run(&format!("backup --group {} --output {}", group.name, group.backup_file())).await;
        }
    }
    for group in groups {
        group.backup = site.verify(&group.backup_file()).await?;
    }
    Ok(())
}

fn path_in(variable: &str) -> TestResult<PathBuf> {
    let path = std::env::var_os(variable).ok_or(format!("set {variable}, or run `scripts/checks/release fixture`"))?;
    Ok(std::path::absolute(path)?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the archive BEQUEST_FIXTURE with the program BEQUEST_RELEASED_BIN; run once per release"]
async fn write_fixture() -> TestResult {
    let archive = path_in("BEQUEST_FIXTURE")?;
    assert!(!archive.exists(), "a fixture is never rewritten: {}", archive.display());
    let dir = tempfile::tempdir()?;
    let server = archive::empty_zookeeper().await?;
    let site = Site {
        program: path_in("BEQUEST_RELEASED_BIN")?,
        zk: archive::url(&server),
        dir: dir.path().to_owned(),
        addresses: Some(addresses_of(&archive).await?),
        prefix: ANONYMOUS.map(str::to_owned).into(),
    };
    fs::create_dir(site.dir.join("store"))?;

    let mut groups = vec![key_value_group(&site).await?, etcd_group(&site).await?];
    groups.push(restored_group(&site, &groups[1]).await?);
    if site.offers("init", "--level").await {
        groups.push(level_1_group(&site).await?);
    }
    deleted_group(&site).await?;
    back_up(&site, &mut groups).await?;
    Group::save_all(&groups, &site.dir)?;
    archive::pack(server, &site.dir, &archive).await
}
