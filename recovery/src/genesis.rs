//! The transactions that create a cluster and a group. Both are explicit operations: joining never creates either.

use bytes::Bytes;

use crate::announcement::announce;
use crate::ballot::wal_header;
use crate::format::access::ClusterAccess;
use crate::format::configuration::Configuration;
use crate::format::entry::{Entry, Position};
use crate::format::epoch::first_index;
use crate::format::notes::Notes;
use crate::format::path::{self, GroupPaths, WalName};
use crate::format::record::{self, Ballot, FORMAT, Genesis, Limits, Pointer, Uuid};
use crate::format::segment;
use crate::planted;
use crate::zk::keeper::Op;

/// The limits of a group whose genesis has none, and the default for new groups.
pub const DEFAULT_LIMITS: Limits = Limits { wal_bytes: 256 << 20, wal_segments: 100_000, state_bytes: 512 << 20 };

/// The default for new groups with a snapshot store.
pub const DEFAULT_LIMITS_WITH_STORE: Limits = Limits { state_bytes: 100 << 30, ..DEFAULT_LIMITS };

fn create(path: impl Into<String>, data: Bytes) -> Op {
    Op::Create { path: path.into(), data, ephemeral: false }
}

/// The record of a closed cluster, which is the content of the chroot's znode.
pub fn cluster_record(uuid: Uuid) -> Bytes {
    record::seal(&record::Cluster::new(uuid, ClusterAccess::Closed))
}

/// The top-level parent znodes, which are created together with the cluster record.
pub fn cluster_parents() -> Vec<Op> {
    vec![create(path::NODES, Bytes::new()), create(path::GROUPS, Bytes::new())]
}

/// What a group is created with.
#[derive(Clone, Debug)]
pub struct NewGroup {
    /// Its UUID.
    pub uuid: Uuid,
    /// Its API label, if it has one.
    pub api: Option<String>,
    /// The limits in its genesis. They differ from those of the configuration only in a restored group.
    pub initial_limits: Limits,
    /// Its members, limits, store and compression.
    pub config: Configuration,
    /// The version hold that it gets from its cluster, if that has been read.
    pub inherited: Option<InheritedHold>,
}

/// What the cluster's record says about the version of a new group.
#[derive(Clone, Copy, Debug)]
pub struct InheritedHold {
    /// The hold, if there is one.
    pub hold: Option<u32>,
    /// The version of the record's znode.
    pub(crate) record_version: i32,
}

impl NewGroup {
    /// Returns a plain group without a label or a store. `members` must be in ascending order.
    pub fn new(uuid: Uuid, members: &[u64], limits: Limits) -> Self {
        let config = Configuration::new(members, limits.clone());
        Self { uuid, api: None, initial_limits: limits, config, inherited: None }
    }

    /// The transaction that creates the group under a name that has never been used: its metadata, a vacant ballot at
    /// term 0, an empty root WAL, and a pointer without snapshots.
    ///
    /// It is atomic, so a crash leaves no partial group.
    pub fn transaction(&self, name: &str) -> Vec<Op> {
        let paths = GroupPaths::new(name);
        let ballot = first_ballot(self.uuid, self.config.clone(), 0);
        let mut ops = vec![create(paths.genesis(), self.genesis()), create(paths.ballot(), record::seal(&ballot))];
        ops.extend(paths.parents().map(|parent| create(parent, Bytes::new())));
        ops.extend([create(paths.wal(WalName::ROOT), wal_header(&ballot)), create_pointer(&paths, self.uuid)]);
        ops.extend(create_anchor(&paths, self.uuid));
        ops.extend(self.publish(name));
        ops
    }

    /// The last operations of a creation: they give the group its hold, and announce it.
    ///
    /// They fail if the cluster's record has changed. A new hold therefore either reaches the group here, or is recorded
    /// after the group exists, and then reaches it with all others.
    pub(crate) fn publish(&self, name: &str) -> Vec<Op> {
        let mut ops = Vec::new();
        if let Some(InheritedHold { hold, record_version }) = self.inherited {
            ops.push(Op::Check { path: path::ROOT.to_owned(), version: record_version });
            if hold.is_some() {
                let mut notes = Notes::default();
                notes.version_hold = hold;
                ops.push(create(GroupPaths::new(name).notes(), notes.encode_for(self.uuid)));
            }
        }
        ops.extend(announce(name, self.api.as_deref()));
        ops
    }

    pub(crate) fn genesis(&self) -> Bytes {
        record::seal(&Genesis {
            format: FORMAT,
            uuid: self.uuid.to_bytes(),
            voters: self.config.members.clone(),
            limits: Some(self.initial_limits.clone()),
            api: self.api.clone(),
        })
    }
}

pub(crate) fn first_ballot(uuid: Uuid, config: Configuration, term: u64) -> Ballot {
    Ballot { uuid: uuid.to_bytes(), term, vacant: true, ..Ballot::default() }.configured(config)
}

pub(crate) fn create_pointer(paths: &GroupPaths, uuid: Uuid) -> Op {
    create(paths.pointer(), record::seal(&Pointer { format: FORMAT, uuid: uuid.to_bytes(), ..Pointer::default() }))
}

/// The first term of a log in `epoch`, for a transaction that replaces this version of the ballot.
///
/// No earlier group of the same name has had this term or a higher one in that epoch, so no WAL's name returns: each
/// seal raises both the term and the version by one, and the version never restarts.
pub(crate) fn first_term(epoch: u64, ballot_version: i32) -> u64 {
    first_index(epoch) + if planted!(TermsRestart) { 0 } else { u64::from(ballot_version.unsigned_abs()) }
}

/// Creates the WAL of a [`first_ballot`], with a no-op after `base`.
///
/// The first leader ends the last WAL that has a segment. Without one, it would write below [`WalName::ROOT`].
pub(crate) fn create_first_wal(paths: &GroupPaths, uuid: Uuid, ballot: &Ballot, base: Position) -> [Op; 3] {
    let wal = ballot.wal();
    let index = base.index + 1;
    let no_op = Entry { index, term: wal.term, ..Entry::default() };
    let (segment, _) = segment::encode(uuid, wal.term, 0, base, vec![no_op]);
    [
        create(paths.wal(wal), wal_header(ballot)),
        create(paths.bucket(wal, 0), Bytes::new()),
        create(paths.segment(wal, 0, index), segment),
    ]
}

/// The operations that create a group's [anchor](GroupPaths::anchor).
pub fn create_anchor(paths: &GroupPaths, uuid: Uuid) -> [Op; 2] {
    [create(paths.anchor_parent(), Bytes::new()), create(paths.anchor(uuid), Bytes::new())]
}
