//! A replica that cannot recover because stored data is missing or corrupt reports that, and waits for a new snapshot.
//!
//! It holds no ballot and does not seal, so a node that has the state can lead. It stops if no such node can exist.

use std::collections::BTreeSet;
use std::ops::ControlFlow::Break;

use bequest_recovery::keeper::{Outcome, Reply, Request, SessionNumber, Urgency};
use bequest_recovery::{path, planted};

use super::repair_request::{ReaderState, RepairRequest};
use super::repair_wait::RepairWait;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::health::condition::Condition;
use crate::replica::group::protocol::invariants::{self, CHECKS_ALL};
use crate::replica::group::protocol::role::{RoleState, Step, Timers, Transition, STAY};
use crate::replica::group::shared::Shared;
use crate::replica::status::ReplicaRole;
use crate::replica::{Incarnation, NodeId};

#[derive(Debug)]
pub(crate) struct AwaitingRepair {
    error: GroupError,
    is_reported: bool,
    /// The peers that cannot repair the data, according to the current round of reads.
    unable: BTreeSet<NodeId>,
}

impl AwaitingRepair {
    pub(crate) fn new(error: GroupError) -> Self {
        Self { error, is_reported: false, unable: BTreeSet::new() }
    }

    fn report(shared: &Shared, cx: &mut Context<'_>, replace: bool) {
        let request = shared.findings.write_request(&shared.info, cx, ReaderState::Waiting, replace);
        shared.info.call(cx, Urgency::Normal, RoleCall::Pin { replace }, request);
    }

    /// Starts a round of reads that finds out which peers cannot repair the data.
    ///
    /// A peer that is down may return with the state. This replica waits for such a peer if an object is unreadable. If
    /// a znode is, a peer without a `live` znode counts as unable.
    fn ask_peers(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        self.unable.clear();
        for peer in shared.info.peers(cx.config.node) {
            let read = RepairRequest::read_request(&shared.info, peer);
            shared.info.call(cx, Urgency::Normal, RoleCall::RepairRequest(peer), read);
            if matches!(self.error, GroupError::Damaged { .. }) {
                let request = Request::Exists { path: path::live(peer.0), watch: false };
                shared.info.call(cx, Urgency::Normal, RoleCall::PeerLive(peer), request);
            }
        }
    }

    /// Reads the same data again, in case it has been restored.
    fn retry(shared: &mut Shared) -> Step {
        shared.snapshots.forget_bad_objects();
        Break(Transition::CatchUp)
    }

    /// Records that a peer cannot repair the data. Stops the replica once no peer can.
    fn peer_is_unable(&mut self, shared: &Shared, cx: &Context<'_>, peer: NodeId) -> Step {
        self.unable.insert(peer);
        if shared.info.peers(cx.config.node).all(|peer| self.unable.contains(&peer)) {
            return Break(Transition::Stop(self.error.clone()));
        }
        STAY
    }
}

impl RoleState for AwaitingRepair {
    fn kind(&self) -> ReplicaRole {
        ReplicaRole::Starting
    }

    fn start(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        shared.repair_wait.get_or_insert(RepairWait::new(cx.now)).attempt_failed(cx.now);
        shared.status.set_condition(Condition::AwaitingRepair(match &self.error {
            GroupError::ObjectUnreadable { object, what } => format!("object={object} {what}"),
            error => error.to_string(),
        }));
        Self::report(shared, cx, true);
    }

    fn timers(&self, shared: &Shared, _: &Context<'_>) -> Timers {
        Timers::at(shared.repair_wait.as_ref().map(RepairWait::retry_at))
    }

    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        let Some(wait) = &mut shared.repair_wait else { return STAY };
        if cx.facts.usable() && wait.take_retry(cx.now) {
            return Self::retry(shared);
        }
        STAY
    }

    /// Retries when another node holds the ballot, because that node may have found the data intact.
    fn ballot_changed(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        if shared.ballot.other_leader(cx).is_some() {
            return Self::retry(shared);
        }
        STAY
    }

    fn poll(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if !self.is_reported {
            Self::report(shared, cx, true);
            return;
        }
        self.ask_peers(shared, cx);
        let request = Request::Exists { path: shared.info.paths().pointer(), watch: false };
        shared.info.call(cx, Urgency::Normal, RoleCall::Pointer, request);
    }

    fn outcome(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context<'_>,
        call: RoleCall,
        _: SessionNumber,
        outcome: Outcome,
    ) -> Step {
        match (call, &outcome) {
            (RoleCall::Pin { replace: true }, Outcome::Refused(_)) => Self::report(shared, cx, false),
            // The report precedes any stop, because the peers decide by it whether to stop too.
            (RoleCall::Pin { .. }, Outcome::Ok(_) | Outcome::Refused(_)) => {
                self.is_reported = matches!(outcome, Outcome::Ok(_));
                self.ask_peers(shared, cx);
            }
            (RoleCall::RepairRequest(peer), _) => {
                // A later incarnation may have found its disk again.
                let known = cx.facts.peers.get(&peer).and_then(|peer| peer.known);
                let is_current =
                    |report: &RepairRequest| known == Some(Incarnation(report.incarnation)) || planted!(OldReportStops);
                let report = RepairRequest::from_outcome(&shared.info, &outcome);
                if report.is_some_and(|report| report.is_waiting && is_current(&report)) {
                    return self.peer_is_unable(shared, cx, peer);
                }
            }
            (RoleCall::PeerLive(peer), Outcome::Ok(Reply::Stat(None))) => return self.peer_is_unable(shared, cx, peer),
            (RoleCall::Pointer, Outcome::Ok(Reply::Stat(Some(stat)))) => {
                let Some(wait) = &mut shared.repair_wait else { return STAY };
                if wait.pointer_moved(stat.version) {
                    return Break(Transition::CatchUp);
                }
            }
            _ => {}
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(shared);
        if CHECKS_ALL {
            // Without a planned retry, the replica would never read data that an operator has restored (I8).
            assert!(shared.repair_wait.is_some(), "awaits a repair without a planned retry");
        }
    }
}
