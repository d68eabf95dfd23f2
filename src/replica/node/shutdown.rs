//! Decides when a node that is shutting down may exit.

use std::time::Duration;

use super::replicas::Replicas;
use crate::replica::context::Context;
use crate::replica::event::{Effect, Now};

/// How long to wait for the new leaders to serve. Exiting uses disk and CPU, which they may share with this node.
const LINGER: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Shutdown {
    /// No shutdown was requested, or a replica still holds a ballot.
    #[default]
    Running,
    Lingering {
        until: Now,
    },
    Done,
}

impl Shutdown {
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, replicas: &Replicas) {
        if !cx.facts.shutting_down || !replicas.roster().active().is_empty() {
            return;
        }
        let until = match *self {
            Self::Running => cx.now + LINGER,
            Self::Lingering { until } => until,
            Self::Done => return,
        };
        if cx.now < until && replicas.iter().any(|replica| replica.awaits_new_leader(cx)) {
            *self = Self::Lingering { until };
        } else {
            *self = Self::Done;
            cx.push(Effect::ShutDown);
        }
    }

    pub(super) fn wake_at(self) -> Option<Now> {
        match self {
            Self::Lingering { until } => Some(until),
            Self::Running | Self::Done => None,
        }
    }
}
