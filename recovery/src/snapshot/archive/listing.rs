//! Lists the stored chunks, manifests, pins and segments before a sweep.
//!
//! A listing opens with a fenced transaction and stays on that session, so it sees every earlier write.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Archive, Kind, SeenPin, hashes};
use crate::format::path::{self, WalName};
use crate::format::record::{self, Manifest, Pin, Pointer, SnapshotName};
use crate::planted;
use crate::wal::reader::Unlisted;
use crate::zk::keeper::{Reply, Request, SessionNumber};

/// The maximum number of WAL and bucket listings in flight.
const LISTINGS_MAX: usize = 16;
/// How long a pin protects its snapshot from deletion, unless it is renewed.
const PIN_TIMEOUT: Duration = Duration::from_secs(120);

impl Archive {
    /// Starts a listing with its opening transaction.
    pub(super) fn list(&mut self) {
        self.listing_remaining = 1;
        self.issue_fenced(Kind::Open, Vec::new());
    }

    /// Handles the response to a request of the listing.
    pub(super) fn on_listing_reply(&mut self, kind: Kind, session: SessionNumber, reply: Reply) {
        match (kind, reply) {
            (Kind::Open, _) => {
                self.session = Some(session);
                let children = |path| Request::Children { path, watch: false };
                self.issue(Kind::Chunks, children(self.paths.chunks()));
                self.issue(Kind::Manifests, children(self.paths.manifests()));
                self.issue(Kind::Pins, children(self.paths.pins()));
                let path = self.paths.chunks();
                self.get(Kind::ChunksVersion, path);
                self.listing_remaining = 4;
                for (wal, unlisted) in self.inventory.unlisted() {
                    match unlisted {
                        Unlisted::All => {
                            self.listing_remaining += 1;
                            self.unlisted.push_back((Kind::Buckets(wal), self.paths.wal(wal)));
                        }
                        Unlisted::Buckets(buckets) => self.list_names(wal, buckets),
                    }
                }
                self.list_more();
            }
            (kind, _) if self.session != Some(session) && is_listing_read(&kind) => {
                // Another session may not have seen the opening transaction yet, so start again.
                self.listing_remaining = 0;
                self.unlisted.clear();
                self.in_flight.retain(|_, (kind, _)| !is_listing_read(kind));
                self.retries.retain(|(kind, _)| !is_listing_read(kind));
                self.list();
            }
            // Names that bequest would not have written are ignored.
            (Kind::Buckets(wal), Reply::Children(names)) => {
                let buckets: BTreeSet<_> =
                    names.unwrap_or_default().iter().filter_map(|name| path::number(name, 10)).collect();
                self.inventory.record_buckets(wal, buckets.clone());
                self.list_names(wal, buckets);
                self.list_more();
                self.count_listing_reply();
            }
            (Kind::Names(wal, bucket), Reply::Children(names)) => {
                let names = names.unwrap_or_default();
                let firsts = names.iter().filter_map(|name| path::number(name, 20)).filter(|first| *first > 0);
                self.inventory.record_names(wal, bucket, firsts);
                self.list_more();
                self.count_listing_reply();
            }
            (Kind::ChunksVersion, Reply::Data(data)) => {
                self.chunks_version = data.map_or(0, |(_, stat)| stat.version);
                self.count_listing_reply();
            }
            (Kind::Chunks, Reply::Children(names)) => {
                self.chunks =
                    Some(names.unwrap_or_default().iter().filter_map(|name| path::chunk_hash(name)).collect());
                self.count_listing_reply();
            }
            (Kind::Manifests, Reply::Children(names)) => {
                self.manifests =
                    Some(names.unwrap_or_default().iter().filter_map(|name| parse_manifest(name)).collect());
                self.count_listing_reply();
            }
            (Kind::Pins, Reply::Children(names)) => {
                let nodes: Vec<_> =
                    names.unwrap_or_default().iter().filter_map(|name| path::number(name, 20)).collect();
                // A finished restore deletes its pin.
                self.pins.retain(|node, _| nodes.contains(node));
                for node in nodes {
                    self.listing_remaining += 1;
                    let path = self.paths.pin(node);
                    self.get(Kind::Pin(node), path);
                }
                self.count_listing_reply();
            }
            (Kind::Pin(node), Reply::Data(data)) => {
                let pin = data.and_then(|(bytes, stat)| {
                    let pin: Pin = record::open(&bytes, Some(self.uuid)).ok()?;
                    Some((pin.snapshot?, stat.mzxid))
                });
                self.record_pin(node, pin);
                self.count_listing_reply();
            }
            (Kind::Manifest(name), Reply::Data(data)) => {
                match data.and_then(|(bytes, _)| record::open::<Manifest>(&bytes, Some(self.uuid)).ok()) {
                    Some(manifest) => {
                        if let Some(catalog) = manifest.catalog() {
                            self.catalogs.insert(name, catalog);
                        }
                        if self.pointer.newest.is_some_and(|newest| (newest.index, newest.term) == name) {
                            self.newest_bytes = manifest.bytes;
                        }
                        self.contents.insert(name, hashes(&manifest.chunks));
                        self.count_listing_reply();
                    }
                    // The chunks of a snapshot that must be kept are unknown, so nothing may be deleted.
                    None => {
                        self.listing_remaining = 0;
                        self.sweep_due = false;
                        self.in_flight.retain(|_, (kind, _)| !matches!(kind, Kind::Manifest(_)));
                        self.retries.retain(|(kind, _)| !matches!(kind, Kind::Manifest(_)));
                    }
                }
            }
            (kind, reply) => self.on_wrong_reply(&kind, &reply),
        }
    }

    /// Queues a listing of the segments in each of these buckets.
    fn list_names(&mut self, wal: WalName, buckets: BTreeSet<u64>) {
        self.listing_remaining += buckets.len();
        for bucket in buckets {
            let path = self.paths.bucket(wal, bucket * path::BUCKET_SEGMENTS);
            self.unlisted.push_back((Kind::Names(wal, bucket), path));
        }
    }

    /// Sends queued WAL and bucket listings. Only a few are in flight, because all groups share one session.
    fn list_more(&mut self) {
        let outstanding = self.in_flight.values().chain(&self.retries).filter(|(kind, _)| is_wal_listing(kind)).count();
        for _ in outstanding..LISTINGS_MAX {
            let Some((kind, path)) = self.unlisted.pop_front() else { return };
            self.issue(kind, Request::Children { path, watch: false });
        }
    }

    /// Treats a pin that this leader may not read as absent.
    pub(super) fn on_pin_unreadable(&mut self, node: u64) {
        self.record_pin(node, None);
        self.count_listing_reply();
    }

    /// Records a node's pin. Its age counts from when this leader first saw its latest write. A restore that makes
    /// progress rewrites its pin.
    fn record_pin(&mut self, node: u64, pin: Option<(SnapshotName, i64)>) {
        let Some((snapshot, mzxid)) = pin else {
            self.pins.remove(&node);
            return;
        };
        let is_unchanged = self.pins.get(&node).is_some_and(|known| known.mzxid == mzxid);
        if !is_unchanged {
            self.pins.insert(node, SeenPin { snapshot, mzxid, since: self.now });
        }
    }

    /// Counts one response of the listing. After the last one, reads the kept manifests that are still unknown, and
    /// then begins the sweep.
    fn count_listing_reply(&mut self) {
        self.listing_remaining = self.listing_remaining.saturating_sub(1);
        if self.listing_remaining > 0 {
            return;
        }
        if self.overrules_pins {
            self.pins.clear();
        }
        // The chunks of every snapshot that is kept must be known before anything is deleted.
        let missing: Vec<_> = self.kept().into_iter().filter(|name| !self.contents.contains_key(name)).collect();
        if missing.is_empty() {
            self.begin_sweep();
            return;
        }
        self.listing_remaining = missing.len();
        for (index, term) in missing {
            let path = self.paths.manifest(index, term);
            self.get(Kind::Manifest((index, term)), path);
        }
    }

    /// The snapshots to keep: those that the pointer names, and existing ones with an unexpired pin.
    pub(super) fn kept(&self) -> BTreeSet<(u64, u64)> {
        let Pointer { newest, previous, .. } = self.pointer;
        let newest = if planted!(CollectionForgetsTheNewest) { None } else { newest };
        let mut kept: BTreeSet<_> = [newest, previous].iter().flatten().map(|name| (name.index, name.term)).collect();
        for pin in self.pins.values() {
            let name = (pin.snapshot.index, pin.snapshot.term);
            let is_unexpired = self.now.saturating_sub(pin.since) < PIN_TIMEOUT;
            let exists = self.manifests.as_ref().is_some_and(|manifests| manifests.contains(&name));
            if is_unexpired && exists && !planted!(PinsIgnored) {
                kept.insert(name);
            }
        }
        kept
    }
}

/// Whether a request is one of the reads that follow a listing's opening transaction.
fn is_listing_read(kind: &Kind) -> bool {
    is_wal_listing(kind)
        || matches!(
            kind,
            Kind::Chunks | Kind::Manifests | Kind::Manifest(_) | Kind::Pins | Kind::Pin(_) | Kind::ChunksVersion
        )
}

/// Whether a request lists a WAL or one of its buckets.
fn is_wal_listing(kind: &Kind) -> bool {
    matches!(kind, Kind::Buckets(_) | Kind::Names(..))
}

fn parse_manifest(name: &str) -> Option<(u64, u64)> {
    let (index, term) = name.split_once('-')?;
    Some((path::number(index, 20)?, path::number(term, 20)?))
}
