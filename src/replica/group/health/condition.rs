//! Why a group is not being served, with the text for its status.

use bequest_recovery::keeper::Reason;
use thiserror::Error;

use crate::error::GroupError;
use crate::replica::notice::StepDownCause;
use crate::replica::status::FailoverCause;

/// Why a node seals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Cause {
    #[error("the ballot names an earlier incarnation of this node")]
    FormerSelf,
    #[error("the ballot is vacant")]
    Vacant,
    #[error("the leader's process was replaced")]
    HolderSuperseded,
    #[error("the leader's process is gone")]
    Refused,
    #[error("the leader says it does not lead")]
    Denied,
    #[error("the leader is silent and did not answer a challenge")]
    Silent,
    #[error("the leader has been silent since zookeeper lost its own leader")]
    MissingSinceElection,
    #[error("the ballot's holder must copy the state first, and this node need not")]
    HolderRestores,
    #[error("the leader handed over")]
    HandOver,
    #[error("the leader handed over because this node is nearer to zookeeper")]
    Nearer,
}

impl From<Cause> for FailoverCause {
    fn from(cause: Cause) -> Self {
        match cause {
            Cause::FormerSelf | Cause::HolderSuperseded => Self::LeaderRestarted,
            Cause::Vacant => Self::Vacant,
            Cause::Refused => Self::LeaderDied,
            Cause::Denied => Self::LeaderStalled,
            Cause::Silent | Cause::MissingSinceElection => Self::LeaderSilent,
            Cause::HolderRestores => Self::CandidateRestoring,
            Cause::HandOver => Self::Transfer,
            Cause::Nearer => Self::NearZooKeeper,
        }
    }
}

/// A local component that hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Stall {
    #[error("the local disk does not answer")]
    Disk,
    #[error("the state machine does not answer")]
    StateMachine,
}

/// The latest event that explains why no leader serves.
#[derive(Debug, Default, Error)]
pub(crate) enum Condition {
    #[default]
    #[error("no leader serves yet")]
    NoLeader,
    #[error("{0}")]
    AnchorBlocked(String),
    #[error("access denied by zookeeper; check the ACL and the credentials")]
    BadCredentials,
    #[error("access denied by zookeeper{}", .path.as_ref().map(|path| format!(": path={path}")).unwrap_or_default())]
    AccessDenied { path: Option<String> },
    #[error("reading again: {0}")]
    ReadRestarted(String),
    #[error("restoring from the snapshot store: {percent}% of {total_mib} MiB, {phase}")]
    Restoring { percent: u64, total_mib: u64, phase: &'static str },
    #[error("waiting for the snapshot store: {0}")]
    StoreUnavailable(String),
    #[error("waiting for a leader to replace unreadable data: {0}; if no node has the state, put the data back or restore a backup")]
    AwaitingRepair(String),
    #[error("rebuilding the state from a snapshot of the leader")]
    Rebuilding,
    #[error("stopping, and checking whether the group was deleted")]
    CheckingDeletion,
    #[error(transparent)]
    TakingOver(Cause),
    #[error("seal refused by zookeeper: path={path} reason={reason:?}")]
    SealRefused { path: String, reason: Reason },
    #[error("a seal of this incarnation landed late")]
    LateSeal,
    #[error("this node may not lead now")]
    Ineligible,
    #[error("the previous WAL is longer than it was read: path={path}")]
    ReadShort { path: String },
    #[error("append refused by zookeeper: path={path} reason={reason:?}")]
    AppendRefused { path: String, reason: Reason },
    #[error("fence refused by zookeeper: reason={0:?}")]
    FenceRefused(Reason),
    #[error("fenced: another node sealed")]
    Fenced,
    #[error("no zookeeper: the session must have expired")]
    SessionExpired,
    #[error(transparent)]
    Stalled(Stall),
    #[error("handed over")]
    HandedOver,
    #[error("the leadership transfer timed out")]
    TransferTimedOut,
    #[error("cannot vacate the ballot: reason={0:?}")]
    VacateRefused(Reason),
    #[error(transparent)]
    Failed(GroupError),
}

impl Condition {
    /// Classifies the condition in which a leadership has ended without a transfer.
    pub(crate) fn step_down_cause(&self) -> StepDownCause {
        match self {
            Self::Stalled(Stall::Disk) => StepDownCause::DiskStalled,
            Self::Stalled(Stall::StateMachine) => StepDownCause::StateMachineStalled,
            Self::SessionExpired => StepDownCause::ZooKeeperUnreachable,
            Self::AppendRefused { .. } | Self::FenceRefused(_) => StepDownCause::ZooKeeperRefused,
            Self::Failed(_) | Self::CheckingDeletion => StepDownCause::Stopped,
            _ => StepDownCause::Deposed,
        }
    }
}
