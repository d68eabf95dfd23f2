//! Restrains one group's moves by placement, so that they do not repeat or undo transfers with other causes.

use std::time::Duration;

use bequest_recovery::backoff::Backoff;

use crate::replica::context::Context;
use crate::replica::group::protocol::detector::Cause;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::message::TransferRequest;
use crate::replica::{Incarnation, NodeId, Now};

/// How long a leadership stays where an operator, an application or a local fault has moved it.
const GRACE: Duration = Duration::from_secs(300);
/// The shortest time between two of this node's transfers. It doubles while they recur within four times that,
/// or while their target fails within [`GRACE`] more.
const BACK_OFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));

/// The last transfer that this node has made for placement.
#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Now,
    version: i32,
    revision: u64,
    back_off: Duration,
}

/// The last transfer to this node, for any cause.
#[derive(Clone, Copy, Debug)]
struct Received {
    at: Now,
    version: i32,
    revision: u64,
    from: NodeId,
    incarnation: Option<Incarnation>,
    is_placement: bool,
}

#[derive(Debug, Default)]
pub(crate) struct PlacementHistory {
    sent: Option<Sent>,
    received: Option<Received>,
    stalled_at: Option<Now>,
}

impl PlacementHistory {
    /// Records that this node's leadership has ended while its disk or state machine hung.
    pub(crate) fn stalled(&mut self, now: Now) {
        self.stalled_at = Some(now);
    }

    /// Whether this node may ask for the leadership. It may not if its last one has recently ended in a stall.
    pub(crate) fn may_request(&self, now: Now) -> bool {
        self.stalled_at.is_none_or(|at| now.since(at) >= GRACE)
    }

    /// Records a transfer of this ballot, unless it is too early for one. Returns whether it did.
    pub(crate) fn try_transfer(&mut self, cx: &Context<'_>, ballot: &VersionedBallot) -> bool {
        // An operator's change takes effect at once, and the failover that it has caused is no member's fault.
        let revision = ballot.revision();
        self.sent.take_if(|sent| sent.revision != revision);
        self.received.take_if(|received| received.revision != revision);
        // A leader that transferred because it was shutting down has lost its link, and may have the group back.
        let is_in_grace = |received: Received| {
            !received.is_placement
                && cx.now.since(received.at) < GRACE
                && cx.facts.link(received.from) == received.incarnation
        };
        if self.received.is_some_and(is_in_grace) || self.sent.is_some_and(|sent| cx.now < sent.at + sent.back_off) {
            return false;
        }
        let recent = self.sent.filter(|sent| {
            let was_handed_back = self.received.is_some_and(|received| received.version > sent.version);
            let has_failed_soon = !was_handed_back && cx.now < sent.at + sent.back_off + GRACE;
            has_failed_soon || cx.now < sent.at + sent.back_off * 4
        });
        let back_off = recent.map_or(BACK_OFF.min, |sent| BACK_OFF.after(sent.back_off));
        self.sent = Some(Sent { at: cx.now, version: ballot.version, revision, back_off });
        true
    }

    /// Whether this node transfers the ballot with this version for placement.
    pub(crate) fn is_transferring(&self, version: i32) -> bool {
        self.sent.is_some_and(|sent| sent.version == version)
    }

    pub(crate) fn asked_to_lead(
        &mut self,
        cx: &Context<'_>,
        ballot: &VersionedBallot,
        from: NodeId,
        request: &TransferRequest,
    ) {
        let TransferRequest { version, is_placement, .. } = *request;
        let incarnation = cx.facts.peers.get(&from).and_then(|peer| peer.known);
        self.received =
            Some(Received { at: cx.now, version, revision: ballot.revision(), from, incarnation, is_placement });
    }

    /// Returns [`Cause::Nearer`] if this node takes over because it is nearer to ZooKeeper, and `cause` otherwise.
    /// `ballot` is the one to be sealed.
    pub(crate) fn refine(&self, cx: &Context<'_>, cause: Cause, ballot: &VersionedBallot) -> Cause {
        let is_placement = self.received.is_some_and(|last| last.version == ballot.version && last.is_placement);
        let is_for_latency =
            cx.config.lead_near_zookeeper && ballot.priority(cx.config.node.0) == ballot.priority(ballot.node);
        if cause == Cause::HandOver && is_placement && is_for_latency { Cause::Nearer } else { cause }
    }
}
