//! Decides whether a replica's callers are served now (I13). The reason code, and thus every health check, follows it.
//!
//! A role or an open link proves nothing, so the rule looks at what moves. It counts only evidence against this node.
//! An overload or a slow ZooKeeper delays all nodes alike, and clients would gain nothing by leaving this one.

use bequest_recovery::planted;

use super::condition::Stall;
use super::Shared;
use crate::replica::context::Context;
use crate::replica::event::NodeId;
use crate::replica::status::{Need, Role};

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

pub(super) fn obstacle(shared: &Shared, cx: &Context<'_>, role: Role) -> Option<Obstacle> {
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
