//! Finds out whether ZooKeeper has held an election, and which peers have connected since.
//!
//! On each connection, a node with fast timers rewrites its *mark*: an empty answer to itself. The upper half of a znode's
//! zxid is the epoch in which it was written, and every election begins a new epoch.

use bequest_recovery::keeper::{Outcome, Reason, Reply, Request};
use bequest_recovery::path;
use bytes::Bytes;

use super::{Call, send};
use crate::replica::NodeId;
use crate::replica::context::{Context, hint};

const COUNTER_BITS: u32 = 32;

pub(super) fn connected(cx: &mut Context<'_>) {
    if cx.facts.fast.timeout(cx.config, cx.facts.groups).is_some() {
        mark(cx, true);
    }
}

/// Writes this node's mark, and then reads the marks of its peers, and its own last. The reads follow the write on its
/// session, so they do not lag.
fn mark(cx: &mut Context<'_>, replace: bool) {
    let own = cx.config.node;
    send(cx, Call::Mark { replace }, hint::put(mark_path(own), Bytes::new(), replace));
    let facts = cx.facts;
    for node in facts.peers.keys().copied().chain([own]) {
        send(cx, Call::Epoch(node), Request::Exists { path: mark_path(node), watch: false });
    }
}

/// Creates the mark if there was none to replace. After any other failure, the epoch only seems not to have changed.
pub(super) fn mark_ended(cx: &mut Context<'_>, replace: bool, outcome: &Outcome) {
    if replace && matches!(outcome, Outcome::Refused(refusal) if refusal.reason == Reason::NoNode) {
        mark(cx, false);
    }
}

/// The epoch of the mark that has been read. A missing mark says nothing, because its node may not have written one yet.
pub(crate) fn of_mark(outcome: &Outcome) -> Option<u32> {
    let Outcome::Ok(Reply::Stat(stat)) = outcome else { return None };
    stat.map(|stat| (stat.czxid >> COUNTER_BITS) as u32)
}

fn mark_path(node: NodeId) -> String {
    path::answer(node.0, node.0)
}
