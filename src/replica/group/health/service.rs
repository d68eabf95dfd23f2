//! Decides whether a replica's callers are served now (I13). The reason code, and thus every health check, follows it.
//!
//! A role or an open link proves nothing, so the rule looks at what moves. It counts only evidence against this node.
//! An overload or a slow ZooKeeper delays all nodes alike, and clients would gain nothing by leaving this one.
//!
//! Load balancers close connections, so they need more: evidence that a peer has kept serving meanwhile.
//!
//! | Role | Evidence that its callers are not served | Noticed after |
//! |---|---|---|
//! | Any | A peer's heartbeat names a newer ballot than this node has been able to read. | One heartbeat |
//! | Any | It has no connection to ZooKeeper. | 2.4 s |
//! | Leader | Three attempts to append in a row went unanswered. | Up to 7.5 s |
//! | Leader | It applies nothing, although a standby has applied the same entries. | 5 s |
//! | Follower | The leader sends no heartbeat and answers no liveness probe. | 1 s |
//! | Follower | The leader answers liveness probes, but there is no link to it. | 0.2 s |
//! | Follower | The link is up, but stalls. | 2 s |
//! | Follower | Its forwarded writes are lost three times in a row, although its later messages reach the leader. | 0.5 s |
//! | Follower | It applies nothing, although a peer keeps up. | 1 to 1.5 s |
//! | Follower | It would need 5 s to apply what the leader has committed. | 3 to 6 s |
//!
//! The times are those of the default settings. Without a standby to compare itself with, a leader cannot tell a hang
//! from a long command. It then reports a hang only after 10 s for its disk, or 30 s for its state machine. Its clients
//! have no other node to try in that case.

use std::time::Duration;

use bequest_recovery::planted;

use super::condition::Stall;
use super::lag;
use crate::replica::context::{Context, Environment, Facts};
use crate::replica::event::{Config, NodeId, Now};
use crate::replica::group::shared::Shared;
use crate::replica::message::SUBSTITUTES;
use crate::replica::status::service::{Callers, Peer, Peers, Presence, Service};
use crate::replica::status::{Need, Readiness, Role, Unready};

/// For how long a peer must do better. Nodes notice a failover or a shared fault, and its end, at different moments.
const GRACE: Duration = Duration::from_millis(500);

/// Why a replica's callers are not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// This replica neither leads nor follows a working leader.
    NoLeader,
    /// This peer holds a newer ballot, which this replica has not been able to read.
    OutdatedBallot(NodeId),
    /// The disk or the state machine hangs.
    Stalled(Stall),
    /// Messages to or from this leader do not arrive in time.
    LeaderUnreachable(NodeId),
    /// This follower is too far behind its leader.
    Lagging,
}

/// Follows how this replica serves, compared with its peers.
#[derive(Debug, Default)]
pub(crate) struct ServiceWatch {
    service: Service,
    /// Since when a peer has served while this replica has not.
    behind_since: Option<Now>,
    first_answered_at: Option<Now>,
    /// The leader that is known to work.
    leader: Option<NodeId>,
}

impl ServiceWatch {
    /// Adds what changes without a step of this replica.
    pub(crate) fn view(&self, Environment { config, facts, now, .. }: &Environment) -> Service {
        let mut service = self.service;
        let grace = grace(config);
        service.has_answered = self.first_answered_at.is_some_and(|at| now.since(at) >= grace);
        for peer in service.peers.iter_mut().flatten() {
            let Some(known) = facts.peers.get(&peer.node) else { continue };
            // The reports of a frozen peer stay until its link stalls.
            let is_heard = is_reachable(facts, peer.node) && now.since(known.heard) < grace;
            peer.serves &= is_heard || self.leader == Some(peer.node);
            peer.unjoined = if is_heard { known.unjoined.count() } else { 0 };
            peer.needs_every_group = known.features.is_none_or(|features| features & SUBSTITUTES == 0);
        }
        if service.presence == Presence::Stopped {
            return service.stopped();
        }
        if is_isolated(facts, *now, &service.peers) {
            service.peers.iter_mut().flatten().for_each(|peer| peer.serves = true);
            service.callers = Callers::BetterOffElsewhere;
            service.answers = false;
        }
        service
    }

    /// `grace` is `None` while this replica serves. `is_refuted` says that every peer has reported that it does not.
    fn update(&mut self, now: Now, peers: Peers, grace: Option<Duration>, is_refuted: bool) {
        let is_behind = grace.is_some() && peers.iter().flatten().any(|peer| peer.serves);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        let service = &mut self.service;
        service.callers = match (grace, self.behind_since) {
            (None, _) => Callers::Served,
            (Some(grace), Some(since)) if now.since(since) >= grace => Callers::BetterOffElsewhere,
            // A gap in the evidence must not bring clients back.
            _ if service.callers == Callers::BetterOffElsewhere && !is_refuted => Callers::BetterOffElsewhere,
            _ => Callers::Waiting,
        };
        service.peers = peers;
        service.has_served |= grace.is_none();
        self.first_answered_at = self.first_answered_at.or(service.answers.then_some(now));
    }
}

/// A node that has lost ZooKeeper for a whole session, and all its peers too, can get no evidence. It assumes that it is
/// the one that is cut off, unless the peers have refused its connections.
fn is_isolated(facts: &Facts, now: Now, peers: &Peers) -> bool {
    let peers = || peers.iter().flatten().map(|peer| peer.node);
    facts.cut_off(now)
        && peers().any(|peer| facts.peers.get(&peer).is_some_and(|it| it.armed))
        && !peers().any(|peer| is_reachable(facts, peer))
}

/// Returns why this replica's callers are not served, and updates the comparison with its peers.
pub(crate) fn judge(shared: &mut Shared, cx: &mut Context<'_>, role: Role, own: Readiness) -> Option<Obstacle> {
    let obstacle = obstacle(shared, cx, role);
    if !cx.facts.sends_reports {
        return obstacle;
    }
    let before = shared.service.service;
    shared.service.service.presence = if role == Role::Stopped { Presence::Stopped } else { Presence::Running };
    if !shared.info.is_identified() {
        return obstacle;
    }
    let is_stuck = role == Role::Follower && shared.lag.is_stuck();
    let grace = if obstacle.is_some() || is_stuck || matches!(own.unready, Some(Unready::Corrupt | Unready::Recovering))
    {
        Some(grace(cx.config))
    } else {
        // The peers may need this much longer to notice that ZooKeeper is silent.
        (!cx.facts.connected).then(|| grace(cx.config) + cx.facts.session_timeout * 2 / 5)
    };
    let leader = working_leader(shared, cx, role, obstacle);
    let peers = peers(shared, cx, leader);
    let is_refuted = grace.is_some() && peers.iter().flatten().all(|peer| reports_no_service(shared, cx, peer.node));
    // The last two signs come before a link counts as stalled.
    let is_cut_off = matches!(obstacle, Some(Obstacle::LeaderUnreachable(_)))
        || shared.detector.holder_is_unreachable(cx)
        || (is_stuck && shared.lag.awaits_entries());
    let unreachable = shared.ballot.holder().filter(|_| is_cut_off).map(|holder| NodeId(holder.node));
    shared.service.service.answers = obstacle.is_none() && !is_stuck && !shared.is_replaying(cx.facts);
    shared.service.leader = leader;
    shared.service.update(cx.now, peers, grace, is_refuted);
    let service = &mut shared.service.service;
    service.is_briefly_stuck = is_stuck && obstacle.is_none();
    service.leads = role == Role::Leader;
    service.unreachable_leader = unreachable.or(before.unreachable_leader).filter(|_| grace.is_some());
    if *service != before {
        cx.add_details(shared.info.number(), false);
    }
    obstacle.or((is_stuck && service.callers == Callers::BetterOffElsewhere).then_some(Obstacle::Lagging))
}

fn grace(config: &Config) -> Duration {
    GRACE.max(config.beat * 4)
}

fn is_reachable(facts: &Facts, peer: NodeId) -> bool {
    facts.is_linked(peer) && !facts.is_link_stalled(peer)
}

fn working_leader(shared: &Shared, cx: &Context<'_>, role: Role, obstacle: Option<Obstacle>) -> Option<NodeId> {
    let leader_works = match obstacle {
        // It no longer watches the leader.
        _ if role == Role::Stopped => return None,
        Some(Obstacle::LeaderUnreachable(_)) => true,
        _ if role == Role::Leader => cx.facts.connected,
        // A dead leader's last heartbeat must expire within the grace.
        _ => shared.detector.silent_for(cx) < grace(cx.config) / 2 || shared.detector.holder_is_unreachable(cx),
    };
    let holder = shared.ballot.holder().map(|holder| NodeId(holder.node)).filter(|_| leader_works);
    shared.ballot.newer_holder(cx.now).or(holder)
}

/// A peer serves if some leader works, and the peer reports that it keeps up. A leader whose reports cannot arrive
/// is taken to serve. A replica that has stopped or not yet answered may not know the leader, so it counts a peer that
/// could lead.
fn peers(shared: &Shared, cx: &Context<'_>, leader: Option<NodeId>) -> Peers {
    let watch = &shared.service;
    let is_outside = watch.service.presence == Presence::Stopped || watch.first_answered_at.is_none();
    let need = leader.map(|_| Need::Working).or(is_outside.then_some(Need::Rebuild));
    let lag_max = lag::SAMPLE.max(shared.lag.takeover_time() / 2);
    let serves = |peer| {
        if !is_reachable(cx.facts, peer) {
            return leader == Some(peer);
        }
        let readiness = shared.reports.readiness(cx.facts, &shared.notes, peer);
        readiness.zip(need).is_some_and(|(it, need)| it.meets(need) && it.takeover_time < lag_max)
    };
    let mut peers = shared.info.peers(cx.config.node);
    let peer = |node| Peer { node, serves: serves(node), unjoined: 0, needs_every_group: false };
    std::array::from_fn(|_| peers.next().map(peer))
}

/// Whether the peer itself has said that it does not serve well. A report that is merely missing is a gap.
fn reports_no_service(shared: &Shared, cx: &Context<'_>, peer: NodeId) -> bool {
    let has_reported = shared.reports.takeover_time(cx.facts, peer).is_some();
    let readiness = shared.reports.readiness(cx.facts, &shared.notes, peer);
    is_reachable(cx.facts, peer) && readiness.is_none_or(|it| has_reported && !it.meets(Need::Working))
}

fn obstacle(shared: &Shared, cx: &Context<'_>, role: Role) -> Option<Obstacle> {
    let leader = match (role, shared.ballot.holder()) {
        (Role::Leader, _) => None,
        (Role::Follower, Some(holder)) if shared.detector.holder_serves(cx) => Some(NodeId(holder.node)),
        _ => return Some(Obstacle::NoLeader),
    };
    let stall = shared.watchdog.stall(cx).map(Obstacle::Stalled);
    if planted!(ReadyByRole) {
        return stall;
    }
    let outdated = shared.ballot.newer_holder(cx.now).map(Obstacle::OutdatedBallot);
    outdated.or(stall).or_else(|| leader.map_or_else(|| of_leader(shared, cx), |it| of_follower(shared, cx, it)))
}

/// A long command holds up every replica, so only a standby that has applied the same entries shows a local hang.
fn of_leader(shared: &Shared, cx: &Context<'_>) -> Option<Obstacle> {
    let hangs = shared.lag.is_excessive() && !shared.lag.is_moving();
    if !hangs || shared.peers_for(cx, Need::Automatic).next().is_none() {
        return None;
    }
    let engine = shared.log.engine();
    let awaits_disk = shared.apply.applied() >= engine.handed() && engine.handed() < engine.commit();
    Some(Obstacle::Stalled(if awaits_disk { Stall::Disk } else { Stall::StateMachine }))
}

fn of_follower(shared: &Shared, cx: &Context<'_>, leader: NodeId) -> Option<Obstacle> {
    let has_no_link = !cx.facts.is_linked(leader) && shared.detector.holder_is_unreachable(cx);
    if has_no_link || cx.facts.is_link_stalled(leader) || shared.forwarder.writes.are_getting_lost() {
        return Some(Obstacle::LeaderUnreachable(leader));
    }
    shared.lag.is_excessive().then_some(Obstacle::Lagging)
}
