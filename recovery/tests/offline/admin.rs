//! The formats of a group's configuration, and administration under lost replies, races and crashes, on the ZooKeeper model.

mod access;
mod compression;
mod release;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::task::{Context, Poll, Waker};

use bequest_recovery::admin::{self, AdminError, Change, GroupView, MoveProgress, Transport};
use bequest_recovery::ballot::vacate;
use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::configuration::Configuration;
use bequest_recovery::entry::{EntryHash, Position};
use bequest_recovery::genesis::{DEFAULT_LIMITS, NewGroup, cluster_parents, cluster_record};
use bequest_recovery::keeper::{Op, Outcome, Reply, Request};
use bequest_recovery::model::{SessionId, ZooModel};
use bequest_recovery::pack::UploadId;
use bequest_recovery::path::{self, GroupPaths, WalName};
use bequest_recovery::record::{
    self, Ballot, Genesis, Limits, Manifest, Pointer, Record, RecordError, Registration, SnapshotName, Uuid,
};
use bequest_recovery::store::Location;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const UUID: Uuid = Uuid(*b"0123456789abcdef");
const OTHER: Uuid = Uuid([9; 16]);
const STORE: &str = "s3://bucket/prefix";

struct Zoo {
    model: RefCell<ZooModel>,
    session: SessionId,
    last_id: Cell<u64>,
}

struct Via<F>(F);

impl<F: Fn(Request) -> Result<Outcome, AdminError>> Transport for Via<F> {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        self.0(request)
    }
}

impl Transport for Zoo {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        Ok(self.execute(&request))
    }
}

impl Zoo {
    fn new() -> Self {
        Self::with_group(NewGroup::new(UUID, &[1, 2], DEFAULT_LIMITS))
    }

    fn at_level_1() -> Self {
        let zoo = Self::new();
        let ballot = Ballot { format: 1, config: None, ..zoo.view().ballot };
        zoo.put(GroupPaths::new("g").ballot(), record::seal(&ballot));
        zoo
    }

    fn with_store() -> Self {
        Self::with_group(group_with_store(UUID, &[1, 2], STORE))
    }

    fn with_group(group: NewGroup) -> Self {
        let mut model = ZooModel::new(1);
        let zoo = Self { session: model.connect(0), model: model.into(), last_id: Cell::new(1) };
        zoo.put("/".into(), cluster_record(UUID));
        zoo.write(Request::Multi(cluster_parents()));
        zoo.write(Request::Multi(group.transaction("g")));
        zoo
    }

    fn execute(&self, request: &Request) -> Outcome {
        self.model.borrow_mut().execute(self.session, request)
    }

    fn write(&self, request: Request) {
        assert_eq!(self.execute(&request), Outcome::Ok(Reply::Done));
    }

    fn put(&self, path: String, data: Bytes) {
        let version = self.model.borrow().head().get(&path).map(|znode| znode.version);
        self.write(Request::Multi(vec![match version {
            Some(version) => Op::Set { path, data, version },
            None => Op::Create { path, data, ephemeral: false },
        }]));
    }

    fn view(&self) -> GroupView {
        ready(admin::read(self, "g")).expect("group")
    }

    fn change(&self, change: Change) -> Result<bool, AdminError> {
        self.change_with(change, |request| self.execute(request))
    }

    /// Makes a change whose first write of the ballot goes to `intercept`.
    fn change_with(&self, change: Change, intercept: impl Fn(&Request) -> Outcome) -> Result<bool, AdminError> {
        let is_first = Cell::new(true);
        let via = Via(|request: Request| {
            let sets = matches!(&request, Request::Multi(ops) if matches!(ops[0], Op::Set { .. }));
            Ok(if sets && is_first.take() { intercept(&request) } else { self.execute(&request) })
        });
        ready(admin::change(&via, "g", &change, self.last_id.replace(self.last_id.get() + 1)))
    }

    fn group_znodes(&self) -> Vec<String> {
        let model = self.model.borrow();
        model.head().iter().map(|(path, _)| path.to_owned()).filter(|path| path.starts_with("/groups/g/")).collect()
    }
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the model answers immediately"),
    }
}

fn location(url: &str) -> Location {
    Location::parse(url).expect("a URL")
}

fn move_to(url: &str) -> Change {
    Change::MoveToStore(location(url))
}

fn group_with_store(uuid: Uuid, members: &[u64], url: &str) -> NewGroup {
    let mut group = NewGroup::new(uuid, members, DEFAULT_LIMITS);
    group.config.snapshot_store = url.to_owned();
    group
}

/// A registration with only the fields that 0.1.1 stored.
fn registration(has_store_client: bool) -> Registration {
    Registration { reads_compressed: false, release: Bytes::new(), ..own_registration(has_store_client) }
}

fn own_registration(has_store_client: bool) -> Registration {
    Registration { incarnation: 7, nonce: 42, ..Registration::new(UUID, has_store_client) }
}

fn assert_matches_fixture<R: Record + PartialEq + std::fmt::Debug>(record: R, name: &str) {
    assert_eq!(record::seal(&record), fixture(name), "{name}");
    assert_eq!(record::open(&fixture(name), Some(UUID)), Ok(record), "{name}");
}

fn ballot(members: &[u64], tombstones: &[Uuid]) -> Ballot {
    let mut config =
        Configuration::new(members, Limits { wal_bytes: 1 << 28, wal_segments: 100, state_bytes: 1 << 29 });
    (config.revision, config.change_id, config.logs_state_limit) = (5, 0x0102_0304_0506_0708, true);
    config.tombstones = tombstones.iter().map(|uuid| uuid.to_bytes()).collect();
    let record = Ballot { uuid: UUID.to_bytes(), term: 3, node: 1, vacant: true, served: true, ..Ballot::default() };
    record.configured(config)
}

fn fixture(name: &str) -> Bytes {
    let mut lines = include_str!("../golden/level2.txt").lines();
    let hex = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).expect("fixture");
    hex::decode(hex).expect("hex").into()
}

#[test]
fn level_2_records_match_their_fixtures() {
    for (name, ballot) in [("ballot", ballot(&[3, 4], &[OTHER])), ("tombstone", ballot(&[3, 4], &[OTHER, UUID]))] {
        assert_eq!((ballot.format, ballot.is_deleted()), (2, name == "tombstone"));
        assert_matches_fixture(ballot, name);
    }
    assert_matches_fixture(registration(false), "registration");
}

#[test]
fn an_api_label_matches_its_fixture_and_is_validated() {
    let limits = Some(Limits { wal_bytes: 1 << 28, wal_segments: 100, state_bytes: 1 << 29 });
    let genesis = |api: Option<&str>| Genesis {
        format: 1,
        uuid: UUID.to_bytes(),
        voters: vec![1, 2],
        limits: limits.clone(),
        api: api.map(str::to_owned),
    };
    assert_matches_fixture(genesis(Some("etcd")), "labelled genesis");
    assert_eq!(record::open(&record::seal(&genesis(None)), None), Ok(genesis(None)));
    for label in ["", "../x", "a b"] {
        let refusal = RecordError::Field { kind: "genesis", field: "api" };
        assert_eq!(record::open::<Genesis>(&record::seal(&genesis(Some(label))), None), Err(refusal));
    }
}

#[test]
fn an_invalid_or_newer_ballot_is_refused() {
    let malformed = |field| Err(RecordError::Field { kind: "ballot", field });
    for members in [&[][..], &[0], &[2, 1], &[1, 1], &[1 << 63], &[1, 2, 3, 4, 5, 6, 7, 8]] {
        assert_eq!(record::open::<Ballot>(&record::seal(&ballot(members, &[])), None), malformed("members"));
    }
    let bare =
        |format| record::open::<Ballot>(&record::seal(&Ballot { format, config: None, ..ballot(&[1], &[]) }), None);
    assert_eq!(bare(2), malformed("configuration"));
    let at_format_1 = record::seal(&Ballot { format: 1, ..ballot(&[1], &[]) });
    assert_eq!(record::open::<Ballot>(&at_format_1, None), malformed("configuration"));
    assert_eq!(bare(7), Err(RecordError::UnsupportedFormat { kind: "ballot", found: 7, max: 6 }));
}

/// Returns a fixture with three random bytes and a valid checksum.
fn mutated(name: &str, random: &mut StdRng) -> Bytes {
    let mut bytes = fixture(name).to_vec();
    let end = bytes.len() - 5;
    (0..3).for_each(|_| bytes[random.random_range(0..end)] = random.random());
    let crc = crc32c::crc32c(&bytes[..end]);
    bytes[end + 1..].copy_from_slice(&crc.to_le_bytes());
    bytes.into()
}

#[test]
fn mutated_metadata_is_refused_or_survives_a_round_trip() {
    let mut random = StdRng::seed_from_u64(1);
    let decoded =
        (0..5000).filter_map(|_| record::open::<Genesis>(&mutated("labelled genesis", &mut random), None).ok());
    let accepted = decoded.inspect(|found| {
        assert_eq!(record::open(&record::seal(found), None).as_ref(), Ok(found));
    });
    assert!((100..4900).contains(&accepted.count()));
}

#[test]
fn a_mutated_ballot_is_refused_or_survives_a_round_trip() {
    let (mut random, mut accepted) = (StdRng::seed_from_u64(1), 0);
    for name in ["tombstone", "released store"].into_iter().cycle().take(5000) {
        if let Ok(found) = record::open::<Ballot>(&mutated(name, &mut random), None) {
            assert_eq!(record::open::<Ballot>(&record::seal(&found), None), Ok(found));
            accepted += 1;
        }
    }
    assert!((100..4900).contains(&accepted), "{accepted}");
}

#[test]
fn refused_and_redundant_changes_leave_the_ballot_alone() {
    let zoo = Zoo::new();
    (3..=7).for_each(|node| assert_eq!(zoo.change(Change::Add(node)), Ok(true)));
    let no_state = Limits { state_bytes: 0, ..DEFAULT_LIMITS };
    for (change, expected) in [
        (Change::Add(7), Ok(false)),
        (Change::Remove(8), Ok(false)),
        (Change::Add(8), Err(AdminError::TooManyMembers { members: (1..=7).collect() })),
        (Change::Add(0), Err(AdminError::NodeId { node: 0 })),
        (Change::SetLimits(no_state), Err(AdminError::Limit { what: "state_bytes", given: 0, min: 1, max: 1 << 30 })),
        (Change::Delete(OTHER), Err(AdminError::OtherGroup { name: "g".into(), expected: OTHER, found: UUID })),
    ] {
        assert_eq!((zoo.change(change), zoo.view().version), (expected, 5));
    }
}

#[test]
fn an_older_release_that_registers_during_a_change_blocks_it() {
    for (change, node) in [(Change::Compress, 1), (move_to(STORE), 2), (Change::Add(3), 3)] {
        let zoo = Zoo::new();
        zoo.put(path::node(1), record::seal(&own_registration(true)));
        let result = zoo.change_with(change.clone(), |request| {
            zoo.put(path::node(node), fixture("compression registration"));
            zoo.put(path::live(node), Bytes::new());
            zoo.execute(request)
        });
        assert_eq!((result, zoo.view().version), (Err(AdminError::OlderRelease { node }), 0));
        zoo.put(path::node(node), fixture("release registration"));
        assert_eq!([zoo.change(change.clone()), zoo.change(change)], [Ok(true), Ok(false)]);
    }
}

#[test]
fn every_change_migrates_a_group_from_level_1() {
    let limits = Limits { state_bytes: 1 << 20, ..DEFAULT_LIMITS };
    let changes = [Change::Add(3), Change::Remove(2), Change::SetLimits(limits), move_to(STORE), Change::Compress];
    for change in changes.into_iter().chain([Change::Delete(UUID)]) {
        let (old, new) = (Zoo::at_level_1(), Zoo::new());
        assert_eq!([old.change(change.clone()), new.change(change)], [Ok(true), Ok(true)]);
        assert_eq!(old.view().ballot, new.view().ballot);
    }
}

#[test]
fn a_stopped_node_of_an_older_release_blocks_no_change() {
    let zoo = Zoo::at_level_1();
    for node in [2, 3] {
        zoo.put(path::node(node), record::seal(&Registration { level: 0, ..registration(true) }));
    }
    for change in [Change::Upgrade, Change::Add(3), Change::Compress, move_to(STORE)] {
        assert_eq!(zoo.change(change), Ok(true));
    }
    assert!(ready(admin::members(&zoo, "g")).expect("members").iter().all(|member| !member.is_outdated));
}

/// The first release stops at a migrated ballot, so only a node that can take over may write one beside it.
#[test]
fn only_a_join_migrates_a_group_beside_a_running_older_release() {
    let zoo = Zoo::at_level_1();
    zoo.put(path::node(2), record::seal(&Registration { level: 0, ..registration(false) }));
    zoo.put(path::live(2), Bytes::new());
    for change in [Change::Upgrade, Change::Add(3), Change::Remove(1), Change::Delete(UUID)] {
        assert_eq!(zoo.change(change), Err(AdminError::OlderRelease { node: 2 }));
    }
    assert_eq!([zoo.change(Change::UpgradeToJoin), zoo.change(Change::UpgradeToJoin)], [Ok(true), Ok(false)]);
    let view = zoo.view();
    assert_eq!((view.ballot.level(), view.members(), view.limits()), (2, &[1, 2][..], DEFAULT_LIMITS));
}

#[test]
fn a_member_that_has_never_been_started_gets_a_placeholder_that_blocks_nothing() {
    let zoo = Zoo::new();
    for change in [Change::Add(3), Change::Remove(3), Change::Add(3), move_to(STORE)] {
        assert_eq!(zoo.change(change), Ok(true));
    }
    let stored = zoo.model.borrow().head().get(&path::node(3)).expect("a registration").clone();
    assert_eq!(
        (stored.data, Vec::from_iter(stored.children)),
        (fixture("placeholder"), vec!["answer".into(), "challenge".into()])
    );
    let members = ready(admin::members(&zoo, "g")).expect("members");
    assert!(members.iter().all(|member| member.level.is_none() && member.addresses.is_none()), "{members:?}");
}

#[test]
fn a_name_is_reused_whenever_the_purge_of_an_older_release_removes_its_parents() {
    let paths = GroupPaths::new("g");
    let parents = [paths.wals(), paths.chunks(), paths.manifests(), paths.pins()];
    for removed in 1..=parents.len() {
        for step in 0.. {
            let (zoo, requests) = (Zoo::new(), Cell::new(0));
            zoo.change(Change::Delete(UUID)).expect("deleted");
            let racing = Via(|request: Request| {
                if requests.replace(requests.get() + 1) == step {
                    parents[..removed].iter().for_each(|parent| zoo.model.borrow_mut().tamper(parent, None));
                }
                Ok(zoo.execute(&request))
            });
            assert_eq!(
                ready(admin::reuse_name(&racing, &zoo.view(), &NewGroup::new(OTHER, &[5], DEFAULT_LIMITS))),
                Ok(true)
            );
            assert!(parents.iter().all(|parent| zoo.group_znodes().contains(parent)), "removed={removed} step={step}");
            if requests.get() <= step {
                break;
            }
        }
    }
}

#[test]
fn the_next_group_inherits_neither_late_notes_nor_what_a_stale_listing_hides() {
    let paths = GroupPaths::new("g");
    for step in 0.. {
        let (zoo, requests) = (Zoo::new(), Cell::new(0));
        zoo.change(Change::Delete(UUID)).expect("deleted");
        let left = [paths.wal(WalName { term: 7, node: 1 }), paths.chunk(&[1; 32]), paths.manifest(1, 1)];
        left.iter().for_each(|path| zoo.put(path.clone(), Bytes::new()));
        let listed = RefCell::new(BTreeSet::new());
        let lagging = Via(|request: Request| {
            if requests.replace(requests.get() + 1) == step {
                zoo.put(paths.notes(), Bytes::new());
            }
            Ok(match &request {
                Request::Children { path, .. } if listed.borrow_mut().insert(path.clone()) => {
                    Outcome::Ok(Reply::Children(Some(Vec::new())))
                }
                _ => zoo.execute(&request),
            })
        });
        assert_eq!(
            ready(admin::reuse_name(&lagging, &zoo.view(), &NewGroup::new(OTHER, &[5], DEFAULT_LIMITS))),
            Ok(true)
        );
        let znodes = zoo.group_znodes();
        assert!(!znodes.iter().any(|path| left.contains(path) || *path == paths.notes()), "step={step}: {znodes:?}");
        if requests.get() <= step {
            break;
        }
    }
}

#[test]
fn an_upgrade_installs_a_missing_anchor() {
    let (zoo, paths) = (Zoo::at_level_1(), GroupPaths::new("g"));
    zoo.model.borrow_mut().tamper(&paths.anchor_parent(), None);
    assert_eq!(zoo.change(Change::Upgrade), Ok(true));
    assert!(zoo.group_znodes().contains(&paths.anchor(UUID)));
}

#[test]
fn a_change_whose_reply_is_lost_never_undoes_a_later_one() {
    for (is_applied, later, expected, members) in [
        (true, None, Ok(true), &[1, 2, 3][..]),
        (false, None, Ok(true), &[1, 2, 3]),
        (true, Some(Change::Remove(1)), Ok(true), &[2, 3]),
        (false, Some(Change::Remove(1)), Ok(true), &[2, 3]),
        (true, Some(Change::Remove(3)), Err(AdminError::Conflict { name: "g".into() }), &[1, 2]),
    ] {
        let zoo = Zoo::new();
        let result = zoo.change_with(Change::Add(3), |request| {
            if is_applied {
                zoo.write(request.clone());
            }
            zoo.write(vacate(&GroupPaths::new("g"), &zoo.view().ballot, zoo.view().version, true));
            later.iter().for_each(|change| assert_eq!(zoo.change(change.clone()), Ok(true)));
            Outcome::Unknown("lost".into())
        });
        assert_eq!((result, zoo.view().members()), (expected, members));
        assert_eq!(zoo.view().ballot.revision(), 1 + u64::from(later.is_some()));
    }
}

#[test]
fn a_deletion_resumes_after_any_crash_and_its_late_requests_spare_the_next_group() {
    let paths = GroupPaths::new("g");
    for crash_at in 0.. {
        let zoo = Zoo::new();
        for ordinal in 100..300 {
            zoo.put(paths.bucket(WalName::ROOT, ordinal), Bytes::new());
            zoo.put(paths.segment(WalName::ROOT, ordinal, ordinal), Bytes::new());
        }
        let sent = RefCell::new(Vec::new());
        let crashing = Via(|request: Request| {
            sent.borrow_mut().push(request.clone());
            let crash = AdminError::NoAnswer { address: String::new(), last: String::new() };
            (sent.borrow().len() <= crash_at).then(|| zoo.execute(&request)).ok_or(crash)
        });
        let finished = ready(admin::change(&crashing, "g", &Change::Delete(UUID), 99)).is_ok();
        zoo.change(Change::Delete(UUID)).expect("resumed");
        let (id, anchor) = (paths.anchor_parent(), paths.anchor(UUID));
        let kept = [paths.ballot(), paths.chunks(), id, anchor, paths.pins(), paths.manifests(), paths.wals()];
        assert_eq!(zoo.group_znodes(), kept);

        assert_eq!(ready(admin::reuse_name(&zoo, &zoo.view(), &NewGroup::new(OTHER, &[5], DEFAULT_LIMITS))), Ok(true));
        let before = zoo.group_znodes();
        sent.take().iter().for_each(|late| drop(zoo.execute(late)));
        let view = zoo.view();
        assert_eq!(
            (zoo.group_znodes(), view.uuid, view.version, view.ballot.has_tombstone(UUID)),
            (before, OTHER, 2, true)
        );
        if finished {
            break;
        }
    }
}

#[test]
fn records_with_a_store_match_their_fixtures() {
    for (name, tombstones) in [("store ballot", &[OTHER][..]), ("released store", &[OTHER, UUID])] {
        let plain = ballot(&[3, 4], tombstones);
        let mut config = plain.config.clone().expect("level 2");
        (config.snapshot_store, config.is_store_released) = (STORE.to_owned(), name == "released store");
        let ballot = plain.configured(config);
        assert_eq!((ballot.format, ballot.level()), (3, 2));
        assert_matches_fixture(ballot, name);
    }
    assert_matches_fixture(registration(true), "store registration");
}

#[test]
fn a_store_is_set_once_and_survives_other_changes() {
    let moved = Zoo::new();
    assert_eq!(moved.change(move_to(STORE)), Ok(true));
    for zoo in [moved, Zoo::with_store()] {
        let version = zoo.view().version;
        assert_eq!(zoo.change(move_to("S3://bucket//prefix/")), Ok(false));
        let refused = zoo.change(move_to("s3://bucket/other"));
        assert!(matches!(&refused, Err(AdminError::OtherStore { found, .. }) if found == STORE), "{refused:?}");
        assert_eq!(zoo.view().version, version);
        assert_eq!(zoo.change(Change::Add(3)), Ok(true));
        zoo.write(vacate(&GroupPaths::new("g"), &zoo.view().ballot, zoo.view().version, true));
        assert_eq!((zoo.view().snapshot_store(), zoo.view().ballot.format), (Some(STORE), 3));
    }
}

#[test]
fn a_node_without_a_store_client_blocks_a_move_and_its_addition_even_if_it_registers_meanwhile() {
    for (is_move, node) in [(true, 1), (true, 2), (false, 3)] {
        let (zoo, change) = if is_move { (Zoo::new(), move_to(STORE)) } else { (Zoo::with_store(), Change::Add(3)) };
        zoo.put(path::node(1), record::seal(&own_registration(true)));
        let refused = zoo.change_with(change.clone(), |request| {
            zoo.put(path::node(node), record::seal(&own_registration(false)));
            zoo.execute(request)
        });
        assert!(matches!(refused, Err(AdminError::NoStoreClient { node: found, .. }) if found == node), "{refused:?}");
        assert_eq!(zoo.view().version, 0);
        zoo.put(path::node(node), record::seal(&own_registration(true)));
        assert_eq!(zoo.change(change), Ok(true));
    }
}

#[test]
fn of_two_concurrent_moves_one_wins() {
    let zoo = Zoo::new();
    let lost = zoo.change_with(move_to("s3://bucket/other"), |_| {
        assert_eq!(zoo.change(move_to(STORE)), Ok(true));
        Outcome::Unknown("lost".into())
    });
    assert!(matches!(&lost, Err(AdminError::OtherStore { found, .. }) if found == STORE), "{lost:?}");
    assert_eq!(zoo.view().snapshot_store(), Some(STORE));
}

#[test]
fn a_store_raises_the_largest_state_limit_to_one_tib() {
    let zoo = Zoo::new();
    let set = |state_bytes| zoo.change(Change::SetLimits(Limits { state_bytes, ..DEFAULT_LIMITS }));
    let refusal = |max: u64| AdminError::Limit { what: "state_bytes", given: max + 1, min: 1, max };
    assert_eq!((set(1 << 30), set((1 << 30) + 1)), (Ok(true), Err(refusal(1 << 30))));
    assert_eq!(zoo.change(move_to(STORE)), Ok(true));
    assert_eq!((set(1 << 40), set((1 << 40) + 1)), (Ok(true), Err(refusal(1 << 40))));
    assert_eq!([1 << 30, 1 << 40].map(|max| refusal(max).to_string().contains("--snapshot-store")), [true, false]);
}

#[test]
fn a_move_is_complete_when_both_snapshots_are_in_the_store() {
    let (zoo, paths) = (Zoo::with_store(), GroupPaths::new("g"));
    let progress = || ready(admin::move_progress(&zoo, &zoo.view()));
    let name = |index| (index > 0).then_some(SnapshotName { index, term: 1 });
    let point_at = |index| {
        let pointer = Pointer { format: 1, uuid: UUID.to_bytes(), newest: name(index), previous: name(index - 1) };
        zoo.put(paths.pointer(), record::seal(&pointer));
    };
    assert_eq!(progress(), Ok(MoveProgress::NoSnapshot));
    let old = Manifest { format: 1, uuid: UUID.to_bytes(), index: 1, term: 1, bytes: 500, ..Manifest::default() };
    zoo.put(paths.manifest(1, 1), record::seal(&old));
    for index in [2, 3] {
        let end = Position { index, term: 1, hash: EntryHash([1; 16]) };
        let snapshot = Extent { upload: UploadId::default(), packs: 1, bytes: 700, after: 0, end };
        zoo.put(
            paths.manifest(index, 1),
            record::seal(&Manifest::of_catalog(UUID, vec![1, 2], &Catalog::new(snapshot))),
        );
    }
    point_at(1);
    assert!(matches!(progress(), Ok(MoveProgress::Pending { zookeeper_bytes: 500, .. })), "{:?}", progress());
    point_at(2);
    assert!(matches!(progress(), Ok(MoveProgress::Stored { zookeeper_bytes: 500, .. })), "{:?}", progress());
    point_at(3);
    assert_eq!(progress(), Ok(MoveProgress::Complete));
    point_at(4);
    assert_eq!(progress(), Err(AdminError::Inconsistent { path: paths.manifest(4, 1) }));
}

#[test]
fn a_name_is_reused_only_after_its_store_is_released_and_a_late_release_spares_the_next_group() {
    for crash_at in 0.. {
        let zoo = Zoo::with_store();
        let reuse = |uuid| ready(admin::reuse_name(&zoo, &zoo.view(), &group_with_store(uuid, &[5], "file:///next")));
        assert_eq!(ready(admin::release_store(&zoo, "g", UUID)), Err(AdminError::Conflict { name: "g".into() }));
        assert_eq!(zoo.change(Change::Delete(UUID)), Ok(true));
        let refused = reuse(OTHER);
        assert!(matches!(&refused, Err(AdminError::ObjectsRemain { url, uuid: UUID, .. }) if url == STORE));

        let sent = RefCell::new(Vec::new());
        let crashing = Via(|request: Request| {
            sent.borrow_mut().push(request.clone());
            let crash = AdminError::NoAnswer { address: String::new(), last: String::new() };
            (sent.borrow().len() <= crash_at).then(|| zoo.execute(&request)).ok_or(crash)
        });
        let finished = ready(admin::release_store(&crashing, "g", UUID)).is_ok();
        assert_eq!(ready(admin::release_store(&zoo, "g", UUID)), Ok(()));
        assert_eq!((zoo.view().snapshot_store(), reuse(OTHER)), (Some(STORE), Ok(true)));

        assert_eq!(zoo.change(Change::Delete(OTHER)), Ok(true));
        sent.take().iter().for_each(|late| drop(zoo.execute(late)));
        assert_eq!(ready(admin::release_store(&zoo, "g", UUID)), Ok(()));
        let refused = reuse(Uuid([3; 16]));
        assert!(matches!(&refused, Err(AdminError::ObjectsRemain { url, uuid: OTHER, .. }) if url == "file:///next"));
        if finished {
            break;
        }
    }
}
