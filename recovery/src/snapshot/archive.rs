//! The leader's management of snapshots in ZooKeeper: it publishes new ones and deletes obsolete data.
//!
//! One activity runs at a time: a listing, an upload, a rewrite or a sweep. Every write is fenced. An upload writes the chunks,
//! then the manifest, then the pointer. Only the pointer makes a snapshot available for a restore, and it moves only
//! after this leader has read back every chunk. A crash before that leaves unreferenced chunks and perhaps a manifest,
//! which the next sweep deletes.
//!
//! The fence stops other leaders, but not a delayed duplicate of this leader's own deletion. Chunks are named by their
//! content, so such a duplicate could delete a chunk that a later upload has created again. Every deletion therefore
//! checks the version of the znode `chunks`, and a sweep that has deleted chunks or manifests ends by raising that
//! version. A deletion also checks the pointer's version, because the pointer determines what is obsolete.

mod deletion;
mod listing;
mod rewrite;
mod upload;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

pub use self::rewrite::Reduction;
use self::rewrite::Rewrite;
pub use self::upload::CHUNKS_MAX;
use self::upload::Upload;
use crate::format::catalog::Catalog;
use crate::format::pack::UploadId;
use crate::format::path::{self, GroupPaths, WalName};
use crate::format::record::{ChunkName, Pointer, SnapshotName, Uuid};
use crate::planted;
use crate::snapshot::sweep::Inventory;
use crate::wal::place::Place;
use crate::wal::reader::Tail;
use crate::wal::writer::Acknowledged;
use crate::zk::ask::Ask;
use crate::zk::keeper::{Op, Outcome, Reason, Reply, Request, SessionNumber};

/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The number of checks that begin a deleting transaction: the ballot, the znode `chunks` and the pointer.
const DELETION_CHECKS: usize = 3;

/// An event that the leader must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveEvent {
    /// The state machine may send this many more chunks.
    Credit(u32),
    /// The pointer has moved, and now names the new snapshot and its fallback.
    Published(Pointer),
    /// The catalogs have been reduced, and the pointer has this value. It names the same newest snapshot as before.
    Rewritten(Pointer),
    /// An upload, listing or deletion has failed for this reason. The leader may start another upload later.
    Failed(String),
    /// The ballot has changed. The leader must step down at once.
    Fenced,
    /// The ballot does not exist. The group must stop.
    BallotMissing,
}

#[derive(Clone, Debug)]
enum Kind {
    /// The fenced transaction that opens a listing, and binds it to a session.
    Open,
    Chunks,
    Manifests,
    Pins,
    Pin(u64),
    Manifest((u64, u64)),
    /// Lists the buckets of a sealed WAL.
    Buckets(WalName),
    /// Lists the segments in one bucket.
    Names(WalName, u64),
    CreateChunk([u8; 32]),
    ReadChunk([u8; 32]),
    CreateManifest,
    ReplaceManifest,
    Pointer,
    ReadPointer,
    Rewrite,
    /// Reads the pointer, to see whether an abandoned upload has moved it.
    FindPointer,
    /// Reads the version of the znode `chunks`.
    ChunksVersion,
    Delete,
    /// Raises the version of the znode `chunks`, which ends a sweep.
    Close,
}

/// A node's pin, as this leader has last read it.
#[derive(Debug)]
struct SeenPin {
    snapshot: SnapshotName,
    /// The ID of the transaction that last wrote the pin.
    mzxid: i64,
    /// When this leader first saw that write.
    since: Duration,
}

/// The leader's view of its group's snapshots and WALs, and the activity in progress on them.
#[derive(Debug)]
pub struct Archive {
    paths: GroupPaths,
    uuid: Uuid,
    /// The version of the ballot, which every write checks.
    version: i32,
    inventory: Inventory,
    pointer: Pointer,
    /// The version of the pointer's znode.
    pointer_version: i32,
    /// The snapshot that was the newest at the failover, if it was unreadable.
    unreadable: Option<SnapshotName>,
    /// The session to which the last listing was bound.
    session: Option<SessionNumber>,
    /// The chunks in ZooKeeper. This set and `manifests` stay exact once listed, because only the leader changes them.
    chunks: Option<BTreeSet<[u8; 32]>>,
    /// The chunks that this leader has read back. A chunk's name does not prove that its content is intact.
    verified_chunks: BTreeSet<[u8; 32]>,
    /// The manifests in ZooKeeper, by index and term.
    manifests: Option<BTreeSet<(u64, u64)>>,
    /// Each node's pin.
    pins: BTreeMap<u64, SeenPin>,
    /// The number of responses that the current listing still needs.
    listing_remaining: usize,
    /// Queued listings of WALs and buckets, with their paths. They count towards `listing_remaining`.
    unlisted: VecDeque<(Kind, String)>,
    /// The version of the znode `chunks`, as of the last listing.
    chunks_version: i32,
    /// Whether the current sweep deletes chunks or manifests, whose names a later upload may reuse.
    frees_names: bool,
    /// The chunks that each manifest names, for the manifests that this leader has read or written, and still keeps.
    contents: BTreeMap<(u64, u64), BTreeSet<[u8; 32]>>,
    /// The catalogs of the manifests in `contents` that have one.
    catalogs: BTreeMap<(u64, u64), Catalog>,
    newest_bytes: u64,
    upload: Option<Upload>,
    rewrite: Option<Rewrite>,
    /// The next sweep keeps nothing for pins.
    overrules_pins: bool,
    /// The values that this leader has tried to write to the pointer since it last moved. The write of an abandoned
    /// upload may still be applied.
    pointer_attempts: Vec<Pointer>,
    /// The transactions that the current sweep has not sent yet, or `None` if no sweep is running.
    sweep: Option<VecDeque<Vec<Op>>>,
    sweep_due: bool,
    /// Whether a deletion was refused permanently. This leader then deletes nothing more.
    deletion_disabled: bool,
    /// The requests in flight, by tag.
    in_flight: BTreeMap<u64, (Kind, Request)>,
    retries: Vec<(Kind, Request)>,
    /// The earliest time at which the `retries` are sent.
    retry_at: Duration,
    tags: u64,
    /// The requests and events that the current call will return.
    asks: Vec<Ask>,
    events: Vec<ArchiveEvent>,
    now: Duration,
}

impl Archive {
    /// Creates the archive of a leader that has read `tail` and writes `wal`, whose header is `header`.
    pub fn new(paths: GroupPaths, uuid: Uuid, version: i32, wal: WalName, header: Bytes, tail: &Tail) -> Self {
        let (pointer, pointer_version) = tail.pointer.clone();
        let unreadable = if tail.newest_is_damaged { pointer.newest } else { None };
        Self {
            inventory: Inventory::new(wal, tail, header),
            pointer,
            pointer_version,
            unreadable,
            paths,
            uuid,
            version,
            session: None,
            chunks: None,
            verified_chunks: BTreeSet::new(),
            manifests: None,
            pins: BTreeMap::new(),
            listing_remaining: 0,
            unlisted: VecDeque::new(),
            chunks_version: 0,
            frees_names: false,
            contents: BTreeMap::new(),
            catalogs: BTreeMap::new(),
            newest_bytes: 0,
            upload: None,
            rewrite: None,
            overrules_pins: false,
            pointer_attempts: Vec::new(),
            sweep: None,
            sweep_due: true,
            deletion_disabled: false,
            in_flight: BTreeMap::new(),
            retries: Vec::new(),
            retry_at: Duration::ZERO,
            tags: 0,
            asks: Vec::new(),
            events: Vec::new(),
            now: Duration::ZERO,
        }
    }

    /// The pointer as last written or read.
    pub fn pointer(&self) -> &Pointer {
        &self.pointer
    }

    /// The newest snapshot that is not known to be unreadable. The next pointer will name it as the previous one,
    /// because an unreadable snapshot cannot be a fallback.
    fn newest_readable(&self) -> Option<SnapshotName> {
        let Pointer { newest, previous, .. } = self.pointer;
        if newest == self.unreadable { previous } else { newest }
    }

    /// The catalog of the newest readable manifest, if it has one and has been listed.
    pub fn catalog(&self) -> Option<&Catalog> {
        self.newest_readable().and_then(|name| self.catalogs.get(&(name.index, name.term)))
    }

    /// The catalog of the previous manifest, if it has one and has been listed.
    pub fn previous_catalog(&self) -> Option<&Catalog> {
        self.pointer.previous.and_then(|name| self.catalogs.get(&(name.index, name.term)))
    }

    /// Makes the next upload read back every chunk that it reuses, and rewrite the corrupt ones.
    pub fn verify_chunks_again(&mut self) {
        self.verified_chunks.clear();
    }

    /// Whether the previous snapshot is not known to be in an object store.
    pub fn keeps_chunks(&self) -> bool {
        self.pointer.previous.is_some_and(|name| !self.catalogs.contains_key(&(name.index, name.term)))
    }

    /// The uploads of all named and pinned manifests, each with the number of its packs that they name. Returns `None`
    /// if one of those manifests has not been read.
    pub fn needed_uploads(&self) -> Option<BTreeMap<UploadId, u32>> {
        // Pins are read only before a sweep. Whatever that sweep kept therefore stays until the next one, even if its
        // pin seems to have expired.
        let mut kept = self.kept();
        kept.extend(self.catalogs.keys());
        if planted!(CollectsThePrevious) {
            kept.retain(|(index, _)| self.pointer.previous.is_none_or(|previous| previous.index != *index));
        }
        if !kept.iter().all(|name| self.contents.contains_key(name)) {
            return None;
        }
        let mut needed = BTreeMap::new();
        for extent in kept.iter().filter_map(|name| self.catalogs.get(name)).flat_map(Catalog::extents) {
            let packs = needed.entry(extent.upload).or_default();
            *packs = extent.packs.max(*packs);
        }
        Some(needed)
    }

    /// Whether the last sweep has kept objects that only a pin needs.
    pub fn pins_keep_objects(&self) -> bool {
        if self.catalogs.keys().all(|name| self.named().any(|named| named == *name)) {
            return false;
        }
        let named = self.named().filter_map(|name| self.catalogs.get(&name)).flat_map(Catalog::extents);
        let named: BTreeSet<_> = named.map(|extent| extent.upload).collect();
        self.catalogs.values().flat_map(Catalog::extents).any(|extent| !named.contains(&extent.upload))
    }

    /// The manifests that the pointer names, by index and term.
    fn named(&self) -> impl Iterator<Item = (u64, u64)> + use<> {
        [self.pointer.newest, self.pointer.previous].into_iter().flatten().map(|name| (name.index, name.term))
    }

    /// Makes the next sweep delete the pinned manifests that the pointer does not name. Their readers must start again.
    pub fn overrule_pins(&mut self) {
        self.overrules_pins = true;
    }

    /// The index of the manifest that the last sweep has kept for a pin of `node`.
    pub fn pinned_index(&self, node: u64) -> Option<u64> {
        let name = self.pins.get(&node)?.snapshot;
        self.contents.contains_key(&(name.index, name.term)).then_some(name.index)
    }

    /// A transaction that succeeds only if the ballot and the pointer are as this leader knows them.
    pub fn confirmation(&self) -> Request {
        let checks = [(self.paths.ballot(), self.version), (self.paths.pointer(), self.pointer_version)];
        Request::Multi(checks.map(|(path, version)| Op::Check { path, version }).into())
    }

    /// The size of the newest snapshot. It is 0 if there is none, or until the first listing has read its manifest.
    pub fn newest_bytes(&self) -> u64 {
        self.newest_bytes
    }

    /// Whether this leader still deletes obsolete data. If not, that is left to the next leader.
    pub fn deletes(&self) -> bool {
        !self.deletion_disabled
    }

    /// The number of segments and end markers in all WALs.
    ///
    /// This is an estimate until the first listing has covered what the failover skipped: an unlisted bucket counts as
    /// full, and an unlisted WAL as empty.
    pub fn segments(&self) -> u64 {
        self.inventory.segments()
    }

    /// The part of [`segments`](Self::segments) that is in the WALs of earlier terms.
    pub fn inherited(&self) -> u64 {
        self.inventory.inherited()
    }

    /// The number of WALs of earlier terms, except those known to be empty.
    pub fn wals(&self) -> usize {
        self.inventory.wals()
    }

    /// Records that the first append was acknowledged, which created the previous WAL's end marker at `place`.
    pub fn marked(&mut self, place: Place) {
        self.inventory.record_end_marker(place.wal, place.ordinal / path::BUCKET_SEGMENTS, place.index);
    }

    /// Records acknowledged segments of this leader's WAL.
    pub fn acknowledged(&mut self, segments: impl IntoIterator<Item = Acknowledged>) {
        self.inventory.record_acknowledged(segments);
    }

    /// Whether no activity is in progress or due.
    pub fn idle(&self) -> bool {
        !self.is_active() && !self.sweep_due
    }

    fn is_active(&self) -> bool {
        self.upload.is_some() || self.rewrite.is_some() || self.sweep.is_some() || self.listing_remaining > 0
    }

    /// Whether [`advance`](Self::advance) would start a listing, which takes many requests.
    pub fn begins_to_list(&self) -> bool {
        self.sweep_due && !self.is_active()
    }

    /// Advances the monotonic time to `now`, retries the requests that are due, and starts a listing if one is due.
    pub fn advance(&mut self, now: Duration) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        self.now = now;
        if now >= self.retry_at {
            for (kind, request) in std::mem::take(&mut self.retries) {
                self.issue(kind, request);
            }
        }
        if self.begins_to_list() {
            self.list();
        }
        self.flush()
    }

    fn flush(&mut self) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        (std::mem::take(&mut self.asks), std::mem::take(&mut self.events))
    }

    fn issue(&mut self, kind: Kind, request: Request) {
        self.tags += 1;
        self.asks.push(Ask { tag: self.tags, request: request.clone() });
        self.in_flight.insert(self.tags, (kind, request));
    }

    /// Sends `ops` as one transaction, behind the check of the ballot's version.
    fn issue_fenced(&mut self, kind: Kind, ops: Vec<Op>) {
        let unfenced = planted!(SweepWithoutFence) && matches!(kind, Kind::Delete | Kind::Close);
        // ZooKeeper treats -1 as any version.
        let version = if unfenced { -1 } else { self.version };
        let mut all = vec![Op::Check { path: self.paths.ballot(), version }];
        all.extend(ops);
        self.issue(kind, Request::Multi(all));
    }

    fn get(&mut self, kind: Kind, path: String) {
        self.issue(kind, Request::Get { path, watch: false });
    }

    /// Handles the outcome of one of the archive's requests.
    pub fn take(&mut self, tag: u64, session: SessionNumber, outcome: Outcome) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        let Some((kind, request)) = self.in_flight.remove(&tag) else { return self.flush() };
        let is_fenced = matches!(&request, Request::Multi(_));
        match outcome {
            Outcome::Unknown(_) => {
                self.retry_at = self.now + RETRY_DELAY;
                self.retries.push((kind, request));
            }
            Outcome::Refused(refusal) if is_fenced && refusal.op == 0 && refusal.reason == Reason::BadVersion => {
                self.events.push(ArchiveEvent::Fenced);
            }
            Outcome::Refused(refusal) if is_fenced && refusal.op == 0 && refusal.reason == Reason::NoNode => {
                self.events.push(ArchiveEvent::BallotMissing);
            }
            Outcome::Refused(refusal) => self.on_refusal(kind, request, refusal.op, refusal.reason),
            Outcome::Ok(reply) => self.on_reply(kind, session, reply),
        }
        self.flush()
    }

    /// Handles a refusal by anything but the fence. An earlier attempt of the request may have been applied.
    fn on_refusal(&mut self, kind: Kind, request: Request, op: usize, reason: Reason) {
        match (&kind, reason) {
            // The name is the content's hash, so it does not matter who created the chunk. A read shows whether the
            // chunk is intact.
            (Kind::CreateChunk(hash), Reason::NodeExists) => {
                let path = self.paths.chunk(hash);
                let hash = *hash;
                self.get(Kind::ReadChunk(hash), path);
            }
            // An abandoned upload at the same index, or an earlier attempt of this upload, has created the manifest.
            (Kind::CreateManifest, Reason::NodeExists) => {
                let Request::Multi(ops) = request else { return };
                let Some(create) = ops.into_iter().nth(2) else { return };
                let delete = Op::Delete { path: create.path().to_owned(), version: None };
                self.issue_manifest(Kind::ReplaceManifest, vec![delete, create]);
            }
            (Kind::Pointer, Reason::BadVersion) => {
                let path = self.paths.pointer();
                self.get(Kind::ReadPointer, path);
            }
            (Kind::CreateManifest | Kind::ReplaceManifest | Kind::Rewrite, Reason::BadVersion) if op == 1 => {
                let path = self.paths.pointer();
                self.get(Kind::FindPointer, path);
            }
            // A backup that runs with other credentials must not stop the leader's snapshots.
            (Kind::Pin(node), Reason::NoAuth) => self.on_pin_unreadable(*node),
            // An earlier attempt has raised the version.
            (Kind::Close, Reason::BadVersion) => self.sweep = None,
            // The znode is still in use, or an earlier attempt or another client has already dealt with it. Skip that
            // operation and resend the others.
            (Kind::Delete, Reason::NoNode | Reason::NotEmpty | Reason::BadVersion) if op >= DELETION_CHECKS => {
                let Request::Multi(mut ops) = request else { return };
                if op < ops.len() {
                    ops.remove(op);
                }
                if ops.len() > DELETION_CHECKS {
                    self.issue(Kind::Delete, Request::Multi(ops));
                } else {
                    self.delete_next();
                }
            }
            // These refusals can be temporary, so retry until the deletion is allowed. Otherwise the WAL would grow to
            // its limit, and this leader would reject all writes.
            (Kind::Delete, Reason::QuotaExceeded | Reason::NoAuth) => {
                self.events.push(ArchiveEvent::Failed(format!("deletion refused: reason={reason:?}")));
                self.retry_at = self.now + RETRY_DELAY;
                self.retries.push((kind, request));
            }
            (Kind::Delete, reason) => {
                // Drop the rest of the plan, because deleting later segments would leave a hole. The next leader lists
                // everything again.
                self.sweep = Some(VecDeque::new());
                self.deletion_disabled = true;
                self.events.push(ArchiveEvent::Failed(format!("deletion refused: reason={reason:?}")));
                self.delete_next();
            }
            // Retry, because no upload may reuse a deleted name until the version of `chunks` has been raised.
            (Kind::Close, _) => {
                self.retry_at = self.now + RETRY_DELAY;
                self.retries.push((kind, request));
            }
            (_, reason) => {
                self.listing_remaining = 0;
                self.abort(format!("refused by zookeeper: {kind:?} reason={reason:?}"));
            }
        }
    }

    /// Abandons the upload, if there is one, and reports the failure. Unless a sweep is running, also forgets all
    /// requests in flight.
    fn abort(&mut self, why: String) {
        let abandoned = self.upload.take();
        self.rewrite = None;
        if self.sweep.is_some() {
            // A sweep must run to its end, where it raises the version of `chunks`.
            self.events.push(ArchiveEvent::Failed(why));
            return;
        }
        // Sweep what was uploaded, or ZooKeeper would keep a part of every failed snapshot. That is not safe if a
        // request with an unknown outcome may still create the manifest or move the pointer.
        let has_no_manifest = abandoned.is_some_and(|upload| !upload.is_manifest_sent);
        self.sweep_due = has_no_manifest && self.pointer_attempts.is_empty();
        self.in_flight.clear();
        self.retries.clear();
        self.listing_remaining = 0;
        self.unlisted.clear();
        // It is unknown which of the upload's writes were applied, so the next activity lists again.
        self.chunks = None;
        self.manifests = None;
        self.events.push(ArchiveEvent::Failed(why));
    }

    /// Handles the reply to a successful request.
    fn on_reply(&mut self, kind: Kind, session: SessionNumber, reply: Reply) {
        match (kind, reply) {
            (
                kind @ (Kind::Open
                | Kind::Chunks
                | Kind::Manifests
                | Kind::Pins
                | Kind::Pin(_)
                | Kind::Manifest(_)
                | Kind::Buckets(_)
                | Kind::Names(..)
                | Kind::ChunksVersion),
                reply,
            ) => self.on_listing_reply(kind, session, reply),
            (Kind::CreateChunk(hash), Reply::Done) => {
                let path = self.paths.chunk(&hash);
                self.get(Kind::ReadChunk(hash), path);
            }
            (Kind::ReadChunk(hash), Reply::Data(data)) => self.on_chunk_read(hash, data.map(|(bytes, _)| bytes)),
            (Kind::CreateManifest | Kind::ReplaceManifest, Reply::Done) => self.move_pointer(),
            (Kind::Pointer, Reply::Done) => self.on_pointer_moved(),
            (Kind::Rewrite, Reply::Done) => self.on_rewritten(),
            (Kind::ReadPointer, Reply::Data(data)) => {
                let found = self.decode_pointer(data);
                self.on_pointer_read(found);
            }
            (Kind::FindPointer, Reply::Data(data)) => {
                let found = self.decode_pointer(data);
                self.on_unexpected_pointer(found);
            }
            (Kind::Delete, Reply::Done) => self.delete_next(),
            (Kind::Close, Reply::Done) => self.sweep = None,
            (kind, reply) => self.on_wrong_reply(&kind, &reply),
        }
    }

    fn on_wrong_reply(&mut self, kind: &Kind, reply: &Reply) {
        self.abort(format!("answer of the wrong kind: {kind:?} {reply:?}"));
    }
}

fn hashes(chunks: &[ChunkName]) -> BTreeSet<[u8; 32]> {
    chunks.iter().filter_map(|chunk| chunk.hash[..].try_into().ok()).collect()
}
