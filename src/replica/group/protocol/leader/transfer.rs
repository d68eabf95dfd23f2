//! Leadership transfer: the leader commits what it has accepted, and then asks a follower to seal.

use std::time::Duration;

use bequest_recovery::planted;

use super::exit::Exit;
use crate::replica::context::Context;
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::stored::ballot::VersionedBallot;
use crate::replica::group::shared::Shared;
use crate::replica::message::{Body, TransferRequest};
use crate::replica::notice::{StepDownCause, first_cause};
use crate::replica::status::Need;
use crate::replica::{NodeId, Now};

/// After this long the leader resigns, whether or not it has asked a follower.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Extra time for each group, because one follower may have to seal them all.
const SEAL_TIME: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    /// Without a target, any follower will do.
    target: Option<NodeId>,
    pub(super) cause: StepDownCause,
    started_at: Now,
    asked_at: Option<Now>,
}

impl Transfer {
    pub(super) fn new(cx: &Context<'_>, target: Option<NodeId>, cause: StepDownCause) -> Self {
        Self { target, cause, started_at: cx.now, asked_at: None }
    }

    /// A transfer that the leader was asked for. The replica's state shows who asked.
    pub(super) fn requested(shared: &Shared, cx: &Context<'_>, target: Option<NodeId>) -> Self {
        let Shared { protocol, integrity, health } = shared;
        let cause = first_cause([
            (cx.facts.shutting_down, StepDownCause::Shutdown),
            (protocol.is_leaving || !protocol.apply.is_candidate(), StepDownCause::Withdrawn),
            (integrity.defect().is_some(), StepDownCause::Corrupt),
            (target.is_some_and(|peer| integrity.prevails(peer)), StepDownCause::Rebuild),
            (integrity.is_rebuilding(), StepDownCause::Rebuild),
            (health.is_placement_transfer(protocol.ballot.current().version), StepDownCause::Placement),
        ]);
        Self::new(cx, target, cause.unwrap_or(StepDownCause::Requested))
    }

    /// Chooses the ready follower with the highest priority and then the longest log, or else any follower, and asks it
    /// to seal once it has been sent every entry. Without a follower, the leader resigns.
    pub(super) fn advance(
        &mut self,
        shared: &Shared,
        cx: &mut Context<'_>,
        ballot: &VersionedBallot,
    ) -> Result<(), Exit> {
        let engine = shared.protocol.log.engine();
        let is_target = |peer: &NodeId| self.target.is_none_or(|target| target == *peer);
        let needs = [Need::Automatic, Need::Standby, Need::Rebuild, Need::LastResort];
        let needs = if planted!(LaggingStandbyIsChosen) { &needs[3..] } else { &needs[..] };
        let best = needs
            .iter()
            .find_map(|need| engine.most_caught_up(shared.best_peers_for(cx, *need, is_target).into_iter()));
        let Some((peer, sent)) = best else { return Err(Exit::Resign(Condition::HandedOver)) };
        // The request follows the entries on the same link, so it need not wait for their acknowledgement.
        if sent == engine.last() && self.asked_at.is_none() {
            self.asked_at = Some(cx.now);
            let group = shared.protocol.info.uuid().to_bytes();
            let version = ballot.version;
            let is_placement = shared.health.is_placement_transfer(version);
            cx.send(peer, Body::TransferRequest(TransferRequest { group, version, is_placement }));
        }
        Ok(())
    }

    /// Whether the leader should stop waiting for a follower's seal. The follower may be shutting down too, or be
    /// unable to lead.
    pub(super) fn has_timed_out(&self, cx: &Context<'_>) -> bool {
        let seal_timeout = cx.config.election_timeout * 2 + SEAL_TIME * cx.facts.groups;
        cx.now.since(self.started_at) >= TRANSFER_TIMEOUT
            || self.asked_at.is_some_and(|at| cx.now.since(at) >= seal_timeout)
    }
}
