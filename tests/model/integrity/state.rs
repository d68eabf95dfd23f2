//! The state of the model: two nodes and ZooKeeper.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use bequest::unstable::replica::{NodeId, ReportCustody};
use bequest::unstable::{CorruptionReports, LocalState, NotesView, SideTracker};
use bequest_recovery::notes::{Notes, RestorePurpose};
use bequest_recovery::record::SnapshotName;

use super::action::Job;
use super::observer::{Invariant, SnapshotFacts, StateFacts};
use super::sides::{Side, Sides};

pub const MEMBERS: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// How often each event may still happen in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    pub reports: u8,
    /// Nondeterministic entries: 0 or 1.
    pub divergences: u8,
    pub snapshots: u8,
    /// Entries after which no snapshot is taken.
    pub writes: u8,
    pub failovers: u8,
    /// Restores that are announced, whether or not they complete.
    pub restores: u8,
    /// An operator's requests for a rebuild.
    pub rebuilds: u8,
    /// Restarts of any kind: after a kill or a power loss, with an empty state, or with a lost disk.
    pub crashes: u8,
    pub acceptances: u8,
    /// Changes of the notes that a node's ZooKeeper server does not show at once.
    pub lags: u8,
    /// Writes of the notes that outlive their process.
    pub late_writes: u8,
    /// [Jobs](Job) that take any time. The others complete at once, unless their node crashes.
    pub delays: u8,
}

/// One version of the notes' znode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Znode {
    pub notes: Notes,
    pub version: Option<i32>,
}

impl Znode {
    /// The version is a hash of the contents, so runs that write the same notes in another order reach the same state.
    pub fn new(notes: Notes) -> Self {
        let mut hasher = DefaultHasher::new();
        notes.hash(&mut hasher);
        Self { notes, version: Some(hasher.finish() as i32) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    pub name: SnapshotName,
    pub author: usize,
    pub side: Side,
    pub facts: SnapshotFacts,
}

/// A state machine's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub applied: u64,
    /// A power loss can take the state back to this index.
    pub synced: u64,
    pub side: Side,
    pub facts: StateFacts,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    Read,
    Sync,
    Write(Box<Write>),
}

/// A compare-and-set of the notes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    pub notes: Notes,
    /// The version that it replaces.
    pub version: Option<i32>,
    /// The ballot that it checks. The model uses its term as its version.
    pub fence: Option<i32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The replica waits for the permission to begin.
    Announced,
    /// The state machine is reading the chunks.
    Loading,
    /// The replica waits for the permission to install.
    Loaded,
    /// The state machine has been told to install the snapshot.
    Installing,
    /// The snapshot has replaced the state, and the core does not know that yet.
    Installed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Restore {
    /// Its place among the published snapshots.
    pub snapshot: usize,
    pub purpose: RestorePurpose,
    pub phase: Phase,
    /// For the observer: the node could know of a report against the snapshot when it had loaded the last chunk.
    pub could_know: bool,
    /// For the observer: the snapshot has a known fault that no operator has accepted.
    pub brings_fault: bool,
    /// For the observer: the notes had this restore when an operator accepted the snapshot's fault.
    pub is_covered_by_acceptance: bool,
    /// For the observer: a dead process's report has reached the notes during this restore.
    pub has_late_report: bool,
}

/// A replica's belief that it leads. It outlasts the ballot until the replica follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tenure {
    pub term: u64,
    /// The index of its first entry.
    pub first_index: u64,
    /// The index of the newest snapshot, as far as this leader knows.
    pub newest: u64,
    /// A snapshot that has been taken, and is not published yet.
    pub taken: Option<Snapshot>,
}

/// What a crash destroys. The first four fields are the product's own types.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Process {
    pub reports: CorruptionReports,
    pub tracker: SideTracker,
    pub notes: NotesView,
    pub custody: ReportCustody,
    /// The state's index, as far as the core knows.
    pub applied: u64,
    pub recovered: u64,
    pub has_restored: bool,
    /// The node and the term of the ballot, as last read.
    pub sealed: (NodeId, u64),
    /// It has applied the nondeterministic entry with its present state.
    pub has_digest: bool,
    /// It has a digest of that entry from both nodes, and has not compared them yet.
    pub has_mismatch: bool,
    /// An operator has requested a rebuild, which has not begun its restore.
    pub is_rebuild_requested: bool,
    /// The number of the latest report.
    pub serial: u64,
    /// The number of the report whose file the disk thread is about to remove.
    pub removal: Option<u64>,
    pub request: Option<Request>,
    /// The old version that this node's ZooKeeper server still shows.
    pub stale: Option<Box<Znode>>,
    pub tenure: Option<Tenure>,
    pub restore: Option<Restore>,
}

impl Process {
    pub fn new(node: usize, applied: u64, sealed: (NodeId, u64)) -> Self {
        let mut notes = NotesView::new(MEMBERS[node]);
        notes.refresh();
        Self {
            reports: CorruptionReports::default(),
            tracker: SideTracker::default(),
            notes,
            custody: ReportCustody::default(),
            applied,
            recovered: applied,
            has_restored: false,
            sealed,
            has_digest: false,
            has_mismatch: false,
            is_rebuild_requested: false,
            serial: 0,
            removal: None,
            request: None,
            stale: None,
            tenure: None,
            restore: None,
        }
    }

    pub fn knows_notes(&self) -> bool {
        self.notes.are_known()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    pub process: Process,
    pub state: State,
    /// The state that the last restore has replaced. A power loss can bring it back.
    pub replaced: Option<State>,
    pub log_end: u64,
    /// The log and the snapshots below this index are gone, as far as this node's restores have shown.
    pub replays_from: u64,
    pub has_report_file: bool,
    /// For the observer: it has begun to install a snapshot of its peer, so the notes may count it as a descendant.
    pub may_descend: bool,
    /// For the observer: its application has made a report that only its disk has.
    pub has_unknown_report: bool,
    /// For the observer: its replica has not finished with its last report, which may be a repetition.
    pub has_fresh_report: bool,
}

impl Node {
    pub fn local_state(&self) -> LocalState {
        LocalState {
            applied: self.process.applied,
            reached: self.process.applied,
            delivered: 0,
            log_end: self.log_end,
            recovered: self.process.recovered,
            has_restored: self.process.has_restored,
        }
    }

    /// The present state, and the one that can return.
    pub fn states_mut(&mut self) -> impl Iterator<Item = &mut State> {
        self.replaced.iter_mut().chain([&mut self.state])
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub nodes: [Node; 2],
    pub znode: Znode,
    /// The ballot's node and term.
    pub holder: usize,
    pub term: u64,
    /// The last committed entry.
    pub commit: SnapshotName,
    /// Every snapshot that was published. ZooKeeper keeps the last two, and any that is being restored.
    pub published: Vec<Snapshot>,
    /// A snapshot whose pointer is in flight. A seal fences it.
    pub publishing: Option<Snapshot>,
    /// A write of the notes whose process has died, with its node.
    pub late_write: Option<(usize, Box<Write>)>,
    pub sides: Sides,
    pub delayed: BTreeSet<Job>,
    pub left: Bounds,
    pub violation: Option<Invariant>,
}

impl World {
    /// Both nodes have applied one entry, and the first one leads. `was_recovered` says whether they have restarted since.
    pub fn new(bounds: Bounds, was_recovered: bool) -> Self {
        let mut nodes = [0, 1].map(|node| {
            let mut process = Process::new(node, 1, (MEMBERS[0], 1));
            process.recovered = was_recovered.into();
            process.notes.next_request();
            process.notes.read_ended(None, Some(Notes::default()));
            process.notes.next_request();
            let state = State { applied: 1, synced: 1, side: Side::COMMON, facts: StateFacts::SOUND };
            Node {
                process,
                state,
                replaced: None,
                log_end: 1,
                replays_from: 0,
                has_report_file: false,
                may_descend: false,
                has_unknown_report: false,
                has_fresh_report: false,
            }
        });
        nodes[0].process.tenure = Some(Tenure { term: 1, first_index: 1, newest: 0, taken: None });
        let mut world = Self {
            nodes,
            znode: Znode::default(),
            holder: 0,
            term: 1,
            commit: SnapshotName { index: 1, term: 1 },
            published: Vec::new(),
            publishing: None,
            late_write: None,
            sides: Sides::default(),
            delayed: BTreeSet::new(),
            left: bounds,
            violation: None,
        };
        world.finish_step(0);
        world.finish_step(1);
        world
    }

    /// Whether a write of the notes would succeed now.
    pub fn accepts(&self, write: &Write) -> bool {
        write.version == self.znode.version && write.fence.is_none_or(|fence| fence == self.term as i32)
    }

    pub fn holds_ballot(&self, node: usize) -> bool {
        self.nodes[node].process.tenure.is_some_and(|tenure| tenure.term == self.term)
    }
}
