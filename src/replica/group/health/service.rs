//! Decides whether a replica's callers are served now (I13). The reason code, and thus every health check, follows it.
//!
//! A role or an open link proves nothing, so the rule looks at what moves. It counts only evidence against this node.
//! An overload or a slow ZooKeeper delays all nodes alike, and clients would gain nothing by leaving this one.
//!
//! Load balancers close connections, so they need more: evidence that a peer has kept serving meanwhile.
//!
//! | ReplicaRole | Evidence that its callers are not served | Noticed after |
//! |---|---|---|
//! | Any | A peer's heartbeat names a newer ballot than this node has been able to read. | One heartbeat |
//! | Any | Its state is not of the side that serves during a divergence. | At once |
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

use super::Health;
use super::lag;
use super::service_watch::{Obstacle, grace, is_reachable};
use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::context::Refresh;
use crate::replica::group::integrity::Integrity;
use crate::replica::group::protocol::condition::Stall;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::status::service::{Callers, Peer, Peers, Presence};
use crate::replica::status::{Need, Readiness, ReplicaRole, Unready};

/// Returns why this replica's callers are not served, or `None` if they are. Also updates the comparison with its
/// peers, which load balancers follow.
///
/// The result is normally that of [`Evidence::obstacle`], with one addition. A follower that is *stuck*, and so applies nothing,
/// counts as lagging as soon as the comparison shows that its callers are better off on a peer.
pub(super) fn judge(
    health: &mut Health,
    protocol: &Protocol,
    integrity: &Integrity,
    cx: &mut Context<'_>,
    role: ReplicaRole,
    own: Readiness,
) -> Option<Obstacle> {
    let evidence = Evidence { health, protocol, integrity };
    let obstacle = evidence.obstacle(cx, role);
    let before = health.service.service;
    health.service.service.presence = if role == ReplicaRole::Stopped { Presence::Stopped } else { Presence::Running };
    if !protocol.info().is_identified() {
        return obstacle;
    }
    let evidence = Evidence { health, protocol, integrity };
    let is_stuck = role == ReplicaRole::Follower && health.lag.is_stuck();
    let has_unusable_state = matches!(own.unready, Some(Unready::Corrupt | Unready::Recovering));
    let has_fault = obstacle.is_some() || is_stuck || has_unusable_state;
    let grace = grace_unless_serving(cx, has_fault);
    let serves_badly = grace.is_some();

    let leader = evidence.working_leader(cx, role, obstacle);
    let peers = evidence.peers(cx, leader);
    let is_fault_shared = serves_badly && peers.iter().flatten().all(|peer| evidence.reports_no_service(cx, peer.node));
    let unreachable = evidence.unreachable_leader(cx, obstacle, is_stuck);
    let answers = obstacle.is_none() && !is_stuck && !protocol.is_replaying(cx.facts);

    let watch = &mut health.service;
    watch.service.answers = answers;
    watch.leader = leader;
    watch.update(cx.now, peers, grace, is_fault_shared);
    let service = &mut watch.service;
    service.is_briefly_stuck = is_stuck && obstacle.is_none();
    service.leads = role == ReplicaRole::Leader;
    service.unreachable_leader = if serves_badly { unreachable.or(before.unreachable_leader) } else { None };
    if *service != before {
        cx.refresh(protocol.info().number(), Refresh::Status);
    }
    if service.is_briefly_stuck && service.callers == Callers::BetterOffElsewhere {
        return Some(Obstacle::Lagging);
    }
    obstacle
}

/// For how long a peer must serve before this replica's callers are better off there. `None` if this replica serves.
fn grace_unless_serving(cx: &Context<'_>, has_fault: bool) -> Option<Duration> {
    if has_fault {
        Some(grace(cx.config))
    } else if !cx.facts.connected {
        // The peers may need this much longer to notice that ZooKeeper is silent.
        Some(grace(cx.config) + cx.facts.session_timeout * 2 / 5)
    } else {
        None
    }
}

/// What a judgement reads.
struct Evidence<'a> {
    health: &'a Health,
    protocol: &'a Protocol,
    integrity: &'a Integrity,
}

impl Evidence<'_> {
    /// The holder of the ballot, if there are signs that this replica is cut off from it.
    fn unreachable_leader(&self, cx: &Context<'_>, obstacle: Option<Obstacle>, is_stuck: bool) -> Option<NodeId> {
        // The last two signs come before a link counts as stalled.
        let is_cut_off = matches!(obstacle, Some(Obstacle::LeaderUnreachable(_)))
            || self.protocol.detector().holder_is_unreachable(cx)
            || (is_stuck && self.health.lag.awaits_entries());
        if is_cut_off { self.holder() } else { None }
    }

    /// The node that holds the ballot, as this replica has last read it.
    fn holder(&self) -> Option<NodeId> {
        self.protocol.ballot().holder().map(|holder| NodeId(holder.node))
    }

    /// The leader for which there is evidence that it works, even if this replica cannot reach it.
    fn working_leader(&self, cx: &Context<'_>, role: ReplicaRole, obstacle: Option<Obstacle>) -> Option<NodeId> {
        let leader_works = match obstacle {
            // A stopped replica no longer watches the leader.
            _ if role == ReplicaRole::Stopped => return None,
            Some(Obstacle::LeaderUnreachable(_)) => true,
            _ if role == ReplicaRole::Leader => cx.facts.connected,
            // A dead leader's last heartbeat must expire within the grace.
            _ => {
                self.protocol.detector().silent_for(cx) < grace(cx.config) / 2
                    || self.protocol.detector().holder_is_unreachable(cx)
            }
        };
        let working_holder = if leader_works { self.holder() } else { None };
        self.protocol.ballot().newer_holder(cx.now).or(working_holder)
    }

    /// Lists the peers, and says whether each of them serves.
    ///
    /// A peer serves if some leader works, and the peer reports that it keeps up. A leader whose reports cannot arrive
    /// is taken to serve. A replica that has stopped or not yet answered may not know the leader, so it counts a peer that
    /// could lead.
    fn peers(&self, cx: &Context<'_>, leader: Option<NodeId>) -> Peers {
        let watch = &self.health.service;
        let may_not_know_leader = watch.service.presence == Presence::Stopped || watch.first_answered_at.is_none();
        let need = match leader {
            Some(_) => Some(Need::Working),
            None if may_not_know_leader => Some(Need::Rebuild),
            None => None,
        };
        let lag_max = lag::SAMPLE.max(self.health.lag.takeover_time() / 2);
        let serves = |peer| {
            if self.integrity.distrust(peer).is_some() {
                return false;
            }
            if !is_reachable(cx.facts, peer) {
                return leader == Some(peer);
            }
            let readiness = self.health.reports.readiness(cx.facts, self.integrity, peer);
            readiness.zip(need).is_some_and(|(it, need)| it.meets(need) && it.takeover_time < lag_max)
        };
        let mut peers = self.protocol.info().peers(cx.config.node);
        let peer = |node| Peer { node, serves: serves(node), unjoined: 0 };
        std::array::from_fn(|_| peers.next().map(peer))
    }

    /// Whether the peer itself has said that it does not serve well. A report that is merely missing is a gap.
    fn reports_no_service(&self, cx: &Context<'_>, peer: NodeId) -> bool {
        let has_reported = self.health.reports.takeover_time(cx.facts, peer).is_some();
        let readiness = self.health.reports.readiness(cx.facts, self.integrity, peer);
        let works = readiness.is_some_and(|it| !has_reported || it.meets(Need::Working));
        is_reachable(cx.facts, peer) && (!works || self.integrity.distrust(peer).is_some())
    }

    /// Why this replica's callers are not served, or `None` if nothing shows that they are not.
    fn obstacle(&self, cx: &Context<'_>, role: ReplicaRole) -> Option<Obstacle> {
        let leader = match (role, self.protocol.ballot().holder()) {
            (ReplicaRole::Leader, _) => None,
            (ReplicaRole::Follower, Some(holder)) if self.protocol.detector().holder_serves(cx) => {
                Some(NodeId(holder.node))
            }
            _ => return Some(Obstacle::NoLeader),
        };
        if !self.integrity.may_answer() {
            return Some(Obstacle::Diverged);
        }
        let stall = self.health.watchdog.stall(cx).map(Obstacle::Stalled);
        if planted!(ReadyByRole) {
            return stall;
        }
        if let Some(holder) = self.protocol.ballot().newer_holder(cx.now) {
            return Some(Obstacle::OutdatedBallot(holder));
        }
        if stall.is_some() {
            return stall;
        }
        match leader {
            None => self.leader_obstacle(cx),
            Some(leader) => self.follower_obstacle(cx, leader),
        }
    }

    /// Returns what hangs on this leader, if anything. A long command holds up every replica, so only a standby that has
    /// applied the same entries shows a local hang.
    fn leader_obstacle(&self, cx: &Context<'_>) -> Option<Obstacle> {
        let hangs = self.health.lag.is_excessive() && !self.health.lag.is_moving();
        if !hangs || self.health.peers_for(self.protocol, self.integrity, cx, Need::Automatic).next().is_none() {
            return None;
        }
        let engine = self.protocol.log().engine();
        let awaits_disk = self.protocol.apply().applied() >= engine.delivered() && engine.delivered() < engine.commit();
        Some(Obstacle::Stalled(if awaits_disk { Stall::Disk } else { Stall::StateMachine }))
    }

    fn follower_obstacle(&self, cx: &Context<'_>, leader: NodeId) -> Option<Obstacle> {
        let has_no_link = !cx.facts.is_linked(leader) && self.protocol.detector().holder_is_unreachable(cx);
        if has_no_link || cx.facts.is_link_stalled(leader) || self.protocol.forwarder().writes.are_getting_lost() {
            return Some(Obstacle::LeaderUnreachable(leader));
        }
        self.health.lag.is_excessive().then_some(Obstacle::Lagging)
    }
}
