//! Infers each replica's protocol step from its role and its pending requests, to target faults and to measure their
//! coverage.

use std::collections::BTreeMap;
use std::fmt;

use bequest::unstable::replica::status::ReplicaRole;
use bequest_recovery::keeper::{Op, Request, RequestId};
use bequest_recovery::path::GROUPS;
use bequest_recovery::store;

use crate::environment::process::Process;
use crate::environment::world::{Pid, World};
use crate::faults::mix::{MILLI, Micros};

// A follower repeats its liveness probe while it suspects the leader. This long after the last probe, it has decided.
const PROBE_WINDOW: Micros = 200 * MILLI;

/// A step of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// Registers, and reads the log before it may follow.
    Starting,
    /// Restores a snapshot.
    Restoring,
    Following,
    /// Has sent a liveness probe to a silent leader.
    Probing,
    Sealing,
    /// Reads the sealed WALs.
    Reading,
    /// Replays, and writes the first entry of its term.
    Campaigning,
    /// Leads, and is neither taking a snapshot nor trimming.
    Leading,
    Snapshotting,
    Trimming,
    SteppingDown,
}

impl Step {
    pub const ALL: [Self; 11] = [
        Self::Starting,
        Self::Restoring,
        Self::Following,
        Self::Probing,
        Self::Sealing,
        Self::Reading,
        Self::Campaigning,
        Self::Leading,
        Self::Snapshotting,
        Self::Trimming,
        Self::SteppingDown,
    ];
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "birth",
            Self::Restoring => "restore",
            Self::Following => "follow",
            Self::Probing => "challenge",
            Self::Sealing => "seal",
            Self::Reading => "read",
            Self::Campaigning => "stand",
            Self::Leading => "lead",
            Self::Snapshotting => "snapshot",
            Self::Trimming => "trim",
            Self::SteppingDown => "step down",
        })
    }
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Probe,
    Seal,
    /// A read of the ballot.
    Ballot,
    /// A part of a read pass.
    Read,
    Append,
    Archive,
    Deletion,
    /// A read of an object in the snapshot store.
    Download,
}

/// A process's unanswered requests to ZooKeeper.
#[derive(Debug, Default)]
pub struct PendingRequests {
    // Each has its group, unless it belongs to the node as a whole.
    open: BTreeMap<RequestId, (Option<usize>, RequestKind)>,
    /// The same for calls to the snapshot store.
    store_calls: BTreeMap<u64, (Option<usize>, RequestKind)>,
    probed_at: Option<Micros>,
}

fn group_of(path: &str) -> Option<usize> {
    path.strip_prefix(GROUPS)?.strip_prefix("/g")?.split('/').next()?.parse().ok()
}

fn kind_of(request: &Request) -> Option<(Option<usize>, RequestKind)> {
    let ops = match request {
        Request::Multi(ops) => ops,
        Request::Get { path, .. } | Request::Exists { path, .. } | Request::Children { path, .. } => {
            let group = group_of(path)?;
            return match path {
                path if path.ends_with("/ballot") => Some((Some(group), RequestKind::Ballot)),
                path if ["/wal", "/snapshot", "/chunks"].iter().any(|part| path.contains(part)) => {
                    Some((Some(group), RequestKind::Read))
                }
                _ => None,
            };
        }
    };
    let any = |what: &dyn Fn(&Op) -> bool| ops.iter().any(what);
    let writes =
        |op: &Op, part: &str| matches!(op, Op::Create { path, .. } | Op::Set { path, .. } if path.contains(part));
    let kind = if any(&|op| writes(op, "/challenge/")) {
        return Some((None, RequestKind::Probe));
    } else if any(&|op| matches!(op, Op::Delete { .. })) {
        RequestKind::Deletion
    } else if any(&|op| writes(op, "/ballot")) {
        RequestKind::Seal
    } else if any(&|op| writes(op, "/wal/")) {
        RequestKind::Append
    } else if any(&|op| writes(op, "/chunks/") || writes(op, "/snapshot")) {
        RequestKind::Archive
    } else if any(&|op| matches!(op, Op::Check { path, .. } if path.ends_with("/ballot"))) {
        // The start or the end of a read pass, or the fence check of a linearizable read.
        RequestKind::Read
    } else {
        return None;
    };
    Some((group_of(ops.first()?.path()).or_else(|| group_of(ops.last()?.path())), kind))
}

impl PendingRequests {
    /// Records a submitted request.
    pub fn record(&mut self, id: RequestId, request: &Request, now: Micros) {
        let Some((group, kind)) = kind_of(request) else { return };
        if kind == RequestKind::Probe {
            self.probed_at = Some(now);
        }
        self.open.insert(id, (group, kind));
    }

    /// Forgets a request whose outcome the core has received.
    pub fn answered(&mut self, id: RequestId) {
        self.open.remove(&id);
    }

    pub fn calls_store(&mut self, id: u64, group: usize, request: &store::Request) {
        let kind = match request {
            store::Request::Put(..) => RequestKind::Archive,
            store::Request::Get(_) => RequestKind::Download,
            _ => RequestKind::Deletion,
        };
        assert!(self.store_calls.insert(id, (Some(group), kind)).is_none(), "two open calls have the id {id}");
    }

    pub fn store_answered(&mut self, id: u64) {
        self.store_calls.remove(&id);
    }

    /// Whether this outstanding request is an append.
    pub fn is_append(&self, id: RequestId) -> bool {
        matches!(self.open.get(&id), Some((_, RequestKind::Append)))
    }

    fn has(&self, group: usize, what: RequestKind) -> bool {
        self.open.values().chain(self.store_calls.values()).any(|open| *open == (Some(group), what))
    }
}

impl Process {
    /// The step that the replica of a group is in, or `None` once it has stopped.
    pub fn step_of(&self, group: usize, now: Micros) -> Option<Step> {
        let replica = &self.replicas[group];
        let has_pending = |what| self.asked.has(group, what);
        let restores = replica.machine.restoring() || has_pending(RequestKind::Download);
        Some(match replica.role() {
            ReplicaRole::Starting | ReplicaRole::Candidate if restores => Step::Restoring,
            ReplicaRole::Starting => Step::Starting,
            ReplicaRole::Follower if self.asked.probed_at.is_some_and(|at| at + PROBE_WINDOW > now) => Step::Probing,
            ReplicaRole::Follower => Step::Following,
            ReplicaRole::Candidate if has_pending(RequestKind::Append) => Step::Campaigning,
            ReplicaRole::Candidate if has_pending(RequestKind::Seal) => Step::Sealing,
            ReplicaRole::Candidate if has_pending(RequestKind::Read) => Step::Reading,
            ReplicaRole::Candidate if has_pending(RequestKind::Ballot) => Step::Sealing,
            ReplicaRole::Candidate => Step::Campaigning,
            ReplicaRole::Leader if has_pending(RequestKind::Deletion) => Step::Trimming,
            ReplicaRole::Leader if has_pending(RequestKind::Archive) || replica.machine.uploading() => {
                Step::Snapshotting
            }
            ReplicaRole::Leader => Step::Leading,
            ReplicaRole::Resigning => Step::SteppingDown,
            _ => return None,
        })
    }
}

impl World {
    /// The steps that a process's replicas are in.
    pub fn steps_of(&self, pid: Pid) -> Vec<Step> {
        let Some(process) = self.processes.get(&pid) else { return Vec::new() };
        (0..process.replicas.len()).filter_map(|group| process.step_of(group, self.now)).collect()
    }
}
