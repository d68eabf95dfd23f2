//! Compares a node with its peers over all its groups, because a load balancer can only move a client as a whole.

use std::collections::BTreeSet;

use bequest_recovery::planted;

use crate::replica::event::NodeId;
use crate::replica::NODES_MAX;

/// The other members of a group, and whether each is known to serve its callers.
pub(crate) type Peers = [Option<(NodeId, bool)>; NODES_MAX];

/// How a replica's callers fare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Callers {
    Served,
    /// They have waited only briefly, or would wait on the peers too.
    #[default]
    Waiting,
    /// They have kept waiting while a peer served.
    BetterOffElsewhere,
}

/// Which members serve a group, as one replica sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub(crate) callers: Callers,
    pub(crate) peers: Peers,
    pub(crate) has_served: bool,
    pub(crate) leads: bool,
    /// Its only fault is that it has stopped applying, so recently that its callers should still wait.
    pub(crate) is_briefly_stuck: bool,
    pub(crate) unreachable_leader: Option<NodeId>,
}

impl Service {
    /// Whether this replica has not served since the link to its leader failed.
    pub fn is_cut_off(&self) -> bool {
        self.unreachable_leader.is_some()
    }

    /// Whether a peer serves all that the node with these replicas does, and a group in which its callers keep waiting.
    pub fn is_better_elsewhere(node: &[Self]) -> bool {
        has_substitute(node, |callers| callers == Callers::BetterOffElsewhere)
    }

    /// Whether the node serves a group that a peer does not, and no peer serves more. It must then stay ready (I14).
    pub fn is_needed(node: &[Self]) -> bool {
        if planted!(ReadyOnlyInEveryGroup) {
            return false;
        }
        let mut peers = served(node).flat_map(|group| group.peers.iter().flatten().map(move |peer| (group, peer.0)));
        let unreachable = unreachable_leaders(node);
        peers.any(|(group, peer)| !group.is_served_by(peer, &unreachable))
            && !has_substitute(node, |callers| callers != Callers::Served)
    }

    /// A peer that this node cannot reach as a leader presumably cannot forward its calls to this node either.
    fn is_served_by(&self, peer: NodeId, unreachable: &BTreeSet<NodeId>) -> bool {
        self.peers.contains(&Some((peer, true))) && !(self.leads && unreachable.contains(&peer))
    }
}

/// The groups that the node serves. One without other members is not what clients come to a load balancer for.
fn served(node: &[Service]) -> impl Iterator<Item = &Service> {
    node.iter().filter(|group| group.callers == Callers::Served && group.peers[0].is_some())
}

/// Whether a peer that serves one of the failing groups also serves every group that this node does.
fn has_substitute(node: &[Service], is_failing: impl Fn(Callers) -> bool) -> bool {
    let peers = node.iter().filter(|group| is_failing(group.callers)).flat_map(|group| group.peers).flatten();
    let peers = BTreeSet::from_iter(peers.filter_map(|(peer, serves)| serves.then_some(peer)));
    let unreachable = unreachable_leaders(node);
    peers.into_iter().any(|peer| served(node).all(|group| group.is_served_by(peer, &unreachable)))
}

fn unreachable_leaders(node: &[Service]) -> BTreeSet<NodeId> {
    node.iter().filter_map(|group| group.unreachable_leader).collect()
}
