//! The policy that moves leadership to a follower whose ZooKeeper transactions are clearly faster.
//!
//! Each node's heartbeat carries its *fastest* recent transaction, and a follower compares its own *median* with that.
//! Noise and load therefore favour the current leader, and two nodes cannot each find the other slower.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::replica::context::Context;
use crate::replica::message::{Heartbeat, LeadRequest};
use crate::replica::node::latency::Latency;
use crate::replica::{NodeId, Now};

/// A smaller gain is not worth a transfer, and may be noise.
const GAIN_MIN: Duration = Duration::from_millis(3);
/// How long a follower must stay faster. After an election, the ZooKeeper client needs a second to choose its server.
const HOLD: Duration = Duration::from_millis(1_500);
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct Near {
    pub(super) latency: Latency,
    /// The peers that are slower than this node, and when to ask each of them.
    slower: BTreeMap<NodeId, Now>,
}

impl Near {
    pub(super) fn connected(&mut self, cx: &mut Context<'_>) {
        *self = Self { latency: Latency::new(cx.now), slower: BTreeMap::new() };
        // The first probe goes ahead of the appends that a busy leader is about to resend.
        self.latency.tick(cx);
    }

    /// Compares this node with the sender of a heartbeat. Returns this node's latency if a request is due.
    pub(super) fn heartbeat(&mut self, cx: &Context<'_>, peer: NodeId, heartbeat: &Heartbeat) -> Option<Duration> {
        let theirs = heartbeat.best_latency_micros.map(Duration::from_micros);
        let own = match (self.latency.median(cx), theirs) {
            (Some(own), Some(theirs)) if is_clearly_faster(own, theirs) => own,
            _ => {
                self.slower.remove(&peer);
                return None;
            }
        };
        let ask_at = self.slower.entry(peer).or_insert(cx.now + HOLD);
        if cx.now < *ask_at {
            return None;
        }
        *ask_at = cx.now + REQUEST_INTERVAL;
        Some(own)
    }

    /// Whether the follower that asks is still clearly faster. This node may have become faster since its heartbeat.
    pub(super) fn grants(&self, cx: &Context<'_>, request: &LeadRequest) -> bool {
        let theirs = Duration::from_micros(request.median_latency_micros);
        self.latency.best(cx).is_some_and(|own| is_clearly_faster(theirs, own))
    }
}

/// Whether the follower would save at least `GAIN_MIN`, and a quarter of the leader's time. One round trip instead of
/// two, or two instead of three, saves more than a quarter.
fn is_clearly_faster(follower: Duration, leader: Duration) -> bool {
    leader.saturating_sub(follower) >= GAIN_MIN.max(leader / 4)
}
