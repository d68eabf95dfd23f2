//! What a replica knows about the members of its group.

use std::time::Duration;

use bequest_recovery::record::Addresses;

use super::Unready;
use crate::node_id::NodeId;

/// A member of a group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberLink {
    /// The member.
    pub node: NodeId,
    /// Its priority, which is 0 if it is a copy.
    pub priority: u32,
    /// Its addresses, unless it has never registered.
    pub addresses: Option<Addresses>,
    /// The time since its last message, or `None` without a link. It is zero for this node.
    pub silent_for: Option<Duration>,
    /// The committed entries that it has not acknowledged, if this node leads it.
    pub lag: Option<u64>,
    /// Why it has no working replica, if it is this node or a linked peer.
    pub stopped: Option<String>,
    /// The highest version that its state machine supports. It is `None` until its report has arrived.
    pub version_max: Option<u32>,
    /// Why it could not take over now, although it is linked and has not stopped.
    pub unready: Option<Unready>,
    /// How long it would need to apply what is committed. It is `None` until its report has arrived.
    pub takeover_time: Option<Duration>,
    /// Whether this peer leads, and its state machine has committed an entry of its term.
    pub is_answering: Option<bool>,
    /// Whether it may last have been started with release 0.1.8. It is `None` until its registration has been read.
    pub may_run_0_1_8: Option<bool>,
}

#[cfg(feature = "node-lite")]
impl MemberLink {
    pub(crate) fn is_copy(&self) -> bool {
        self.priority == bequest_recovery::priority::PRIORITY_OF_COPY
    }

    /// The member's readiness, or `None` if it has no link or has stopped.
    pub(crate) fn readiness(&self) -> Option<super::Readiness> {
        if self.silent_for.is_none() || self.stopped.is_some() {
            return None;
        }
        Some(super::Readiness { unready: self.unready, takeover_time: self.takeover_time.unwrap_or_default() })
    }
}
