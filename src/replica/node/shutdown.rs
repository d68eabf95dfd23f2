//! Decides when a node that is shutting down may exit.
//!
//! The node waits briefly for the new leader to serve before it closes its stores, since the two may share a disk.

use std::time::Duration;

use super::replicas::Replicas;
use crate::replica::context::Context;
use crate::replica::group::Replica;
use crate::replica::{Effect, NodeEffect, Now};

/// How long to wait for the new leaders to serve. Exiting uses disk and CPU, which they may share with this node.
const LINGER: Duration = Duration::from_millis(300);
/// How long to wait for the outcome of forwarded writes, and for ZooKeeper to store a corruption report or its end.
/// The driver's limit for the whole shutdown is longer.
const DRAIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Shutdown {
    /// No shutdown was requested, or a replica still holds a ballot.
    #[default]
    Running,
    Lingering {
        since: Now,
        until: Now,
    },
    Done,
}

impl Shutdown {
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, replicas: &Replicas) {
        if !cx.facts.shutting_down || !replicas.group_index().active().is_empty() {
            return;
        }
        let since = match *self {
            Self::Running => cx.now,
            Self::Lingering { since, .. } => since,
            Self::Done => return,
        };
        // Returns the deadline of a wait, if it has not passed and a replica still waits.
        let wait = |limit: Duration, awaits: fn(&Replica, &Context<'_>) -> bool| {
            let until = since + limit;
            let is_waiting = cx.now < until && replicas.iter().any(|replica| awaits(replica, cx));
            is_waiting.then_some(until)
        };
        let until = wait(LINGER, Replica::awaits_new_leader)
            .or_else(|| wait(DRAIN, Replica::awaits_forwarded_writes))
            .or_else(|| wait(DRAIN, Replica::awaits_stored_report));
        if let Some(until) = until {
            *self = Self::Lingering { since, until };
        } else {
            *self = Self::Done;
            cx.push(Effect::Node(NodeEffect::ShutDown));
        }
    }

    pub(super) fn wake_at(self) -> Option<Now> {
        match self {
            Self::Lingering { until, .. } => Some(until),
            Self::Running | Self::Done => None,
        }
    }
}
