//! Compares the nodes' contents with the writes that were acknowledged to clients.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use bequest_harness::client::{Client, Listing};

use super::ledger::{Ledger, PREFIXES, Page, Source};
use super::value::FILLERS;
use super::world::Address;

/// The number of keys per page. Pages of fillers have fewer, because fillers are large.
const PAGE_KEYS: usize = 1000;
const PAGE_FILLERS: usize = 64;
const POLL: Duration = Duration::from_millis(10);

/// Lists all keys on a node, and has the ledger check them.
#[derive(Debug)]
pub(crate) struct Verifier {
    kv: Client,
    patience: Duration,
}

impl Verifier {
    /// Creates a verifier that gives up on a node after `patience`.
    pub(crate) fn new(patience: Duration) -> Self {
        Self { kv: Client::new(Duration::from_secs(10)), patience }
    }

    /// Checks every acknowledged write with linearizable listings on `node`. Returns the number of keys found.
    pub(crate) async fn leader(&self, ledger: &Ledger, node: Address) -> Result<u64> {
        self.all(ledger, node, Source::Leader).await
    }

    /// Waits until `node` has applied every write acknowledged so far, then checks its local state.
    pub(crate) async fn own_state(&self, ledger: &Ledger, node: Address) -> Result<u64> {
        let as_of = ledger.clock().now();
        let index = ledger.index_max();
        let started = Instant::now();
        loop {
            let status = self.kv.status(node.http).await;
            match status {
                Ok(status) if status.applied >= index => break,
                _ if started.elapsed() < self.patience => tokio::time::sleep(POLL).await,
                Ok(status) => bail!(
                    "node {} did not catch up within {:?}: applied={} wanted={index} mode={} reason={}",
                    node.id,
                    self.patience,
                    status.applied,
                    status.mode,
                    status.reason
                ),
                Err(failure) => bail!("node {} did not catch up within {:?}: {failure}", node.id, self.patience),
            }
        }
        self.all(ledger, node, Source::Own { node: node.id, as_of }).await
    }

    async fn all(&self, ledger: &Ledger, node: Address, source: Source) -> Result<u64> {
        let mut present = 0;
        for prefix in PREFIXES {
            let limit = if prefix == FILLERS { PAGE_FILLERS } else { PAGE_KEYS };
            let mut after = String::new();
            loop {
                let (page, more) = self.page(ledger, node, prefix, &after, limit, source).await?;
                present += ledger.page_read(prefix, &page, source);
                match page.to {
                    Some(to) if more => after = to,
                    _ => break,
                }
            }
        }
        Ok(present)
    }

    async fn page(
        &self,
        ledger: &Ledger,
        node: Address,
        prefix: &str,
        after: &str,
        limit: usize,
        source: Source,
    ) -> Result<(Page, bool)> {
        let started = Instant::now();
        loop {
            let start = ledger.clock().now();
            match self.kv.list(node.http, prefix, after, limit, source != Source::Leader).await {
                Ok(listing) => return page(after, listing, start),
                Err(failure) if started.elapsed() > self.patience => {
                    bail!("node {} did not list its keys within {:?}: {failure}", node.id, self.patience)
                }
                Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }
}

fn page(after: &str, listing: Listing, start: super::clock::Moment) -> Result<(Page, bool)> {
    let last = listing.entries.last().map(|item| item.key.clone());
    if listing.more && last.as_deref().is_none_or(|last| last <= after) {
        bail!("a listing after {after:?} reports more keys but makes no progress");
    }
    let to = if listing.more { last } else { None };
    let entries = listing.entries.into_iter().map(|item| (item.key, item.value.unwrap_or_default())).collect();
    Ok((Page { after: after.to_owned(), to, entries, start }, listing.more))
}
