//! Writes values, and checks later that a node has every acknowledged one.

use std::collections::BTreeMap;

use super::Member;
use crate::support::http::put_on_any;
use crate::support::wait::eventually;

#[derive(Default)]
pub(crate) struct Written {
    values: BTreeMap<String, String>,
    count: usize,
}

impl Written {
    /// Writes `count` new values of `bytes` bytes, each until one of the nodes acknowledges it.
    pub(crate) async fn write(&mut self, nodes: &[Member], count: usize, bytes: usize) {
        for _ in 0..count {
            self.count += 1;
            self.put(nodes, format!("k/{:05}", self.count), bytes).await;
        }
    }

    /// Like [`Written::write`], but always to the same key, so that the log grows and the state does not.
    pub(crate) async fn overwrite(&mut self, nodes: &[Member], count: usize, bytes: usize) {
        for _ in 0..count {
            self.count += 1;
            self.put(nodes, "k/overwritten".to_owned(), bytes).await;
        }
    }

    async fn put(&mut self, nodes: &[Member], key: String, bytes: usize) {
        // Random hexadecimal digits, which compress to half their size.
        let mut value = format!("{key}=");
        let mut state = self.count as u64;
        while value.len() < bytes {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            value.push_str(&format!("{:016x}", state ^ (state >> 29)));
        }
        let addresses: Vec<_> = nodes.iter().map(|node| node.http).collect();
        put_on_any(&addresses, &format!("/kv/{key}"), value.as_bytes()).await;
        self.values.insert(key, value);
    }

    /// Waits until linearizable reads on the node return every value.
    pub(crate) async fn is_served_by(&self, node: &Member) {
        eventually("all values on the leader", || self.compare(node, "")).await;
    }

    /// Waits until the node's own state has every value.
    pub(crate) async fn is_held_by(&self, node: &Member) {
        eventually("all values in the follower's state", || self.compare(node, "&stale=true")).await;
    }

    async fn compare(&self, node: &Member, query: &str) -> Result<(), String> {
        let mut after = String::new();
        let mut found = BTreeMap::new();
        loop {
            let path = format!("/kv?prefix=k/&limit=50&after={after}{query}");
            let Some(answer) = node.ask("GET", &path, b"").await else { return Err("no answer".to_owned()) };
            if answer.status != 200 {
                return Err(format!("{answer:?}"));
            }
            let page = answer.json();
            for entry in page["entries"].as_array().into_iter().flatten() {
                let text = |field: &str| entry[field].as_str().unwrap_or_default().to_owned();
                after = text("key");
                found.insert(text("key"), text("value"));
            }
            if page["more"] != true {
                break;
            }
        }
        let missing: Vec<_> = self.values.iter().filter(|(key, value)| found.get(*key) != Some(value)).collect();
        match missing.first() {
            None => Ok(()),
            Some((key, _)) => Err(format!("missing={} of {}, first={key}", missing.len(), self.values.len())),
        }
    }
}
