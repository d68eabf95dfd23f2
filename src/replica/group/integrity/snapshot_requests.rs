//! The peers' requests for a fresh snapshot, from which they rebuild their state (`group/integrity/rebuild.rs`).
//!
//! A request is only a hint: taking a snapshot is always safe.

use std::collections::BTreeMap;

use crate::replica::NodeId;
use crate::replica::context::Context;
use crate::replica::group::protocol::leader::proposals::propose_no_op;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::message::{ForwardBody, FreshSnapshot};

#[derive(Debug)]
struct Request {
    nonce: u64,
    /// The first index that did not exist when the request arrived. Only this leader or a later one can cover it.
    floor: u64,
    is_served: bool,
}

/// The latest request of each peer. A served one is kept, so that its repetition causes no second snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotRequests {
    by_peer: BTreeMap<NodeId, Request>,
}

impl SnapshotRequests {
    /// Takes a request or its repetition, and answers it. `newest` is the index of the newest published snapshot.
    pub(crate) fn received(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
        (peer, nonce): (NodeId, u64),
        newest: u64,
        problem: Option<String>,
    ) {
        if self.by_peer.get(&peer).is_none_or(|request| request.nonce != nonce) {
            self.by_peer.insert(peer, Request { nonce, floor: protocol.log().last_index() + 1, is_served: false });
            propose_no_op(protocol);
        }
        let index = self.by_peer[&peer].is_served.then_some(newest);
        protocol.info().forward(cx, peer, ForwardBody::SnapshotReply(FreshSnapshot { nonce, index, problem }));
    }

    /// The lowest index of a snapshot that would serve all open requests, or `None` if no request is open.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.by_peer.values().filter(|request| !request.is_served).map(|request| request.floor).max()
    }

    /// Answers the requests that the newest published snapshot serves.
    pub(crate) fn published(&mut self, protocol: &Protocol, cx: &mut Context<'_>, newest: u64) {
        for (peer, request) in &mut self.by_peer {
            if request.is_served || request.floor > newest {
                continue;
            }
            request.is_served = true;
            let reply = FreshSnapshot { nonce: request.nonce, index: Some(newest), problem: None };
            protocol.info().forward(cx, *peer, ForwardBody::SnapshotReply(reply));
        }
    }
}
