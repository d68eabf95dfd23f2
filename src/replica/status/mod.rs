//! The status that a replica reports.

mod cause;
mod divergence;
mod member;
mod readiness;
mod reason;
mod recovered;
mod replica;
pub(crate) mod service;
mod store;

use std::time::Duration;

use bequest_recovery::backup::Marks;

use crate::error::ProposeError;
pub use cause::FailoverCause;
pub use divergence::Divergence;
pub use member::MemberLink;
pub use readiness::Unready;
pub(crate) use readiness::{Need, Readiness};
pub use reason::ReasonCode;
pub use recovered::RecoveredEntries;
#[cfg(feature = "node-lite")]
pub(crate) use replica::is_nearly_full;
pub use replica::{ReplicaRole, Status};
use service::Service;
pub use store::{RestorePhase, RestoreProgress, StoreContents, StoreStatus};

/// A replica's status, with the facts that only the driver's monitoring needs.
#[derive(Clone, Debug)]
pub struct StatusUpdate {
    /// The status. The driver adds the size of the state and the overload, which the core cannot observe.
    pub status: Status,
    /// The role, the condition or the counters have changed. Any other update only refreshes the rest.
    pub is_news: bool,
    /// The members, after an [inspection](super::GroupInput::Inspect) and with news of more than counters. The list is
    /// empty until the group's metadata has been read.
    pub members: Option<Vec<MemberLink>>,
    /// Why this node last became the leader.
    pub failover_cause: Option<FailoverCause>,
    /// The lowest version that this node's state machine supports.
    pub version_min: u32,
    /// The `Busy` error for the limit that delays or refuses writes at the leader, if any.
    pub bottleneck: Option<ProposeError>,
    /// What a backup of the state must carry, once the notes have been read.
    pub marks: Option<Marks>,
    /// Which members serve the group.
    pub service: Service,
}

impl StatusUpdate {
    /// The group's availability.
    pub fn mode(&self) -> &Mode {
        &self.status.mode
    }
}

/// The availability of a group, as seen from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A leader serves and every other node's link is up.
    Full,
    /// A leader serves, but not all nodes are linked.
    Solo,
    /// No leader serves yet, because a startup or a failover is in progress.
    Recovering,
    /// This node has no connection to ZooKeeper.
    NoKeeper,
    /// The group has stopped on this node, or the node itself has stopped.
    Fenced,
}

/// The duration of each step of the last failover to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct FailoverReport {
    /// Entries replayed from WALs.
    pub entries: u64,
    /// Bytes replayed from WALs and snapshots.
    pub bytes: u64,
    /// From the last sign of the old leader to the decision to seal.
    pub detect: Duration,
    /// From then until the seal succeeded.
    pub seal: Duration,
    /// From then until the WALs were read.
    pub read: Duration,
    /// From then until their entries were in the local log, and any snapshot was restored.
    pub replay: Duration,
    /// The commit phase: from the end of the replay until the term's first entry was committed.
    pub stand: Duration,
}
