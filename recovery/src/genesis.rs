//! The transactions that create a cluster and a group. Both are explicit operations: joining never creates either.

use bytes::Bytes;

use crate::ballot::wal_header;
use crate::format::api::encode_genesis;
use crate::format::entry::{Entry, Position};
use crate::format::epoch::first_index;
use crate::format::level::{Configuration, StoredBallot};
use crate::format::path::{self, GroupPaths, WalName};
use crate::format::record::{self, Ballot, Genesis, Limits, Pointer, Uuid, FORMAT};
use crate::format::segment;
use crate::planted;
use crate::store::Location;
use crate::zk::keeper::{Op, Request};

/// The limits of a group whose genesis has none, and the default for new groups.
#[doc(hidden)]
pub const DEFAULT_LIMITS: Limits = Limits { wal_bytes: 256 << 20, wal_segments: 100_000, state_bytes: 512 << 20 };

/// The default for new groups with a snapshot store.
#[doc(hidden)]
pub const DEFAULT_LIMITS_WITH_STORE: Limits = Limits { state_bytes: 100 << 30, ..DEFAULT_LIMITS };

fn create(path: impl Into<String>, data: Bytes) -> Op {
    Op::Create { path: path.into(), data, ephemeral: false }
}

/// The cluster record, which is the content of the chroot's znode.
pub fn cluster_record(uuid: Uuid) -> Bytes {
    record::seal(&record::Cluster { format: FORMAT, uuid: uuid.to_bytes() })
}

/// The top-level parent znodes, which are created together with the cluster record.
pub fn cluster_parents() -> Vec<Op> {
    vec![create(path::NODES, Bytes::new()), create(path::GROUPS, Bytes::new())]
}

/// The transaction that creates a group: its metadata, a vacant ballot at term 0, an empty root WAL, and a pointer
/// without snapshots.
///
/// It is atomic, so a crash leaves no partial group. `voters` must be in ascending order.
pub fn found_group(name: &str, uuid: Uuid, voters: &[u64], limits: Limits) -> Request {
    create_group(name, uuid, genesis_record(uuid, voters, limits, None), None)
}

/// Like [`found_group`], at level 2.
pub fn found_configured_group(name: &str, uuid: Uuid, members: &[u64], limits: Limits) -> Request {
    found_labelled_group(name, uuid, members, limits, None)
}

/// Like [`found_configured_group`], with an API label if one is given.
#[doc(hidden)]
pub fn found_labelled_group(name: &str, uuid: Uuid, members: &[u64], limits: Limits, api: Option<&str>) -> Request {
    let genesis = genesis_record(uuid, members, limits.clone(), api);
    create_group(name, uuid, genesis, Some(Configuration::new(members, limits)))
}

/// Like [`found_labelled_group`], for a group whose snapshots and older log are in `store`.
#[doc(hidden)]
pub fn found_group_with_store(
    name: &str,
    uuid: Uuid,
    members: &[u64],
    limits: Limits,
    api: Option<&str>,
    store: &Location,
) -> Request {
    let genesis = genesis_record(uuid, members, limits.clone(), api);
    create_group(name, uuid, genesis, Some(first_configuration(members, limits, Some(store))))
}

pub(crate) fn first_configuration(members: &[u64], limits: Limits, store: Option<&Location>) -> Configuration {
    let snapshot_store = store.map(Location::to_string).unwrap_or_default();
    Configuration { snapshot_store, ..Configuration::new(members, limits) }
}

fn create_group(name: &str, uuid: Uuid, genesis: Bytes, config: Option<Configuration>) -> Request {
    Request::Multi(group_operations(name, uuid, genesis, config))
}

pub(crate) fn group_operations(name: &str, uuid: Uuid, genesis: Bytes, config: Option<Configuration>) -> Vec<Op> {
    let paths = GroupPaths::new(name);
    let ballot = first_ballot(uuid, config, 0);
    let mut ops = vec![create(paths.genesis(), genesis), create(paths.ballot(), ballot.encode())];
    ops.extend(paths.parents().map(|parent| create(parent, Bytes::new())));
    ops.extend([create(paths.wal(WalName::ROOT), wal_header(&ballot)), create_pointer(&paths, uuid)]);
    ops.extend(create_anchor(&paths, uuid));
    ops
}

pub(crate) fn genesis_record(uuid: Uuid, voters: &[u64], limits: Limits, api: Option<&str>) -> Bytes {
    let genesis = Genesis { format: FORMAT, uuid: uuid.to_bytes(), voters: voters.to_vec(), limits: Some(limits) };
    encode_genesis(&genesis, api)
}

pub(crate) fn first_ballot(uuid: Uuid, config: Option<Configuration>, term: u64) -> StoredBallot {
    StoredBallot::new(Ballot { uuid: uuid.to_bytes(), term, vacant: true, ..Ballot::default() }, config)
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
    let wal = WalName { term: ballot.term, node: ballot.node };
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
#[doc(hidden)]
pub fn create_anchor(paths: &GroupPaths, uuid: Uuid) -> [Op; 2] {
    [create(paths.anchor_parent(), Bytes::new()), create(paths.anchor(uuid), Bytes::new())]
}
