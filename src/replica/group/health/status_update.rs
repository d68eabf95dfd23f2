//! Sends the driver the replica's status, with the group's facts and its members.

use std::time::Duration;

use super::status_publisher::{News, Observed};
use super::{Health, service};
use crate::replica::context::{Context, Refresh};
use crate::replica::group::integrity::Integrity;
use crate::replica::group::protocol::role::{RoleState, RoleStatus};
use crate::replica::group::protocol::state::Protocol;
use crate::replica::status::{MemberLink, ReplicaRole, Status, StatusUpdate, StoreStatus};
use crate::replica::{Effect, GroupEffect, NodeId};

impl Health {
    /// Judges whether this replica's callers are served, and sends the status if it has news.
    pub(crate) fn publish_status(
        &mut self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &mut Context<'_>,
        state: &dyn RoleState,
        role: RoleStatus<'_>,
    ) {
        let readiness = self.readiness(protocol, integrity, cx, role.kind);
        let obstacle = service::judge(self, protocol, integrity, cx, role.kind, readiness);
        let observed = Observed {
            role: RoleStatus {
                store_problem: role.store_problem.or(self.store_probe.problem()),
                snapshot_problem: integrity.defect().or(role.snapshot_problem),
                ..role
            },
            protocol,
            reports: &self.reports,
            integrity,
            readiness,
            awaits_entries: self.lag.awaits_entries(),
            obstacle,
            append_failure: self.append_failures.cause(),
        };
        let Some(news) = self.status.publish(cx, &observed) else { return };
        let group = protocol.info().number();
        let update = self.status_update(protocol, integrity, cx, state, news == News::Condition);
        cx.push(Effect::Group(group, GroupEffect::Status(Box::new(StatusUpdate { is_news: true, ..update }))));
        cx.refresh(group, Refresh::Safekeeping);
    }

    /// Returns an update that is no news.
    pub(crate) fn status_update(
        &self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &Context<'_>,
        role: &dyn RoleState,
        has_members: bool,
    ) -> StatusUpdate {
        let info = protocol.info();
        let caps = cx.calls.cap.rates();
        let mut status = Status {
            version: protocol.apply().version(),
            version_hold: integrity.version_hold(),
            divergence: integrity.divergence(),
            store: self.store_status(protocol, role),
            zk_bytes_per_second: caps.bytes_per_second,
            zk_transactions_per_second: caps.transactions_per_second,
            recovered: protocol.counters().recovered,
            ..self.status.published().clone()
        };
        if protocol.ballot().get().is_some() {
            status.limits = info.limits().clone();
            status.state_bytes_limit = status.limits.state_bytes;
        }
        let member = |node: &NodeId| self.member(protocol, integrity, cx, role, *node);
        StatusUpdate {
            status,
            is_news: false,
            members: has_members.then(|| info.known_voters().iter().map(member).collect()),
            failover_cause: protocol.counters().last_failover.map(|(cause, _)| cause),
            version_min: *protocol.apply().supported_versions().start(),
            bottleneck: self.reports.bottleneck(cx.facts).map(Into::into),
            marks: integrity.marks(),
            service: self.service.view(cx),
        }
    }

    /// What this replica knows about a member, which may be its own node.
    fn member(
        &self,
        protocol: &Protocol,
        integrity: &Integrity,
        cx: &Context<'_>,
        role: &dyn RoleState,
        node: NodeId,
    ) -> MemberLink {
        if node == cx.config.node {
            let readiness = self.readiness(protocol, integrity, cx, role.kind());
            let shows_readiness = role.error().is_none();
            return MemberLink {
                node,
                priority: protocol.priority(node),
                addresses: Some(cx.config.addresses.clone()),
                silent_for: Some(Duration::ZERO),
                lag: None,
                stopped: role.error().map(ToString::to_string),
                version_max: Some(*protocol.apply().supported_versions().end()),
                unready: if shows_readiness { readiness.unready } else { None },
                takeover_time: Some(readiness.takeover_time),
                is_answering: None,
                may_run_0_1_8: Some(false),
            };
        }
        let reports = &self.reports;
        let peer = cx.facts.peers.get(&node);
        MemberLink {
            node,
            priority: protocol.priority(node),
            addresses: peer.and_then(|peer| peer.addresses.clone()),
            silent_for: peer.filter(|peer| peer.link.is_some()).map(|peer| cx.now.since(peer.heard)),
            lag: if role.kind() == ReplicaRole::Leader { protocol.lag_of(node) } else { None },
            stopped: reports.stopped(cx.facts, node).map(str::to_owned),
            version_max: reports.version_max(cx.facts, node),
            unready: reports.readiness(cx.facts, integrity, node).and_then(|readiness| readiness.unready),
            takeover_time: reports.takeover_time(cx.facts, node),
            is_answering: reports.is_answering(cx.facts, node),
            may_run_0_1_8: cx.facts.may_run_0_1_8.get(&node).copied(),
        }
    }

    fn store_status(&self, protocol: &Protocol, role: &dyn RoleState) -> Option<StoreStatus> {
        let url = protocol.ballot().get()?.snapshot_store()?.to_owned();
        let status = role.store_status();
        let problem = status.problem.or_else(|| self.store_probe.problem().map(str::to_owned));
        Some(StoreStatus { url, problem, ..status })
    }
}
