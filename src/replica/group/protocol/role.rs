//! The interface of a role: its events, and the transitions that a role can request.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use bequest_recovery::keeper::{Outcome, SessionNumber};
use bequest_recovery::pack::ObjectName;
use bequest_recovery::reader::{Place, Tail};
use bequest_recovery::store;

use super::catch_up::CatchUp;
use super::condition::Condition;
use super::detector::Cause;
use super::failover::Failover;
use super::state::Protocol;
use super::stored::ballot::VersionedBallot;
use super::writes::forward::Tag;
use crate::busy::Busy;
use crate::error::{GroupError, ReadError};
use crate::replica::context::{Context, RoleCall, StorePurpose, Usage};
use crate::replica::group::shared::Shared;
use crate::replica::liveness::Claim;
use crate::replica::message::{Attempts, Fragment, FreshSnapshot, RaftBytes};
use crate::replica::status::{ReplicaRole, StoreStatus};
use crate::replica::{MachineEvent, NodeId, Now, Token};

/// A handler's result: stay in the role, or leave it. With `?`, no code of a role runs after it has decided to leave.
pub(crate) type Step<T = ()> = ControlFlow<Transition, T>;

/// The role does not change.
pub(crate) const STAY: Step = Continue(());

/// Turns an error into [`Transition::Fail`].
pub(crate) fn or_fail<T>(result: Result<T, GroupError>) -> Step<T> {
    result.map_or_else(|error| Break(Transition::Fail(error)), Continue)
}

/// Turns an error of a [`CatchUp`] into [`Transition::AwaitRepair`] if another node could repair it, and else into `Fail`.
pub(crate) fn or_await_repair<T>(result: Result<T, GroupError>, shared: &mut Shared) -> Step<T> {
    match result {
        Err(error) if shared.integrity.can_be_repaired(&shared.protocol, &error) => {
            Break(Transition::AwaitRepair(error))
        }
        result => or_fail(result),
    }
}

/// A change of role.
#[derive(Debug)]
pub(crate) enum Transition {
    /// Read the log from ZooKeeper without taking the ballot.
    CatchUp,
    /// Follow. The replica has read the log up to this place in the WAL.
    CaughtUp(Place),
    /// Become a candidate.
    Seal(Cause),
    /// Lead. The campaign was won.
    Lead(Box<Failover>, Box<Tail>),
    /// Follow after a back-off. Another node has taken the ballot.
    Deposed,
    /// Like `Deposed`, but first complete a restore that cannot be cancelled, or is too long to repeat.
    FinishRestore(Box<CatchUp>),
    /// Follow, or ask for the snapshot of a rebuild. This node does not hold the ballot.
    Follow,
    /// Ask for the snapshot of a rebuild, instead of catching up.
    Rebuild,
    /// Like `Rebuild`, but only if the state fails verification.
    CheckState,
    /// Vacate the ballot, then follow.
    Resign(Condition),
    /// Vacate the ballot if this node holds it, then wait for a leader to replace the data that the error names.
    AwaitRepair(GroupError),
    /// Vacate the ballot if this node holds it, then stop.
    Fail(GroupError),
    /// Stop without vacating the ballot. If a deletion of the group could explain the error, check for a deletion
    /// first.
    Stop(GroupError),
    /// Stop for this cause, which is final.
    Halt(GroupError),
}

/// When a role needs its next tick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timers {
    pub(crate) at: Option<Now>,
    /// Also tick when the core has not been stepped for this long.
    pub(crate) idle: Option<Duration>,
}

impl Timers {
    pub(crate) fn at(at: Option<Now>) -> Self {
        Self { at, idle: None }
    }
}

/// The role's part of the status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoleStatus<'a> {
    pub(crate) kind: ReplicaRole,
    pub(crate) error: Option<&'a GroupError>,
    pub(crate) wal_segments: u64,
    pub(crate) snapshot_problem: Option<&'a str>,
    pub(crate) store_problem: Option<&'a str>,
    /// The evidence that a clone uses the snapshot store, and the remedy.
    pub(crate) store_sharing: Option<&'a str>,
    /// A published object that this follower cannot read.
    pub(crate) unreadable_object: Option<ObjectName>,
    /// The stored data that the leader is replacing.
    pub(crate) corruption: Option<&'a str>,
    pub(crate) bottleneck: Option<Busy>,
}

impl RoleStatus<'_> {
    pub(crate) fn new(kind: ReplicaRole) -> Self {
        Self {
            kind,
            error: None,
            wal_segments: 0,
            snapshot_problem: None,
            store_problem: None,
            store_sharing: None,
            unreadable_object: None,
            corruption: None,
            bottleneck: None,
        }
    }
}

/// What a peer link has revealed about the holder of the ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HolderNews {
    /// The holder reads or applies the WAL.
    Recovering,
    /// The holder restores a snapshot, which can take any time.
    Restoring,
    Serving,
    Dead,
}

/// What can happen to a role.
#[derive(Debug)]
pub(crate) enum RoleEvent<'a> {
    /// One of the role's [timers](RoleState::timers) may be due.
    Tick,

    // ZooKeeper and the snapshot store.
    /// The node is registered and has a connection, for the first time or again.
    Connected,
    /// One of this role's requests has an outcome.
    Outcome { call: RoleCall, session: SessionNumber, outcome: Outcome },
    /// The snapshot store has answered one of this role's requests.
    StoreReply { purpose: StorePurpose, reply: store::Reply },
    /// A znode of the group, other than the ballot, may have changed.
    ZnodeChanged(&'a str),
    /// The ballot is being polled. A watch can be lost, so watched znodes are polled as well.
    Poll,
    /// A newer version of the ballot has been seen.
    BallotChanged,
    /// A read of the ballot has failed.
    BallotUnreadable { denied: bool },
    /// A read of the ballot has ended, with any result.
    BallotReadEnded,

    // Failure detection.
    /// There is new evidence about the leader, or about this node's fitness to replace it.
    CheckLeader,
    /// A liveness probe of the leader has been answered, or has timed out.
    ChallengeEnded,
    /// Something that kept this node from leading has ended.
    BecameEligible,
    /// A heartbeat or a refused connection has shown what the holder of the ballot is doing.
    HolderNews(HolderNews),

    // Peers.
    /// Only followers and leaders step Raft messages: nothing may change the log between the seal and the campaign.
    RaftMessage(NodeId, &'a RaftBytes),
    /// The peer may have lost entries that it acknowledged.
    PeerReset(NodeId),
    /// The leader cannot bring this replica up to date from its own log.
    AskedToCatchUp,
    /// A peer has forwarded proposals.
    Attempts(NodeId, Attempts),
    /// A piece of a peer's large attempt.
    Fragment(NodeId, Fragment),
    /// A peer asks for a read index, to serve linearizable reads from its own state machine.
    ReadIndexRequest(NodeId, Tag),
    /// A peer asks for a snapshot to rebuild its state from.
    SnapshotRequest { peer: NodeId, nonce: u64 },
    /// The leader's answer to such a request.
    SnapshotReply(NodeId, FreshSnapshot),
    /// A follower has answered whether it can write to the snapshot store.
    StoreChecked { peer: NodeId, is_writable: bool },

    // Callers and the state machine.
    /// A caller or a shutdown wants this node to give up the leadership.
    GiveUpLeadership,
    /// Asks a leader to transfer its leadership to this peer.
    TransferTo(NodeId),
    /// The state machine is still working on its snapshot.
    SnapshotProgress,
    /// The state machine has applied entries, is silent, or has advanced a snapshot or a restore.
    Machine(MachineEvent),
}

/// Handles an event for which a role has no rule of its own.
pub(crate) fn by_default(
    role: &mut (impl RoleState + ?Sized),
    shared: &mut Shared,
    cx: &mut Context<'_>,
    event: RoleEvent<'_>,
) -> Step {
    match event {
        RoleEvent::Connected => {
            shared.protocol.read_ballot(cx);
            role.handle(shared, cx, RoleEvent::Tick)?;
        }
        RoleEvent::BallotUnreadable { denied: true } => shared.protocol.report_ballot_denied(),
        RoleEvent::ChallengeEnded => role.handle(shared, cx, RoleEvent::CheckLeader)?,
        _ => {}
    }
    STAY
}

/// The behaviour of a replica in one role. The defaults suit a passive role.
#[expect(unused_variables, reason = "the default methods ignore their arguments, whose names document them")]
pub(crate) trait RoleState: std::fmt::Debug + Send + std::panic::UnwindSafe {
    // Queries.

    /// The role as the status reports it.
    fn kind(&self) -> ReplicaRole;

    fn status(&self, cx: &Context<'_>) -> RoleStatus<'_> {
        RoleStatus::new(self.kind())
    }

    /// The role's use of the snapshot store, without the URL.
    fn store_status(&self) -> StoreStatus {
        StoreStatus::default()
    }

    /// The error that stopped the group, if it is stopped.
    fn error(&self) -> Option<&GroupError> {
        None
    }

    /// The ballot, if this replica has won it and is not vacating it.
    fn held_ballot(&self) -> Option<&VersionedBallot> {
        None
    }

    /// The claim that this replica's heartbeats make about the held ballot. `None` invites the peers to take over.
    fn claim(&self, protocol: &Protocol, cx: &Context<'_>) -> Option<Claim> {
        None
    }

    /// The claim with which this replica answers a liveness probe.
    fn answer(&self, protocol: &Protocol, cx: &Context<'_>) -> Option<Claim> {
        self.claim(protocol, cx)
    }

    /// Whether raft-rs leads, even if nothing of its term is committed yet.
    fn leads(&self) -> bool {
        false
    }

    /// Whether the replica leads or follows, with no leadership transfer under way.
    fn is_steady(&self) -> bool {
        false
    }

    /// Whether the replica is *cold*: it has yet to read the log for the first time, and could postpone that cheaply.
    fn is_cold(&self, protocol: &Protocol) -> bool {
        false
    }

    /// The memory that the role holds outside the log.
    fn memory(&self, cx: &Context<'_>) -> Usage {
        Usage::default()
    }

    // Lifecycle, time and events.

    /// Runs when the replica has entered the role.
    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {}

    /// Cancels the role's work and answers its callers.
    fn leave(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {}

    /// Offers the role a fatal error. Returns whether the role takes care of stopping the group.
    fn absorb_failure(&mut self, error: &GroupError) -> bool {
        false
    }

    fn timers(&self, shared: &Shared, cx: &Context<'_>) -> Timers {
        Timers::default()
    }

    /// Whether a tick is useless until some event arrives.
    fn is_blocked(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        !cx.facts.usable()
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        by_default(self, shared, cx, event)
    }

    // Callers.

    /// Whether the replica leads, or expects to as soon as ZooKeeper answers.
    fn accepts_proposals(&self, protocol: &Protocol, cx: &Context<'_>) -> bool {
        false
    }

    /// Checks that a proposal of `size` bytes is within the limits.
    fn check_capacity(&mut self, shared: &Shared, cx: &Context<'_>, size: usize) -> Result<(), Busy> {
        let Shared { protocol, .. } = shared;
        protocol.batch.check_in_flight(cx, protocol.backlog.size(), size)?;
        protocol.check_wal_room(size)
    }

    /// Starts a linearizable read.
    fn read(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, token: Token) -> Result<(), ReadError> {
        Err(ReadError::NotLeader { leader: protocol.ballot.other_leader(cx) })
    }

    // The end of a step, in this order.

    /// Passes this node's forwarded calls to the leader. In other roles they wait.
    fn forward(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {}

    /// Adds what the step has collected to the log.
    fn prepare(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {}

    /// Passes what raft-rs has ready to the disk and the state machine.
    fn process_ready(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        or_fail(shared.protocol.process_ready(cx))
    }

    /// Sends what the step has produced.
    fn flush(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        shared.protocol.log.send_messages(cx, &shared.protocol.info, None);
        STAY
    }

    /// Panics unless the role's [invariants](super::invariants) hold. The driver has not yet seen the step's effects.
    fn check_invariants(&self, shared: &Shared);
}
