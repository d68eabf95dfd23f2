//! Reads the whole log from ZooKeeper, independently of the nodes, and counts repeated commands.

use std::collections::HashSet;
use std::error::Error;

use bequest::unstable::command::Command;
use bequest_recovery::path::{GroupPaths, WalName};
use bequest_recovery::record::{self, Segment};
use bytes::Bytes;
use zookeeper_client::Client;

use crate::support::processes::Member;
use crate::support::wait::eventually;

pub(crate) struct Audit {
    address: String,
    paths: GroupPaths,
    /// The term of the newest WAL with an audited entry.
    term: u64,
    last_index: u64,
    pub(crate) commands: HashSet<Bytes>,
    pub(crate) duplicates: u64,
}

impl Audit {
    pub(crate) fn new(node: &Member) -> Self {
        let (address, paths) = (node.zk.trim_start_matches("zk://").to_owned(), GroupPaths::new(&node.group));
        Self { address, paths, term: 0, last_index: 0, commands: HashSet::new(), duplicates: 0 }
    }

    /// Reads the new entries. Call it in every term, because snapshots trim the WAL.
    pub(crate) async fn catch_up(&mut self) {
        let segments = eventually("the WAL", async || self.new_segments().await.map_err(|error| error.to_string()));
        for segment in segments.await {
            for entry in segment.entries {
                assert_eq!(entry.index, self.last_index + 1, "the audit has missed entries");
                (self.term, self.last_index) = (segment.term, entry.index);
                if let Ok(Command::Plain(command)) = Command::decode(&entry.data) {
                    self.duplicates += u64::from(!self.commands.insert(command));
                }
            }
        }
    }

    async fn new_segments(&self) -> Result<Vec<Segment>, Box<dyn Error>> {
        let client = Client::connect(&self.address).await?;
        client.sync(self.paths.genesis()).await?;
        let wals = client.list_children(&self.paths.wals()).await?;
        let mut wals: Vec<_> = wals.iter().filter_map(|name| WalName::parse(name)).collect();
        wals.sort_unstable();
        let mut paths = Vec::new();
        for wal in wals.into_iter().filter(|wal| wal.term >= self.term).map(|wal| self.paths.wal(wal)) {
            for bucket in sorted_children(&client, &wal).await? {
                // A segment's name is its first index.
                for name in sorted_children(&client, &format!("{wal}/{bucket}")).await? {
                    if name.parse::<u64>()? > self.last_index {
                        paths.push(format!("{wal}/{bucket}/{name}"));
                    }
                }
            }
        }
        // All reads are sent at once, so that the audit is faster than the writers.
        let reads: Vec<_> = paths.iter().map(|path| client.get_data(path)).collect();
        let mut segments = Vec::new();
        for read in reads {
            segments.push(record::open(&read.await?.0.into(), None)?);
        }
        Ok(segments)
    }
}

async fn sorted_children(client: &Client, path: &str) -> Result<Vec<String>, zookeeper_client::Error> {
    let mut names = client.list_children(path).await?;
    names.sort_unstable();
    Ok(names)
}
