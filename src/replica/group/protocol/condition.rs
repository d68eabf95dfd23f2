//! Why a group is not being served, with the text for its status.

use bequest_recovery::keeper::Reason;
use thiserror::Error;

use crate::error::GroupError;
use crate::replica::group::protocol::detector::Cause;
use crate::replica::notice::StepDownCause;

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
    #[error(
        "waiting for a leader to replace unreadable data: {0}; if no node has the state, put the data back or restore a backup"
    )]
    AwaitingRepair(String),
    #[error("waiting for a sound member to lead and to replace a snapshot in doubt: index={0}")]
    AwaitingSoundSnapshot(u64),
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
