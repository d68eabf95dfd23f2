//! Decides when followers receive entries.
//!
//! Followers receive only entries that ZooKeeper has, and small amounts only after a short delay. Sending each entry at
//! once would keep both nodes busy just when the caller sends its next write. A follower that takes over reads the rest
//! from the WAL.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest_recovery::writer::Writer;

use crate::replica::context::Context;
use crate::replica::group::protocol::log::local_log::Leading;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::message::Body;
use crate::replica::{NodeId, Now};

/// Fewer entries than this wait for more, unless they fill a segment.
const DELAYED_ENTRIES_MAX: u64 = 64;
const DELAY_MAX: Duration = Duration::from_millis(10);
/// The shortest interval between two requests to one peer to catch up.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Replication {
    /// The version of the ballot.
    version: i32,
    /// The last index that followers may receive.
    released: u64,
    released_at: Now,
    /// A caller on a follower waits for this index, so nothing up to it is delayed.
    awaited: u64,
    asked_to_catch_up: BTreeMap<NodeId, Now>,
}

impl Replication {
    pub(super) fn new(version: i32) -> Self {
        Self { version, ..Self::default() }
    }

    pub(super) fn released(&self) -> u64 {
        self.released
    }

    pub(super) fn expedite(&mut self, index: u64) {
        self.awaited = self.awaited.max(index);
    }

    /// An entry has taken `index`, which moves the batched proposals up by one.
    pub(super) fn entry_inserted(&mut self, index: u64) {
        if self.awaited >= index {
            self.awaited += 1;
        }
    }

    pub(super) fn send(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>, writer: &Writer, may_delay: bool) {
        let acknowledged = writer.acknowledged().index;
        let may_delay = may_delay && self.released >= self.awaited;
        let is_small = || {
            acknowledged - self.released < DELAYED_ENTRIES_MAX
                && protocol.log.engine().log().bytes_between(self.released + 1, acknowledged)
                    < cx.config.segment_bytes as u64
        };
        if self.due_at(writer).is_some_and(|due| cx.now >= due || !may_delay || !is_small()) {
            self.released = acknowledged;
            self.released_at = cx.now;
        }
        let leading = Leading { released: self.released, trimmed: protocol.snapshots.trimmed_index(), writer };
        protocol.log.send_messages(cx, &protocol.info, Some(leading));
    }

    /// When the delayed entries must be sent, if there are any.
    pub(super) fn due_at(&self, writer: &Writer) -> Option<Now> {
        (writer.acknowledged().index > self.released).then(|| self.released_at + DELAY_MAX)
    }

    /// Asks a peer to catch up from ZooKeeper, because this leader's log does not overlap with the end of the peer's
    /// log.
    pub(super) fn ask_to_catch_up(&mut self, protocol: &Protocol, cx: &mut Context<'_>, peer: NodeId) {
        if self.asked_to_catch_up.get(&peer).is_none_or(|at| cx.now.since(*at) >= CATCH_UP_INTERVAL) {
            self.asked_to_catch_up.insert(peer, cx.now);
            cx.send(peer, Body::Fetch(protocol.info.ballot_name(self.version)));
        }
    }
}
