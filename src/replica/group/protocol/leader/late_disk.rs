//! Keeps a leader answering while its own disk is late.
//!
//! ZooKeeper has every committed entry (I1), so safety needs no local write. The leader still waits until a follower has
//! written the entry. That keeps it from outrunning a standby whose disk is just as slow, and leaves every acknowledged
//! write on some node's disk for a rescue.
//!
//! [`apply_ahead`] tells raft-rs that the leader's pending disk writes are complete, as far as a follower has written the
//! entries. raft-rs then counts the leader's copy towards a quorum, and releases the committed entries for applying. A
//! write can thus be acknowledged sooner, but its quorum still needs the witnesses (W1).
//!
//! A leader that stays 32 MiB ahead of its disk yields to a follower that is ready.

use crate::replica::context::Context;
use crate::replica::group::protocol::log::local_log::BACKLOG_BYTES_MAX;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::shared::Shared;

/// Whether the leader waits for a follower's disk instead of its own. Once the leader has applied entries that its own
/// disk lacks, it keeps bypassing that disk until the disk has caught up. Otherwise its callers would wait for all the
/// pending writes.
pub(crate) fn is_bypassed(shared: &Shared) -> bool {
    let engine = shared.protocol.log.engine();
    shared.health.is_disk_late() || engine.delivered() > engine.persisted()
}

/// Lets the state machine have the committed entries that a follower has written, as far as memory allows.
pub(crate) fn apply_ahead(shared: &mut Shared, cx: &Context<'_>) {
    if cx.config.applies_ahead_of_disk
        && is_bypassed(shared)
        && unwritten_bytes(&shared.protocol) < unwritten_bytes_max(cx)
    {
        let written = shared
            .health
            .running_peers(&shared.protocol, cx)
            .map(|peer| shared.protocol.log.engine().matched(peer))
            .max();
        shared.protocol.log.engine_mut().apply_ahead_of_disk(written.unwrap_or(0));
    }
}

/// Whether the disk is so far behind a follower's that the leader will soon have to wait for it again.
pub(crate) fn is_far_behind(protocol: &Protocol, cx: &Context<'_>) -> bool {
    let engine = protocol.log.engine();
    engine.delivered() > engine.persisted() && unwritten_bytes(protocol) >= unwritten_bytes_max(cx) / 2
}

fn unwritten_bytes(protocol: &Protocol) -> u64 {
    let engine = protocol.log.engine();
    engine.log().bytes_behind(engine.persisted())
}

fn unwritten_bytes_max(cx: &Context<'_>) -> u64 {
    cx.calls.memory.allowance().min(BACKLOG_BYTES_MAX)
}
