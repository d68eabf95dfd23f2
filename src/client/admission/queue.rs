//! The waiting calls, and the order in which they start.
//!
//! Each flow is a first-in, first-out queue. Half of the service goes to the oldest call, and half to the flow whose
//! turn it is under fair queueing. A call therefore waits about twice as long, at most, as under the better of these two
//! orders. Fair queueing alone would starve a large call beside small calls that take long.
//!
//! # Virtual time
//!
//! Fair queueing imitates a server that works on all flows at once, each at the same speed. *Virtual time* is the
//! [`cost`] that such a server would have spent on each flow so far.
//!
//! - The first call of a flow has a virtual *begin*, and its virtual *end* is that plus its cost. The call with the
//!   earliest end has the turn.
//! - A flow that had no waiting calls begins at the current virtual time, so it saves nothing up while it is idle.
//! - When a call starts, the next call of its flow begins at that call's end, or at the current virtual time if that is
//!   later.
//! - A call that starts by its turn advances the virtual time by its cost divided by the number of flows, but at least
//!   to its begin and at most to its end. A call that starts because it is the oldest does not advance it.
//!
//! For example, let one flow have a call of cost 9, and another many calls of cost 2, all from time 0. The cheap calls
//! end at 2, 4, 6, 8 and 10, so four of them have their turn before the expensive one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::flow::Flow;
use super::load::{Load, cost, is_small};

/// A waiting call's flow and arrival number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Place(Flow, u64);

struct Waiting<T> {
    /// The size and the call, by arrival number. The map is never empty.
    calls: BTreeMap<u64, (usize, T)>,
    load: Load,
    /// The virtual time at which the first call would begin if all flows were served at once.
    begin: u64,
}

/// The first call of each flow.
#[derive(Default)]
struct Heads {
    by_arrival: BTreeMap<u64, Flow>,
    /// Each call's virtual end time and arrival number. The first set has the large calls, and the second the small
    /// ones.
    by_turn: [BTreeSet<(u64, u64)>; 2],
}

pub(super) struct FairQueue<T> {
    flows: HashMap<Flow, Waiting<T>, ahash::RandomState>,
    heads: Heads,
    load: Load,
    /// The current virtual time. It never goes back.
    time: u64,
    arrivals: u64,
    balance: Balance,
}

/// How much more service the oldest calls have had than the fair ones. The time of a call may depend on its size or
/// not, so the oldest call is due if either figure is negative.
#[derive(Default)]
struct Balance {
    calls: isize,
    cost: isize,
}

impl Balance {
    fn is_oldest_due(&self) -> bool {
        self.calls < 0 || self.cost < 0
    }

    /// Neither order can save up more than a `window`.
    fn add(&mut self, calls: isize, cost: isize, window: usize) {
        let calls_max = (window / super::load::cost(0)) as isize + 1;
        let cost_max = window as isize + 1;
        self.calls = (self.calls + calls).clamp(-calls_max, calls_max);
        self.cost = (self.cost + cost).clamp(-cost_max, cost_max);
    }
}

impl<T> Waiting<T> {
    /// Returns the first call's set in [`Heads::by_turn`], and its key there.
    fn head(&self) -> Option<(usize, (u64, u64))> {
        let (arrival, (bytes, _)) = self.calls.first_key_value()?;
        Some((usize::from(is_small(*bytes)), (self.begin + cost(*bytes) as u64, *arrival)))
    }
}

impl Heads {
    fn insert<T>(&mut self, flow: Flow, waiting: &Waiting<T>) {
        if let Some((class, turn @ (_, arrival))) = waiting.head() {
            self.by_turn[class].insert(turn);
            self.by_arrival.insert(arrival, flow);
        }
    }

    fn remove<T>(&mut self, waiting: &Waiting<T>) {
        if let Some((class, turn @ (_, arrival))) = waiting.head() {
            self.by_turn[class].remove(&turn);
            self.by_arrival.remove(&arrival);
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> Self {
        Self {
            flows: Default::default(),
            heads: Default::default(),
            load: Default::default(),
            time: 0,
            arrivals: 0,
            balance: Default::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    /// Returns an upper bound on the load that fair queueing would serve up to and including a new call, if no further
    /// calls arrived.
    pub(super) fn ahead_of(&self, flow: Flow, bytes: usize) -> Load {
        let waiting = self.flows.get(&flow);
        let mut own = waiting.map(|waiting| waiting.load).unwrap_or_default();
        let mut all = self.load;
        own.add(bytes);
        all.add(bytes);
        let flows = self.flows.len() + usize::from(waiting.is_none());
        Load { calls: all.calls.min(own.calls * flows), bytes: all.bytes.min(own.cost().saturating_mul(flows)) }
    }

    pub(super) fn push(&mut self, flow: Flow, bytes: usize, call: T) -> Place {
        let new = || Waiting { calls: BTreeMap::new(), load: Load::default(), begin: self.time };
        let waiting = self.flows.entry(flow).or_insert_with(new);
        self.arrivals += 1;
        waiting.calls.insert(self.arrivals, (bytes, call));
        waiting.load.add(bytes);
        self.load.add(bytes);
        if waiting.load.calls == 1 {
            self.heads.insert(flow, waiting);
        }
        Place(flow, self.arrivals)
    }

    /// Selects the call that starts next. If that has no room, a small call of another flow may pass it. Returns `None`
    /// if neither can start.
    pub(super) fn next(&self, has_room: impl Fn(usize) -> bool) -> Option<(Place, &T)> {
        let [large, small] = self.heads.by_turn.each_ref().map(BTreeSet::first);
        let fair = [large, small].into_iter().flatten().min().map(|(_, arrival)| arrival);
        let first_small = small.map(|(_, arrival)| arrival);
        let due = if self.balance.is_oldest_due() { self.heads.by_arrival.keys().next() } else { fair };
        for arrival in [due, first_small].into_iter().flatten() {
            let flow = self.heads.by_arrival[arrival];
            let (bytes, call) = &self.flows[&flow].calls[arrival];
            if has_room(*bytes) {
                return Some((Place(flow, *arrival), call));
            }
        }
        None
    }

    /// Removes the call that [`next`](Self::next) has selected, and counts it as served.
    pub(super) fn start(&mut self, place @ Place(flow, arrival): Place, window: usize) -> Option<T> {
        let waiting = self.flows.get(&flow)?;
        let begin = waiting.begin;
        let (bytes, _) = waiting.calls.get(&arrival)?;
        let cost = cost(*bytes);
        let end = begin + cost as u64;
        let starts_as_oldest = self.balance.is_oldest_due() && self.heads.by_arrival.keys().next() == Some(&arrival);
        if starts_as_oldest {
            self.balance.add(1, cost as isize, window);
        } else {
            self.balance.add(-1, -(cost as isize), window);
            // A jump to this call's end would put a new small call behind all large ones that arrived with this one.
            let cost_per_flow = cost.div_ceil(self.flows.len()) as u64;
            let advanced = (self.time + cost_per_flow).clamp(begin, end);
            self.time = self.time.max(advanced);
        }
        self.take(place, end.max(self.time))
    }

    /// Removes a call that is not served, unless it has left the queue.
    pub(super) fn remove(&mut self, place: Place) -> Option<T> {
        self.take(place, 0)
    }

    /// Removes a call, unless it has left the queue. The next call of its flow begins no earlier than the virtual time
    /// `next_begin`.
    fn take(&mut self, Place(flow, arrival): Place, next_begin: u64) -> Option<T> {
        let waiting = self.flows.get_mut(&flow).filter(|waiting| waiting.calls.contains_key(&arrival))?;
        self.heads.remove(waiting);
        let (bytes, call) = waiting.calls.remove(&arrival)?;
        waiting.begin = waiting.begin.max(next_begin);
        waiting.load.remove(bytes);
        self.load.remove(bytes);
        self.heads.insert(flow, waiting);
        if waiting.calls.is_empty() {
            self.flows.remove(&flow);
        }
        if self.flows.is_empty() {
            self.balance = Balance::default();
        }
        Some(call)
    }
}
