//! A replica that cannot recover because stored data is missing, corrupt or in doubt reports that, and waits for a new snapshot.
//!
//! It holds no ballot and does not seal, so a node that has the state can lead. It stops if no such node can exist.

use std::collections::BTreeSet;
use std::ops::ControlFlow::Break;

use bequest_recovery::keeper::{Outcome, Reply, Request, Urgency};
use bequest_recovery::{path, planted};

use super::repair_request::{ReaderState, RepairRequest};
use super::repair_wait::RepairWait;
use crate::error::GroupError;
use crate::replica::context::{Context, RoleCall};
use crate::replica::group::protocol::condition::Condition;
use crate::replica::group::protocol::invariants::{self, CHECKS_ALL};
use crate::replica::group::protocol::role::{RoleEvent, RoleState, STAY, Step, Timers, Transition, by_default};
use crate::replica::group::protocol::state::Protocol;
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
        let Shared { protocol, integrity, .. } = shared;
        let request = integrity.findings.write_request(protocol.info(), cx, ReaderState::Waiting, replace);
        protocol.info().call(cx, Urgency::Normal, RoleCall::Pin { replace }, request);
    }

    /// Starts a round of reads that finds out which peers cannot repair the data.
    ///
    /// A peer that is down may return with the state. This replica waits for such a peer if an object is unreadable. In
    /// the other cases, a peer without a `live` znode counts as unable.
    fn ask_peers(&mut self, protocol: &Protocol, cx: &mut Context<'_>) {
        self.unable.clear();
        for peer in protocol.info().peers(cx.config.node) {
            let read = RepairRequest::read_request(protocol.info(), peer);
            protocol.info().call(cx, Urgency::Normal, RoleCall::RepairRequest(peer), read);
            if !matches!(self.error, GroupError::ObjectUnreadable { .. }) {
                let request = Request::Exists { path: path::live(peer.0), watch: false };
                protocol.info().call(cx, Urgency::Normal, RoleCall::PeerLive(peer), request);
            }
        }
    }

    /// Whether this replica refuses a snapshot in doubt, and `peer` has stopped or has no better state.
    fn expects_nothing_of(&self, shared: &Shared, cx: &Context<'_>, peer: NodeId) -> bool {
        let Shared { protocol, integrity, health } = shared;
        let has_stopped = cx.facts.is_linked(peer) && health.running_peers(protocol, cx).all(|node| node != peer);
        let is_useless = has_stopped || !integrity.could_replace_state(peer);
        is_useless && matches!(self.error, GroupError::SnapshotInDoubt { .. })
    }

    /// Reads the same data again, in case it has been restored.
    fn retry(protocol: &mut Protocol) -> Step {
        protocol.snapshots_mut().forget_bad_objects();
        Break(Transition::CatchUp)
    }

    /// Records that a peer cannot repair the data. Stops the replica once no peer can.
    fn peer_is_unable(&mut self, protocol: &Protocol, cx: &Context<'_>, peer: NodeId) -> Step {
        self.unable.insert(peer);
        if protocol.info().peers(cx.config.node).all(|peer| self.unable.contains(&peer)) {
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
        shared.integrity.repair_wait.get_or_insert(RepairWait::new(cx.now)).attempt_failed(cx.now);
        shared.protocol.set_condition(match &self.error {
            GroupError::SnapshotInDoubt { index, .. } => Condition::AwaitingSoundSnapshot(*index),
            GroupError::ObjectUnreadable { object, what } => {
                Condition::AwaitingRepair(format!("object={object} {what}"))
            }
            error => Condition::AwaitingRepair(error.to_string()),
        });
        Self::report(shared, cx, true);
    }

    fn timers(&self, shared: &Shared, _: &Context<'_>) -> Timers {
        Timers::at(shared.integrity.repair_wait.as_ref().map(RepairWait::retry_at))
    }

    fn handle(&mut self, shared: &mut Shared, cx: &mut Context<'_>, event: RoleEvent<'_>) -> Step {
        match event {
            RoleEvent::Tick => self.tick(shared, cx)?,
            RoleEvent::Outcome { call, outcome, .. } => self.outcome(shared, cx, call, outcome)?,
            RoleEvent::Poll => self.poll(shared, cx),
            RoleEvent::BallotChanged => self.ballot_changed(&mut shared.protocol, cx)?,
            event => by_default(self, shared, cx, event)?,
        }
        STAY
    }

    fn check_invariants(&self, shared: &Shared) {
        invariants::check_passive(&shared.protocol);
        if CHECKS_ALL {
            // Without a planned retry, the replica would never read data that an operator has restored (I8).
            assert!(shared.integrity.repair_wait.is_some(), "awaits a repair without a planned retry");
        }
    }
}

// The handlers of events.
impl AwaitingRepair {
    fn tick(&mut self, shared: &mut Shared, cx: &mut Context<'_>) -> Step {
        let Some(wait) = &mut shared.integrity.repair_wait else { return STAY };
        if cx.facts.usable() && wait.take_retry(cx.now) {
            return Self::retry(&mut shared.protocol);
        }
        STAY
    }

    fn outcome(&mut self, shared: &mut Shared, cx: &mut Context<'_>, call: RoleCall, outcome: Outcome) -> Step {
        match (call, &outcome) {
            (RoleCall::Pin { replace: true }, Outcome::Refused(_)) => Self::report(shared, cx, false),
            // The report precedes any stop, because the peers decide by it whether to stop too.
            (RoleCall::Pin { .. }, Outcome::Ok(_) | Outcome::Refused(_)) => {
                self.is_reported = matches!(outcome, Outcome::Ok(_));
                self.ask_peers(&shared.protocol, cx);
            }
            (RoleCall::RepairRequest(peer), _) => {
                // A later incarnation may have found its disk again.
                let known = cx.facts.peers.get(&peer).and_then(|peer| peer.known);
                let is_current =
                    |report: &RepairRequest| known == Some(Incarnation(report.incarnation)) || planted!(OldReportStops);
                let report = RepairRequest::from_outcome(shared.protocol.info(), &outcome);
                let is_waiting = report.is_some_and(|report| report.is_waiting && is_current(&report));
                if is_waiting || self.expects_nothing_of(shared, cx, peer) {
                    return self.peer_is_unable(&shared.protocol, cx, peer);
                }
            }
            (RoleCall::PeerLive(peer), Outcome::Ok(Reply::Stat(None))) => {
                return self.peer_is_unable(&shared.protocol, cx, peer);
            }
            (RoleCall::Pointer, Outcome::Ok(Reply::Stat(Some(stat)))) => {
                let Some(wait) = &mut shared.integrity.repair_wait else { return STAY };
                if wait.pointer_moved(stat.version) {
                    return Break(Transition::CatchUp);
                }
            }
            _ => {}
        }
        STAY
    }

    fn poll(&mut self, shared: &mut Shared, cx: &mut Context<'_>) {
        if !self.is_reported {
            Self::report(shared, cx, true);
            return;
        }
        self.ask_peers(&shared.protocol, cx);
        let request = Request::Exists { path: shared.protocol.info().paths().pointer(), watch: false };
        shared.protocol.info().call(cx, Urgency::Normal, RoleCall::Pointer, request);
    }

    /// Retries when another node holds the ballot, because that node may have found the data intact.
    fn ballot_changed(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Step {
        if protocol.ballot().other_leader(cx).is_some() {
            return Self::retry(protocol);
        }
        STAY
    }
}
