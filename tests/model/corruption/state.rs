//! The state of the model: two nodes and ZooKeeper.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use bequest::unstable::replica::{NodeId, ReportCustody};
use bequest::unstable::{CorruptionReports, LocalState, NotesView, RestorePurpose};
use bequest_recovery::notes::Notes;
use bequest_recovery::record::SnapshotName;

use super::action::Job;
use super::observer::{Invariant, SnapshotFacts, StateFacts};

pub const MEMBERS: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// How often each event may still happen in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    pub reports: u8,
    pub snapshots: u8,
    /// Entries after which no snapshot is taken.
    pub writes: u8,
    pub failovers: u8,
    /// Restores that are announced, whether or not they complete.
    pub restores: u8,
    /// How many of them an operator may request.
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
    pub facts: SnapshotFacts,
}

/// A state machine's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub applied: u64,
    /// A power loss can take the state back to this index.
    pub synced: u64,
    /// The node from whose snapshot it was restored.
    pub author: Option<usize>,
    pub facts: StateFacts,
}

/// A file that `Safeguard::Required` has demanded. The other copies may fail, so they count for nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SavedCopy {
    /// The index in the file's name.
    pub name: u64,
    pub applied: u64,
    pub is_sound: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    Sync,
    Read,
    /// The new notes, with the version that they replace.
    Write(Box<Znode>),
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
    /// For the observer: a dead process's report has reached the notes during this restore.
    pub has_late_report: bool,
}

/// A replica's belief that it leads. It outlasts the ballot until the replica follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tenure {
    pub term: u64,
    /// The index of the newest snapshot, as far as this leader knows.
    pub newest: u64,
    /// A snapshot that has been taken, and is not published yet.
    pub taken: Option<Snapshot>,
}

/// What a crash destroys. The first three fields are the product's own types.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Process {
    pub reports: CorruptionReports,
    pub notes: NotesView,
    pub custody: ReportCustody,
    /// The state's index, as far as the core knows.
    pub applied: u64,
    pub was_recovered: bool,
    pub has_restored: bool,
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
    pub fn new(node: usize, applied: u64) -> Self {
        let mut notes = NotesView::new(MEMBERS[node]);
        notes.refresh();
        Self {
            reports: CorruptionReports::default(),
            notes,
            custody: ReportCustody::default(),
            applied,
            was_recovered: applied > 0,
            has_restored: false,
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
    pub copies: Vec<SavedCopy>,
}

impl Node {
    pub fn local_state(&self) -> LocalState {
        LocalState {
            applied: self.process.applied,
            reached: self.process.applied,
            delivered: 0,
            log_end: self.log_end,
            was_recovered: self.process.was_recovered,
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
    /// The ballot's term.
    pub term: u64,
    /// The last committed entry.
    pub commit: SnapshotName,
    /// Every snapshot that was published. ZooKeeper keeps the last two, and any that is being restored.
    pub published: Vec<Snapshot>,
    /// A snapshot whose pointer is in flight. A seal fences it.
    pub publishing: Option<Snapshot>,
    /// A write of the notes whose process has died, with its node.
    pub late_write: Option<(usize, Box<Znode>)>,
    pub delayed: BTreeSet<Job>,
    pub left: Bounds,
    pub violation: Option<Invariant>,
}

impl World {
    /// Both nodes have applied one entry, and the first one leads. `was_recovered` says whether they have restarted since.
    pub fn new(bounds: Bounds, was_recovered: bool) -> Self {
        let mut nodes = [0, 1].map(|node| {
            let mut process = Process::new(node, 1);
            process.was_recovered = was_recovered;
            process.notes.next_request();
            process.notes.read_ended(None, Some(Notes::default()));
            process.notes.next_request();
            let state = State { applied: 1, synced: 1, author: None, facts: StateFacts::SOUND };
            Node {
                process,
                state,
                replaced: None,
                log_end: 1,
                replays_from: 0,
                has_report_file: false,
                copies: Vec::new(),
            }
        });
        nodes[0].process.tenure = Some(Tenure { term: 1, newest: 0, taken: None });
        Self {
            nodes,
            znode: Znode::default(),
            term: 1,
            commit: SnapshotName { index: 1, term: 1 },
            published: Vec::new(),
            publishing: None,
            late_write: None,
            delayed: BTreeSet::new(),
            left: bounds,
            violation: None,
        }
    }

    pub fn holds_ballot(&self, node: usize) -> bool {
        self.nodes[node].process.tenure.is_some_and(|tenure| tenure.term == self.term)
    }
}
