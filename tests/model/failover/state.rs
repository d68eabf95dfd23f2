//! The model's state.

use super::log::{Entry, Log};
use super::rules::Bounds;
use super::zookeeper::{Operation, Reply, Request, Tree, ZooKeeper};

/// The most requests that one process can have in flight.
pub const WINDOW: usize = 2;
/// The most requests of dead processes and broken connections that can be pending.
pub const LATE: usize = 2;
/// Two nodes, and the first process of a node that was started a second time.
pub const PROCESSES: usize = 3;
/// The index of that first process.
pub const TWIN: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// No process runs. The node's disk remains.
    Dead,
    Follower,
    /// Its seal is in flight.
    Sealing,
    /// Holds the ballot and reads: the snapshot first, then the WALs of lower terms.
    Reading,
    Leader,
}

/// A process, or the disk that it has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Process {
    pub phase: Phase,
    pub node: u8,
    pub nonce: u8,
    /// The local Raft term.
    pub term: u8,
    pub log: Log,
    /// The index up to which it has committed and applied.
    pub commit: u8,
    /// It is connected to the lagging server.
    pub lagging: bool,
    /// For a reader: whether the pass was opened on this session, whether it has found a gap, its next step, and the
    /// entries that it has read.
    pub open: bool,
    pub gap: bool,
    pub step: u8,
    pub got: Log,
    /// For a leader: the index after which its WAL begins, and the last indexes that were sent and acknowledged.
    pub begin: u8,
    pub sent: u8,
    pub acknowledged: u8,
    /// The WAL before its own.
    pub before: u8,
    /// The requests in flight, oldest first.
    pub queue: [Option<(Request, Reply)>; WINDOW],
}

impl Process {
    pub fn absent(node: u8) -> Self {
        Self {
            phase: Phase::Dead,
            node,
            nonce: 0,
            term: 0,
            log: Log::default(),
            commit: 0,
            lagging: false,
            open: false,
            gap: false,
            step: 0,
            got: Log::default(),
            begin: 0,
            sent: 0,
            acknowledged: 0,
            before: 0,
            queue: [None; WINDOW],
        }
    }

    pub fn in_flight(&self) -> usize {
        self.queue.iter().flatten().count()
    }

    /// Sends a request under the process's term.
    pub fn send(&mut self, operation: Operation) {
        let request = Request { term: self.term, node: self.node, nonce: self.nonce, operation };
        let free = self.queue.iter_mut().find(|place| place.is_none()).expect("the window was looked at");
        *free = Some((request, Reply::None));
    }

    /// Takes a request out of the window.
    pub fn take(&mut self, place: usize) -> (Request, Reply) {
        let taken = self.queue[place].take().expect("a request is there");
        self.queue[place..].rotate_left(1);
        taken
    }

    /// Enters `phase` and drops all work in progress. The disk and the identity stay.
    pub fn rest(&mut self, phase: Phase) {
        *self = Self {
            phase,
            node: self.node,
            nonce: self.nonce,
            term: self.term,
            log: self.log,
            commit: self.commit,
            lagging: self.lagging,
            ..Self::absent(0)
        };
    }

    /// Whether a request to publish a snapshot or to trim is in flight.
    pub fn has_snapshot_work(&self) -> bool {
        self.queue.iter().flatten().any(|(request, _)| {
            matches!(request.operation, Operation::Publish { .. } | Operation::Trim { .. } | Operation::Forget { .. })
        })
    }
}

/// The reply that a proposal's client has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Answer {
    #[default]
    Unasked,
    Waiting,
    Done,
    Unknown,
    Failed,
}

/// The violations that have occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Verdict {
    /// I1: the ballot's holder campaigned without an acknowledged entry.
    pub forgotten: bool,
    /// I3: a reader found corruption although the model injects none, or a leader missed the end of a WAL.
    pub damaged: bool,
    /// I3: two writers wrote different segments at the same index.
    pub conflict: bool,
    /// I4: two nodes applied different entries at an index.
    pub diverged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub zookeeper: ZooKeeper,
    /// The data on the lagging server, if there is one.
    pub behind: Option<Tree>,
    pub processes: [Process; PROCESSES],
    /// Requests of dead processes and broken connections that may still be served.
    pub late: [Option<Request>; LATE],
    pub answers: [Answer; 3],
    /// The entries that were acknowledged to clients, and the first entry that was applied at each index.
    pub acknowledged: Log,
    pub applied: Log,
    pub verdict: Verdict,
    /// The faults and snapshots that may still occur.
    pub budget: Budget,
    /// The occurrence that is being searched for has been reached.
    pub seen: bool,
}

/// The unused part of the [`Bounds`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    pub kills: u8,
    pub wipes: u8,
    pub breaks: u8,
    pub twins: u8,
    pub lags: u8,
    pub snapshots: u8,
    /// Nothing has distinguished the two nodes yet.
    pub calm: bool,
}

impl State {
    pub fn genesis(bounds: &Bounds) -> Self {
        let mut state = Self {
            zookeeper: ZooKeeper::genesis(),
            behind: None,
            processes: [Process::absent(0), Process::absent(1), Process::absent(0)],
            late: [None; LATE],
            answers: [Answer::Unasked; 3],
            acknowledged: Log::default(),
            applied: Log::default(),
            verdict: Verdict::default(),
            budget: Budget {
                kills: bounds.kills,
                wipes: bounds.wipes,
                breaks: bounds.breaks,
                twins: bounds.twins,
                lags: bounds.lags,
                snapshots: bounds.snapshots,
                calm: true,
            },
            seen: false,
        };
        for node in 0..2 {
            state.register(node);
        }
        state
    }

    /// Registers a new incarnation of a node.
    pub fn register(&mut self, node: usize) {
        // The node and this number identify an incarnation.
        self.zookeeper.registered[node] += 1;
        let process = &mut self.processes[node];
        process.nonce = self.zookeeper.registered[node];
        process.phase = Phase::Follower;
    }

    /// Commits and applies a process's log up to an index, and checks I4.
    pub fn commit(&mut self, process: usize, index: u8) {
        let Process { log, commit, .. } = self.processes[process];
        for index in commit + 1..=index {
            let entry = log.get(index);
            match self.applied.get(index) {
                None => self.applied.set(index, entry),
                there => self.verdict.diverged |= there != entry,
            }
        }
        self.processes[process].commit = commit.max(index);
    }

    /// Acknowledges a proposal to its client.
    pub fn acknowledge(&mut self, index: u8, entry: Entry) {
        if let Some(answer) = self.answer(entry) {
            *answer = Answer::Done;
            self.acknowledged.set(index, Some(entry));
        }
    }

    pub fn answer(&mut self, entry: Entry) -> Option<&mut Answer> {
        self.answers.get_mut(usize::from(entry.proposal).checked_sub(1)?)
    }
}
