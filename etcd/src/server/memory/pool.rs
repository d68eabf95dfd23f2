//! The rule by which connections share a limit on memory. It has no clock or I/O.
//!
//! The more a connection holds, the more it must leave free for the others. Claims are grouped in classes by size, and
//! each class may always use a small part of the limit, so that a claim never waits for responses of another size.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

/// The largest claim of each class but the last. Any one key fits into 2 MiB.
const CLASS_BYTES_MAX: [usize; 8] = [2 << 10, 8 << 10, 32 << 10, 128 << 10, 512 << 10, 2 << 20, 8 << 20, 32 << 20];
const CLASSES: usize = CLASS_BYTES_MAX.len() + 1;

/// Each class may always use the limit divided by this.
const RESERVE_DIVISOR: usize = 32;

/// A connection blocks a waiting one if it holds more than this many times as much.
const BLOCKER_FACTOR: usize = 8;

/// One connection's claims in one class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder {
    pub(super) connection: usize,
    class: usize,
    /// How many bytes it must leave free for each that it holds.
    weight: usize,
}

impl Holder {
    pub(super) fn new(connection: usize, weight: usize, bytes: usize) -> Self {
        Self { connection, weight, class: CLASS_BYTES_MAX.partition_point(|max| *max < bytes) }
    }

    pub(super) fn covers(self, bytes: usize) -> bool {
        CLASS_BYTES_MAX.get(self.class).is_none_or(|max| bytes <= *max)
    }

    /// How much must be free for a claim. A first claim may exceed the limit, so that one of any size gets its turn.
    fn need(self, held: usize, bytes: usize) -> usize {
        match held * self.weight {
            0 => 1,
            margin => margin + bytes,
        }
    }
}

/// What a waiting holder needs, and its turn among those that need the same.
type Place = (usize, u64);

#[derive(Default)]
struct Holding {
    bytes: usize,
    /// The sizes of its waiting claims, by ticket.
    waiting: BTreeMap<u64, usize>,
    place: Option<Place>,
}

#[derive(Default)]
struct Class {
    bytes: usize,
    queue: BTreeMap<Place, Holder>,
}

/// Each waiting claim has a `W`, which is dropped when the claim is granted.
pub(super) struct Pool<W> {
    bytes_max: usize,
    bytes: usize,
    classes: [Class; CLASSES],
    holdings: HashMap<Holder, Holding>,
    waiters: HashMap<u64, W>,
    /// Numbers both tickets and turns.
    sequence: u64,
}

impl<W> Pool<W> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            classes: Default::default(),
            holdings: Default::default(),
            waiters: Default::default(),
            sequence: 0,
        }
    }

    /// Grants a claim and returns true, unless it would have to wait.
    pub(super) fn try_claim(&mut self, holder: Holder, bytes: usize) -> bool {
        let (held, is_first) = self.holdings.get(&holder).map_or((0, true), |it| (it.bytes, it.waiting.is_empty()));
        let is_granted = is_first && holder.need(held, bytes) <= self.free(holder);
        if is_granted {
            self.update(holder, |holding| holding.bytes += bytes);
        }
        is_granted
    }

    /// Queues a claim, and returns its ticket.
    pub(super) fn claim(&mut self, holder: Holder, bytes: usize, waiter: W) -> u64 {
        self.sequence += 1;
        let ticket = self.sequence;
        self.waiters.insert(ticket, waiter);
        self.update(holder, |holding| holding.waiting.insert(ticket, bytes));
        self.grant();
        ticket
    }

    /// Changes the size of a granted claim, even beyond the limit.
    pub(super) fn resize(&mut self, holder: Holder, old: usize, new: usize) {
        self.update(holder, |holding| holding.bytes = holding.bytes - old + new);
        self.grant();
    }

    /// Ends a claim, whether it waits or has been granted.
    pub(super) fn release(&mut self, holder: Holder, bytes: usize, ticket: Option<u64>) {
        let Some(ticket) = ticket.filter(|ticket| self.waiters.remove(ticket).is_some()) else {
            return self.resize(holder, bytes, 0);
        };
        self.update(holder, |holding| holding.waiting.remove(&ticket));
        self.grant();
    }

    /// The connections that hold far more of a class than another that waits for it.
    pub(super) fn blockers(&self) -> Vec<usize> {
        let least =
            self.classes.each_ref().map(|class| class.queue.values().next().map(|first| self.holdings[first].bytes));
        let blocks = |(holder, holding): &(&Holder, &Holding)| {
            least[holder.class].is_some_and(|least| holding.bytes > BLOCKER_FACTOR * least)
        };
        self.holdings.iter().filter(blocks).map(|(holder, _)| holder.connection).collect()
    }

    fn free(&self, holder: Holder) -> usize {
        let reserve = (self.bytes_max / RESERVE_DIVISOR).saturating_sub(self.classes[holder.class].bytes);
        self.bytes_max.saturating_sub(self.bytes).max(reserve)
    }

    /// Grants the waiting claims that the rule allows, first to those who hold least.
    fn grant(&mut self) {
        while !self.waiters.is_empty() {
            let heads = self.classes.iter().filter_map(|class| class.queue.first_key_value());
            let allowed = heads.filter(|((need, _), holder)| *need <= self.free(**holder));
            let Some((_, &holder)) = allowed.min_by_key(|(place, _)| **place) else { return };
            let ticket = self.update(holder, |holding| {
                let (ticket, bytes) = holding.waiting.pop_first().expect("a holder in the queue has a waiting claim");
                holding.bytes += bytes;
                ticket
            });
            self.waiters.remove(&ticket);
        }
    }

    /// Changes a holding, and with it the totals and its place. It keeps its turn unless it has gained memory.
    fn update<T>(&mut self, holder: Holder, change: impl FnOnce(&mut Holding) -> T) -> T {
        let holding = self.holdings.entry(holder).or_default();
        let class = &mut self.classes[holder.class];
        let old = holding.bytes;
        let result = change(holding);
        self.bytes = self.bytes - old + holding.bytes;
        class.bytes = class.bytes - old + holding.bytes;
        let left = holding.place.take().and_then(|place| class.queue.remove_entry(&place));
        if let Some((_, bytes)) = holding.waiting.first_key_value() {
            self.sequence += 1;
            let turn = left.filter(|_| holding.bytes <= old).map_or(self.sequence, |((_, turn), _)| turn);
            class.queue.insert(*holding.place.insert((holder.need(holding.bytes, *bytes), turn)), holder);
        } else if holding.bytes == 0 {
            self.holdings.remove(&holder);
        }
        result
    }
}
