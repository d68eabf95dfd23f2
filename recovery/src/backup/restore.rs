//! Creates a group from a backup, in three steps:
//!
//! 1. *Claim* the name: create the group with a new UUID and a ballot that is marked as restoring. No node joins it. The
//!    caller can now retire the groups that this one replaces.
//! 2. *Upload* the file as one snapshot: as chunks that are fenced by that ballot, or as objects in a snapshot store.
//! 3. *Publish* in one transaction: the manifest, the pointer, a WAL with one no-op, the notes, the kind, and a vacant
//!    ballot.
//!
//! The ballot holds a hash of the file, the epoch, the members, the store and the last index. A repeated or concurrent
//! restore with the same hash writes the same snapshot, so it simply joins in. Any other one is refused, except as
//! [`Plan::of_state`] describes.
//!
//! Each run names its objects with a random nonce, and publishes only those. Their term is below every leader's, so the
//! first leader collects the objects of all other runs, which can no longer publish.

use std::io::{Read, Seek};

use bytes::Bytes;

use super::layout::Layout;
use super::log::IndexError;
use super::reader::{FileError, FileSummary};
use super::tail::Tail;
use super::upload::{self, Destination, Stop};
use crate::admin::transport::{refused_path, transact};
use crate::admin::{self, AdminError, Change, GroupView, Transport};
use crate::export::{ObjectStore, StoreError};
use crate::format::catalog::{Catalog, Extent};
use crate::format::configuration::{Configuration, MEMBERS_MAX, STATE_BYTES_MAX, are_members};
use crate::format::entry::{EntryHash, Position};
use crate::format::epoch::{EPOCH_MAX, epoch_of, first_index};
use crate::format::kind::KindRecord;
use crate::format::pack::{PACK_BYTES, UploadId};
use crate::format::path::valid_group_name;
use crate::format::priority;
use crate::format::record::{self, FORMAT, Limits, Manifest, Pointer, SnapshotName, Uuid};
use crate::genesis::{NewGroup, create_first_wal, first_ballot, first_term};
use crate::planted;
use crate::snapshot::archive::CHUNKS_MAX;
use crate::store::Location;
use crate::zk::keeper::{Op, Reason, Refusal};

/// A manifest with this many names still fits ZooKeeper's default request size. It leaves room for a full WAL beside the
/// largest snapshot.
const FRAMES_MAX: usize = 2 * CHUNKS_MAX;
const ID_BYTES: usize = 16;

/// Why a restore was refused or interrupted. It is always safe to repeat.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The epoch is out of range.
    #[error(
        "bad epoch: epoch={given}; {min} to {EPOCH_MAX}, and above every epoch that this group has been restored with"
    )]
    Epoch {
        /// The epoch.
        given: u64,
        /// The lowest epoch that is not known to have been used.
        min: u64,
    },
    /// These nodes cannot be a group.
    #[error("bad members: members={members:?}; 1 to {MEMBERS_MAX} different node ids, each 1 to {}", i64::MAX)]
    Members {
        /// The nodes.
        members: Vec<u64>,
    },
    /// The backup needs a snapshot store.
    #[error(
        "backup is too large for ZooKeeper: bytes={bytes} parts={parts}, the limits are {STATE_BYTES_MAX} bytes of state \
         and {FRAMES_MAX} parts; restore it with `--snapshot-store URL`"
    )]
    #[non_exhaustive]
    TooLarge {
        /// The size of the file.
        bytes: u64,
        /// The number of chunks that it would need.
        parts: usize,
    },
    /// A group of this name exists. Nothing was changed.
    #[error(
        "group exists and is never overwritten: name={name}; it was created from other data or settings, or a match \
         cannot be verified. If it has the right data, use it as it is. Otherwise choose another name or ZooKeeper \
         path, or delete it with `bequest group delete`"
    )]
    Exists {
        /// The name.
        name: String,
    },
    /// The group that the restore is to replace denies access, or is not the backup's. Nothing was changed.
    #[error(
        "cannot retire the old group: address={address}: {cause}. If you have retired or deleted it yourself, pass \
         --already-retired instead of --replaces"
    )]
    CannotRetire {
        /// The address of its cluster.
        address: String,
        /// What is wrong, and the remedy.
        cause: String,
    },
    /// A move would lose the writes that its group lacks. No node can serve the new group.
    #[error("group was not moved, because it may lack later writes: name={name}: {cause}")]
    WouldLoseWrites {
        /// The name.
        name: String,
        /// The evidence, and the remedy.
        cause: String,
    },
    /// A restore with another file, epoch, members, store or last index has claimed the name. Nothing was changed.
    #[error(
        "another restore is unfinished: name={name}; repeat it with its file, epoch, members, store and last index, \
         or discard it with `bequest group delete`"
    )]
    OtherRestore {
        /// The name.
        name: String,
    },
    /// Compression was declined, but an earlier run of this restore has created a compressed group. Nothing was changed.
    #[error(
        "an earlier run has created the group with compression, which cannot be undone: name={name}; delete it with \
         `bequest group delete` and restore with a higher epoch, or choose another name or ZooKeeper path"
    )]
    #[non_exhaustive]
    Compressed {
        /// The name.
        name: String,
    },
    /// The file could not be read again.
    #[error(transparent)]
    File(#[from] FileError),
    /// ZooKeeper refuses or does not answer, or the group was deleted meanwhile.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The snapshot store refuses or does not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The group that a restore has created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The new group's name.
    pub name: String,
    /// The new group's UUID, which differs from the source's.
    pub uuid: Uuid,
    /// The new group's members.
    pub members: Vec<u64>,
    /// The new group's limits. Without a snapshot store, the state limit may be lower than the source's.
    pub limits: Limits,
    /// The URL of the new group's snapshot store, if it has one.
    pub snapshot_store: Option<String>,
    /// Whether the new group compresses its data in ZooKeeper.
    pub is_compressed: bool,
    /// Every index and term of the new group is at least this.
    pub first_index: u64,
    /// An earlier call had completed this restore, and nothing was changed.
    pub was_complete: bool,
    /// The backup's group was left in service, so its nodes refuse to serve the new one.
    pub is_copy: bool,
    /// The backup had every write of the group that this call has retired.
    pub has_every_write: bool,
    /// The addresses of the groups that this call has retired, or has found retired.
    pub retired: Vec<String>,
    /// The address of a group that was to be retired, but whose ZooKeeper did not answer.
    pub unreachable: Option<String>,
}

/// How a restored group relates to the group of its backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Relation {
    /// The other group stays in service.
    Copy,
    /// The new group takes its place, and may lack its latest writes.
    #[default]
    Replacement,
    /// The new group takes its place, with every write.
    Continuation,
}

/// Fresh random values for one run of a restore.
#[derive(Clone, Copy, Debug)]
pub struct Random {
    /// The group's UUID, if this run creates it.
    pub uuid: Uuid,
    /// Names this run's objects.
    pub nonce: u64,
}

/// A validated restore.
#[derive(Clone, Debug)]
pub struct Plan {
    file: FileSummary,
    /// The newest tail that is kept, up to the last entry that is kept.
    tail: Tail,
    name: String,
    members: Vec<u64>,
    epoch: u64,
    store: Option<String>,
    pack_bytes: u64,
    wants_compression: Option<bool>,
    /// The hash of the state, which follows the ID in the ballot. It is empty unless the file was written from a state
    /// machine.
    state: Bytes,
    origin: Bytes,
}

impl Plan {
    /// Plans to restore a verified file as the group `name`, into `store` or else into ZooKeeper alone.
    ///
    /// # Errors
    /// If an argument is invalid, or the file needs a store.
    pub fn new(
        file: FileSummary,
        name: &str,
        members: &[u64],
        epoch: u64,
        store: Option<&Location>,
    ) -> Result<Self, RestoreError> {
        let mut members = members.to_vec();
        members.sort_unstable();
        if !valid_group_name(name) {
            return Err(AdminError::Name { name: name.to_owned() }.into());
        }
        if !are_members(&members) {
            return Err(RestoreError::Members { members });
        }
        // Only the state machine knows the size of the state. Its limit and the size of the file both bound it.
        let state_bytes = file.metadata.limits.state_bytes.min(file.bytes);
        if store.is_none() && (file.frames > FRAMES_MAX || state_bytes > STATE_BYTES_MAX) {
            return Err(RestoreError::TooLarge { bytes: file.bytes, parts: file.frames });
        }
        check_epoch(epoch, epoch_of(file.last.max(file.metadata.last_term)))?;
        let tail = file.tails.last().expect("a file has its own tail").clone();
        let store = store.map(Location::to_string);
        Ok(Self {
            origin: file.metadata.origin().clone(),
            file,
            tail,
            name: name.to_owned(),
            members,
            epoch,
            store,
            pack_bytes: PACK_BYTES,
            wants_compression: None,
            state: Bytes::new(),
        })
    }

    /// Drops the entries after `index`. The epoch is still checked against the whole file.
    ///
    /// # Errors
    /// If the index is not [restorable](FileSummary::restorable).
    pub fn up_to(self, index: u64) -> Result<Self, IndexError> {
        match self.file.tails.iter().find(|tail| (tail.after..=tail.last).contains(&index)) {
            Some(tail) => Ok(Self { tail: Tail { last: index, ..tail.clone() }, ..self }),
            None => Err(IndexError::new(index, self.file.restorable(), &self.file)),
        }
    }

    /// Identifies everything that determines the snapshot and the configuration.
    fn id(&self) -> Bytes {
        let mut id = blake3::Hasher::new();
        // A restore of the whole file has the same id in every release.
        if self.tail.last < self.file.last && !planted!(RestoreIdOmitsTheIndex) {
            id.update(b"up to").update(&self.tail.last.to_le_bytes());
        }
        id.update(&self.file.digest);
        for number in [self.epoch].iter().chain(&self.members) {
            id.update(&number.to_le_bytes());
        }
        if let Some(url) = &self.store {
            // No member has the id 0.
            id.update(&0u64.to_le_bytes()).update(url.as_bytes());
        }
        [&id.finalize().as_bytes()[..ID_BYTES], &self.state].concat().into()
    }

    /// Marks the file as one that cannot be written again with the same bytes. The run deletes an unfinished restore
    /// of this kind, and accepts a finished one with this hash of the state as its own. The hash must resist collisions.
    #[must_use]
    pub fn of_state(self, state: Bytes) -> Self {
        Self { state, ..self }
    }

    /// Marks the file's UUID as made up, so that the new group does not take it for its origin.
    #[must_use]
    pub fn without_origin(self) -> Self {
        Self { origin: Bytes::new(), ..self }
    }

    /// Makes the group a compressed one, if this run creates it and its members allow that.
    #[must_use]
    pub fn compression(self, wants_compression: bool) -> Self {
        Self { wants_compression: Some(wants_compression), ..self }
    }

    /// Makes packs small, for tests.
    #[must_use]
    pub fn pack_bytes(self, pack_bytes: u64) -> Self {
        Self { pack_bytes: pack_bytes.max(1), ..self }
    }

    /// The number of bytes that a run reads from the file.
    pub fn input_bytes(&self) -> u64 {
        let second_pass = if self.tail.resume_at.is_some() { self.file.bytes } else { self.file.entries.bytes };
        self.file.bytes + second_pass
    }

    /// Returns whether the restore keeps every entry of the file.
    pub fn is_whole(&self) -> bool {
        self.tail.last == self.file.last
    }

    /// Checks that the epoch is above `used`.
    ///
    /// # Errors
    /// [`RestoreError::Epoch`].
    pub fn check_epoch_above(&self, used: u64) -> Result<(), RestoreError> {
        check_epoch(self.epoch, used)
    }

    /// Checks the name, and the epoch against a deleted group of that name, as a run would. Returns the group that an earlier run of
    /// this restore has created, if there is one.
    ///
    /// # Errors
    /// If the name is taken, the epoch is too low, or ZooKeeper does not answer.
    pub async fn check(&self, zk: &impl Transport) -> Result<Option<GroupView>, RestoreError> {
        match admin::read(zk, &self.name).await {
            Ok(view) if view.ballot.is_deleted() => check_epoch(self.epoch, view.ballot.epoch_max()).map(|()| None),
            Ok(view) if view.configuration().restore_id == self.id() => Ok(Some(view)),
            Ok(view) if self.state.is_empty() => Err(taken(view)),
            Err(error @ AdminError::NoAnswer { .. }) => Err(error.into()),
            _ => Ok(None),
        }
    }

    /// Runs the restore in an existing cluster, and retires nothing. `input` is the file again.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn run(
        &self,
        zk: &impl Transport,
        store: &impl ObjectStore,
        input: impl Read + Seek,
        random: Random,
    ) -> Result<Restored, RestoreError> {
        let claimed = self.claim(zk, random.uuid).await?;
        self.complete(zk, store, input, &claimed, random.nonce, Relation::default()).await
    }

    /// Uploads and publishes the [claimed](Self::claim) group, unless an earlier run has done so.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn complete(
        &self,
        zk: &impl Transport,
        store: &impl ObjectStore,
        input: impl Read + Seek,
        claimed: &GroupView,
        nonce: u64,
        relation: Relation,
    ) -> Result<Restored, RestoreError> {
        let was_complete = !claimed.ballot.is_restoring();
        if !was_complete {
            match self.upload(zk, store, claimed, input, nonce, relation).await {
                Ok(manifest) => self.publish(zk, claimed, manifest, relation).await?,
                Err(Stop::Fenced) => {}
                Err(Stop::File(error)) => return Err(error.into()),
                Err(Stop::Admin(error)) => return Err(error.into()),
                Err(Stop::Store(error)) => return Err(error.into()),
            }
        }
        // The fence is also lost to this restore's own publication, after a lost reply or by a concurrent run.
        let view = admin::read(zk, &self.name).await?;
        if view.uuid != claimed.uuid {
            return Err(AdminError::Deleted { name: view.name }.into());
        }
        view.require_usable()?;
        Ok(Restored {
            uuid: view.uuid,
            members: view.members().to_vec(),
            limits: view.limits(),
            snapshot_store: view.ballot.snapshot_store().map(str::to_owned),
            is_compressed: view.ballot.is_compressed(),
            is_copy: view.ballot.copied_origin().is_some(),
            name: view.name,
            first_index: first_index(self.epoch),
            was_complete,
            has_every_write: !was_complete && relation == Relation::Continuation,
            retired: Vec::new(),
            unreachable: None,
        })
    }

    fn configuration(&self) -> Configuration {
        let metadata = &self.file.metadata;
        let mut limits = self.file.metadata.limits.clone();
        if self.store.is_none() {
            limits.state_bytes = limits.state_bytes.min(STATE_BYTES_MAX);
        }
        Configuration {
            // The replay needs the source's limit, so a lower one takes effect as an entry of the first leader.
            logs_state_limit: metadata.logs_state_limit || limits != metadata.limits,
            snapshot_store: self.store.clone().unwrap_or_default(),
            restore_id: self.id(),
            is_restoring: true,
            origin: self.origin.clone(),
            priorities: priority::restored(&metadata.priorities, &self.members),
            ..Configuration::new(&self.members, limits)
        }
    }

    /// Returns the group of this restore, which it creates with `uuid` if necessary.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn claim(&self, zk: &impl Transport, uuid: Uuid) -> Result<GroupView, RestoreError> {
        let claimed = self.find_or_create(zk, uuid).await?;
        // After a later change, an operator may have compressed the group on purpose.
        if self.wants_compression == Some(false) && claimed.ballot.is_compressed() && claimed.ballot.revision() == 0 {
            return Err(RestoreError::Compressed { name: claimed.name });
        }
        Ok(claimed)
    }

    async fn find_or_create(&self, zk: &impl Transport, uuid: Uuid) -> Result<GroupView, RestoreError> {
        let is_compressed = self.wants_compression == Some(true);
        let config = Configuration { is_compressed, ..self.configuration() };
        let metadata = &self.file.metadata;
        let name = || self.name.clone();
        let initial_limits = metadata.initial_limits.clone();
        let group = NewGroup { uuid, api: metadata.api.clone(), initial_limits, config, inherited: None };
        loop {
            let view = match admin::read(zk, &self.name).await {
                Err(AdminError::NoSuchGroup { .. }) => {
                    admin::check_priorities(zk, &group.config).await?;
                    let ops = group.transaction(&self.name);
                    match transact(zk, &ops).await? {
                        Ok(()) | Err(Refusal { reason: Reason::NodeExists, .. }) => continue,
                        Err(refusal) => return Err(inconsistent(&ops, refusal)),
                    }
                }
                view => view?,
            };
            let found_id = view.ballot.config.as_ref().map_or(&[][..], |found| &found.restore_id);
            let (id, state) = found_id.split_at(found_id.len().min(ID_BYTES));
            let both_have_state_hash = !state.is_empty() && !self.state.is_empty();
            match &view.ballot.config {
                _ if view.ballot.has_tombstone(uuid) => return Err(AdminError::Deleted { name: name() }.into()),
                _ if view.ballot.is_deleted() => {
                    check_epoch(self.epoch, view.ballot.epoch_max())?;
                    admin::check_priorities(zk, &group.config).await?;
                    admin::reuse_name(zk, &view, &group).await?;
                }
                _ if *id == group.config.restore_id[..ID_BYTES] => return Ok(view),
                Some(found) if both_have_state_hash && found.is_restoring => {
                    admin::change_if_unchanged(zk, &view, &Change::Delete(view.uuid)).await?;
                }
                _ if both_have_state_hash && state == self.state => return Ok(view),
                _ => return Err(taken(view)),
            }
        }
    }

    /// The position of the snapshot. The source's hash chain ends here, and the new one starts from a value that no other
    /// history has.
    fn base(&self, view: &GroupView) -> Position {
        let first = first_index(self.epoch);
        Position { index: first, term: first, hash: EntryHash(view.uuid.0) }
    }

    /// Uploads the snapshot, and returns its manifest.
    async fn upload(
        &self,
        zk: &impl Transport,
        store: &impl ObjectStore,
        view: &GroupView,
        input: impl Read + Seek,
        nonce: u64,
        relation: Relation,
    ) -> Result<Bytes, Stop> {
        let end = self.base(view);
        let voters = self.members.clone();
        // A state that belonged to no group has no later writes.
        let has_every_write = relation == Relation::Continuation || !self.state.is_empty();
        let layout = Layout::new(input, &self.file, &self.tail, end.index, has_every_write).map_err(Stop::File)?;
        if let Some(url) = &self.store {
            let upload = UploadId { term: end.term, nonce, number: 0 };
            let to = Destination { store, url, pack_bytes: self.pack_bytes };
            let empty = Extent { upload, packs: 0, bytes: 0, after: 0, end };
            let snapshot = upload::to_store(zk, view, layout, to, empty).await?;
            return Ok(record::seal(&Manifest::of_catalog(view.uuid, voters, &Catalog::new(snapshot))));
        }
        let chunks = upload::to_zookeeper(zk, view, layout).await?;
        Ok(record::seal(&Manifest::of_chunks(view.uuid, voters, end, chunks)))
    }

    async fn publish(
        &self,
        zk: &impl Transport,
        view: &GroupView,
        manifest: Bytes,
        relation: Relation,
    ) -> Result<(), RestoreError> {
        let paths = view.paths();
        let uuid = view.uuid.to_bytes();
        let base = self.base(view);
        let first = base.index;
        let config = Configuration { is_restoring: false, is_copy: relation == Relation::Copy, ..view.configuration() };
        let ballot = first_ballot(view.uuid, config, first_term(self.epoch, view.version));
        let newest = Some(SnapshotName { index: first, term: first });
        let pointer = Pointer { format: FORMAT, uuid, newest, previous: None };
        let create = |path, data| Op::Create { path, data, ephemeral: false };
        let mut notes = self.file.marks.restore(self.tail.after, first);
        let inherited = admin::inherited_hold(zk, view.genesis.api.as_deref()).await?;
        notes.version_hold = inherited.hold.into_iter().chain(notes.version_hold).min();
        let mut ops = vec![
            Op::Set { path: paths.ballot(), data: record::seal(&ballot), version: view.version },
            view.check_anchor(),
            create(paths.manifest(first, first), manifest),
            Op::Set { path: paths.pointer(), data: record::seal(&pointer), version: 0 },
        ];
        // A reader accepts a snapshot only if a segment continues it.
        ops.extend(create_first_wal(&paths, view.uuid, &ballot, base));
        if notes != Default::default() {
            ops.push(create(paths.notes(), notes.encode_for(view.uuid)));
        }
        if let Some(kind) = self.file.metadata.kind() {
            ops.push(create(paths.kind(), KindRecord { kind, is_chosen: false }.encode_for(view.uuid)));
        }
        ops.extend(view.announce());
        match transact(zk, &ops).await? {
            Ok(()) | Err(Refusal { op: 0, .. }) => Ok(()),
            Err(refusal) => Err(inconsistent(&ops, refusal)),
        }
    }
}

/// Checks that the epoch `given` is valid and above the epoch `used`.
fn check_epoch(given: u64, used: u64) -> Result<(), RestoreError> {
    let min = used + 1;
    if !(min..=EPOCH_MAX).contains(&given) {
        return Err(RestoreError::Epoch { given, min });
    }
    Ok(())
}

/// Returns the error for a name that another group has.
fn taken(GroupView { name, ballot, .. }: GroupView) -> RestoreError {
    if ballot.is_restoring() { RestoreError::OtherRestore { name } } else { RestoreError::Exists { name } }
}

fn inconsistent(ops: &[Op], refusal: Refusal) -> RestoreError {
    AdminError::Inconsistent { path: refused_path(ops, refusal) }.into()
}
