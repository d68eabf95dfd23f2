//! Sends this node's forwarded calls to the leader.

use std::time::Duration;

use bytes::Bytes;

use crate::command::Command;
use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::writes::forward::Tag;
use crate::replica::message::{Attempts, ForwardBody, Fragment, ReadIndex};

/// A message is closed when its commands reach this size.
const MESSAGE_BYTES: usize = 512 << 10;
/// No further message is sent while this much is unanswered, so that the link's queue does not overflow.
const WINDOW_BYTES: usize = 4 << 20;
/// After this long without a link to a live leader, callers are redirected instead of waiting for their deadline.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn send(protocol: &mut Protocol, cx: &mut Context<'_>) {
    let ballot = protocol.ballot.current();
    let leader = NodeId(ballot.node);
    let peer = cx.facts.peers.get(&leader).filter(|peer| peer.link.is_some_and(|link| link.0 == ballot.incarnation));
    let is_linked = peer.is_some_and(|peer| peer.has_spoken);
    let is_cut_off =
        protocol.detector.holder_is_unreachable(cx) && protocol.detector.silent_for(cx) >= UNREACHABLE_TIMEOUT;
    if is_cut_off {
        protocol.forwarder.redirect(cx, protocol.ballot.other_leader(cx));
        return;
    }
    if let (true, Some(term)) = (is_linked, protocol.forwarding_term()) {
        send_to(protocol, cx, leader, term);
    }
}

fn send_to(protocol: &mut Protocol, cx: &mut Context<'_>, leader: NodeId, term: u64) {
    let timeout = protocol.detector.timeout(cx);
    let sizes = cx.facts.sizes;
    let writes = &mut protocol.forwarder.writes;
    let attempts = |first: Tag, commands: Vec<Bytes>, waits_ms| {
        ForwardBody::Attempts(Attempts { term, origin: first.origin, first: first.number, commands, waits_ms })
    };
    while writes.sent_bytes() < WINDOW_BYTES && writes.select_next(cx, term) {
        let limit = writes.sent_bytes() + MESSAGE_BYTES;
        let Some((first, command, wait_ms)) = writes.start_attempt(cx, term) else { break };
        if sizes.is_split(command.len()) {
            for body in fragments(term, first, &command, sizes.part_bytes(), wait_ms) {
                protocol.info.forward(cx, leader, body);
            }
            continue;
        }
        let mut commands = vec![command];
        let mut waits_ms = vec![wait_ms];
        while writes.sent_bytes() < limit
            && writes.select_next(cx, term)
            && writes.next_size().is_some_and(|size| !sizes.is_split(size))
        {
            let Some((_, command, wait_ms)) = writes.start_attempt(cx, term) else { break };
            commands.push(command);
            waits_ms.push(wait_ms);
        }
        protocol.info.forward(cx, leader, attempts(first, commands, waits_ms));
    }
    if let Some(probe) = writes.probe_if_due(cx, timeout) {
        protocol.info.forward(cx, leader, attempts(probe, vec![Command::Internal.encode()], Vec::new()));
    }
    if let Some(Tag { origin, number }) = protocol.forwarder.reads.request_if_due(cx, term, timeout) {
        protocol.info.forward(cx, leader, ForwardBody::ReadRequest(ReadIndex { origin, number, index: 0 }));
    }
}

/// Splits the attempt `tag` into messages that each carry at most `bytes` of its command.
fn fragments(
    term: u64,
    tag: Tag,
    command: &Bytes,
    bytes: usize,
    wait_ms: u32,
) -> impl Iterator<Item = ForwardBody> + '_ {
    let Tag { origin, number } = tag;
    let size = command.len() as u64;
    command.chunks(bytes).zip((0..).step_by(bytes)).map(move |(data, offset)| {
        let data = command.slice_ref(data);
        let wait_ms = Some(wait_ms);
        ForwardBody::Fragment(Fragment { term, origin, number, size, offset, data, wait_ms })
    })
}
