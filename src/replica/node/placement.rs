//! Leadership placement: a follower whose ZooKeeper transactions are clearly faster asks for the leadership.
//!
//! Each node's heartbeat carries its *fastest* recent transaction, and a follower compares its own *median* with that.
//! Noise and load therefore favour the current leader, and two nodes cannot each find the other slower. The leader
//! answers with an ordinary transfer, so safety does not depend on any of this.
//!
//! The measurement and the request cover all groups, so an idle group costs no timer and no transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use super::latency::Latency;
use super::replicas::Replicas;
use crate::replica::context::{Context, Environment};
use crate::replica::event::{NodeId, Now};
use crate::replica::message::{Beat, Body, GroupVersion, LeadRequest};

/// A smaller gain is not worth a transfer, and may be noise.
const GAIN_MIN: Duration = Duration::from_millis(3);
/// How long a follower must stay faster. After an election, the ZooKeeper client needs a second to choose its server.
const HOLD: Duration = Duration::from_millis(1_500);
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
/// The transfers that one request starts. More would wait for each other's seals.
const TRANSFERS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Placement {
    pub(super) latency: Latency,
    /// The peers that are slower than this node, and when to ask each of them.
    slower: BTreeMap<NodeId, Now>,
}

impl Placement {
    pub(super) fn connected(&mut self, cx: &mut Context<'_>) {
        *self = Self { latency: Latency::new(cx.now), slower: BTreeMap::new() };
        // The first probe goes ahead of the appends that a busy leader is about to resend.
        self.latency.tick(cx);
    }

    /// Compares this node with the sender of a heartbeat, and asks for the groups that it leads.
    pub(super) fn heartbeat(&mut self, cx: &mut Context<'_>, replicas: &Replicas, peer: NodeId, beat: &Beat) {
        let theirs = beat.best_latency_micros.map(Duration::from_micros);
        let both = self.latency.median(cx).zip(theirs);
        let Some((own, _)) = both.filter(|(own, theirs)| is_clearly_faster(*own, *theirs)) else {
            self.slower.remove(&peer);
            return;
        };
        let ask_at = self.slower.entry(peer).or_insert(cx.now + HOLD);
        if cx.now < *ask_at {
            return;
        }
        *ask_at = cx.now + REQUEST_INTERVAL;
        let is_wanted = |ballot: &&GroupVersion| {
            let replica = replicas.roster().group(&ballot.group).and_then(|group| replicas.get(group));
            replica.is_some_and(|replica| replica.wants_leadership(cx, peer, ballot.version))
        };
        let ballots: Vec<_> = beat.leading.iter().filter(is_wanted).cloned().collect();
        if !ballots.is_empty() {
            cx.send(peer, Body::LeadRequest(LeadRequest { ballots, median_latency_micros: own.as_micros() as u64 }));
        }
    }

    /// Starts the transfers that a follower asks for, unless this node has become faster since its heartbeat.
    pub(super) fn request(&self, env: &mut Environment, replicas: &mut Replicas, peer: NodeId, request: &LeadRequest) {
        let theirs = Duration::from_micros(request.median_latency_micros);
        if !self.latency.best(&env.context()).is_some_and(|own| is_clearly_faster(theirs, own)) {
            return;
        }
        let mut transfers = 0;
        for ballot in &request.ballots {
            replicas.with_uuid(env, &ballot.group, |replica, cx| {
                transfers += usize::from(replica.leadership_requested(cx, peer, ballot.version));
            });
            if transfers == TRANSFERS_MAX {
                break;
            }
        }
    }
}

/// One round trip instead of two, or two instead of three, saves more than a quarter.
fn is_clearly_faster(follower: Duration, leader: Duration) -> bool {
    leader.saturating_sub(follower) >= GAIN_MIN.max(leader / 4)
}
