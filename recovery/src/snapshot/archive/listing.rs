//! Lists the stored chunks, manifests, pins and segments before a sweep.
//!
//! A listing opens with a fenced transaction and stays on that session, so it sees every earlier write.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{hashes, Archive, Kind};
use crate::format::catalog::open_manifest;
use crate::format::path::{self, WalName};
use crate::format::record::{self, Pin, Pointer, SnapshotName};
use crate::planted;
use crate::wal::reader::Unlisted;
use crate::zk::keeper::{Reply, Request, SessionNumber};

/// The maximum number of WAL and bucket listings in flight.
const LISTINGS_MAX: usize = 16;
/// How long a pin protects its snapshot from deletion, unless it is renewed.
const PIN_TIMEOUT: Duration = Duration::from_secs(120);

impl Archive {
    pub(super) fn list(&mut self) {
        self.listing = 1;
        self.fenced(Kind::Open, Vec::new());
    }

    /// Handles the response to a request of the listing.
    pub(super) fn list_read(&mut self, kind: Kind, session: SessionNumber, reply: Reply) {
        match (kind, reply) {
            (Kind::Open, _) => {
                self.session = Some(session);
                let children = |path| Request::Children { path, watch: false };
                self.issue(Kind::Chunks, children(self.paths.chunks()));
                self.issue(Kind::Manifests, children(self.paths.manifests()));
                self.issue(Kind::Pins, children(self.paths.pins()));
                let path = self.paths.chunks();
                self.get(Kind::ChunksVersion, path);
                self.listing = 4;
                for (wal, unlisted) in self.inventory.unlisted() {
                    match unlisted {
                        Unlisted::All => {
                            self.listing += 1;
                            self.unlisted.push_back((Kind::Buckets(wal), self.paths.wal(wal)));
                        }
                        Unlisted::Buckets(buckets) => self.list_names(wal, buckets),
                    }
                }
                self.list_more();
            }
            (kind, _) if self.session != Some(session) && of_listing(&kind) => {
                // Another session may not have seen the opening transaction yet, so start again.
                self.listing = 0;
                self.unlisted.clear();
                self.jobs.retain(|_, (kind, _)| !of_listing(kind));
                self.retries.retain(|(kind, _)| !of_listing(kind));
                self.list();
            }
            // Names that bequest would not have written are ignored.
            (Kind::Buckets(wal), Reply::Children(names)) => {
                let buckets: BTreeSet<_> =
                    names.unwrap_or_default().iter().filter_map(|name| path::number(name, 10)).collect();
                self.inventory.record_buckets(wal, buckets.clone());
                self.list_names(wal, buckets);
                self.list_more();
                self.listed();
            }
            (Kind::Names(wal, bucket), Reply::Children(names)) => {
                let names = names.unwrap_or_default();
                let firsts = names.iter().filter_map(|name| path::number(name, 20)).filter(|first| *first > 0);
                self.inventory.record_names(wal, bucket, firsts);
                self.list_more();
                self.listed();
            }
            (Kind::ChunksVersion, Reply::Data(data)) => {
                self.chunks_version = data.map_or(0, |(_, stat)| stat.version);
                self.listed();
            }
            (Kind::Chunks, Reply::Children(names)) => {
                self.chunks =
                    Some(names.unwrap_or_default().iter().filter_map(|name| path::chunk_hash(name)).collect());
                self.listed();
            }
            (Kind::Manifests, Reply::Children(names)) => {
                self.manifests =
                    Some(names.unwrap_or_default().iter().filter_map(|name| parse_manifest(name)).collect());
                self.listed();
            }
            (Kind::Pins, Reply::Children(names)) => {
                let nodes: Vec<_> =
                    names.unwrap_or_default().iter().filter_map(|name| path::number(name, 20)).collect();
                // A finished restore deletes its pin.
                self.pins.retain(|node, _| nodes.contains(node));
                for node in nodes {
                    self.listing += 1;
                    let path = self.paths.pin(node);
                    self.get(Kind::Pin(node), path);
                }
                self.listed();
            }
            (Kind::Pin(node), Reply::Data(data)) => {
                let pin = data.and_then(|(bytes, stat)| {
                    let pin: Pin = record::open(&bytes, Some(self.uuid)).ok()?;
                    Some((pin.snapshot?, stat.mzxid))
                });
                self.pinned(node, pin);
                self.listed();
            }
            (Kind::Manifest(name), Reply::Data(data)) => {
                match data.and_then(|(bytes, _)| open_manifest(&bytes, Some(self.uuid)).ok()) {
                    Some((manifest, catalog)) => {
                        self.catalogs.extend(catalog.map(|catalog| (name, catalog)));
                        if self.pointer.0.newest.is_some_and(|newest| (newest.index, newest.term) == name) {
                            self.newest_bytes = manifest.bytes;
                        }
                        self.contents.insert(name, hashes(&manifest.chunks));
                        self.listed();
                    }
                    // The chunks of a snapshot that must be kept are unknown, so nothing may be deleted.
                    None => {
                        self.listing = 0;
                        self.sweep_due = false;
                        self.jobs.retain(|_, (kind, _)| !matches!(kind, Kind::Manifest(_)));
                        self.retries.retain(|(kind, _)| !matches!(kind, Kind::Manifest(_)));
                    }
                }
            }
            (kind, reply) => self.answered_wrongly(&kind, &reply),
        }
    }

    fn list_names(&mut self, wal: WalName, buckets: BTreeSet<u64>) {
        self.listing += buckets.len();
        for bucket in buckets {
            let path = self.paths.bucket(wal, bucket * path::BUCKET_SEGMENTS);
            self.unlisted.push_back((Kind::Names(wal, bucket), path));
        }
    }

    /// Sends queued WAL and bucket listings. Only a few are in flight, because all groups share one session.
    fn list_more(&mut self) {
        let outstanding = self.jobs.values().chain(&self.retries).filter(|(kind, _)| of_a_wal(kind)).count();
        for _ in outstanding..LISTINGS_MAX {
            let Some((kind, path)) = self.unlisted.pop_front() else { return };
            self.issue(kind, Request::Children { path, watch: false });
        }
    }

    pub(super) fn pin_unreadable(&mut self, node: u64) {
        self.pinned(node, None);
        self.listed();
    }

    /// Records a node's pin. Its age counts from when this leader first saw its latest write. A restore that makes
    /// progress rewrites its pin.
    fn pinned(&mut self, node: u64, pin: Option<(SnapshotName, i64)>) {
        match pin {
            Some((_, zxid)) if self.pins.get(&node).is_some_and(|(_, known, _)| *known == zxid) => {}
            Some((name, zxid)) => {
                self.pins.insert(node, (name, zxid, self.now));
            }
            None => {
                self.pins.remove(&node);
            }
        }
    }

    fn listed(&mut self) {
        self.listing = self.listing.saturating_sub(1);
        if self.listing > 0 {
            return;
        }
        // The chunks of every snapshot that is kept must be known before anything is deleted.
        let missing: Vec<_> = self.kept().into_iter().filter(|name| !self.contents.contains_key(name)).collect();
        if missing.is_empty() {
            return self.begin_sweep();
        }
        self.listing = missing.len();
        for name in missing {
            let path = self.paths.manifest(name.0, name.1);
            self.get(Kind::Manifest(name), path);
        }
    }

    /// The snapshots to keep: those that the pointer names, and existing ones with an unexpired pin.
    pub(super) fn kept(&self) -> BTreeSet<(u64, u64)> {
        let Pointer { newest, previous, .. } = &self.pointer.0;
        let named = newest
            .iter()
            .filter(|_| !planted!(CollectionForgetsTheNewest))
            .chain(previous)
            .map(|name| (name.index, name.term));
        let pinned = self
            .pins
            .values()
            .filter(|(_, _, since)| self.now.saturating_sub(*since) < PIN_TIMEOUT && !planted!(PinsIgnored))
            .map(|(name, ..)| (name.index, name.term))
            .filter(|name| self.manifests.as_ref().is_some_and(|manifests| manifests.contains(name)));
        named.chain(pinned).collect()
    }
}

fn of_listing(kind: &Kind) -> bool {
    of_a_wal(kind)
        || matches!(
            kind,
            Kind::Chunks | Kind::Manifests | Kind::Manifest(_) | Kind::Pins | Kind::Pin(_) | Kind::ChunksVersion
        )
}

fn of_a_wal(kind: &Kind) -> bool {
    matches!(kind, Kind::Buckets(_) | Kind::Names(..))
}

fn parse_manifest(name: &str) -> Option<(u64, u64)> {
    let (index, term) = name.split_once('-')?;
    Some((path::number(index, 20)?, path::number(term, 20)?))
}
