//! The policy that evens out how many groups each node leads.
//!
//! Heartbeats list the sender's ballots, so every node knows its peers' counts. A node that gives groups away always keeps
//! more than the receiver had. Each round therefore raises the lowest count that it changes, and the moves end.
//!
//! A round moves the difference divided by the number of nodes, since others may be transferring to the same follower.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::planted;

use crate::replica::context::Context;
use crate::replica::message::{Heartbeat, LeadRequest};
use crate::replica::node::replicas::Replicas;
use crate::replica::{NodeId, Now};

/// How long a peer's count must stay the same, and the time between two rounds. Heartbeats show a transfer late.
const HOLD: Duration = Duration::from_secs(1);
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct Peer {
    /// The number of ballots in its last heartbeat.
    leads: usize,
    changed_at: Now,
    ask_at: Now,
}

#[derive(Debug, Default)]
pub(crate) struct Spread {
    peers: BTreeMap<NodeId, Peer>,
    next_round_at: Now,
}

impl Spread {
    /// Compares this node with the sender of a heartbeat. Returns whether a request is due.
    pub(super) fn heartbeat(
        &mut self,
        cx: &Context<'_>,
        replicas: &Replicas,
        peer: NodeId,
        heartbeat: &Heartbeat,
    ) -> bool {
        let peer = self.peers.entry(peer).or_insert(Peer { changed_at: cx.now, ..Peer::default() });
        let leads = heartbeat.leading.len() + heartbeat.recovering.len();
        if peer.leads != leads {
            peer.leads = leads;
            peer.changed_at = cx.now;
        }
        let is_due =
            cx.facts.usable() && cx.now >= peer.ask_at && is_uneven(leads, replicas.group_index().active().len());
        if is_due {
            peer.ask_at = cx.now + REQUEST_INTERVAL;
        }
        is_due
    }

    /// How many groups to transfer to a peer that asks now.
    pub(super) fn share(&self, cx: &Context<'_>, replicas: &Replicas, peer: NodeId, request: &LeadRequest) -> usize {
        let Some(peer) = self.peers.get(&peer) else { return 0 };
        if cx.now < self.next_round_at.max(peer.changed_at + HOLD) {
            return 0;
        }
        // Heartbeats omit a ballot whose holder waits for ZooKeeper, although this node may already have lost it.
        let stated = if planted!(SpreadCountsHeartbeats) { 0 } else { request.leads.min(u32::MAX.into()) as usize };
        let mut own = 0;
        let mut theirs = peer.leads.max(stated);
        for replica in replicas.iter().filter(|replica| replica.leads()) {
            if replica.is_transferring() {
                theirs += 1;
            } else {
                own += 1;
            }
        }
        if !is_uneven(own, theirs) {
            return 0;
        }
        // Every other node may be giving to the same peer.
        let nodes = 1 + self.peers.keys().filter(|peer| cx.facts.is_linked(**peer)).count();
        ((own - theirs) / nodes.max(2)).max(1)
    }

    pub(super) fn round_started(&mut self, now: Now) {
        self.next_round_at = now + HOLD;
    }
}

/// Whether the leader's node leads at least two groups more than the follower's. A transfer would only reverse a
/// difference of one.
fn is_uneven(leader: usize, follower: usize) -> bool {
    leader > follower + usize::from(!planted!(OddGroupIsSpread))
}
