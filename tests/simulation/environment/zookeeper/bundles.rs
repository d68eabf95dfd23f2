//! Tracks the requests that a ZooKeeper client has combined into one transaction.

use std::collections::BTreeMap;

use bequest_recovery::bundle::Bundle;
use bequest_recovery::keeper::{Op, Outcome, Request, RequestId};
use bequest_recovery::queue::Parcel;

/// Requests with their outcomes.
type Known = Vec<(RequestId, Outcome)>;
/// Requests that had no effect and must be sent again.
type Again = Vec<(RequestId, Vec<Op>)>;

/// The combined transactions in flight, each under the ID of its first request.
#[derive(Debug)]
pub struct Bundles {
    /// The most that may be in flight.
    max: usize,
    sent: BTreeMap<RequestId, Sent>,
}

#[derive(Debug)]
struct Sent {
    members: Vec<RequestId>,
    bundle: Bundle,
    ops: Vec<Op>,
}

impl Bundles {
    pub fn new(max: usize) -> Self {
        Self { max, sent: BTreeMap::new() }
    }

    /// Whether another one may be sent.
    pub fn room(&self) -> bool {
        self.sent.len() < self.max
    }

    /// Records a transaction that is being sent, and returns its ID.
    pub fn send(&mut self, parcel: &Parcel<RequestId>) -> RequestId {
        let name = *parcel.owners.first().expect("somebody waits for it");
        if let (Some(bundle), Request::Multi(ops)) = (&parcel.bundle, &parcel.request) {
            let sent = Sent { members: parcel.owners.clone(), bundle: bundle.clone(), ops: ops.clone() };
            self.sent.insert(name, sent);
        }
        name
    }

    /// Whether a request is part of a combined transaction in flight.
    pub fn carries(&self, id: RequestId) -> bool {
        self.sent.values().any(|sent| sent.members.contains(&id))
    }

    /// Forgets a lost transaction, and returns its requests. Their outcomes are unknown.
    pub fn lost(&mut self, name: RequestId) -> Vec<RequestId> {
        self.sent.remove(&name).map_or_else(|| vec![name], |sent| sent.members)
    }

    /// Splits a transaction's outcome into those of its requests, and returns the requests to send again.
    pub fn answered(&mut self, name: RequestId, outcome: Outcome) -> (Known, Again) {
        let Some(Sent { members, bundle, ops }) = self.sent.remove(&name) else {
            return (vec![(name, outcome)], Vec::new());
        };
        let (mut known, mut again) = (Vec::new(), Vec::new());
        for ((id, own), ops) in members.into_iter().zip(bundle.outcomes(&outcome)).zip(bundle.part(ops)) {
            match own {
                Some(own) => known.push((id, own)),
                None => again.push((id, ops)),
            }
        }
        (known, again)
    }
}
