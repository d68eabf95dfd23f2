//! What a fixture holds, and how its groups are read and written through either API.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use bequest_harness::Node;
use bequest_harness::client::Client;
use bequest_harness::gateway::{Gateway, bytes, list, number, prefix, text};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::TestResult;
use crate::support::wait::{TIMEOUT, eventually};

/// The file in which a fixture describes its groups.
const GROUPS: &str = "contents.json";
/// The directory with a backup of each group.
pub(super) const BACKUPS: &str = "backups";
/// The group with a snapshot store.
pub(super) const ETCD: &str = "etcd";
/// That group's answer to `etcdctl snapshot save`.
pub(super) const ETCD_SNAPSHOT: &str = "etcd.snapshot";
/// A group that was created and deleted.
pub(super) const DELETED: &str = "deleted";
/// The limits with which every group is created. Its WAL holds the fewest segments, and the fewest bytes of any API.
pub(super) const LIMITS: &str = "--wal-bytes 4194304 --wal-segments 100 --state-bytes 8388608";

/// A group, as the release that wrote it has described it.
#[derive(Serialize, Deserialize)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) api: Api,
    pub(super) nodes: [u16; 2],
    /// The output of `bequest status`, after the nodes have stopped.
    pub(super) status: Value,
    /// The output of `bequest backup --verify`.
    pub(super) backup: Value,
    pub(super) contents: Contents,
}

impl Group {
    /// Whether a node's state may be older than its log. The leader was killed, and not every release flushes etcd's
    /// store when it compacts the log.
    pub(super) fn may_lack_state(&self, node: u64) -> bool {
        self.api == Api::Etcd && self.status["leader"] == node
    }

    pub(super) fn backup_file(&self) -> String {
        format!("{BACKUPS}/{}.backup", self.name)
    }

    pub(super) fn load_all(dir: &Path) -> TestResult<Vec<Self>> {
        Ok(serde_json::from_slice(&fs::read(dir.join(GROUPS))?)?)
    }

    pub(super) fn save_all(groups: &[Self], dir: &Path) -> TestResult {
        Ok(fs::write(dir.join(GROUPS), serde_json::to_vec(groups)?)?)
    }
}

/// Everything that a client can read from a group. The key-value API has only `values`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) values: BTreeMap<String, String>,
    /// By key: its create revision, mod revision, version and lease.
    pub(super) attributes: BTreeMap<String, [i64; 4]>,
    /// By lease: its granted TTL.
    pub(super) leases: BTreeMap<i64, i64>,
    pub(super) revision: i64,
    /// The events since the last compaction.
    pub(super) history: Vec<Value>,
}

impl Contents {
    /// What neither a restore nor a write of other keys changes.
    pub(super) fn without_history(self) -> Self {
        Self { revision: 0, history: Vec::new(), ..self }
    }

    /// Names the first difference from `expected`. The values are too long to print.
    pub(super) fn compare(&self, expected: &Self) -> Result<(), String> {
        let mut keys = self.values.keys().chain(expected.values.keys());
        if let Some(key) = keys.find(|key| self.values.get(*key) != expected.values.get(*key)) {
            return Err(format!(
                "the value differs: key={key} found_bytes={:?}",
                self.values.get(key).map(String::len)
            ));
        }
        let summary = |it: &Self| format!("{:?}", (&it.attributes, &it.leases, it.revision, it.history.len()));
        if self != expected {
            return Err(format!("found={} expected={}", summary(self), summary(expected)));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Api {
    KeyValue,
    Etcd,
}

impl Api {
    /// Puts or deletes (`None`) a key through `node`, and retries until that is acknowledged.
    pub(super) async fn write(self, node: &Node, key: &str, value: Option<&str>) {
        eventually(&format!("a write of {key}"), async || {
            let result = self.try_write(node.http, key, value).await;
            result.map_err(|error| format!("{error}\n{}", node.log_tail()))
        })
        .await;
    }

    async fn try_write(self, node: SocketAddr, key: &str, value: Option<&str>) -> TestResult {
        match (self, value) {
            (Self::KeyValue, Some(value)) => drop(Client::new(TIMEOUT).put(node, key, value.to_owned()).await?),
            (Self::KeyValue, None) => drop(Client::new(TIMEOUT).delete(node, key).await?),
            (Self::Etcd, Some(value)) => {
                drop(etcd(node, "kv/put", json!({"key": bytes(key), "value": bytes(value)})).await?);
            }
            (Self::Etcd, None) => drop(etcd(node, "kv/deleterange", json!({"key": bytes(key)})).await?),
        }
        Ok(())
    }

    /// Reads everything from the node's own state.
    pub(super) async fn read(self, node: SocketAddr) -> TestResult<Contents> {
        let mut contents = self.read_without_history(node).await?;
        if self == Self::Etcd {
            (contents.revision, contents.history) = history(node).await?;
        }
        Ok(contents)
    }

    pub(super) async fn read_without_history(self, node: SocketAddr) -> TestResult<Contents> {
        let mut contents = Contents::default();
        if self == Self::KeyValue {
            let page = Client::new(TIMEOUT).list(node, "", "", 1000, true).await?;
            assert!(!page.more);
            for item in page.entries {
                contents.values.insert(item.key, item.value.ok_or("a value is not text")?);
            }
            return Ok(contents);
        }
        for pair in list(&range(node).await?["kvs"]) {
            let attributes = ["create_revision", "mod_revision", "version", "lease"].map(|name| number(&pair[name]));
            contents.values.insert(text(&pair["key"]), text(&pair["value"]));
            contents.attributes.insert(text(&pair["key"]), attributes);
        }
        for lease in list(&etcd(node, "lease/leases", json!({})).await?["leases"]) {
            let found = etcd(node, "lease/timetolive", lease.clone()).await?;
            contents.leases.insert(number(&lease["ID"]), number(&found["grantedTTL"]));
        }
        Ok(contents)
    }
}

pub(super) async fn etcd(node: SocketAddr, path: &str, request: Value) -> TestResult<Value> {
    Ok(Gateway::new(TIMEOUT).call(node, path, &request).await?)
}

/// Reads all keys from the node's own state.
pub(super) async fn range(node: SocketAddr) -> TestResult<Value> {
    let mut request = prefix("");
    request["serializable"] = true.into();
    etcd(node, "kv/range", request).await
}

/// Returns the current revision, and all events after the compacted one.
async fn history(node: SocketAddr) -> TestResult<(i64, Vec<Value>)> {
    let revision = number(&range(node).await?["header"]["revision"]);
    let watch_from = async |start: i64| {
        let mut request = prefix("");
        request["start_revision"] = start.into();
        Gateway::new(TIMEOUT).stream(node, "watch", &json!({ "create_request": request })).await
    };
    let mut watch = watch_from(1).await?;
    let mut events = Vec::<Value>::new();
    while events.last().is_none_or(|event| number(&event["kv"]["mod_revision"]) < revision) {
        let message = watch.next().await?;
        match number(&message["compact_revision"]) {
            0 => events.extend_from_slice(list(&message["events"])),
            compacted if compacted == revision => break,
            compacted => watch = watch_from(compacted + 1).await?,
        }
    }
    Ok((revision, events))
}
