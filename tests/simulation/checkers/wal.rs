//! Checks every ZooKeeper transaction of a group: I2, I3, and the rules for trimming and snapshots.
//!
//! The indexes of different WALs never overlap, and a new leader adopts everything that it finds. All segments ever
//! created therefore form one log, in the order of their creation. The other checkers use that log as their reference.

use std::collections::{BTreeMap, BTreeSet};

use bequest::unstable::command::{Command, Part, Payload};
use bequest_recovery::ballot::Configuration;
use bequest_recovery::catalog::Catalog;
use bequest_recovery::compression::plain_record;
use bequest_recovery::entry::{Entry, EntryHash, Position};
use bequest_recovery::keeper::Op;
use bequest_recovery::model::{Change, Transaction, ZooModel};
use bequest_recovery::path::{GROUPS, GroupPaths, NODES, WalName, chunk_hash, number};
use bequest_recovery::record::{self, Ballot, Genesis, Manifest, Pointer, Registration, Segment, SnapshotName, Uuid};
use bequest_recovery::segment::{Body, decode};
use bytes::Bytes;

use crate::checkers::configurations::Configurations;
use crate::checkers::coverage::Counts;
use crate::environment::bootstrap;
use crate::environment::machine::key_and_value;

/// A copy of the group's data in ZooKeeper, built from the committed transactions.
#[derive(Debug)]
pub struct Mirror {
    pub uuid: Uuid,
    paths: GroupPaths,
    followed: usize,
    /// The ballot and its version.
    pub ballot: (Ballot, i32),
    /// Every entry ever written, from index 1 on, with the chained hash up to it.
    pub log: Vec<(Entry, EntryHash)>,
    // The existing segments, by their first index.
    segments: BTreeMap<u64, Place>,
    // The ordinal of each WAL's next segment.
    ordinals: BTreeMap<WalName, u64>,
    manifests: BTreeMap<(u64, u64), Manifest>,
    // The catalogs of the manifests that have one.
    catalogs: BTreeMap<(u64, u64), Catalog>,
    /// Catalogs that were published and not yet compared with the store.
    pub unchecked: Vec<Publication>,
    // The hashes of the existing chunks.
    chunks: BTreeSet<[u8; 32]>,
    /// The snapshot pointer.
    pub pointer: Pointer,
    /// Whether a test has corrupted the newest snapshot.
    pub is_damaged: bool,
    /// Whether another group now has this path, so that there is nothing left to follow.
    pub is_replaced: bool,
    pub configurations: Configurations,
    /// Whether an administrator has written the tombstone.
    pub is_deleted: bool,
    /// Whether a new group has taken the name since.
    pub is_reused: bool,
    // Each node's latest registered incarnation.
    registered: BTreeMap<u64, u64>,
    // Whether any segment or chunk has been stored compressed.
    has_compressed_data: bool,
}

/// A move of the pointer to a manifest with a catalog.
#[derive(Debug)]
pub struct Publication {
    pub catalog: Catalog,
    /// The catalog that was the newest until then.
    pub before: Option<Catalog>,
    /// That one did not become the previous one, which is right only if it cannot be read.
    pub skips_before: bool,
}

#[derive(Debug)]
struct Place {
    last: u64,
    wal: WalName,
    ordinal: u64,
}

impl Mirror {
    pub fn new(group: usize, zoo: &ZooModel) -> Self {
        let paths = GroupPaths::new(&bootstrap::name(group));
        let ballot = zoo.head().get(&paths.ballot()).expect("genesis made a ballot");
        let stored = record::open::<Ballot>(&ballot.data, None).expect("ballots are well-formed");
        let genesis = zoo.head().get(paths.genesis()).expect("the group exists");
        let genesis: Genesis = record::open(&genesis.data, None).expect("genesis is well-formed");
        let initial = Configuration::new(&genesis.voters, genesis.limits.unwrap_or_default());
        let mut mirror = Self {
            uuid: Uuid::from_slice(&genesis.uuid).expect("genesis has a uuid"),
            followed: zoo.log().len(),
            ballot: (stored.clone(), ballot.version),
            paths,
            log: Vec::new(),
            segments: BTreeMap::new(),
            ordinals: BTreeMap::new(),
            manifests: BTreeMap::new(),
            catalogs: BTreeMap::new(),
            unchecked: Vec::new(),
            chunks: BTreeSet::new(),
            pointer: Pointer::default(),
            is_damaged: false,
            is_replaced: false,
            configurations: Configurations::new(initial, stored.config),
            is_deleted: false,
            is_reused: false,
            registered: BTreeMap::new(),
            has_compressed_data: false,
        };
        // A group that reuses a name begins with a segment.
        for (path, znode) in zoo.head().below(&mirror.paths.wals()) {
            mirror.created(path, &znode.data, None, &mut Counts::default());
        }
        mirror
    }

    /// The end of the log in ZooKeeper.
    pub fn end(&self) -> Position {
        self.log.last().map_or(Position::START, |(entry, hash)| Position {
            index: entry.index,
            term: entry.term,
            hash: *hash,
        })
    }

    /// The entry at an index, if it has been written.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.log.get(usize::try_from(index.checked_sub(1)?).ok()?).map(|(entry, _)| entry)
    }

    /// The log's position at an index, if that entry has been written.
    pub fn position(&self, index: u64) -> Option<Position> {
        let Some(place) = index.checked_sub(1) else { return Some(Position::START) };
        self.log.get(usize::try_from(place).ok()?).map(|(entry, hash)| Position {
            index,
            term: entry.term,
            hash: *hash,
        })
    }

    /// The catalog of a manifest, if its state is in the snapshot store.
    pub fn catalog(&self, name: SnapshotName) -> Option<&Catalog> {
        self.catalogs.get(&(name.index, name.term))
    }

    /// The chunks of a published snapshot that is stored in ZooKeeper.
    pub fn chunks(&self, name: SnapshotName, zoo: &ZooModel) -> Vec<Bytes> {
        let paths = self.manifests[&(name.index, name.term)].chunks.iter().map(|chunk| self.paths.chunk(&chunk.hash));
        paths.map(|path| plain(&zoo.head().get(&path).expect("the chunk exists").data)).collect()
    }

    /// The catalogs that the pointer names, newest first.
    pub fn published(&self) -> impl Iterator<Item = &Catalog> {
        [self.pointer.newest, self.pointer.previous].into_iter().filter_map(|name| self.catalog(name?))
    }

    /// The key and value that the entry at an index writes. Returns `None` if there is no entry, and `Some(None)` if it
    /// writes nothing.
    pub fn write_at(&self, index: u64) -> Option<Option<(u64, u64)>> {
        let data = &self.entry(index)?.data;
        if data.is_empty() {
            // The first entry of a term.
            return Some(None);
        }
        let payload = match Payload::decode(data).expect("only commands are written") {
            Payload::Part(Part { number, count, .. }) if number + 1 == count => {
                let parts =
                    (index - u64::from(number)..=index).map(|index| self.part(index).expect("a whole run").data);
                Payload::decode(&parts.flatten().collect()).expect("a run holds a command")
            }
            payload => payload,
        };
        Some(match payload {
            Payload::Command(Command::Plain(command) | Command::InSession(_, command)) => key_and_value(&command),
            _ => None,
        })
    }

    /// The entry at an index, if it is a part of a large command.
    pub fn part(&self, index: u64) -> Option<Part> {
        let Ok(Payload::Part(part)) = Payload::decode(&self.entry(index)?.data) else { return None };
        Some(part)
    }

    /// Checks the last entry: only a new term interrupts a run.
    fn check_last_entry(&self, counts: &mut Counts) {
        let (entry, _) = self.log.last().expect("an entry was appended");
        let expected = self.part(entry.index - 1).map_or(0, |before| (before.number + 1) % before.count);
        match self.part(entry.index) {
            Some(part) => {
                assert_eq!(part.number, expected, "the part at {} is out of sequence", entry.index);
                counts.add("run completed", u64::from(part.number + 1 == part.count));
            }
            None if expected > 0 => {
                assert!(entry.data.is_empty(), "entry {} interrupts a run in its own term", entry.index);
                counts.one("run abandoned");
            }
            None => {}
        }
    }

    /// The number of existing segments.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Whether ZooKeeper has the entry that was the last one before the rollback. The hashes are chained, so that
    /// implies all earlier entries.
    ///
    /// Lost entries can return, because a leader retries its unanswered appends, and adopts the entries of its own log
    /// beyond a WAL's end.
    pub fn is_whole(&self, zoo: &ZooModel) -> bool {
        let end = self.end();
        let holds = |path: &str, data: &Bytes| {
            let Some((wal, first)) = self.segment_name(path) else { return false };
            let segment = decode(data, self.uuid, wal.term, first).expect("segments are well-formed");
            let entries = match &segment.body {
                Body::Entries(entries) => &entries[..],
                Body::Closed { .. } => &[],
            };
            segment.prev == end || entries.iter().any(|(entry, hash)| (entry.index, *hash) == (end.index, end.hash))
        };
        end == Position::START || zoo.head().below(&self.paths.wals()).any(|(path, znode)| holds(path, &znode.data))
    }

    /// Checks and records the transactions that were committed since the last call.
    pub fn follow(&mut self, zoo: &ZooModel, counts: &mut Counts) {
        if zoo.generation() != 0 || self.is_replaced {
            // After a rollback, there is no single history to follow.
            return;
        }
        for transaction in &zoo.log()[self.followed..] {
            self.take(transaction, counts);
        }
        self.followed = zoo.log().len();
    }

    fn take(&mut self, transaction: &Transaction, counts: &mut Counts) {
        let Change::Multi(ops) = &transaction.change else { return };
        if self.is_deleted {
            return self.take_after_deletion(ops, counts);
        }
        // In a combined transaction, each request begins with a check of its group's ballot.
        for request in ops.chunk_by(|_, next| !checks_a_ballot(next)) {
            self.take_request(request, transaction, counts);
        }
    }

    /// After the tombstone, nothing but the last steps of the deletion is written until the name is reused.
    /// The new group's member never runs.
    fn take_after_deletion(&mut self, ops: &[Op], counts: &mut Counts) {
        let genesis = self.paths.genesis();
        if !self.is_reused && ops.iter().any(|op| matches!(op, Op::Set { path, .. } if path == genesis)) {
            self.is_reused = true;
            return counts.one("name reused");
        }
        for op in ops.iter().filter(|op| !matches!(op, Op::Check { .. }) && op.path().starts_with(genesis)) {
            assert!(!self.is_reused, "I2: the deleted group changed the new one: {op:?}");
            let ends_deletion = matches!(op, Op::Set { data, .. } if record::open::<Ballot>(data, Some(self.uuid))
                .is_ok_and(|ballot| ballot.is_deleted() && ballot.config.is_some_and(|it| it.is_store_released)));
            let is_harmless =
                ends_deletion || matches!(op, Op::Delete { .. }) || op.path().starts_with(&self.paths.pins());
            assert!(is_harmless, "I2: a write followed the tombstone: {op:?}");
        }
    }

    fn take_request(&mut self, ops: &[Op], transaction: &Transaction, counts: &mut Counts) {
        let inside = format!("{}/", self.paths.genesis());
        let pins = format!("{}/", self.paths.pins());
        let ballot = self.paths.ballot();
        let fenced = matches!(ops, [Op::Check { path, version }, ..] if *path == ballot && *version == self.ballot.1);
        let anchor_parent = self.paths.anchor_parent();
        // The planted bug must be found by the harm that it does.
        let anchored = ops.last().is_some_and(checks_an_anchor)
            || bequest_recovery::planted!(TransactionWithoutAnchor | BallotDeleted);
        let seals = ops.iter().any(|op| matches!(op, Op::Set { path, .. } if *path == ballot));
        let first = ops.iter().find_map(|op| match op {
            Op::Create { path, data, .. } => {
                self.segment_of(path, data).filter(|(_, _, segment)| segment.closed_by == 0)
            }
            _ => None,
        });
        let first = first.map(|(_, index, _)| index);
        // No other transaction writes both the pointer and a manifest.
        let is_rewrite = ops.iter().any(|op| matches!(op, Op::Set { path, .. } if *path == self.paths.pointer()));
        for op in ops {
            let path = op.path();
            if !matches!(op, Op::Check { .. } | Op::Delete { .. }) && path.starts_with(NODES) {
                if let Op::Create { data, .. } | Op::Set { data, .. } = op {
                    self.registers(path, data);
                }
                if path.contains("/challenge/") {
                    counts.one("challenge written");
                } else if path.contains("/answer/") {
                    counts.one("challenge answered");
                }
            }
            if matches!(op, Op::Check { .. }) || !path.starts_with(&inside) || path.starts_with(&anchor_parent) {
                continue;
            }
            assert!(anchored, "I2: the anchor is not checked: {transaction:?}");
            if path.starts_with(&pins) {
                continue;
            }
            assert!(fenced || seals, "I2: not fenced: {transaction:?}");
            match op {
                Op::Set { data, .. } if path == ballot => self.ballot_set(data, counts),
                Op::Set { data, .. } if path == self.paths.pointer() => self.pointer_set(data, counts),
                Op::Delete { .. } if is_rewrite => {}
                Op::Create { data, .. } if is_rewrite => self.rewritten(data, counts),
                Op::Create { data, .. } => self.created(path, data, first, counts),
                Op::Delete { .. } => self.deleted(path, ops, counts),
                Op::Overwrite { .. } => panic!("I2: a write of the group checks no version: {transaction:?}"),
                Op::Set { .. } | Op::Check { .. } => {}
            }
            assert!(
                !self.has_compressed_data || self.ballot.0.is_compressed(),
                "I6: a plain group has compressed data: {path}"
            );
        }
    }

    /// Records the incarnation if this znode is a registration.
    fn registers(&mut self, path: &str, data: &Bytes) {
        let node = path.strip_prefix(NODES).and_then(|rest| number(rest.strip_prefix('/')?, 20));
        // The injected bug must be found by the model.
        if let Some(node) = node.filter(|_| !(data.is_empty() && bequest_recovery::planted!(RegistrationDeleted))) {
            let registration: Registration = record::open(data, None).expect("registrations are well-formed");
            self.registered.insert(node, registration.incarnation);
        }
    }

    fn ballot_set(&mut self, data: &Bytes, counts: &mut Counts) {
        let ballot = record::open::<Ballot>(data, Some(self.uuid)).expect("ballots are well-formed");
        let is_change = self.configurations.ballot_written(&ballot);
        self.is_deleted = ballot.is_deleted();
        let (before, version) = &self.ballot;
        if ballot.vacant {
            assert_eq!(
                (ballot.term, ballot.node, ballot.nonce),
                (before.term, before.node, before.nonce),
                "a ballot is vacated under its own term"
            );
            assert!(is_change || !before.vacant, "vacated twice");
            counts.one(match (is_change, ballot.served) {
                (true, _) => "configuration changed",
                (false, true) => "vacated after serving",
                (false, false) => "vacated",
            });
        } else {
            assert!(ballot.term > before.term, "terms ascend: {before:?} -> {ballot:?}");
            assert!(ballot.node != 0, "nobody's ballot: {ballot:?}");
            let registered = self.registered.get(&ballot.node);
            assert_eq!(registered, Some(&ballot.incarnation), "a superseded process sealed: {ballot:?}");
            counts.one("seal won");
        }
        self.ballot = (ballot, version + 1);
    }

    fn segment_of(&self, path: &str, data: &Bytes) -> Option<(WalName, u64, Segment)> {
        let (wal, first) = self.segment_name(path)?;
        Some((wal, first, record::open(&plain(data), Some(self.uuid)).expect("segments are well-formed")))
    }

    fn segment_name(&self, path: &str) -> Option<(WalName, u64)> {
        let mut parts = path.strip_prefix(&self.paths.wals())?.strip_prefix('/')?.split('/');
        let wal = WalName::parse(parts.next()?)?;
        let _bucket = parts.next()?;
        Some((wal, number(parts.next()?, 20)?))
    }

    fn chunk_of(&self, path: &str) -> Option<[u8; 32]> {
        let name = path.strip_prefix(&self.paths.chunks())?.strip_prefix('/')?;
        Some(chunk_hash(name).expect("chunks are named by their hash"))
    }

    fn created(&mut self, path: &str, data: &Bytes, first: Option<u64>, counts: &mut Counts) {
        if let Some((wal, index, segment)) = self.segment_of(path, data) {
            let is_first = !self.has_compressed_data && self.configurations.current().revision > 0;
            if self.note_form(data) {
                counts.one(if is_first { "segment compressed after plain ones" } else { "segment compressed" });
            }
            if segment.closed_by == 0 {
                self.appended(wal, index, &segment, counts);
            } else {
                self.closed(wal, index, &segment, first);
            }
        } else if let Some(hash) = self.chunk_of(path) {
            assert_eq!(*blake3::hash(&plain(data)).as_bytes(), hash, "I6: a chunk does not match its name");
            counts.add("chunk compressed", self.note_form(data).into());
            self.chunks.insert(hash);
            counts.one("chunk uploaded");
        } else if let Some(name) = path.strip_prefix(&self.paths.manifests()).and_then(|rest| rest.strip_prefix('/')) {
            let manifest = record::open::<Manifest>(data, Some(self.uuid)).expect("manifests are well-formed");
            let catalog = manifest.catalog();
            let named = name.split_once('-').map(|(index, term)| (number(index, 20), number(term, 20)));
            assert_eq!(named, Some((Some(manifest.index), Some(manifest.term))), "a manifest lies under its name");
            let has_store = !self.configurations.current().snapshot_store.is_empty();
            assert_eq!(catalog.is_some(), has_store, "a manifest has a catalog if and only if the group has a store");
            self.catalogs.extend(catalog.map(|catalog| ((manifest.index, manifest.term), catalog)));
            self.manifests.insert((manifest.index, manifest.term), manifest);
        }
    }

    /// Returns whether a new segment or chunk is compressed.
    fn note_form(&mut self, data: &Bytes) -> bool {
        let is_compressed = plain(data).len() != data.len();
        self.has_compressed_data |= is_compressed;
        is_compressed
    }

    fn appended(&mut self, wal: WalName, index: u64, segment: &Segment, counts: &mut Counts) {
        let ballot = &self.ballot.0;
        assert!(
            (ballot.term, ballot.node) == (wal.term, wal.node) && segment.term == wal.term,
            "I2: a segment of {wal} was appended under the ballot of term {} node {}",
            ballot.term,
            ballot.node
        );
        let end = self.end();
        let ordinal = self.ordinals.entry(wal).or_default();
        assert_eq!(segment.ordinal, *ordinal, "I3: ordinal of {wal} at index {index}");
        *ordinal += 1;
        assert_eq!(
            (index, segment.prev_index, segment.prev_term, &segment.prev_hash[..]),
            (end.index + 1, end.index, end.term, &end.hash.0[..]),
            "I3: the segment of {wal} does not continue the log"
        );
        let mut at = end;
        for entry in &segment.entries {
            assert_eq!(entry.index, at.index + 1, "I3: gap within a segment of {wal}");
            assert!(
                entry.term >= at.term && entry.term <= wal.term,
                "I3: terms in {wal}: {} after {}",
                entry.term,
                at.term
            );
            if entry.term < wal.term {
                counts.one("suffix adopted");
            }
            at = at.next(entry);
            self.log.push((entry.clone(), at.hash));
            self.check_last_entry(counts);
        }
        assert!(!segment.entries.is_empty(), "I3: an empty segment");
        assert_eq!(&at.hash.0[..], &segment.hash[..], "I3: hash of the segment of {wal} at {index}");
        self.segments.insert(index, Place { last: at.index, wal, ordinal: segment.ordinal });
        counts.one("segment appended");
    }

    fn closed(&mut self, wal: WalName, index: u64, segment: &Segment, first: Option<u64>) {
        assert_eq!(segment.closed_by, self.ballot.0.term, "I3: {wal} was closed by another term than the ballot's");
        // The segment precedes the end marker in their transaction, so it is already in the log.
        assert_eq!(Some(index), first, "I3: the mark of {wal} is not where the next WAL begins");
        let before = index.checked_sub(2).and_then(|place| self.log.get(usize::try_from(place).ok()?));
        let end = before.map_or(EntryHash::EMPTY, |(_, hash)| *hash);
        assert_eq!(&segment.prev_hash[..], &end.0[..], "I3: the mark of {wal} has another hash");
    }

    fn named(name: Option<&SnapshotName>) -> Option<(u64, u64)> {
        name.map(|name| (name.index, name.term))
    }

    /// I10: a rewrite only removes extents, and keeps what a rebirth reads.
    fn rewritten(&mut self, data: &Bytes, counts: &mut Counts) {
        let manifest = record::open::<Manifest>(data, Some(self.uuid)).expect("manifests are well-formed");
        let catalog = manifest.catalog();
        let catalog = catalog.expect("only a catalog is rewritten");
        let before = self.catalogs.insert((manifest.index, manifest.term), catalog.clone()).expect("it exists");
        let is_part = before.snapshots.ends_with(&catalog.snapshots) && before.logs.ends_with(&catalog.logs);
        assert!(is_part && catalog.bytes() == before.bytes(), "I10: {before:?} is rewritten as {catalog:?}");
        let keeps_fallback = catalog.snapshots == before.snapshots;
        counts.one(if keeps_fallback { "store: held log dropped" } else { "store: fallback dropped" });
    }

    fn pointer_set(&mut self, data: &Bytes, counts: &mut Counts) {
        let pointer: Pointer = record::open(data, Some(self.uuid)).expect("pointers are well-formed");
        let (newest, previous) = (Self::named(pointer.newest.as_ref()), Self::named(pointer.previous.as_ref()));
        let before = Self::named(self.pointer.newest.as_ref());
        let kept = Self::named(self.pointer.previous.as_ref());
        if newest == before && self.published().next().is_some() {
            assert!(previous == kept || previous == newest, "a rewrite names another manifest: {pointer:?}");
            self.pointer = pointer;
            return;
        }
        assert!(newest > before, "the pointer moves forward only: {before:?} -> {newest:?}");
        let older = self.pointer.newest.and_then(|name| self.catalog(name)).cloned();
        let skips_before = older.is_some() && previous == kept && kept != before;
        let expected = if std::mem::take(&mut self.is_damaged) || skips_before { kept } else { before };
        assert_eq!(previous, expected, "the pointer's previous snapshot is the newest one that can be read");
        let (index, term) = newest.expect("just compared");
        let manifest = self.manifests.get(&(index, term)).expect("the pointer names a manifest that is there");
        let entry = self.entry(index).expect("a snapshot is of entries in the log");
        let (_, hash) = &self.log[index as usize - 1];
        assert_eq!((entry.term, &hash.0[..]), (term, &manifest.hash[..]), "I3: the manifest at {index} fits the log");
        for chunk in &manifest.chunks {
            assert!(
                self.chunks.contains(&chunk.hash[..]),
                "the pointer moved to snapshot {index} though chunk {} is missing",
                last_part(&self.paths.chunk(&chunk.hash))
            );
        }
        if let Some(catalog) = self.catalogs.get(&(index, term)) {
            counts.add("store: first snapshot after a move", u64::from(before.is_some() && older.is_none()));
            self.unchecked.push(Publication { catalog: catalog.clone(), before: older, skips_before });
        }
        self.pointer = pointer;
        counts.one("snapshot pointer moved");
    }

    fn deleted(&mut self, path: &str, ops: &[Op], counts: &mut Counts) {
        if let Some((wal, index)) = self.segment_name(path) {
            // An end marker is not in `segments`, and may have the same index as the next WAL's first segment.
            if self.segments.get(&index).is_some_and(|place| place.wal == wal) {
                self.trimmed(wal, index, ops, counts);
            }
        } else if let Some(hash) = self.chunk_of(path) {
            self.chunks.remove(&hash);
            // A leader rewrites a chunk in one transaction, if it is corrupt or could be compressed.
            if ops.iter().any(|op| matches!(op, Op::Create { path: created, .. } if created == path)) {
                counts.add("chunk compressed later", u64::from(self.configurations.current().revision > 0));
                return counts.one("chunk rewritten");
            }
            for name in [&self.pointer.newest, &self.pointer.previous].into_iter().flatten() {
                let manifest = &self.manifests[&(name.index, name.term)];
                let needed = manifest.chunks.iter().any(|chunk| chunk.hash[..] == hash[..]);
                assert!(!needed, "chunk {} was collected though snapshot {} needs it", last_part(path), name.index);
            }
            counts.one("chunk collected");
        } else if let Some(name) = path.strip_prefix(&self.paths.manifests()).and_then(|rest| rest.strip_prefix('/')) {
            let parts = name.split_once('-').and_then(|(index, term)| Some((number(index, 20)?, number(term, 20)?)));
            let named =
                [&self.pointer.newest, &self.pointer.previous].into_iter().map(|name| Self::named(name.as_ref()));
            assert!(
                named.flatten().all(|named| Some(named) != parts),
                "manifest {name} was collected though it is named"
            );
            counts.one("manifest collected");
        }
    }

    /// Records that a test has deleted the segment that begins at `index`, which no transaction shows.
    pub fn segment_deleted(&mut self, index: u64) {
        self.segments.remove(&index);
    }

    fn trimmed(&mut self, wal: WalName, index: u64, ops: &[Op], counts: &mut Counts) {
        let Some(place) = self.segments.remove(&index) else { return };
        let previous = self.pointer.previous.as_ref().map_or(0, |name| name.index);
        assert!(
            place.last <= previous,
            "segment {index}..={} was trimmed above the previous snapshot {previous}",
            place.last
        );
        assert!(
            self.segments.keys().next().is_none_or(|lowest| *lowest > index),
            "I3: segment {index} was trimmed before an older one"
        );
        let ballot = &self.ballot.0;
        if (ballot.term, ballot.node) == (wal.term, wal.node) {
            assert!(
                self.segments.values().any(|other| other.wal == wal),
                "the last segment of the current WAL was trimmed: {index}"
            );
            let header = self.paths.wal(wal);
            let moved = ops.iter().any(|op| matches!(op, Op::Set { path, .. } if *path == header));
            assert!(place.ordinal > 0 || moved, "the header's version did not change as segment {index} was trimmed");
        }
        counts.one("trimmed segment");
    }
}

/// Whether this operation checks a group's ballot, as a fence does.
pub fn checks_a_ballot(op: &Op) -> bool {
    matches!(op, Op::Check { path, .. } if path.starts_with(GROUPS) && path.ends_with("/ballot"))
}

/// Whether this checks a group's anchor or the anchor's parent.
pub fn checks_an_anchor(op: &Op) -> bool {
    matches!(op, Op::Check { path, .. } if path.starts_with(GROUPS) && path.split('/').nth(3) == Some("id"))
}

/// The plain form of a segment or a chunk. No chunk of the simulated state machine looks compressed by itself.
pub fn plain(stored: &Bytes) -> Bytes {
    plain_record(stored).expect("I6: compressed data expands")
}

fn last_part(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}
