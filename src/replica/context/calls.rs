//! ZooKeeper requests in flight, each tagged with its owner and purpose.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::keeper::RequestId;

use super::admission::{AppendQueue, Uploads};
use super::anchor::{Guard, Install};
use super::cap::{Cap, Lane};
use super::early_turns::{EarlyRule, EarlyTurns};
use super::memory::Memory;
use super::store::{PackBudget, StoreCalls};
use super::verification::VerificationBudget;
use crate::replica::{Config, GroupNumber, NodeId, Now};

/// A node that has sent no append and no read check for this long has no callers.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The component that receives a request's outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owner {
    Registry(RegistryCall),
    Challenge(ChallengeCall),
    LatencyProbe,
    Group(GroupNumber, GroupCall),
}

impl Owner {
    pub(crate) fn is_append(self) -> bool {
        matches!(self, Self::Group(_, GroupCall { purpose: Purpose::Role { call: RoleCall::Append(..), .. }, .. }))
    }

    /// The lane of the rate cap that pays for the request.
    pub(super) fn lane(self) -> Lane {
        let Self::Group(_, GroupCall { purpose: Purpose::Role { call, .. }, .. }) = self else { return Lane::Urgent };
        match call {
            RoleCall::Append(_, lane) => lane,
            RoleCall::ReadFence(_) => Lane::Checks,
            RoleCall::Archive(_) | RoleCall::Collect | RoleCall::Claim => Lane::Snapshots,
            _ => Lane::Urgent,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RegistryCall {
    /// Checks that the cluster exists. Only a transaction can prove that it does not.
    Exists,
    Cluster,
    Read,
    /// Finds out whether the registered process still runs.
    Predecessor,
    Register,
    Watch,
    Live,
    LiveAgain,
    Peer(NodeId),
    PeerWatch(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChallengeCall {
    /// Writes a challenge to a peer.
    Write { peer: NodeId, nonce: u64, replace: bool },
    /// Sets a watch on the peer's answer.
    Watch(NodeId),
    /// Reads the peer's answer after the watch has fired.
    Read(NodeId),
    /// Reads the peer's answer after the timeout.
    LastLook { peer: NodeId, nonce: u64 },
    /// Checks that a peer still has a session, before its link is waited for.
    Live(NodeId),
    /// A transaction without effect, which waits for ZooKeeper's disk as the answer does.
    Probe,
    /// Deletes a former peer's challenge and its answer.
    Cleanup,
    /// Lists the challenges to this node.
    List,
    /// Reads one peer's challenge to this node.
    Question(NodeId),
    /// Writes this node's answer.
    Answer { peer: NodeId, replace: bool },
    /// Records in which of ZooKeeper's epochs this node has connected.
    Mark { replace: bool },
    /// Reads in which epoch a node has last connected. That node may be this one.
    Epoch(NodeId),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupCall {
    pub(crate) purpose: Purpose,
    /// The check of the group's anchor, if the request has one.
    pub(crate) guard: Option<Guard>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// A request about the ballot. Its outcome matters in every role.
    Ballot(BallotCall),
    /// A request about the notes. Its outcome matters in every role.
    Notes(NotesCall),
    /// The outcome is dropped if the replica has changed its role or restarted its read pass since `epoch`.
    Role { epoch: u64, call: RoleCall },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum NotesCall {
    Read,
    Sync,
    Write,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum BallotCall {
    Read,
    /// Checks whether the ballot is really missing.
    ConfirmMissing,
    /// Checks whether the ballot really belongs to another group.
    ConfirmForeign,
    /// Checks whether this version, which does not list this node as a member, is the current one.
    ConfirmExcluded {
        version: i32,
    },
    /// Checks whether the ballot is really back at an older version.
    ConfirmRollback {
        version: i32,
        term: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleCall {
    /// Checks that the group exists. Only a transaction can prove that it does not.
    GroupExists,
    Anchor(Install),
    /// Reads the genesis. `is_original` means that a transaction found it at version 0, so no member was ever added.
    Metadata {
        is_original: bool,
    },
    Pass(u64),
    Pin {
        replace: bool,
    },
    /// Reads a peer's pin for its report of unreadable data.
    RepairRequest(NodeId),
    PeerLive(NodeId),
    Chunk(usize),
    Pointer,
    /// Reads the newest manifest or confirms the pointer, for a follower's test of the snapshot store.
    Published,
    NextSegment,
    WatchSegment,
    Seal,
    Append(u64, Lane),
    /// Asks whether an idle leader's last segment still exists.
    LastSegment,
    /// Reads the count of the last bucket, while the WAL has this many segments.
    LastBucket(u64),
    ReadFence(u64),
    Archive(u64),
    /// Confirms the pointer before objects are deleted from the snapshot store.
    Collect,
    /// Reads or writes the record of the claims in the snapshot store.
    Claim,
    Vacate,
    /// Looks for the group's tombstone, in a transaction and then a read.
    Tombstone,
    /// Reads the ballot and then retires the group, after a rollback.
    Retire,
}

/// The requests in flight, and the node-wide limits on appends, snapshots and memory.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    last_id: u64,
    waiting: BTreeMap<RequestId, (Owner, Now)>,
    /// When the last append or read check was sent.
    last_caller_at: Now,
    pub(crate) turns: AppendQueue,
    pub(crate) cap: Cap,
    pub(crate) uploads: Uploads,
    pub(crate) store: StoreCalls,
    pub(crate) packs: PackBudget,
    pub(crate) verification: VerificationBudget,
    pub(crate) early: EarlyTurns,
    pub(crate) memory: Memory,
}

impl Calls {
    pub(super) fn new(config: &Config) -> Self {
        let mut calls =
            Self { cap: Cap::new(config.rate_cap), memory: Memory::new(config.log_memory), ..Self::default() };
        if let Some(interval) = config.early_snapshot_interval {
            calls.early.enable(EarlyRule { floor_bytes: config.early_snapshot_floor_bytes, interval });
        }
        calls
    }

    pub(crate) fn outstanding(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn has_outstanding(&self, group: GroupNumber) -> bool {
        self.waiting.values().any(|(owner, _)| matches!(owner, Owner::Group(number, _) if *number == group))
    }

    /// Whether none of the node's groups has callers that background work could delay.
    pub(crate) fn has_no_callers(&self, now: Now) -> bool {
        now.since(self.last_caller_at) >= IDLE_AFTER
    }

    /// Returns the group whose turn it is to take an early snapshot.
    pub(crate) fn call_early_snapshot(&mut self, now: Now) -> Option<GroupNumber> {
        self.early.call(now, |group| self.uploads.allow(group, now))
    }

    pub(super) fn register(&mut self, owner: Owner, now: Now) -> RequestId {
        self.last_id += 1;
        let id = RequestId(self.last_id);
        if owner.is_append() {
            self.turns.append_sent();
        }
        if owner.is_append() || owner.lane() == Lane::Checks {
            self.last_caller_at = now;
        }
        self.waiting.insert(id, (owner, now));
        id
    }

    /// Removes a request. Returns its owner and the time at which it was sent.
    pub(crate) fn take(&mut self, id: RequestId) -> Option<(Owner, Now)> {
        let (owner, sent) = self.waiting.remove(&id)?;
        if owner.is_append() {
            self.turns.append_completed();
        }
        Some((owner, sent))
    }
}
