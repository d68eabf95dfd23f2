//! Checks every acknowledged write on a state of constant size.
//!
//! A write stores a rising number in one of a fixed set of keys. Once it is acknowledged, its key is not written again until
//! it has been read back after a death. No later write can therefore hide its loss.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bequest_harness::client::Client;

use crate::deployment::nodes::Nodes;
use crate::load::{Target, lock};
use crate::wait::poll;

/// Enough for the writes of several deaths.
const KEYS: u32 = 8_192;
const PAGE_KEYS: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Ledger {
    client: Client,
    servers: [SocketAddr; 2],
    keys: Mutex<Keys>,
}

#[derive(Default)]
struct Keys {
    free: VecDeque<u32>,
    /// Acknowledged, and not yet exposed to a death.
    unchecked: Vec<u32>,
    /// The last acknowledged number of each key.
    numbers: BTreeMap<u32, u64>,
    checked: u64,
}

/// A key that is being written. It is free again unless the write is acknowledged, even if that is cancelled.
struct Attempt<'a> {
    keys: &'a Mutex<Keys>,
    key: u32,
    acknowledged: Option<u64>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut keys = lock(self.keys);
        match self.acknowledged {
            Some(number) => {
                keys.numbers.insert(self.key, number);
                keys.unchecked.push(self.key);
            }
            None => keys.free.push_back(self.key),
        }
    }
}

impl Target for Ledger {
    async fn write(&self, route: usize, number: u64, bytes: usize) -> Result<()> {
        let key = lock(&self.keys).free.pop_front().context("every key awaits its check")?;
        let mut attempt = Attempt { keys: &self.keys, key, acknowledged: None };
        self.client.put(self.servers[route], &format!("{key:05}"), format!("{number:0bytes$}")).await?;
        attempt.acknowledged = Some(number);
        Ok(())
    }
}

impl Ledger {
    pub(super) fn new(nodes: &Nodes) -> Arc<Self> {
        let keys = Mutex::new(Keys { free: (0..KEYS).collect(), ..Keys::default() });
        Arc::new(Self { client: nodes.client(TIMEOUT), servers: nodes.cluster.addresses(), keys })
    }

    /// The number of writes that have been read back.
    pub(super) fn checked(&self) -> u64 {
        lock(&self.keys).checked
    }

    /// The keys of the writes that the next death may lose.
    pub(super) fn take_unchecked(&self) -> Vec<u32> {
        std::mem::take(&mut lock(&self.keys).unchecked)
    }

    /// Compares all keys with their acknowledged writes, and then frees the `exposed` ones.
    pub(super) async fn check(&self, exposed: Vec<u32>, nodes: &Nodes) -> Result<()> {
        let acknowledged = lock(&self.keys).numbers.clone();
        let list = async || Ok(self.list(self.servers[nodes.leader().await?]).await.ok());
        compare(&acknowledged, &poll("a listing of the keys", nodes.timeout, list).await?)?;
        let mut keys = lock(&self.keys);
        keys.checked += exposed.len() as u64;
        keys.free.extend(exposed);
        Ok(())
    }

    async fn list(&self, leader: SocketAddr) -> Result<BTreeMap<u32, u64>> {
        let mut stored = BTreeMap::new();
        let mut after = String::new();
        loop {
            let page = self.client.list(leader, "", &after, PAGE_KEYS, false).await?;
            for item in page.entries {
                stored.insert(item.key.parse()?, item.value.unwrap_or_default().parse()?);
                after = item.key;
            }
            if !page.more {
                return Ok(stored);
            }
        }
    }
}

/// A higher number is that of a later write whose outcome was unknown.
fn compare(acknowledged: &BTreeMap<u32, u64>, stored: &BTreeMap<u32, u64>) -> Result<()> {
    for (key, number) in acknowledged {
        let found = stored.get(key);
        ensure!(found >= Some(number), "an acknowledged write is lost: key={key} written={number} found={found:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_older_value_is_a_lost_write() {
        let check = |stored: &[(u32, u64)]| {
            compare(&[(1, 5)].into(), &stored.iter().copied().collect()).map_err(|error| error.to_string())
        };
        assert_eq!(check(&[(1, 5)]), Ok(()));
        assert_eq!(check(&[(1, 6), (2, 7)]), Ok(()));
        assert_eq!(check(&[(1, 4)]), Err("an acknowledged write is lost: key=1 written=5 found=Some(4)".to_owned()));
        assert_eq!(check(&[(2, 5)]), Err("an acknowledged write is lost: key=1 written=5 found=None".to_owned()));
    }
}
