//! Publishes a replica's status: changes of role or health at once, counters at a limited rate.

use std::borrow::Cow;
use std::time::Duration;

use bequest_recovery::admin::AdminError;

use super::peer_reports::{NOT_JOINED, PeerReports};
use super::service_watch::Obstacle;
use crate::error::Leader;
use crate::replica::context::Context;
use crate::replica::group::integrity::Integrity;
use crate::replica::group::protocol::condition::{Condition, Stall};
use crate::replica::group::protocol::role::RoleStatus;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::ballot::BallotView;
use crate::replica::raft::engine::Engine;
use crate::replica::status::{Mode, Need, Readiness, ReasonCode, ReplicaRole, Status, Unready};
use crate::replica::{NodeId, Now};

/// The shortest interval between two statuses that differ only in counters.
const COUNTER_INTERVAL: Duration = Duration::from_millis(50);

/// Everything that the status is computed from.
#[derive(Debug)]
pub(crate) struct Observed<'a> {
    pub(crate) role: RoleStatus<'a>,
    pub(crate) protocol: &'a Protocol,
    pub(crate) reports: &'a PeerReports,
    pub(crate) integrity: &'a Integrity,
    pub(crate) readiness: Readiness,
    pub(crate) awaits_entries: bool,
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) append_failure: Option<&'a str>,
}

struct Health<'a> {
    mode: Mode,
    code: ReasonCode,
    reason: Cow<'a, str>,
}

impl Health<'_> {
    /// Replaces the code, and appends the problem to the text.
    fn add(&mut self, code: ReasonCode, problem: &str) {
        self.code = code;
        self.reason = format!("{}; {problem}", self.reason).into();
    }
}

/// What has changed in a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    Counters,
    /// The role, the leader or the health.
    Condition,
}

#[derive(Debug)]
pub(crate) struct StatusPublisher {
    /// The last published status, with its counters kept up to date.
    status: Status,
    is_published: bool,
    published_at: Now,
    counters_changed: bool,
    due_at: Option<Now>,
}

impl StatusPublisher {
    pub(crate) fn new(status: Status) -> Self {
        Self { status, is_published: false, published_at: Now::default(), counters_changed: false, due_at: None }
    }

    pub(crate) fn published(&self) -> &Status {
        &self.status
    }

    /// When changed counters are to be published.
    pub(crate) fn due_at(&self) -> Option<Now> {
        self.due_at
    }

    /// Updates the status. Returns the news, unless there is none or only changed counters that are not due yet.
    ///
    /// This runs after every step, so it does not allocate for a healthy group whose status is unchanged.
    pub(crate) fn publish(&mut self, cx: &Context<'_>, observed: &Observed<'_>) -> Option<News> {
        self.update_counters(observed);
        let Health { mode, code, reason } = self.health(cx, observed);
        let status = &mut self.status;
        let term = observed.protocol.log().running().map_or(0, Engine::term);
        let is_unchanged = self.is_published
            && (status.role, status.term, status.reason_code, &status.mode) == (observed.role.kind, term, code, &mode)
            && status.reason == reason
            && names_holder(status.leader.as_ref(), observed.protocol.ballot());
        self.due_at = self.counters_changed.then(|| self.published_at + COUNTER_INTERVAL);
        if is_unchanged && self.due_at.is_none_or(|at| at > cx.now) {
            return None;
        }
        status.role = observed.role.kind;
        status.term = term;
        status.leader = observed.protocol.ballot().leader();
        status.mode = mode;
        status.reason = reason.into_owned();
        status.stopped = observed.role.error.cloned();
        status.reason_code = code;
        self.is_published = true;
        self.published_at = cx.now;
        self.counters_changed = false;
        self.due_at = None;
        Some(if is_unchanged { News::Counters } else { News::Condition })
    }

    fn update_counters(&mut self, observed: &Observed<'_>) {
        let status = &mut self.status;
        let protocol = observed.protocol;
        let counters = protocol.counters();
        let engine = protocol.log().running();
        status.last_failover = counters.last_failover.map(|(_, report)| report).unwrap_or_default();
        for (counter, value) in [
            (&mut status.last_index, engine.map_or(0, Engine::last)),
            (&mut status.commit_index, engine.map_or(0, Engine::commit)),
            (&mut status.applied_index, protocol.apply().applied()),
            (&mut status.snapshot_index, protocol.snapshots().newest().index),
            (&mut status.wal_bytes, protocol.wal_bytes()),
            (&mut status.wal_segments, observed.role.wal_segments),
            (&mut status.proposals, counters.proposals),
            (&mut status.proposals_busy, counters.busy),
            (&mut status.failovers, counters.failovers),
        ] {
            if *counter != value {
                *counter = value;
                self.counters_changed = true;
            }
        }
    }

    /// Returns the most severe condition.
    fn health<'a>(&self, cx: &Context<'_>, observed: &Observed<'a>) -> Health<'a> {
        let connected = cx.facts.connected;
        let connection_problem = cx.facts.connection_problem.as_ref();
        if let Some(error) = observed.role.error {
            return Health { mode: Mode::Fenced, code: ReasonCode::Stopped, reason: error.to_string().into() };
        }
        let mode = if connected { Mode::Recovering } else { Mode::NoKeeper };
        // A failing append may itself break the connection, so only a known cause of a disconnection takes precedence.
        if let Some(cause) = observed.append_failure
            && (connected || connection_problem.is_none())
        {
            return Health { mode, code: ReasonCode::AppendsFailing, reason: cause.into() };
        }
        if !connected {
            let reason = "no connection to zookeeper; writes wait until it is back";
            let reason = connection_problem.map_or(reason.into(), |problem| format!("{reason}: {problem}").into());
            return Health { mode, code: ReasonCode::ZooKeeperUnavailable, reason };
        }
        let is_replaying = observed.readiness.unready == Some(Unready::Recovering);
        match observed.obstacle {
            Some(Obstacle::NoLeader) => {
                let code = match (observed.role.kind, observed.protocol.condition()) {
                    (ReplicaRole::Starting, Condition::AwaitingRepair(_) | Condition::AwaitingSoundSnapshot(_)) => {
                        ReasonCode::AwaitingRepair
                    }
                    (ReplicaRole::Starting, _) => ReasonCode::Starting,
                    _ => ReasonCode::NoLeader,
                };
                let condition = observed.protocol.condition();
                let reason = observed
                    .divergence(cx)
                    .map_or_else(|| condition.to_string(), |text| format!("{condition}; {text}"));
                Health { mode, code, reason: reason.into() }
            }
            Some(Obstacle::OutdatedBallot(NodeId(node))) => {
                let reason = format!("node {node} has taken over, but this node has not heard that from zookeeper yet");
                Health { mode, code: ReasonCode::NoLeader, reason: reason.into() }
            }
            Some(Obstacle::Stalled(_)) => health_with_leader(cx, observed),
            _ if is_replaying => Health { mode, code: ReasonCode::Starting, reason: "replaying the log".into() },
            _ => health_with_leader(cx, observed),
        }
    }
}

fn health_of_links(cx: &Context<'_>, observed: &Observed<'_>) -> Health<'static> {
    let peers = |is_listed: &dyn Fn(NodeId) -> bool| {
        let listed = observed.protocol.info().peers(cx.config.node).filter(|peer| is_listed(*peer));
        Vec::from_iter(listed.map(|peer| peer.0.to_string())).join(", ")
    };
    let unlinked = peers(&|peer| !cx.facts.is_linked(peer));
    let stalled = peers(&|peer| cx.facts.is_link_stalled(peer));
    let is_outdated = |peer: &NodeId| cx.facts.peers.get(peer).is_some_and(|peer| peer.is_outdated());
    let mut reason = match observed.obstacle {
        // A missing link and a stalled one share this text, because a link that stalls keeps breaking, and each new
        // text is logged.
        Some(Obstacle::LeaderUnreachable(leader @ NodeId(node))) if !is_outdated(&leader) => format!(
            "no link to node {node}, which leads, or the link stalls: check the network between the nodes, and its MTU"
        ),
        _ if !unlinked.is_empty() => format!("no link to node {unlinked}"),
        _ if !stalled.is_empty() => format!("the link to node {stalled} stalls"),
        // Monitoring scripts match this text.
        _ => return Health { mode: Mode::Full, code: ReasonCode::Ok, reason: "every node is linked".into() },
    };
    for NodeId(node) in observed.protocol.info().peers(cx.config.node).filter(is_outdated) {
        reason += &format!("; {}", AdminError::OlderRelease { node });
    }
    Health { mode: Mode::Solo, code: ReasonCode::PeerUnreachable, reason: reason.into() }
}

/// The health of a group that has a leader. Each condition adds to the text, and most replace the code of earlier ones.
fn health_with_leader(cx: &Context<'_>, observed: &Observed<'_>) -> Health<'static> {
    let mut health = health_of_links(cx, observed);
    let lagging = match (observed.readiness.unready, observed.obstacle) {
        (Some(Unready::Lagging), _) => Some("needs more than 5 s to apply the log"),
        (_, Some(Obstacle::Lagging)) => Some("is not applying the log"),
        _ => None,
    };
    let advice = if observed.awaits_entries {
        "entries reach it slowly or not at all: check its network to the leader and to zookeeper, and the MTU"
    } else {
        "check its state machine and its disk"
    };
    let is_fault = |cause| !matches!(cause, Unready::Withdrawn | Unready::NoCandidate | Unready::Diverged);
    // The reports of peers may not have passed a link that stalls.
    let has_reports = !matches!(observed.obstacle, Some(Obstacle::LeaderUnreachable(_)));
    let unable = [
        (ReasonCode::PeerNotReady, if has_reports { unready_peers(cx, observed, is_fault) } else { None }),
        (ReasonCode::Lagging, lagging.map(|lag| format!("this node {lag}; {advice}"))),
        (ReasonCode::PeerStopped, stopped_peers(cx, observed)),
    ];
    for (code, reason) in unable {
        let Some(reason) = reason else { continue };
        let reason = if health.code == ReasonCode::Ok { reason } else { format!("{reason}; {}", health.reason) };
        health = Health { mode: Mode::Solo, code, reason: reason.into() };
    }
    // A withdrawal is reported only if no standby is left.
    if health.code == ReasonCode::Ok
        && !has_standby(cx, observed)
        && let Some(reason) = unready_peers(cx, observed, |cause| cause == Unready::Withdrawn)
    {
        health.add(ReasonCode::PeerNotReady, &reason);
    }
    if let Some(divergence) = observed.divergence(cx) {
        health.code = ReasonCode::Diverged;
        health.reason = format!("{}; {divergence}", health.reason).into();
    }
    if let Some(Obstacle::Stalled(stall)) = observed.obstacle {
        health.reason = format!("{}; {stall}", health.reason).into();
    }
    if let Some(warning) = observed.role.store_sharing {
        health.add(ReasonCode::StoreShared, warning);
    }
    if let Some(problem) = observed.role.corruption {
        health.add(ReasonCode::SnapshotCorrupt, problem);
    }
    if let Some(cause) = observed.role.store_problem {
        health.add(ReasonCode::StoreUnavailable, &format!("the snapshot store is unavailable: {cause}"));
    } else if let Some(problem) = observed.role.snapshot_problem {
        health.add(ReasonCode::SnapshotFailing, problem);
    }
    if let (ReplicaRole::Leader, Some((rate, unit))) = (observed.role.kind, cx.calls.cap.reached()) {
        if health.code == ReasonCode::Ok {
            health.code = ReasonCode::RateCapped;
        }
        let remedy = format!("reduce the load or raise --zk-{unit}-per-second");
        health.reason =
            format!("{}; at the cap of {rate} {unit} per second to zookeeper: {remedy}", health.reason).into();
    }
    // No other condition may hide that callers are not served.
    health.code = match observed.obstacle {
        Some(Obstacle::Stalled(Stall::Disk)) => ReasonCode::DiskStalled,
        Some(Obstacle::Stalled(Stall::StateMachine)) => ReasonCode::StateMachineStalled,
        Some(Obstacle::LeaderUnreachable(_)) => ReasonCode::LeaderUnreachable,
        Some(Obstacle::Lagging) => ReasonCode::Lagging,
        Some(Obstacle::Diverged) => ReasonCode::Diverged,
        Some(Obstacle::NoLeader | Obstacle::OutdatedBallot(_)) | None => health.code,
    };
    health
}

impl Observed<'_> {
    /// Describes the group's divergence and its remedy.
    fn divergence(&self, cx: &Context<'_>) -> Option<String> {
        let index = self.integrity.divergence()?.index;
        let members = Vec::from_iter(self.protocol.info().known_voters().iter().map(|node| node.0));
        let is_outdated = |peer: NodeId| cx.facts.may_run_0_1_8.get(&peer) == Some(&true);
        let has_outdated_peer = self.protocol.info().peers(cx.config.node).any(is_outdated);
        let upgrade = if has_outdated_peer { "; first upgrade every member that runs release 0.1.8" } else { "" };
        Some(format!(
            "replicas have diverged at index={index}: {}{upgrade}",
            self.integrity.divergence_remedy(&members)
        ))
    }

    fn leads(&self, node: NodeId) -> bool {
        self.protocol.ballot().holder().is_some_and(|holder| holder.node == node.0)
    }

    fn readiness_of(&self, cx: &Context<'_>, node: NodeId) -> Option<Readiness> {
        if node == cx.config.node {
            return Some(self.readiness);
        }
        self.reports.readiness(cx.facts, self.integrity, node)
    }
}

fn has_standby(cx: &Context<'_>, observed: &Observed<'_>) -> bool {
    let followers = observed.protocol.info().voters().iter().filter(|node| !observed.leads(**node));
    followers.filter_map(|node| observed.readiness_of(cx, *node)).any(|readiness| readiness.meets(Need::Standby))
}

/// Describes the peers that are unready for a cause that `is_listed` accepts. Returns `None` if there are none.
fn unready_peers(cx: &Context<'_>, observed: &Observed<'_>, is_listed: impl Fn(Unready) -> bool) -> Option<String> {
    let describe = |peer: NodeId| {
        let need = if observed.leads(peer) { Need::Working } else { Need::Standby };
        let readiness = observed.readiness_of(cx, peer).filter(|readiness| !readiness.meets(need))?;
        let cause = readiness.unready.filter(|cause| is_listed(*cause))?;
        Some(format!("node {} {cause}", peer.0))
    };
    let unready = Vec::from_iter(observed.protocol.info().peers(cx.config.node).filter_map(describe));
    (!unready.is_empty()).then(|| unready.join("; "))
}

/// Describes the linked peers that have no working replica. Returns `None` if there are none.
fn stopped_peers(cx: &Context<'_>, observed: &Observed<'_>) -> Option<String> {
    let reports = observed.reports;
    let info = observed.protocol.info();
    let describe = |peer: NodeId| match reports.stopped(cx.facts, peer)? {
        NOT_JOINED => Some(format!("node {} {NOT_JOINED}", peer.0)),
        cause => Some(format!("node {} has stopped: {cause}", peer.0)),
    };
    let stopped = Vec::from_iter(info.peers(cx.config.node).filter_map(describe));
    let is_alone = stopped.len() == info.linked_peers(cx).count();
    let prefix = if is_alone { "no node could take over: " } else { "" };
    (!stopped.is_empty()).then(|| format!("{prefix}{}", stopped.join("; ")))
}

/// Whether the leader in a status is still the ballot's holder, with the same addresses.
fn names_holder(leader: Option<&Leader>, ballot: &BallotView) -> bool {
    match (leader, ballot.holder()) {
        (Some(leader), Some(holder)) => {
            leader.node.0 == holder.node
                && leader.addresses == *holder.addresses.as_ref().unwrap_or(&Default::default())
        }
        (leader, holder) => leader.is_none() && holder.is_none(),
    }
}
