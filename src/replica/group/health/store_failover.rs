//! Finds a follower that can write to the snapshot store while this leader cannot.
//!
//! The leader asks its followers to write an object as large as the one that failed. It transfers the leadership only to
//! one that succeeds repeatedly while the leader itself stores nothing, so an outage of the whole store moves nothing.
//!
//! The size matters because a full store may still accept small objects.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::planted;

use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::message::{Body, StoreCheck};
use crate::replica::{NodeId, Now};

const ASK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct StoreFailover {
    /// When the followers were last asked, while this leader cannot write.
    asked_at: Option<Now>,
    /// Since when each follower has succeeded without a failure in between.
    writable_since: BTreeMap<NodeId, Now>,
}

impl StoreFailover {
    /// Asks the followers periodically to test a write, for as long as this leader's writes fail. `unwritable` is the
    /// size of the object that the leader fails to store, or `None` if it can write.
    pub(crate) fn advance(&mut self, protocol: &Protocol, cx: &mut Context<'_>, version: i32, unwritable: Option<u64>) {
        let Some(bytes) = unwritable else {
            self.reset();
            return;
        };
        if self.asked_at.is_none_or(|at| cx.now.since(at) >= ASK_INTERVAL) {
            self.asked_at = Some(cx.now);
            for peer in protocol.info().peers(cx.config.node) {
                cx.send(
                    peer,
                    Body::StoreCheck(StoreCheck { group: protocol.info().uuid().to_bytes(), version, bytes }),
                );
            }
        }
    }

    /// This leader can write, so what the followers have answered no longer counts.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Records a follower's answer. Returns since when the follower has been able to write while this leader could not,
    /// or `None` if the follower cannot write or this leader can.
    pub(crate) fn answered(&mut self, now: Now, peer: NodeId, is_writable: bool) -> Option<Now> {
        if self.asked_at.is_none() || !(is_writable || planted!(AnyFollowerHasTheStore)) {
            self.writable_since.remove(&peer);
            return None;
        }
        Some(*self.writable_since.entry(peer).or_insert(now))
    }
}
