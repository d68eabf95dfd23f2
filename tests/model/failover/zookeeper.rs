//! The model of ZooKeeper: its data, and how it serves each request.

use super::log::{Entry, INDEX_MAX, Log};
use super::rules::{Broken, Rules};

/// The ballot. Its term doubles as its version, because the model never vacates a ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ballot {
    pub term: u8,
    pub node: u8,
    /// Identifies the incarnation.
    pub nonce: u8,
}

/// The state of a WAL's header znode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Header {
    #[default]
    Absent,
    Made,
    /// The WAL's first segment was trimmed, which changed the header's version.
    Trimmed,
}

/// The WAL of one term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Wal {
    pub header: Header,
    pub log: Log,
    /// The number of entries in the first segment. Every other segment has one.
    pub first_entries: u8,
    /// The index of the end marker, where the next WAL begins, or 0 if there is none.
    pub mark: u8,
}

impl Wal {
    fn first(&self) -> u8 {
        (1..=INDEX_MAX).find(|index| self.log.get(*index).is_some()).unwrap_or(0)
    }

    fn is_empty(&self) -> bool {
        self.log == Log::default() && self.mark == 0
    }
}

/// The WALs and snapshots, as a reader sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tree {
    /// By term. Term 0 has the empty WAL with which the group was created.
    pub wals: [Wal; 4],
    /// The last indexes of the newest and the previous snapshot, or 0 if there is none.
    pub newest: u8,
    pub previous: u8,
    /// The contents of the newest snapshot.
    pub snapshot: Log,
}

impl Tree {
    pub fn genesis() -> Self {
        let mut wals = [Wal::default(); 4];
        wals[0].header = Header::Made;
        Self { wals, newest: 0, previous: 0, snapshot: Log::default() }
    }

    /// The last WAL before `term` that has segments or an end marker. The leader of `term` continues it.
    pub fn wal_before(&self, term: u8) -> u8 {
        (0..term).rev().find(|term| !self.wals[usize::from(*term)].is_empty()).unwrap_or(0)
    }

    /// The log that a node with an empty disk would recover, or `None` if it has a gap or a conflict.
    pub fn recoverable(&self) -> Option<Log> {
        let mut log = self.snapshot.prefix(self.newest);
        for wal in &self.wals {
            for (index, entry) in wal.log.entries() {
                if index == log.last() + 1 {
                    log.push(entry);
                } else if index > log.last() || log.get(index) != Some(entry) {
                    return None;
                }
            }
        }
        Some(log)
    }
}

/// A transaction. Plain reads are modelled by [`super::Action::Read`] instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    Seal,
    /// Checks the ballot, to open or close a read pass.
    Check,
    /// Creates a segment with these entries, starting at the index `first`. A term's first segment also puts the end
    /// marker into the WAL `before`.
    Append {
        first: u8,
        entries: Log,
        before: Option<u8>,
    },
    /// Moves the snapshot pointer from one index to another.
    Publish {
        from: u8,
        to: u8,
        state: Log,
    },
    /// Deletes the segments of a WAL up to an index.
    Trim {
        wal: u8,
        to: u8,
    },
    /// Deletes a WAL's end marker and its header.
    Forget {
        wal: u8,
    },
}

/// An operation, with its sender's ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub term: u8,
    pub node: u8,
    pub nonce: u8,
    pub operation: Operation,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// Not served yet.
    None,
    Done,
    /// Refused by the check of the ballot or, for a seal, of the registration.
    Fenced,
    /// The segment exists with the same contents.
    Exists,
    /// The segment exists with other contents.
    Conflict,
    /// The previous segment does not exist.
    NoPredecessor,
    /// The end marker's index is taken, or its WAL is gone.
    NoMark,
    /// Another request has already moved the pointer or deleted the znode.
    Moved,
}

/// The state of the ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ZooKeeper {
    pub ballot: Ballot,
    /// The nonce of each node's latest incarnation.
    pub registered: [u8; 2],
    pub tree: Tree,
    /// A request changed something without holding the ballot, which violates I2.
    pub fence_broken: bool,
}

impl ZooKeeper {
    pub fn genesis() -> Self {
        Self { ballot: Ballot::default(), registered: [0; 2], tree: Tree::genesis(), fence_broken: false }
    }

    /// Whether the request's check of the ballot's version passes. Each version has its own term and nonce. A process
    /// that mistakes another incarnation's ballot for its own checks that ballot's version.
    fn holds(&self, request: &Request, rules: &Rules) -> bool {
        let same = self.ballot.nonce == request.nonce || rules.broken(Broken::BallotByNode);
        self.ballot.term == request.term && self.ballot.node == request.node && same
    }

    /// Serves a request.
    pub fn serve(&mut self, request: &Request, rules: &Rules) -> Reply {
        let holds = self.holds(request, rules);
        let before = self.tree;
        let reply = match request.operation {
            Operation::Seal => return self.seal(request),
            Operation::Check if holds => Reply::Done,
            Operation::Append { first, entries, before } => {
                let unfenced = rules.broken(Broken::NoFence) || rules.broken(Broken::CreateIfAbsent);
                if holds || unfenced { self.append(request.term, first, entries, before, rules) } else { Reply::Fenced }
            }
            _ if !holds => Reply::Fenced,
            Operation::Check => Reply::Fenced,
            Operation::Publish { from, to, state } if self.tree.newest == from => {
                self.tree.previous = self.tree.newest;
                self.tree.newest = to;
                self.tree.snapshot = state;
                Reply::Done
            }
            Operation::Publish { .. } => Reply::Moved,
            Operation::Trim { wal, to } => self.trim(request.term, wal, to),
            Operation::Forget { wal } => {
                let gone = self.tree.wals[usize::from(wal)].header == Header::Absent;
                self.tree.wals[usize::from(wal)] = Wal::default();
                if gone { Reply::Moved } else { Reply::Done }
            }
        };
        self.fence_broken |= !holds && self.tree != before;
        reply
    }

    fn seal(&mut self, request: &Request) -> Reply {
        let registered = self.registered[usize::from(request.node)] == request.nonce;
        if !registered || self.ballot.term + 1 != request.term {
            return Reply::Fenced;
        }
        self.ballot = Ballot { term: request.term, node: request.node, nonce: request.nonce };
        self.tree.wals[usize::from(request.term)].header = Header::Made;
        Reply::Done
    }

    fn append(&mut self, term: u8, first: u8, entries: Log, before: Option<u8>, rules: &Rules) -> Reply {
        let wal = self.tree.wals[usize::from(term)];
        let last = entries.last();
        let absent_only = rules.broken(Broken::CreateIfAbsent);
        if !absent_only && !rules.broken(Broken::NoPredecessor) {
            let there = match before {
                Some(_) => wal.header == Header::Made,
                None => wal.log.get(first - 1).is_some(),
            };
            if !there {
                return Reply::NoPredecessor;
            }
        }
        if wal.log.get(first).is_some() || (absent_only && wal.mark == first) {
            let same = wal.log.part(first, last) == entries;
            return if same { Reply::Exists } else { Reply::Conflict };
        }
        if let Some(closed) = before.filter(|_| !rules.broken(Broken::NoMark)) {
            let closed = &mut self.tree.wals[usize::from(closed)];
            let taken = closed.log.get(first).is_some() || closed.mark == first;
            if taken || closed.header == Header::Absent {
                return Reply::NoMark;
            }
            closed.mark = first;
        }
        let wal = &mut self.tree.wals[usize::from(term)];
        entries.entries().for_each(|(index, entry)| wal.log.set(index, Some(entry)));
        if before.is_some() {
            wal.first_entries = last + 1 - first;
        }
        Reply::Done
    }

    fn trim(&mut self, own: u8, term: u8, to: u8) -> Reply {
        let wal = &mut self.tree.wals[usize::from(term)];
        let first = wal.first();
        if first == 0 || first > to {
            return Reply::Moved;
        }
        for index in first..=to {
            wal.log.set(index, None::<Entry>);
        }
        if term == own && wal.first_entries > 0 {
            wal.header = Header::Trimmed;
        }
        wal.first_entries = 0;
        Reply::Done
    }

    /// The next deletion for the leader of the term `own`, which may trim up to the index `covered`.
    pub fn trimmable(&self, own: u8, covered: u8) -> Option<Operation> {
        if covered == 0 {
            return None;
        }
        for term in 0..=own {
            let wal = &self.tree.wals[usize::from(term)];
            let first = wal.first();
            let last = wal.log.last();
            if first != 0 {
                // Whole segments only, and never the last one of the current WAL.
                let end = first + wal.first_entries.max(1) - 1;
                let most = if term == own { last.saturating_sub(1) } else { last };
                let to = covered.min(most);
                return (to >= end && end <= most).then_some(Operation::Trim { wal: term, to });
            }
            if term < own && wal.mark != 0 && wal.mark - 1 <= covered {
                return Some(Operation::Forget { wal: term });
            }
        }
        None
    }
}
