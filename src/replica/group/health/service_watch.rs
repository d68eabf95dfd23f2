//! Remembers the judgements of `service.rs`, and compares this replica's service with that of its peers over time.

use std::time::Duration;

use crate::replica::context::{Context, Facts};
use crate::replica::group::protocol::condition::Stall;
use crate::replica::status::service::{Callers, Peers, Presence, Service};
use crate::replica::{Config, NodeId, Now};

/// For how long a peer must serve better before this replica's callers count as better off there. Nodes notice a
/// failover or a shared fault, and its end, at different moments.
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
    /// This replica's state is not of the side that serves during a divergence.
    Diverged,
}

/// Follows how this replica serves, compared with its peers.
#[derive(Debug, Default)]
pub(crate) struct ServiceWatch {
    pub(super) service: Service,
    /// Since when a peer has served while this replica has not.
    behind_since: Option<Now>,
    pub(super) first_answered_at: Option<Now>,
    /// The leader that is known to work.
    pub(super) leader: Option<NodeId>,
}

impl ServiceWatch {
    /// Returns the current view: the last judgement, updated for the node-wide facts that change without a step of this
    /// replica.
    pub(crate) fn view(&self, Context { config, facts, now, .. }: &Context<'_>) -> Service {
        let mut service = self.service;
        let grace = grace(config);
        service.has_answered = self.first_answered_at.is_some_and(|at| now.since(at) >= grace);
        for peer in service.peers.iter_mut().flatten() {
            let Some(known) = facts.peers.get(&peer.node) else { continue };
            // The reports of a frozen peer stay until its link stalls.
            let is_heard = is_reachable(facts, peer.node) && now.since(known.heard) < grace;
            if !is_heard && self.leader != Some(peer.node) {
                peer.serves = false;
            }
            peer.unjoined = if is_heard { known.unjoined.count() } else { 0 };
        }
        if service.presence == Presence::Stopped {
            return service.stopped();
        }
        if is_isolated(facts, *now, &service.peers) {
            for peer in service.peers.iter_mut().flatten() {
                peer.serves = true;
            }
            service.callers = Callers::BetterOffElsewhere;
            service.answers = false;
        }
        service
    }

    /// Decides how this replica's callers fare.
    ///
    /// `grace` is `None` while this replica serves. Otherwise it says for how long a peer must serve before the callers
    /// are better off there. `is_fault_shared` says that every peer has itself reported that it does not serve.
    pub(super) fn update(&mut self, now: Now, peers: Peers, grace: Option<Duration>, is_fault_shared: bool) {
        let is_behind = grace.is_some() && peers.iter().flatten().any(|peer| peer.serves);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        let service = &mut self.service;
        service.callers = match (grace, self.behind_since) {
            (None, _) => Callers::Served,
            (Some(grace), Some(since)) if now.since(since) >= grace => Callers::BetterOffElsewhere,
            // A gap in the evidence must not bring clients back.
            _ if service.callers == Callers::BetterOffElsewhere && !is_fault_shared => Callers::BetterOffElsewhere,
            _ => Callers::Waiting,
        };
        service.peers = peers;
        if grace.is_none() {
            service.has_served = true;
        }
        if service.answers && self.first_answered_at.is_none() {
            self.first_answered_at = Some(now);
        }
    }
}

/// Whether this node assumes that it is cut off from everything else.
///
/// A node that has lost ZooKeeper for a whole session, and all its peers too, can get no evidence. It assumes that it is
/// the one that is cut off, unless the peers have refused its connections.
fn is_isolated(facts: &Facts, now: Now, peers: &Peers) -> bool {
    let peers = || peers.iter().flatten().map(|peer| peer.node);
    let may_be_alive = |peer| facts.peers.get(&peer).is_some_and(|known| known.linked_since_refusal);
    facts.cut_off(now) && peers().any(may_be_alive) && !peers().any(|peer| is_reachable(facts, peer))
}

pub(super) fn grace(config: &Config) -> Duration {
    GRACE.max(config.beat * 4)
}

pub(super) fn is_reachable(facts: &Facts, peer: NodeId) -> bool {
    facts.is_linked(peer) && !facts.is_link_stalled(peer)
}
