//! Compares a node with its peers over all its groups, because a load balancer can only move a client as a whole.
//!
//! A node that serves a group gives up its clients only to a *substitute*: a peer that serves all that the node does,
//! and more. That is a strict order, so some running node has no substitute and keeps its clients (I14).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bequest_recovery::planted;

use super::ReasonCode;
use crate::replica::{NODES_MAX, NodeId};

/// Another member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    /// There is current evidence that the peer serves this group well.
    pub(crate) serves: bool,
    /// How many groups the peer serves that this node is a member of, but does not run.
    pub(crate) unjoined: u32,
}

pub(crate) type Peers = [Option<Peer>; NODES_MAX];

/// How a replica's callers fare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Callers {
    Served,
    /// They have waited only briefly, or would wait on the peers too.
    #[default]
    Waiting,
    /// They have kept waiting while a peer served. This outlasts gaps in the evidence.
    BetterOffElsewhere,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Presence {
    #[default]
    Unjoined,
    Running,
    Stopped,
}

/// Which members serve a group, as one replica sees it. The default stands for a group that is yet to be joined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub(crate) presence: Presence,
    pub(crate) callers: Callers,
    pub(crate) peers: Peers,
    /// The replica completes calls, even if its state is corrupt or its node has lost ZooKeeper.
    pub(crate) answers: bool,
    /// The replica began to answer long enough ago for the evidence of its peers to have arrived.
    pub(crate) has_answered: bool,
    /// The replica's callers have been [`Callers::Served`] at some time.
    pub(crate) has_served: bool,
    pub(crate) leads: bool,
    /// The replica's only fault is that it has stopped applying, so recently that its callers should still wait.
    pub(crate) is_briefly_stuck: bool,
    /// The leader that this replica could not reach. It stays set until the replica serves again.
    pub(crate) unreachable_leader: Option<NodeId>,
}

impl Service {
    /// The same view, after the replica has stopped or its join has failed.
    #[must_use]
    pub fn stopped(self) -> Self {
        Self { presence: Presence::Stopped, callers: Callers::Waiting, answers: false, ..self }
    }

    /// Whether this replica has not served since the link to its leader failed.
    pub fn is_cut_off(&self) -> bool {
        self.unreachable_leader.is_some()
    }

    /// Whether the node serves a group that a peer does not, and no peer serves more. It must then stay ready (I14).
    pub fn is_needed(node: &[Self]) -> bool {
        if planted!(ReadyOnlyInEveryGroup) {
            return false;
        }
        let is_served = |group: &Self| group.callers == Callers::Served;
        let covers = |peer: &NodeId| serves_all(node, *peer, is_served);
        let members = node.iter().filter(|group| is_served(group)).flat_map(Self::peers).map(|peer| peer.node);
        let every_peer_covers = BTreeSet::from_iter(members).iter().all(covers);
        if every_peer_covers {
            return false;
        }
        let some_peer_serves_more = serving_any(node, |group| !is_served(group)).iter().any(covers);
        !some_peer_serves_more
    }

    fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().flatten()
    }

    /// Whether the group is known to have another member.
    fn has_peers(&self) -> bool {
        self.peers[0].is_some()
    }

    fn is_running(&self) -> bool {
        self.presence == Presence::Running
    }
}

/// Decides whether a node keeps the clients of a load balancer.
#[derive(Debug, Default)]
pub struct BalancerCheck {
    /// Every group has served. A node that starts has no clients to lose, but one that joins a further group has.
    has_started: AtomicBool,
}

impl BalancerCheck {
    /// Judges a node by all the groups that it runs or is required to run.
    ///
    /// A group is *lacking* if its replica has stopped, or has not served yet while the node is still starting. The
    /// node fails the check in three cases:
    ///
    /// | Case | Condition |
    /// |---|---|
    /// | It has no clients. | No replica runs, or the node is starting and no running replica has answered for long enough. |
    /// | It has lost its clients. | No replica answers, and the callers of some group are better off elsewhere. |
    /// | It has a substitute. | A peer serves every group that answers here, and one that is lacking or served badly. |
    ///
    /// # Errors
    /// Why clients should use another node.
    pub fn judge(&self, node: &[Service]) -> Result<(), &'static str> {
        let has_served = !node.is_empty() && node.iter().all(|group| group.has_served);
        let had_started = self.has_started.fetch_or(has_served, Ordering::Relaxed);
        let has_started = had_started || has_served;

        let is_stopped = |group: &Service| group.presence == Presence::Stopped;
        let is_lacking = |group: &Service| is_stopped(group) || !(has_started || group.has_served);
        let has_clients = node.iter().any(|group| group.is_running() && (has_started || group.has_answered));
        // Only a node that serves nothing may act on old evidence.
        let serves_nothing = !node.iter().any(|group| group.answers) || planted!(ClientsNeverReturn);
        let has_lost_clients = serves_nothing && node.iter().any(|group| group.callers == Callers::BetterOffElsewhere);
        let is_incomplete = planted!(AnyLackingGroupFailsTheCheck) && node.iter().any(is_lacking);
        let keeps_clients = has_clients && !has_lost_clients && !is_incomplete && !has_substitute(node, is_lacking);
        if keeps_clients {
            Ok(())
        } else if node.iter().any(is_stopped) {
            Err(ReasonCode::Stopped.as_str())
        } else if has_started && has_clients {
            Err("better_elsewhere")
        } else {
            Err(ReasonCode::Starting.as_str())
        }
    }
}

/// Whether a peer serves every group in which this node answers, and one that is lacking or served badly here.
fn has_substitute(node: &[Service], is_lacking: impl Fn(&Service) -> bool) -> bool {
    let is_served_badly = |group: &Service| is_lacking(group) || group.callers == Callers::BetterOffElsewhere;
    let mut candidates = serving_any(node, is_served_badly);
    if node.iter().any(&is_lacking) {
        // This node knows no peers for a group that it has not joined, but they report how many such groups they serve.
        let peers = node.iter().flat_map(Service::peers);
        candidates.extend(peers.filter(|peer| peer.unjoined > 0).map(|peer| peer.node));
    }
    candidates.into_iter().any(|candidate| serves_all(node, candidate, |group| group.answers))
}

/// The peers that serve one of the selected groups.
fn serving_any(node: &[Service], is_selected: impl Fn(&Service) -> bool) -> BTreeSet<NodeId> {
    let peers = node.iter().filter(|group| is_selected(group)).flat_map(Service::peers);
    peers.filter(|peer| peer.serves).map(|peer| peer.node).collect()
}

/// Whether the peer serves all selected groups. A group without other members does not count, because the clients of a
/// balancer do not come for such a group.
fn serves_all(node: &[Service], peer: NodeId, is_selected: impl Fn(&Service) -> bool) -> bool {
    // A peer that this node cannot reach as a leader presumably cannot forward its calls to this node either.
    let is_unreachable = node.iter().any(|group| group.unreachable_leader == Some(peer));
    let mut groups = node.iter().filter(|group| is_selected(group) && group.has_peers());
    groups.all(|group| {
        let serves = group.peers().any(|member| member.node == peer && member.serves);
        let cannot_forward = group.leads && is_unreachable;
        serves && !cannot_forward
    })
}

#[cfg(test)]
mod tests;
