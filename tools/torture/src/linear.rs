//! Checks the linearizability of one key: whether some order of its operations, each taking effect between its start
//! and its end, explains every response.
//!
//! The algorithm is Wing and Gong's search with memoization, in the form that processes the history event by event
//! (Lowe, *Testing for linearizability*, 2017). It keeps the set of all possible configurations of the key. A
//! configuration is a value and the set of open operations that have taken effect. An operation takes effect only
//! when its own end, or that of another operation, requires it.
//!
//! An operation of unknown outcome stays open forever: it may take effect at any later time, or never. Three rules
//! keep the set of configurations small:
//!
//! - An unknown write whose value was never observed is ignored, because it need not have happened.
//! - Identical unknown operations are interchangeable, so only one of their orders is tried.
//! - If two configurations differ only in that one has applied additional unknown operations, that one is dropped.
//!   The other can still apply them later.

use std::collections::{HashMap, HashSet};

use super::history::Moment;

#[cfg(test)]
mod tests;

/// The number of open operations that fit in the bit sets. A history with more at once is undecided.
const OPEN_MAX: u32 = u128::BITS;

/// Identifies a value. `None` means that the key is absent, as it is before the first operation.
pub(crate) type Number = Option<u32>;

/// What an operation did, if it took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Read this value.
    Read(Number),
    /// Wrote this value.
    Write(Number),
    /// Replaced the first value with the second.
    Swap(Number, Number),
}

/// An action and the interval in which it took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) action: Action,
    pub(crate) start: Moment,
    /// `None` if the outcome is unknown: the operation may take effect at any later time, or never.
    pub(crate) end: Option<Moment>,
}

/// Why a history is not known to be linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refutation {
    /// No order explains an operation.
    Contradiction {
        /// The operation's position in the input.
        operation: usize,
        /// The values that the key could have held when the operation ended, without that operation.
        possible_values: Vec<Number>,
    },
    /// Too many operations were open at once to decide.
    Undecided,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Configuration {
    value: Number,
    /// A bit set of the slots of the open operations that have taken effect.
    done: u128,
}

/// Looks for an order that explains all `operations`, given in any order.
///
/// # Errors
/// The earliest-ending operation that no order explains, or [`Refutation::Undecided`].
pub(crate) fn check(operations: &[Operation]) -> Result<(), Refutation> {
    let ignorable = ignorable(operations);
    let mut events = Vec::with_capacity(2 * operations.len());
    for (position, operation) in operations.iter().enumerate().filter(|(position, _)| !ignorable[*position]) {
        events.push((operation.start, false, position));
        if let Some(end) = operation.end {
            events.push((end, true, position));
        }
    }
    // At equal times, starts sort before ends. The clock cannot order such operations, so they count as overlapping.
    events.sort_unstable();
    let mut search = Search {
        operations,
        open: Vec::new(),
        unknown: 0,
        slots: HashMap::new(),
        configurations: vec![Configuration { value: None, done: 0 }],
    };
    for (_, ended, position) in events {
        if ended {
            search.ended(position)?;
        } else {
            search.began(position)?;
        }
    }
    Ok(())
}

/// Marks the operations of unknown outcome that the search can ignore: reads, and writes whose value was never
/// observed. An ignored swap no longer counts as observing its expected value, so this repeats until nothing changes.
fn ignorable(operations: &[Operation]) -> Vec<bool> {
    let mut ignorable = vec![false; operations.len()];
    let mut seen: HashMap<Number, usize> = HashMap::new();
    for operation in operations {
        if let Action::Read(value) | Action::Swap(value, _) = operation.action {
            *seen.entry(value).or_default() += 1;
        }
    }
    loop {
        let mut changed = false;
        for (position, operation) in operations.iter().enumerate() {
            if ignorable[position] || operation.end.is_some() {
                continue;
            }
            let unseen = match operation.action {
                Action::Read(_) => true,
                Action::Write(value) | Action::Swap(_, value) => seen.get(&value).is_none_or(|count| *count == 0),
            };
            if unseen {
                ignorable[position] = true;
                changed = true;
                if let Action::Read(value) | Action::Swap(value, _) = operation.action {
                    // The first loop counted this observation.
                    seen.entry(value).and_modify(|count| *count -= 1);
                }
            }
        }
        if !changed {
            return ignorable;
        }
    }
}

struct Search<'a> {
    operations: &'a [Operation],
    /// Slot and position of every open operation.
    open: Vec<(u32, usize)>,
    /// A bit set of the slots of the operations that never end.
    unknown: u128,
    /// The slot of each operation, by its position.
    slots: HashMap<usize, u32>,
    configurations: Vec<Configuration>,
}

impl Search<'_> {
    fn began(&mut self, position: usize) -> Result<(), Refutation> {
        let used = self.open.iter().fold(0_u128, |used, (slot, _)| used | 1 << slot);
        let slot = used.trailing_ones();
        if slot == OPEN_MAX {
            return Err(Refutation::Undecided);
        }
        self.open.push((slot, position));
        self.slots.insert(position, slot);
        if self.operations[position].end.is_none() {
            self.unknown |= 1 << slot;
        }
        Ok(())
    }

    /// Keeps only the configurations in which the operation has taken effect: either earlier, or now, possibly after
    /// other open operations.
    fn ended(&mut self, position: usize) -> Result<(), Refutation> {
        let slot = self.slots.remove(&position).expect("it began before it ended");
        let bit = 1_u128 << slot;
        let mut seen: HashSet<Configuration> = self.configurations.iter().copied().collect();
        let mut next = self.configurations.clone();
        let mut survivors = Survivors::default();
        while let Some(configuration) = next.pop() {
            if configuration.done & bit != 0 {
                survivors.insert(configuration, bit, self.unknown);
                continue;
            }
            for (slot, position) in &self.open {
                if configuration.done & 1 << slot != 0 || self.waits_for_identical(configuration, *slot, *position) {
                    continue;
                }
                let Some(value) = effect(self.operations[*position].action, configuration.value) else { continue };
                let after = Configuration { value, done: configuration.done | 1 << slot };
                if seen.insert(after) {
                    next.push(after);
                }
            }
        }
        if survivors.kept.is_empty() {
            let mut possible_values: Vec<Number> = seen.iter().map(|configuration| configuration.value).collect();
            possible_values.sort_unstable();
            possible_values.dedup();
            return Err(Refutation::Contradiction { operation: position, possible_values });
        }
        self.open.retain(|(open, _)| *open != slot);
        self.configurations = survivors.configurations();
        self.close_applied_unknowns();
        Ok(())
    }

    /// Whether this unknown operation must wait for an identical one that began earlier and has not taken effect.
    ///
    /// Identical operations of unknown outcome are interchangeable, so they take effect in the order of their starts.
    fn waits_for_identical(&self, configuration: Configuration, slot: u32, position: usize) -> bool {
        if self.unknown & 1 << slot == 0 {
            return false;
        }
        let pending = self.unknown & !configuration.done;
        let is_pending = |(other, _): &&(u32, usize)| pending & 1 << other != 0;
        let equal = |(_, other): &(u32, usize)| self.operations[*other].action == self.operations[position].action;
        let earlier = self.open.iter().take_while(|(other, _)| *other != slot);
        earlier.filter(is_pending).any(equal)
    }

    /// Frees the slots of the operations of unknown outcome that have taken effect in every configuration.
    fn close_applied_unknowns(&mut self) {
        let everywhere = self.configurations.iter().fold(self.unknown, |all, each| all & each.done);
        if everywhere == 0 {
            return;
        }
        self.unknown &= !everywhere;
        self.open.retain(|(slot, _)| everywhere & 1 << slot == 0);
        self.configurations.iter_mut().for_each(|configuration| configuration.done &= !everywhere);
    }
}

/// The key's value after `action`, or `None` if the action cannot take effect on `value`.
fn effect(action: Action, value: Number) -> Option<Number> {
    match action {
        Action::Read(found) => (found == value).then_some(value),
        Action::Write(new) => Some(new),
        Action::Swap(from, to) => (from == value).then_some(to),
    }
}

/// A set of configurations in which none makes another redundant. For each value and set of applied operations of
/// known outcome, it keeps only the minimal sets of applied unknown operations.
#[derive(Default)]
struct Survivors {
    kept: HashMap<(Number, u128), Vec<u128>>,
}

impl Survivors {
    fn insert(&mut self, configuration: Configuration, ended: u128, unknown: u128) {
        let done = configuration.done & !ended;
        let sets = self.kept.entry((configuration.value, done & !unknown)).or_default();
        let set = done & unknown;
        if sets.iter().any(|other| other & !set == 0) {
            return;
        }
        sets.retain(|other| set & !other != 0);
        sets.push(set);
    }

    fn configurations(self) -> Vec<Configuration> {
        let mut configurations = Vec::new();
        for ((value, done), sets) in self.kept {
            configurations.extend(sets.into_iter().map(|set| Configuration { value, done: done | set }));
        }
        configurations
    }
}
