//! What a node lacked after a fault, and where it found that.

use std::net::SocketAddr;

use anyhow::{Result, anyhow};
use bequest_harness::{HttpClient, Method};
use serde::{Deserialize, Serialize};

/// Counts of log entries by their source, as in the field `recovered` of a node's status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Recovered {
    pub(crate) wal: u64,
    pub(crate) snapshot: u64,
    pub(crate) store: u64,
}

#[derive(Deserialize)]
struct Status {
    recovered: Recovered,
}

impl Recovered {
    /// Asks a node for its counts since it started.
    pub(crate) async fn read(client: &HttpClient, node: SocketAddr) -> Result<Self> {
        let answer = client.exchange(Method::GET, node, "/status", String::new()).await;
        let answer = answer.map_err(|failure| anyhow!("no status from {node}: {failure:?}"))?;
        Ok(serde_json::from_slice::<Status>(&answer.body)?.recovered)
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            wal: self.wal.saturating_sub(earlier.wal),
            snapshot: self.snapshot.saturating_sub(earlier.snapshot),
            store: self.store.saturating_sub(earlier.store),
        }
    }

    pub(crate) fn total(self) -> u64 {
        self.wal + self.snapshot + self.store
    }

    /// Describes the counts of a node. `wal` says whose WAL it has read.
    pub(crate) fn text(self, node: u64, wal: &str) -> String {
        let wal = format!("{wal} in ZooKeeper");
        let sources = [(self.store, "the object store"), (self.snapshot, "a snapshot in ZooKeeper"), (self.wal, &wal)];
        let parts: Vec<_> = sources
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, source)| format!("{count} from {source}"))
            .collect();
        match self.total() {
            0 => format!("node {node} lacked no entry"),
            1 => format!("node {node} lacked 1 entry: {}", parts.join(", ")),
            total => format!("node {node} lacked {total} entries: {}", parts.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sources_that_were_used_are_named() {
        let earlier = Recovered { wal: 3, snapshot: 0, store: 0 };
        let later = Recovered { wal: 10, snapshot: 90, store: 0 };
        assert_eq!(earlier.since(earlier).text(1, "the WAL"), "node 1 lacked no entry");
        assert_eq!(
            later.since(earlier).text(2, "the WAL"),
            "node 2 lacked 97 entries: 90 from a snapshot in ZooKeeper, 7 from the WAL in ZooKeeper"
        );
    }
}
