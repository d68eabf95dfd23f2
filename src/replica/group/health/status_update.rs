//! Completes the published status with the group's facts and its members, for the driver.

use std::time::Duration;

use crate::replica::context::Context;
use crate::replica::group::protocol::role::RoleState;
use crate::replica::group::shared::Shared;
use crate::replica::status::{MemberLink, ReplicaRole, Status, StatusUpdate, StoreStatus};
use crate::replica::NodeId;

/// Returns an update that is no news.
pub(crate) fn describe(shared: &Shared, cx: &Context<'_>, role: &dyn RoleState, has_members: bool) -> StatusUpdate {
    let Shared { apply, info, notes, .. } = shared;
    let caps = cx.calls.cap.rates();
    let mut status = Status {
        version: apply.version(),
        version_hold: notes.get().version_hold,
        divergence: notes.divergence(),
        store: store_status(shared, role),
        zk_bytes_per_second: caps.bytes_per_second,
        zk_transactions_per_second: caps.transactions_per_second,
        recovered: shared.recovered,
        ..shared.status.published().clone()
    };
    if shared.ballot.get().is_some() {
        status.level = info.level();
        status.limits = info.limits().clone();
        status.state_bytes_limit = status.limits.state_bytes;
    }
    let members = || info.known_voters().iter().map(|node| member(shared, cx, role, *node)).collect();
    StatusUpdate {
        status,
        is_news: false,
        members: has_members.then(members),
        failover_cause: shared.status.failover_cause(),
        version_min: *apply.supported_versions().start(),
        bottleneck: shared.reports.bottleneck(cx.facts).map(Into::into),
        marks: notes.marks(),
        service: shared.service.view(cx),
    }
}

/// What this replica knows about a member, which may be its own node.
fn member(shared: &Shared, cx: &Context<'_>, role: &dyn RoleState, node: NodeId) -> MemberLink {
    let Shared { apply, notes, reports, .. } = shared;
    if node == cx.config.node {
        let readiness = shared.readiness(cx.facts, cx.now, node, role.kind());
        let shows_readiness = cx.facts.sends_reports && role.error().is_none();
        return MemberLink {
            node,
            addresses: Some(cx.config.addresses.clone()),
            silent_for: Some(Duration::ZERO),
            lag: None,
            stopped: role.error().map(ToString::to_string),
            version_max: Some(*apply.supported_versions().end()),
            unready: if shows_readiness { readiness.unready } else { None },
            takeover_time: Some(readiness.takeover_time),
            is_answering: None,
        };
    }
    let peer = cx.facts.peers.get(&node);
    MemberLink {
        node,
        addresses: peer.and_then(|peer| peer.addresses.clone()),
        silent_for: peer.filter(|peer| peer.link.is_some()).map(|peer| cx.now.since(peer.heard)),
        lag: lag(shared, role.kind(), node),
        stopped: reports.stopped(cx.facts, node).map(str::to_owned),
        version_max: reports.version_max(cx.facts, node),
        unready: reports.readiness(cx.facts, notes, node).and_then(|readiness| readiness.unready),
        takeover_time: reports.takeover_time(cx.facts, node),
        is_answering: reports.is_answering(cx.facts, node),
    }
}

fn store_status(shared: &Shared, role: &dyn RoleState) -> Option<StoreStatus> {
    let url = shared.ballot.get()?.snapshot_store()?.to_owned();
    let status = role.store_status();
    let problem = status.problem.or_else(|| shared.store_probe.problem().map(str::to_owned));
    Some(StoreStatus { url, problem, ..status })
}

/// The committed entries that the peer has not acknowledged, if this replica leads and has had an acknowledgement.
pub(crate) fn lag(shared: &Shared, role: ReplicaRole, peer: NodeId) -> Option<u64> {
    if role != ReplicaRole::Leader {
        return None;
    }
    let engine = shared.log.engine();
    let matched = engine.matched(peer);
    (matched > 0).then(|| engine.commit().saturating_sub(matched))
}
