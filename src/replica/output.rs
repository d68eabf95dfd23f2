//! Everything that the core returns. [`Effect`] and its status are exhaustive, so newer outputs are declared here.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::backup::Marks;
use bequest_recovery::record::{Addresses, Limits};

use super::event::{Effect, GroupNumber, NodeId, Now, Token};
use super::input::StoreCall;
use super::notice::Notice;
use super::safeguard::Safeguard;
use super::status::service::Service;
use super::status::{Divergence, FailoverCause, ReasonCode, StoreStatus, Unready};
use crate::error::ProposeError;
pub use crate::error::RebuildError;

/// The result of one step.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Output {
    /// The effects to carry out, in order.
    pub effects: Vec<Effect>,
    /// The requests to snapshot stores. They may be executed in any order.
    pub store_calls: Vec<StoreCall>,
    /// The hosted groups that have an [`Effect::Status`] in this step, or were [inspected](super::input::Input::Inspect).
    pub groups: BTreeMap<GroupNumber, GroupDetails>,
    /// The [rebuilds](super::input::GroupInput::Rebuild) that have ended, with the index of the restored snapshot.
    pub rebuilds: Vec<(Token, Result<u64, RebuildError>)>,
    /// The latest time for the next step.
    pub wake_at: Option<Now>,
    /// The bytes that count against [`Options::log_memory`](super::Options::log_memory).
    pub log_memory_used: u64,
    /// For how long, in total, the [caps](super::RateCap) on bytes and on transactions have delayed requests.
    pub cap_delays: [Duration; 2],
    #[cfg_attr(not(feature = "node-lite"), allow(dead_code, reason = "only the driver reads notices"))]
    pub(crate) notices: Vec<(GroupNumber, Notice)>,
    /// The state machines to flush, behind the effects of this step.
    pub(crate) flushes: Vec<GroupNumber>,
    /// The subtrees in which no watch is needed any more.
    pub unwatched: Vec<String>,
    /// The peers that need not be dialled any more. This overrides the effects of the same step.
    pub forgotten_peers: Vec<NodeId>,
}

/// The rest of a group's status, as of the end of the step.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct GroupDetails {
    /// The reason code of the latest status, if there was one. Every change of the code comes with a status.
    pub reason_code: Option<ReasonCode>,
    /// Why this node last became the leader.
    pub failover_cause: Option<FailoverCause>,
    /// The group's level and limits, once its ballot has been read.
    pub level_and_limits: Option<(u32, Limits)>,
    /// The version of the state machine at the applied index.
    pub version: u32,
    /// The lowest version that this node's state machine supports.
    pub version_min: u32,
    /// The version above which an operator has forbidden a rise.
    pub version_hold: Option<u32>,
    /// The first difference between two replicas, while the group has diverged.
    pub divergence: Option<Divergence>,
    /// The `Busy` error for the limit that delays or refuses writes at the leader, if any. It needs replica reports.
    pub bottleneck: Option<ProposeError>,
    /// The entries that the replica has recovered since it was joined.
    pub recovered: super::status::RecoveredEntries,
    /// This node's caps on bytes and on transactions per second.
    pub(crate) rate_caps: [Option<u64>; 2],
    /// What a copy of the state must carry, once the notes have been read.
    pub(crate) marks: Option<Marks>,
    /// Which members serve the group. It needs replica reports.
    pub(crate) service: Service,
    /// A corruption report lasts, or the notes may not have its consequences yet.
    pub(crate) needs_report_file: bool,
    /// The copy of the state that must precede an [`Effect::RestoreBegin`] of this step.
    pub(crate) safeguard: Option<Safeguard>,
    /// Set while the state may be better than the stored snapshots. It names the copy that a graceful stop makes.
    pub(crate) saves_at_stop: Option<u64>,
    /// The state of the group's snapshot store, if it has one.
    pub store: Option<StoreStatus>,
    /// Whether the chunks of a snapshot that starts now should be compressed. The core accepts plain ones too.
    #[doc(hidden)]
    pub compresses_chunks: bool,
    /// The members, once the group's metadata has been read. It is `None` with a status in which only counters changed.
    pub members: Option<Vec<MemberLink>>,
}

/// A member of a group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberLink {
    /// The member.
    pub node: NodeId,
    /// Its addresses, unless it has never registered.
    pub addresses: Option<Addresses>,
    /// The time since its last message, or `None` without a link. It is zero for this node.
    pub silent_for: Option<Duration>,
    /// The committed entries that it has not acknowledged, if this node leads it.
    pub lag: Option<u64>,
    /// Why it has no working replica, if it is this node or a linked peer.
    pub stopped: Option<String>,
    /// The highest version that its state machine supports. It is `None` without a link, and for an older release.
    pub version_max: Option<u32>,
    /// Why it could not take over now, although it is linked and has not stopped.
    pub unready: Option<Unready>,
    /// How long it would need to apply what is committed. It is `None` without a link, and for an older release.
    pub takeover_time: Option<Duration>,
    /// Whether this peer leads, and its state machine has committed an entry of its term. An older release does not say.
    pub is_answering: Option<bool>,
}

#[cfg(feature = "node-lite")]
impl MemberLink {
    /// The member's readiness, or `None` if it has no link or has stopped.
    pub(crate) fn readiness(&self) -> Option<super::status::Readiness> {
        if self.silent_for.is_none() || self.stopped.is_some() {
            return None;
        }
        Some(super::status::Readiness { unready: self.unready, takeover_time: self.takeover_time.unwrap_or_default() })
    }
}

#[doc(hidden)]
impl From<&GroupDetails> for Service {
    fn from(details: &GroupDetails) -> Self {
        details.service
    }
}
