//! Decides whether this replica and its peers could lead, and reports this replica's readiness to them.

use super::Health;
use super::peer_reports::OwnCondition;
use crate::busy::Busy;
use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::group::integrity::Integrity;
use crate::replica::group::protocol::role::RoleStatus;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::message::Standing;
use crate::replica::status::{Need, Readiness, ReplicaRole, Unready};

impl Health {
    /// Whether neither a hang nor refused appends keep this node from sealing now.
    pub(crate) fn may_seal(&self, protocol: &Protocol, integrity: &Integrity, cx: &Context<'_>) -> bool {
        self.stall_to_yield_for(protocol, integrity, cx).is_none() && !self.append_failures.delays_campaign(cx.now)
    }

    /// Whether this follower could take over at once and serve.
    pub(crate) fn is_fit_to_lead(&self, protocol: &Protocol, integrity: &Integrity, cx: &Context<'_>) -> bool {
        protocol.is_caught_up() && self.readiness(protocol, integrity, cx, ReplicaRole::Follower).meets(Need::Automatic)
    }

    /// Whether this replica may ask a healthy leader for the leadership.
    pub(crate) fn may_volunteer(&self, protocol: &Protocol, integrity: &Integrity, cx: &Context<'_>) -> bool {
        self.is_fit_to_lead(protocol, integrity, cx)
            && self.store_probe.problem().is_none()
            && self.append_failures.failed_at().is_none()
            && self.placement.may_request(cx.now)
    }

    /// The linked peers whose replicas are not known to have stopped.
    pub(crate) fn running_peers<'a>(
        &'a self,
        protocol: &'a Protocol,
        cx: &'a Context<'_>,
    ) -> impl Iterator<Item = NodeId> + 'a {
        protocol.info().linked_peers(cx).filter(|peer| self.reports.stopped(cx.facts, *peer).is_none())
    }

    /// The peers that meet a need for a leader. A copy never does, whatever it reports.
    pub(crate) fn peers_for<'a>(
        &'a self,
        protocol: &'a Protocol,
        integrity: &'a Integrity,
        cx: &'a Context<'_>,
        need: Need,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let readiness = |peer| self.reports.readiness(cx.facts, integrity, peer);
        let candidates = protocol.info().peers(cx.config.node).filter(|peer| !protocol.is_copy(*peer));
        candidates.filter(move |peer| readiness(*peer).is_some_and(|it| it.meets(need)))
    }

    /// The readiness of this replica. Its peers receive it in its reports.
    pub(crate) fn readiness(
        &self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &Context<'_>,
        role: ReplicaRole,
    ) -> Readiness {
        let is_recovering = role == ReplicaRole::Starting
            || integrity.has_failed()
            || !protocol.log().is_running()
            || protocol.is_replaying(cx.facts);
        let causes = [
            (integrity.defect().is_some(), Unready::Corrupt),
            (is_recovering, Unready::Recovering),
            (self.lag.is_excessive(), Unready::Lagging),
            (self.watchdog.stall(cx).is_some(), Unready::Stalled),
            (!cx.facts.connected, Unready::Disconnected),
            (!protocol.apply().machine_would_lead(), Unready::Declining),
            (self.was_never_candidate || protocol.is_copy(cx.config.node), Unready::NoCandidate),
            (!protocol.is_willing(cx.facts), Unready::Withdrawn),
        ];
        let unready = causes.into_iter().find_map(|(holds, cause)| holds.then_some(cause));
        Readiness { unready: unready.or(integrity.distrust(cx.config.node)), takeover_time: self.lag.takeover_time() }
    }

    /// Measures how far the state machine is behind the commit index, including the one that the leader has reported.
    pub(crate) fn update_lag(&mut self, protocol: &Protocol, cx: &Context<'_>, role: ReplicaRole) {
        let commit = protocol.commit();
        let applies = matches!(role, ReplicaRole::Follower | ReplicaRole::Candidate | ReplicaRole::Leader);
        let reported = self.reports.commit(cx.facts, protocol.ballot().holder().map(|holder| NodeId(holder.node)));
        let group_commit = if applies { commit.max(reported) } else { 0 };
        self.lag.update(cx.now, protocol.apply().applied(), commit, group_commit);
    }

    /// Sends this replica's condition to the peers, if it has changed or a repetition is due.
    pub(crate) fn report_to_peers(
        &mut self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &mut Context<'_>,
        role: &RoleStatus<'_>,
        readiness: Readiness,
    ) {
        let applied = protocol.apply().applied();
        let commit = protocol.commit();
        let bottleneck = if self.appends_are_failing() { Some(Busy::Appends) } else { role.bottleneck };
        let standing = Standing {
            // Peers take a divergence from the notes.
            unready: readiness.unready.filter(|cause| *cause != Unready::Diverged).map(Into::into),
            takeover_ms: self.lag.takeover_time().as_millis() as u64,
            version_max: *protocol.apply().supported_versions().end(),
            notes_version: integrity.notes_version(),
            wants_progress: role.kind == ReplicaRole::Leader && cx.config.takeover_bound.is_some(),
            is_answering: integrity.leads_and_answers(protocol, role.kind),
            bottleneck: bottleneck.map(Into::into),
        };
        let own =
            OwnCondition { standing, error: role.error, commit, applied, unreadable_object: role.unreadable_object };
        self.reports.send(cx, protocol.info(), integrity, own);
    }
}
