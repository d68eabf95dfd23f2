//! A fair queue: flows take turns by cost, so a light one waits for at most one call of each other flow.
//!
//! This approximates fair queueing. Each call gets the virtual time at which it would end if all flows were served
//! at once, and the earliest goes first.

use std::collections::{BTreeMap, HashMap};

use super::flow::Flow;
use super::window::{cost, is_small, Load};

/// The virtual time, and the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(u64, u64);

#[derive(Clone, Copy, Default)]
struct Lane {
    waiting: Load,
    end: u64,
}

pub(super) struct FairQueue<T> {
    calls: BTreeMap<Place, (Flow, usize, T)>,
    /// A flow's small calls do not wait for its large ones. No lane is empty.
    lanes: HashMap<(Flow, bool), Lane, ahash::RandomState>,
    waiting: Load,
    time: u64,
    arrivals: u64,
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> Self {
        Self { calls: BTreeMap::new(), lanes: HashMap::default(), waiting: Load::default(), time: 0, arrivals: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// At most what would be served up to and including a new call, of the calls that wait now.
    pub(super) fn ahead_of(&self, flow: Flow, bytes: usize) -> Load {
        let lane = self.lanes.get(&(flow, is_small(bytes)));
        let (mut own, mut all) = (lane.map(|lane| lane.waiting).unwrap_or_default(), self.waiting);
        own.add(bytes);
        all.add(bytes);
        let lanes = self.lanes.len() + usize::from(lane.is_none());
        Load { calls: all.calls.min(own.calls * lanes), bytes: all.bytes.min(own.cost() * lanes) }
    }

    /// Whether the flow has no such call waiting, and the queue is not itself made of single calls.
    pub(super) fn is_light(&self, flow: Flow, bytes: usize) -> bool {
        const FEW: usize = 16;
        self.lanes.len() < FEW.max(self.waiting.calls / 2) && !self.lanes.contains_key(&(flow, is_small(bytes)))
    }

    pub(super) fn push(&mut self, flow: Flow, bytes: usize, call: T) -> Place {
        let lane = self.lanes.entry((flow, is_small(bytes))).or_default();
        lane.end = lane.end.max(self.time) + cost(bytes) as u64;
        lane.waiting.add(bytes);
        self.waiting.add(bytes);
        self.arrivals += 1;
        let place = Place(lane.end, self.arrivals);
        self.calls.insert(place, (flow, bytes, call));
        place
    }

    pub(super) fn next_bytes(&self) -> Option<usize> {
        self.calls.first_key_value().map(|(_, (_, bytes, _))| *bytes)
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let (&place, (_, bytes, _)) = self.calls.first_key_value()?;
        // A jump to this call's end would put a new small call behind all large ones that arrived with this one.
        let cost = cost(*bytes) as u64;
        self.time = (self.time + cost.div_ceil(self.lanes.len() as u64)).clamp(place.0 - cost, place.0);
        self.remove(place)
    }

    pub(super) fn remove(&mut self, place: Place) -> Option<T> {
        let (flow, bytes, call) = self.calls.remove(&place)?;
        let lane = self.lanes.get_mut(&(flow, is_small(bytes)))?;
        lane.waiting.remove(bytes);
        self.waiting.remove(bytes);
        if lane.waiting.calls == 0 {
            self.lanes.remove(&(flow, is_small(bytes)));
        }
        Some(call)
    }
}
