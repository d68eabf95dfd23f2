//! Streams a group's newest snapshot and the log after it out of ZooKeeper and its snapshot store, without a node.
//!
//! The result is verified like a replica's recovery, and contains every write that was acknowledged before the export
//! began. The export never takes the ballot, so a leader keeps appending, trimming and failing over meanwhile. Segments,
//! chunks and objects are immutable, so a race can only make something disappear; the export then starts again.
//!
//! The WAL is read first, because a pin keeps chunks and objects but not segments. Memory is bounded by the requests in
//! flight and the list of segment names. Like [`admin`], this awaits nothing but its transports.
//!
//! An unreadable object is not read a second time to rule out a race. It is avoided from then on: if it was
//! collected, no later manifest names it, and if a later manifest names it, it was not collected.
//!
//! With a snapshot store, the leader may keep trimming faster than the export reads. The export then skips the WAL,
//! once a manifest covers the last segment of its first listing. That manifest includes every earlier write.

mod defect;
mod objects;
mod pass;
mod pin;

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;

use bytes::Bytes;
use futures::future::{Fuse, FusedFuture, FutureExt};
use futures::stream::{self, StreamExt};

use crate::admin::transport::{exists, get};
use crate::admin::{self, AdminError, GroupView, Transport};
use crate::format::catalog::{Catalog, total_bytes};
use crate::format::compression::open_chunk;
use crate::format::entry::{Entry, Position};
use crate::format::pack::{ObjectName, Pack};
use crate::format::record::ChunkName;
use crate::wal::reader::{End, Pass};
use crate::zk::keeper::{Outcome, Reason, Request, SessionNumber};
pub use defect::Defect;
pub use objects::{Fetched, ObjectStore, Route, StoreError, fetch};
use pass::{Batch, Chosen, Horizon, RunningPass};
use pin::Pin;

const CHUNKS_IN_FLIGHT: usize = 8;
/// A concurrent trim moves between attempts. A defect that is found this often in one place is corruption.
const SAME_DEFECT_MAX: u32 = 3;
/// Bounds the time for which a fast leader can keep an export running.
const RACES_MAX: u32 = 32;
const MISFIT: &str = "object does not fit its manifest";

/// A transport that tells its ZooKeeper sessions apart. Only reads on one session are ordered.
pub trait Session: Transport {
    /// The session that connected last.
    fn session(&self) -> SessionNumber;

    /// Sends a request that the export can do without. If it is not answered, that must not shorten the time limit of
    /// the other requests.
    fn optional_request(&self, request: Request) -> impl Future<Output = Result<Outcome, AdminError>> {
        self.request(request)
    }
}

/// What an export hands to its sink: a `Start`, the WAL's entries, the offloaded entries, and then the chunks.
#[derive(Clone, Debug)]
pub enum Part<'a> {
    /// Begins the export, or begins it again. Everything handed over before is void.
    Start {
        /// The group.
        view: &'a GroupView,
        /// The snapshot's position, or [`Position::START`] if the group has no snapshot.
        base: Position,
        /// The position before the WAL's entries. Those from `base` to here are offloaded.
        wal_base: Position,
        /// The approximate size of the offloaded entries and the chunks.
        bytes: u64,
    },
    /// The next entry after `wal_base`.
    Entry(Entry),
    /// The next entry after `base`, from the snapshot store.
    Offloaded(Entry),
    /// The next chunk of the snapshot.
    Chunk(Bytes),
}

/// What a complete export has read.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The group, as last read.
    pub view: GroupView,
    /// The snapshot's position, or [`Position::START`].
    pub base: Position,
    /// The position of the last entry.
    pub end: Position,
    /// The size of the snapshot.
    pub snapshot_bytes: u64,
    /// The size of the entries' data in the WAL.
    pub wal_bytes: u64,
    /// The manifest's catalog, if the snapshot is in a store.
    pub catalog: Option<Catalog>,
    /// Why an older snapshot or the previous manifest was read instead of the newest.
    pub fallback: Option<Defect>,
    /// What the WAL has lost after `end`. Only a [`salvage`] accepts that.
    pub lost_end: Option<Defect>,
}

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The group cannot be found, or ZooKeeper refuses or does not answer.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The group cannot be recovered from this ZooKeeper server.
    #[error(
        "corrupt data in zookeeper: {0}; restore the znode, or rescue the group from a node with `bequest backup \
         --data-dir`"
    )]
    Corrupt(Defect),
    /// The group cannot be recovered from its snapshot store.
    #[error(
        "missing or corrupt object in the snapshot store: {0}; check that this host sees the nodes' store. Otherwise \
         wait for a running leader to replace the object, or rescue the group from a node with `bequest backup \
         --data-dir`"
    )]
    Object(Defect),
    /// The snapshot store refuses or does not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The leader repeatedly deleted data before it was read.
    #[error(
        "the group's WAL was trimmed faster than it could be read: attempts={RACES_MAX}; run closer to ZooKeeper, or \
         under less write load"
    )]
    Overtaken,
    /// The sink failed.
    #[error(transparent)]
    Sink(#[from] io::Error),
}

impl From<Defect> for ExportError {
    fn from(defect: Defect) -> Self {
        if defect.is_object { Self::Object(defect) } else { Self::Corrupt(defect) }
    }
}

/// Hands the group's snapshot and the log after it to `sink`. Without `store`, objects are skipped, which only verifies
/// the group's znodes.
///
/// With `pin`, a random number, an ephemeral znode asks the leader to keep the snapshot while it is read. Without it, the
/// export sends only reads and checks.
///
/// # Errors
/// See [`ExportError`]. What the sink has received is then incomplete.
pub async fn export(
    zk: &impl Session,
    store: Option<&impl ObjectStore>,
    name: &str,
    pin: Option<u64>,
    sink: &mut impl FnMut(Part<'_>) -> io::Result<()>,
) -> Result<Summary, ExportError> {
    Export::new(zk, store, sink, read_group(zk, name).await?, pin).run_and_unpin().await
}

/// Exports what remains of a group whose WAL may have lost its last segments. Acknowledged writes may be missing, and
/// [`Summary::lost_end`] then says so.
///
/// # Errors
/// As for [`export`]. Any other missing or corrupt data is still an error.
pub async fn salvage(
    zk: &impl Session,
    store: Option<&impl ObjectStore>,
    name: &str,
    pin: Option<u64>,
    sink: &mut impl FnMut(Part<'_>) -> io::Result<()>,
) -> Result<Summary, ExportError> {
    let export = Export::new(zk, store, sink, read_group(zk, name).await?, pin);
    Export { accepts_lost_end: true, ..export }.run_and_unpin().await
}

/// Reads what an [`export`] falls back to: the previous snapshot or manifest, and the log after it.
pub async fn export_fallback(
    zk: &impl Session,
    store: Option<&impl ObjectStore>,
    name: &str,
    sink: &mut impl FnMut(Part<'_>) -> io::Result<()>,
) -> Result<Summary, ExportError> {
    let export = Export::new(zk, store, sink, read_group(zk, name).await?, None);
    Export { skips_newest: true, ..export }.run().await
}

async fn read_group(zk: &impl Transport, name: &str) -> Result<GroupView, AdminError> {
    let view = admin::read(zk, name).await?;
    view.require_usable()?;
    Ok(view)
}

/// What the sink has received since the last [`Part::Start`].
struct Received {
    /// The manifest's position.
    wal_base: Position,
    contents: Contents,
    end: Position,
    wal_bytes: u64,
}

/// What a manifest stands for.
enum Contents {
    Chunks(Vec<ChunkName>),
    Objects(Catalog, Route),
}

impl Received {
    /// The snapshot's position and size.
    fn snapshot(&self) -> (Position, u64) {
        match &self.contents {
            Contents::Chunks(names) => (self.wal_base, names.iter().map(|name| u64::from(name.length)).sum()),
            Contents::Objects(_, route) => (route.snapshot.end, route.snapshot.bytes),
        }
    }
}

enum Attempt {
    Complete,
    /// The session or the ballot changed. The next attempt continues.
    Interrupted,
    Wal(Defect),
    Snapshot(Defect),
    /// The next attempt avoids this object.
    Object(ObjectName, Defect),
    /// Every snapshot of the manifest needs an unreadable upload.
    NoRoute(Defect),
}

struct Export<'a, Z, O, S> {
    zk: &'a Z,
    store: Option<&'a O>,
    sink: &'a mut S,
    view: GroupView,
    pin: Pin,
    read: Option<Received>,
    /// Whether the caller has asked for the fallback instead of the newest snapshot.
    skips_newest: bool,
    /// Why the previous manifest is read.
    previous: Option<Defect>,
    accepts_lost_end: bool,
    /// The defect that the remaining passes ignore, if it proves to be a lost end.
    lost_end: Option<Defect>,
    unreadable: BTreeMap<ObjectName, Defect>,
    horizon: Horizon,
}

impl<'a, Z: Session, O: ObjectStore, S: FnMut(Part<'_>) -> io::Result<()>> Export<'a, Z, O, S> {
    fn new(zk: &'a Z, store: Option<&'a O>, sink: &'a mut S, view: GroupView, pin: Option<u64>) -> Self {
        let pin = Pin::new(&view, pin);
        Self {
            zk,
            store,
            sink,
            view,
            pin,
            read: None,
            skips_newest: false,
            previous: None,
            accepts_lost_end: false,
            lost_end: None,
            unreadable: BTreeMap::new(),
            horizon: Horizon::Unknown,
        }
    }

    async fn run_and_unpin(mut self) -> Result<Summary, ExportError> {
        let summary = self.run().await;
        if !matches!(summary, Err(ExportError::Admin(AdminError::NoAnswer { .. }))) {
            self.pin.release(self.zk).await;
        }
        summary
    }

    async fn run(&mut self) -> Result<Summary, ExportError> {
        let mut last_path = String::new();
        let mut repeats = 0;
        let mut races = 0;
        loop {
            let attempt = match self.read_wal().await? {
                Attempt::Complete => self.read_contents().await?,
                failed => failed,
            };
            if let Attempt::Wal(defect) | Attempt::Snapshot(defect) | Attempt::Object(_, defect) = &attempt {
                repeats = if defect.path == last_path { repeats + 1 } else { 1 };
                if repeats == 1 {
                    races += 1;
                }
                last_path.clone_from(&defect.path);
            }
            // This also reports a group that was deleted meanwhile, rather than its missing data.
            self.refresh_view().await?;
            match attempt {
                Attempt::Complete => return Ok(self.summary()),
                _ if races > RACES_MAX => return Err(ExportError::Overtaken),
                Attempt::Wal(defect) if repeats >= SAME_DEFECT_MAX => {
                    if !self.accepts_lost_end || self.lost_end.is_some() {
                        return Err(defect.into());
                    }
                    self.lost_end = Some(defect);
                }
                Attempt::Interrupted | Attempt::Wal(_) => {}
                Attempt::Snapshot(_) if repeats < SAME_DEFECT_MAX => self.read = None,
                Attempt::Object(name, defect) => {
                    self.unreadable.insert(name, defect);
                    self.read = None;
                }
                Attempt::Snapshot(defect) | Attempt::NoRoute(defect) if self.skips_newest => return Err(defect.into()),
                Attempt::Snapshot(defect) | Attempt::NoRoute(defect) => {
                    // If the previous manifest has failed too, report the defect of the newest.
                    if let Some(newest) = &self.previous {
                        return Err(newest.clone().into());
                    }
                    self.previous = Some(defect);
                    self.read = None;
                    repeats = 0;
                }
            }
        }
    }

    async fn refresh_view(&mut self) -> Result<(), AdminError> {
        let view = read_group(self.zk, &self.view.name).await?;
        if view.uuid != self.view.uuid {
            return Err(AdminError::OtherGroup { name: view.name, expected: self.view.uuid, found: view.uuid });
        }
        self.view = view;
        Ok(())
    }

    /// Runs one read pass, from where the last one stopped.
    async fn read_wal(&mut self) -> Result<Attempt, ExportError> {
        let pass = Pass {
            paths: self.view.paths(),
            uuid: self.view.uuid,
            version: self.view.version,
            term: self.view.ballot.term,
            sealed: None,
            committed: self.read.as_ref().map_or(Position::START, |read| read.end),
            restore: false,
            previous: self.skips_newest || self.previous.is_some(),
            certain: true,
            accepts_lost_end: self.lost_end.is_some(),
        };
        let zk = self.zk;
        let mut running = RunningPass::start(|ask| pass::request(zk, ask), pass);
        loop {
            let Batch { snapshot, entries, end } = running.next().await?;
            self.horizon.observe(running.last_listed());
            // A reader that is slower than the writers never reaches the WAL's end, but the store soon has all it needs.
            let suffices = |chosen: &Chosen| chosen.catalog.is_some() && self.horizon.is_covered_by(chosen.base.index);
            let skips_wal = self.store.is_some() && !self.skips_newest && snapshot.as_ref().is_some_and(suffices);
            let is_done = matches!(end, Some(End::Done(_)));
            let starts_without_snapshot = self.read.is_none() && (is_done || !entries.is_empty());
            if snapshot.is_some() || starts_without_snapshot {
                match self.contents(snapshot) {
                    Ok((wal_base, contents)) => self.start(wal_base, contents).await?,
                    Err(defect) => return Ok(Attempt::NoRoute(defect)),
                }
            }
            if skips_wal {
                return Ok(Attempt::Complete);
            }
            if let Some(read) = &mut self.read {
                for (entry, hash) in entries {
                    read.end = Position { index: entry.index, term: entry.term, hash };
                    read.wal_bytes += entry.data.len() as u64;
                    (self.sink)(Part::Entry(entry))?;
                }
            }
            if let Some(end) = end {
                return self.pass_ended(end);
            }
        }
    }

    fn contents(&self, snapshot: Option<Chosen>) -> Result<(Position, Contents), Defect> {
        Ok(match snapshot {
            None => (Position::START, Contents::Chunks(Vec::new())),
            Some(Chosen { base, manifest, catalog: None }) => (base, Contents::Chunks(manifest.chunks)),
            Some(Chosen { base, catalog: Some(catalog), .. }) => {
                let route = Route::avoiding(&catalog, &self.unreadable)?;
                (base, Contents::Objects(catalog, route))
            }
        })
    }

    async fn start(&mut self, wal_base: Position, contents: Contents) -> Result<(), ExportError> {
        if wal_base.index > 0 {
            self.pin.hold(self.zk, wal_base).await;
        }
        let read = self.read.insert(Received { wal_base, contents, end: wal_base, wal_bytes: 0 });
        let (base, mut bytes) = read.snapshot();
        if let Contents::Objects(_, route) = &read.contents {
            bytes = total_bytes(route.extents());
        }
        Ok((self.sink)(Part::Start { view: &self.view, base, wal_base, bytes })?)
    }

    fn pass_ended(&self, end: End) -> Result<Attempt, ExportError> {
        let in_wal = |index, what| Defect::znode(self.view.paths().wals(), index, what);
        let rolled_back = |index| Err(in_wal(index, "the WAL went backwards while it was read").into());
        match end {
            End::Done(_) => Ok(Attempt::Complete),
            End::Lost | End::Again(_) => Ok(Attempt::Interrupted),
            End::Damaged { path, index, what, snapshot: true } => {
                Ok(Attempt::Snapshot(Defect::znode(path, index, what)))
            }
            End::Damaged { path, index, what, snapshot: false } => Ok(Attempt::Wal(Defect::znode(path, index, what))),
            End::Behind { found, .. } if self.read.as_ref().is_some_and(|read| read.end != read.wal_base) => {
                rolled_back(found.index + 1)
            }
            // The snapshot is all that remains.
            End::Behind { .. } if self.lost_end.is_some() => Ok(Attempt::Complete),
            End::Behind { found, .. } => Ok(Attempt::Wal(in_wal(found.index + 1, "the WAL ends before the snapshot"))),
            End::Diverged { index } => rolled_back(index),
            End::Denied { path } => Err(AdminError::Refused { path, reason: Reason::NoAuth }.into()),
        }
    }

    async fn read_contents(&mut self) -> Result<Attempt, ExportError> {
        let read = self.read.take().expect("a complete pass has started");
        let attempt = match (&read.contents, self.store) {
            (Contents::Chunks(names), _) => self.read_chunks(read.wal_base, names).await,
            (Contents::Objects(_, route), Some(store)) => self.read_objects(store, read.wal_base, route).await,
            (Contents::Objects(..), None) => Ok(Attempt::Complete),
        };
        self.read = Some(read);
        attempt
    }

    async fn read_chunks(&mut self, base: Position, names: &[ChunkName]) -> Result<Attempt, ExportError> {
        let zk = self.zk;
        let paths = self.view.paths();
        let reads = names.iter().map(|name| read_chunk(zk, paths.chunk(&name.hash), name, base.index));
        let mut chunks = stream::iter(reads).buffered(CHUNKS_IN_FLIGHT).enumerate();
        while let Some((number, chunk)) = chunks.next().await {
            match chunk? {
                Ok(chunk) => (self.sink)(Part::Chunk(chunk))?,
                Err(defect) => return Ok(Attempt::Snapshot(defect)),
            }
            if number % pin::CHUNKS_PER_RENEWAL == 0 {
                self.pin.hold(zk, base).await;
            }
        }
        Ok(Attempt::Complete)
    }

    async fn read_objects(&mut self, store: &O, pinned: Position, route: &Route) -> Result<Attempt, ExportError> {
        // The pass has confirmed the ballot, and only a holder of a ballot with a store publishes a catalog.
        let Some(url) = self.view.ballot.snapshot_store().map(str::to_owned) else {
            return Err(AdminError::Inconsistent { path: self.view.paths().ballot() }.into());
        };
        let mut packs = pin!(fetch(store, &url, route.objects(self.view.uuid)));
        let mut reached = route.snapshot.end;
        // The objects do not wait for a renewal, so they are also read while ZooKeeper is unavailable.
        let mut renewal = pin!(Fuse::terminated());
        loop {
            let next = poll_fn(|context| {
                let _ = renewal.poll_unpin(context);
                packs.poll_next_unpin(context)
            });
            let Some(Fetched { extent, name, pack }) = next.await.transpose()? else { return Ok(Attempt::Complete) };
            let misfit = || Ok(Attempt::Object(name, Defect::object(&url, extent, name, MISFIT)));
            match pack {
                Ok(Pack::Chunks(chunks)) if *extent == route.snapshot => {
                    for chunk in chunks {
                        (self.sink)(Part::Chunk(chunk))?;
                    }
                }
                Ok(Pack::Log(log)) if *extent != route.snapshot => {
                    let end = log.end;
                    let is_last = name.pack + 1 == extent.packs;
                    let Some(entries) = log.after(reached) else { return misfit() };
                    if is_last && end != extent.end {
                        return misfit();
                    }
                    if !entries.is_empty() {
                        reached = end;
                    }
                    for entry in entries {
                        (self.sink)(Part::Offloaded(entry))?;
                    }
                }
                Ok(_) => return misfit(),
                Err(defect) => return Ok(Attempt::Object(name, defect)),
            }
            if renewal.is_terminated() {
                renewal.set(self.pin.hold(self.zk, pinned).fuse());
            }
        }
    }

    fn summary(&mut self) -> Summary {
        let read = self.read.take().expect("a complete pass has started");
        let (base, snapshot_bytes) = read.snapshot();
        let Received { contents, end, wal_bytes, .. } = read;
        let (catalog, detour) = match contents {
            Contents::Chunks(_) => (None, None),
            Contents::Objects(catalog, route) => (Some(catalog), route.detour),
        };
        let view = self.view.clone();
        let fallback = self.previous.take().or(detour);
        Summary { view, base, end, snapshot_bytes, wal_bytes, catalog, fallback, lost_end: self.lost_end.take() }
    }
}

async fn read_chunk(
    zk: &impl Transport,
    path: String,
    name: &ChunkName,
    index: u64,
) -> Result<Result<Bytes, Defect>, AdminError> {
    let mut found = get(zk, &path).await?;
    // A new session may lag, until it has made a transaction.
    if found.is_none() && exists(zk, &path).await? {
        found = get(zk, &path).await?;
    }
    let what = match found.map(|(stored, _)| open_chunk(&stored, name)) {
        Some(Some(chunk)) => return Ok(Ok(chunk)),
        Some(None) => "chunk does not match its hash",
        None => "chunk missing",
    };
    Ok(Err(Defect::znode(path, index, what)))
}
