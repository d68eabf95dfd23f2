//! Leadership placement: a follower asks for the groups that it is fit to lead, and the leader transfers some of them.
//!
//! The policy decides when to ask and how many to transfer. Groups move only between nodes with the same policy. The
//! transfer is the ordinary one, so safety does not depend on any of this.
//!
//! One request covers all groups, so an idle group costs no timer and no transaction.

mod near;
mod spread;

use super::latency::Latency;
use super::replicas::Replicas;
use crate::replica::context::{Context, Environment};
use crate::replica::message::{Body, GroupVersion, Heartbeat, LeadRequest};
use crate::replica::{Config, NodeId};
use near::Near;
use spread::Spread;

/// The most transfers that one request starts. More would wait for each other's seals.
const TRANSFERS_MAX: usize = 64;
/// The latency that the spread policy puts into its requests. No leader is slower, so a leader with the near policy
/// refuses such a request.
const UNMEASURED: u64 = u64::MAX;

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

    /// Asks the sender of a heartbeat for the groups that it leads, if the policy says so.
    pub(super) fn heartbeat(&mut self, cx: &mut Context<'_>, replicas: &Replicas, peer: NodeId, heartbeat: &Heartbeat) {
        let due = match self {
            Self::Off => None,
            Self::Near(near) => near.heartbeat(cx, peer, heartbeat).map(|latency| latency.as_micros() as u64),
            Self::Spread(spread) => spread.heartbeat(cx, replicas, peer, heartbeat).then_some(UNMEASURED),
        };
        let Some(median_latency_micros) = due else { return };
        let is_wanted = |ballot: &&GroupVersion| {
            let replica = replicas.group_index().group(&ballot.group).and_then(|group| replicas.get(group));
            replica.is_some_and(|replica| replica.wants_leadership(cx, peer, ballot.version))
        };
        let ballots: Vec<_> = heartbeat.leading.iter().filter(is_wanted).cloned().collect();
        if !ballots.is_empty() {
            let leads = replicas.group_index().active().len() as u64;
            cx.send(peer, Body::LeadRequest(LeadRequest { ballots, median_latency_micros, leads }));
        }
    }

    /// Starts as many of the transfers that a follower asks for as the policy allows.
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
            Self::Spread(spread) => spread.share(&env.context(), replicas, peer, request).min(TRANSFERS_MAX),
            Self::Off | Self::Near(_) => 0,
        };
        let mut transfers = 0;
        for ballot in &request.ballots {
            if transfers == allowed {
                break;
            }
            replicas.with_uuid(env, &ballot.group, |replica, cx| {
                if replica.leadership_requested(cx, peer, ballot.version) {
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
