//! Leadership placement: a follower asks for the groups that it is fit to lead, and the leader transfers some of them.
//!
//! [`should_move`] is the rule, which both sides apply. Priorities come first. Between equal ones, the nodes' policy
//! decides, if both have the same. The transfer is the ordinary one, so neither safety nor a failover depends on any of this.
//!
//! One request covers all groups, so an idle group costs no timer and no transaction.

mod near;
mod spread;

use std::cmp::Ordering;
use std::time::Duration;

use super::latency::Latency;
use super::replicas::Replicas;
use crate::replica::context::{Context, Environment};
use crate::replica::message::{Body, GroupVersion, Heartbeat, LeadRequest};
use crate::replica::{Config, NodeId};
use near::Near;
use spread::Spread;

/// The most transfers that one request starts. More would wait for each other's seals.
const TRANSFERS_MAX: usize = 64;
/// The latency in a request that the near policy has not caused. No leader is slower, so that policy refuses it.
const UNMEASURED: u64 = u64::MAX;
/// How often a follower asks for the groups in which it has the higher priority.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a group should move from its leader to a ready follower, given how the follower's priority compares with
/// the leader's, and whether the policy favours the follower's node.
fn should_move(priority: Ordering, is_favoured: bool) -> bool {
    match priority {
        Ordering::Greater => true,
        Ordering::Equal => is_favoured,
        Ordering::Less => false,
    }
}

/// A node's policy for groups in which the priorities are equal.
#[derive(Debug)]
pub(super) enum Placement {
    Off,
    Near(Near),
    Spread(Spread),
}

impl Placement {
    pub(super) fn new(config: &Config) -> Self {
        if config.spread_leaders {
            Self::Spread(Spread::default())
        } else if config.lead_near_zookeeper {
            Self::Near(Near::default())
        } else {
            Self::Off
        }
    }

    pub(super) fn latency(&self) -> Option<&Latency> {
        let Self::Near(near) = self else { return None };
        Some(&near.latency)
    }

    pub(super) fn latency_mut(&mut self) -> Option<&mut Latency> {
        let Self::Near(near) = self else { return None };
        Some(&mut near.latency)
    }

    pub(super) fn connected(&mut self, cx: &mut Context<'_>) {
        if let Self::Near(near) = self {
            near.connected(cx);
        }
    }

    /// Asks the sender of a heartbeat for the groups that it leads, and that should move here. `previous` is the
    /// number of its last heartbeat.
    pub(super) fn heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        replicas: &Replicas,
        peer: NodeId,
        heartbeat: &Heartbeat,
        previous: Option<u64>,
    ) {
        let due = match self {
            Self::Off => None,
            Self::Near(near) => near.heartbeat(cx, peer, heartbeat).map(|latency| latency.as_micros() as u64),
            Self::Spread(spread) => spread.heartbeat(cx, replicas, peer, heartbeat).then_some(UNMEASURED),
        };
        // The check needs no state of its own: it is due when the peer's heartbeat begins a new interval.
        let interval_of = |number: u64| number / REQUEST_INTERVAL.as_micros() as u64;
        if due.is_none() && heartbeat.number.map(interval_of) == previous.map(interval_of) {
            return;
        }
        let median_latency_micros = due.unwrap_or(UNMEASURED);
        let is_wanted = |ballot: &&GroupVersion| {
            let replica = replicas.group_index().group(&ballot.group).and_then(|group| replicas.get(group));
            replica.is_some_and(|replica| {
                should_move(replica.compare_priorities(cx.config.node, peer), due.is_some())
                    && replica.wants_leadership(cx, peer, ballot.version)
            })
        };
        let ballots: Vec<_> = heartbeat.leading.iter().filter(is_wanted).cloned().collect();
        if !ballots.is_empty() {
            let leads = replicas.group_index().active().len() as u64;
            cx.send(peer, Body::LeadRequest(LeadRequest { ballots, median_latency_micros, leads }));
        }
    }

    /// Starts as many of the transfers that a follower asks for as the rule allows.
    pub(super) fn request(
        &mut self,
        env: &mut Environment,
        replicas: &mut Replicas,
        peer: NodeId,
        request: &LeadRequest,
    ) {
        let allowed = match self {
            Self::Near(near) if near.grants(&env.context(), request) => TRANSFERS_MAX,
            // This node's heartbeats carry no latency, so a follower with the near policy never asks it.
            Self::Spread(spread) => spread.share(&env.context(), replicas, peer, request),
            Self::Off | Self::Near(_) => 0,
        };
        let mut transfers = 0;
        for ballot in &request.ballots {
            if transfers == TRANSFERS_MAX {
                break;
            }
            replicas.with_uuid(env, &ballot.group, |replica, cx| {
                if should_move(replica.compare_priorities(peer, cx.config.node), transfers < allowed)
                    && replica.leadership_requested(cx, peer, ballot.version)
                {
                    transfers += 1;
                }
            });
        }
        if let Self::Spread(spread) = self
            && transfers > 0
        {
            spread.round_started(env.now);
        }
    }
}
