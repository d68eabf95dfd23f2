//! The parts of the peer protocol that several roles use: greetings and the validation of Raft messages.

use raft::eraftpb::Message;

use super::state::Protocol;
use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::message::{Body, GroupLast, Hello, RaftBytes};
use crate::replica::raft::validate::{Holder, Judgement, decode_raft, judge};

/// Tells a peer where the local log ends, and whether this replica has yet to read the WAL.
pub(crate) fn greet(protocol: &Protocol, cx: &mut Context<'_>, peer: NodeId) {
    let mut hello = Hello::default();
    let list = if protocol.log.is_running() { &mut hello.groups } else { &mut hello.starting };
    list.push(GroupLast { group: protocol.info.uuid().to_bytes(), last: protocol.log.last_index() });
    cx.send(peer, Body::Hello(hello));
}

pub(crate) fn greet_all(protocol: &Protocol, cx: &mut Context<'_>) {
    for peer in protocol.info.peers(cx.config.node) {
        greet(protocol, cx, peer);
    }
}

/// Why a Raft message must not be stepped.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rejected {
    /// The message needs no further action.
    Dropped,
    /// The sender has committed more than this log holds, so it must compare its log with the WAL.
    SenderAhead,
}

/// Decodes a Raft message and checks it against the ballot and the log. raft-rs panics on impossible messages.
pub(crate) fn validate(
    protocol: &mut Protocol,
    cx: &mut Context<'_>,
    peer: NodeId,
    bytes: &RaftBytes,
) -> Result<Message, Rejected> {
    let message = decode_raft(&bytes.message).ok_or(Rejected::Dropped)?;
    let ballot = protocol.ballot.current();
    let holder = Holder { term: ballot.term, node: ballot.node };
    match judge(&message, peer, cx.config.node, protocol.log.engine(), holder) {
        Judgement::Step => return Ok(message),
        Judgement::Long => return Err(Rejected::SenderAhead),
        Judgement::Ahead => protocol.read_ballot(cx),
        Judgement::Short => greet(protocol, cx, peer),
        Judgement::Drop => {}
    }
    Err(Rejected::Dropped)
}
