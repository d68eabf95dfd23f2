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
use super::{lag, Shared};
use crate::replica::context::{Context, Facts};
use crate::replica::event::{NodeId, Now};
use crate::replica::status::service::{Callers, Peers, Service};
use crate::replica::status::{Need, Readiness, Role, Unready};

/// For how long a peer must do better. Nodes notice a failover or a shared fault, and its end, at different moments.
const GRACE: Duration = Duration::from_millis(500);

/// Why a replica's callers are not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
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
}

impl ServiceWatch {
    /// A node that has lost ZooKeeper for a whole session, and all its peers too, can get no evidence. It assumes that
    /// it is the one that is cut off, unless the peers have refused its connections.
    pub(crate) fn view(&self, facts: &Facts, now: Now) -> Service {
        let peers = self.service.peers;
        let may_run = |(peer, _): &(NodeId, bool)| facts.peers.get(peer).is_some_and(|it| it.armed);
        if facts.cut_off(now)
            && peers.iter().flatten().any(may_run)
            && !peers.iter().flatten().any(|peer| is_reachable(facts, peer.0))
        {
            let peers = peers.map(|peer| peer.map(|(node, _)| (node, true)));
            return Service { callers: Callers::BetterOffElsewhere, peers, ..self.service };
        }
        self.service
    }

    /// `grace` is `None` while this replica serves.
    fn update(&mut self, now: Now, peers: Peers, grace: Option<Duration>) {
        let is_behind = grace.is_some() && peers.iter().flatten().any(|(_, serves)| *serves);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        let service = &mut self.service;
        service.callers = match (grace, self.behind_since) {
            (None, _) => Callers::Served,
            (Some(grace), Some(since)) if now.since(since) >= grace => Callers::BetterOffElsewhere,
            // A gap in the evidence must not bring clients back.
            _ if service.callers == Callers::BetterOffElsewhere => return,
            _ => Callers::Waiting,
        };
        service.peers = peers;
        service.has_served |= grace.is_none();
    }
}

/// Returns why this replica's callers are not served, and updates the comparison with its peers.
pub(super) fn judge(shared: &mut Shared, cx: &mut Context<'_>, role: Role, own: Readiness) -> Option<Obstacle> {
    let obstacle = obstacle(shared, cx, role);
    if !cx.facts.sends_reports || !shared.info.is_identified() {
        return obstacle;
    }
    let is_stuck = role == Role::Follower && shared.lag.is_stuck();
    let grace = if obstacle.is_some() || is_stuck || matches!(own.unready, Some(Unready::Corrupt | Unready::Recovering))
    {
        Some(grace(cx))
    } else {
        // The peers may need this much longer to notice that ZooKeeper is silent.
        (!cx.facts.connected).then(|| grace(cx) + cx.facts.session_timeout * 2 / 5)
    };
    let (before, peers) = (shared.service.service, peers(shared, cx, role, obstacle));
    // The last two signs come before a link counts as stalled.
    let is_cut_off = matches!(obstacle, Some(Obstacle::LeaderUnreachable(_)))
        || shared.detector.holder_is_unreachable(cx)
        || (is_stuck && shared.lag.awaits_entries());
    let unreachable = shared.ballot.holder().filter(|_| is_cut_off).map(|holder| NodeId(holder.node));
    shared.service.update(cx.now, peers, grace);
    let service = &mut shared.service.service;
    service.is_briefly_stuck = is_stuck && obstacle.is_none();
    service.leads = role == Role::Leader;
    service.unreachable_leader = unreachable.or(before.unreachable_leader).filter(|_| grace.is_some());
    if *service != before {
        cx.add_details(shared.info.number(), false);
    }
    obstacle.or((is_stuck && service.callers == Callers::BetterOffElsewhere).then_some(Obstacle::Lagging))
}

fn grace(cx: &Context<'_>) -> Duration {
    GRACE.max(cx.config.beat * 4)
}

fn is_reachable(facts: &Facts, peer: NodeId) -> bool {
    facts.is_linked(peer) && !facts.is_link_stalled(peer)
}

/// A peer serves if some leader works, and the peer reports that it keeps up. A leader whose reports cannot arrive
/// is taken to serve.
fn peers(shared: &Shared, cx: &Context<'_>, role: Role, obstacle: Option<Obstacle>) -> Peers {
    let leader_works = match obstacle {
        Some(Obstacle::LeaderUnreachable(_)) => true,
        _ if role == Role::Leader => cx.facts.connected,
        // A dead leader's last heartbeat must expire within the grace.
        _ => shared.detector.silent_for(cx) < grace(cx) / 2 || shared.detector.holder_is_unreachable(cx),
    };
    let holder = shared.ballot.holder().map(|holder| NodeId(holder.node)).filter(|_| leader_works);
    let leader = shared.ballot.newer_holder(cx.now).or(holder);
    let lag_max = lag::SAMPLE.max(shared.lag.takeover_time() / 2);
    let serves = |peer| {
        if !is_reachable(cx.facts, peer) {
            return leader == Some(peer);
        }
        let readiness = shared.reports.readiness(cx.facts, &shared.notes, peer);
        leader.is_some() && readiness.is_some_and(|it| it.meets(Need::Working) && it.takeover_time < lag_max)
    };
    let mut peers = shared.info.peers(cx.config.node);
    std::array::from_fn(|_| peers.next().map(|peer| (peer, serves(peer))))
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
    shared.peers_for(cx, Need::Automatic).next().filter(|_| hangs)?;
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
