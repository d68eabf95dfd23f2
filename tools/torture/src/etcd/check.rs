//! Checks a journal.
//!
//! The watchers yield the store's history, one revision after another. Transactions are linearizable if each one read
//! and wrote what that history has at its revision, and if the revisions respect real time.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::journal::{Delivery, FIRST_REVISION, Holder, ROLE, Read, Records, Transaction, Write};
use crate::history::Moment;

#[cfg(test)]
mod tests;

/// Violations that are reported per check.
const REPORTED_MAX: usize = 10;

/// The violations of each promise, and how much was checked.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    transactions: Vec<String>,
    revisions: Vec<String>,
    watches: Vec<String>,
    tokens: Vec<String>,
    leases: Vec<String>,
    invalid: Vec<String>,
    counts: String,
}

impl Findings {
    pub(crate) fn violations(&self) -> impl Iterator<Item = &String> {
        let all = [&self.transactions, &self.revisions, &self.watches, &self.tokens, &self.leases, &self.invalid];
        all.into_iter().flat_map(|found| found.iter().take(REPORTED_MAX))
    }

    /// Fields for the verdict line.
    pub(crate) fn summary(&self) -> String {
        format!(
            "{} bad_txns={} revisions_back={} bad_events={} tokens_back={} early_expiries={}",
            self.counts,
            self.transactions.len(),
            self.revisions.len(),
            self.watches.len(),
            self.tokens.len(),
            self.leases.len()
        )
    }
}

pub(super) fn check(records: &Records) -> Findings {
    let watches = watches(records);
    let tokens: BTreeSet<i64> = records.holders.iter().map(|holder| holder.token).collect();
    Findings {
        // Without a reliable history, every later transaction would be reported too.
        transactions: if watches.is_empty() { transactions(records) } else { Vec::new() },
        revisions: revisions(records),
        watches,
        tokens: self::tokens(&records.holders),
        leases: leases(records),
        invalid: records.invalid.iter().map(|text| format!("invalid response to {text}")).collect(),
        counts: format!(
            "revisions={} resumed={} tokens={} expiries={}",
            records.watched(),
            records.resumptions,
            tokens.len(),
            records.expiries.len()
        ),
    }
}

/// Every revision changes a key, so a watch of all keys receives each exactly once.
fn watches(records: &Records) -> Vec<String> {
    let mut found = Vec::new();
    for (watcher, deliveries) in records.deliveries.iter().enumerate() {
        let mut last = FIRST_REVISION;
        for delivery in deliveries {
            if delivery.revision != last + 1 {
                found.push(format!("watcher {watcher} received revision {} after {last}", delivery.revision));
            }
            last = delivery.revision;
        }
        if last < records.last_revision() {
            found.push(format!("watcher {watcher} ended at revision {last}, before {}", records.last_revision()));
        }
    }
    let [first, second] = &records.deliveries;
    let differing = first.iter().zip(second).filter(|(a, b)| a.revision == b.revision && a.writes != b.writes);
    found.extend(differing.map(|(a, b)| format!("the watchers received different events: {a:?} and {b:?}")));
    found
}

/// Replays the history, and compares every transaction with it.
fn transactions(records: &Records) -> Vec<String> {
    // By the revision whose state they read.
    let mut acknowledged: HashMap<i64, Vec<&Transaction>> = HashMap::new();
    let mut unknown: HashMap<&[Write], Vec<&Transaction>> = HashMap::new();
    for transaction in &records.transactions {
        match transaction.revision {
            Some(revision) => acknowledged.entry(revision - i64::from(!transaction.writes.is_empty())).or_default(),
            None => unknown.entry(&transaction.writes).or_default(),
        }
        .push(transaction);
    }
    let mut state = State::default();
    let mut found = Vec::new();
    let history = records.deliveries[0].iter().map(Some).chain([None]);
    for (revision, next) in (FIRST_REVISION..).zip(history) {
        let here = acknowledged.remove(&revision).unwrap_or_default();
        let misread = here.iter().filter(|transaction| !state.satisfies(transaction));
        found.extend(
            misread.map(|transaction| format!("did not read the state of revision {revision}: {transaction:?}")),
        );
        let Some(next) = next else { break };
        let writers: Vec<_> = here.into_iter().filter(|transaction| !transaction.writes.is_empty()).collect();
        let is_explained = match writers[..] {
            [writer] => writer.writes == next.writes,
            [] => next.writes.iter().all(|(key, _)| key.starts_with(ROLE)) || take_unknown(&mut unknown, &state, next),
            _ => false,
        };
        if !is_explained {
            found.push(format!("{next:?} is not the effect of exactly one request; acknowledged: {writers:?}"));
        }
        state.apply(&next.writes);
    }
    found.extend(acknowledged.values().flatten().map(|transaction| format!("has no such revision: {transaction:?}")));
    found
}

/// Attributes a revision to a request of unknown outcome, which can take effect only once.
fn take_unknown(unknown: &mut HashMap<&[Write], Vec<&Transaction>>, state: &State, revision: &Delivery) -> bool {
    let Some(candidates) = unknown.get_mut(&revision.writes[..]) else { return false };
    let fits = |transaction: &Transaction| transaction.start < Some(revision.at) && state.satisfies(transaction);
    // A condition holds only now, since values are unique. An unconditional request may explain a later revision.
    let best = (0..candidates.len()).filter(|at| fits(candidates[*at])).max_by_key(|at| candidates[*at].reads.len());
    best.map(|at| candidates.swap_remove(at)).is_some()
}

#[derive(Default)]
struct State(BTreeMap<String, String>);

impl State {
    fn satisfies(&self, transaction: &Transaction) -> bool {
        transaction.reads.iter().all(|read| match read {
            Read::Key(key, value) => self.0.get(key) == value.as_ref(),
            Read::Prefix(prefix, pairs) => {
                let below = self.0.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
                below.eq(pairs.iter().map(|(key, value)| (key, value)))
            }
        })
    }

    fn apply(&mut self, writes: &[Write]) {
        for (key, value) in writes {
            match value {
                Some(value) => self.0.insert(key.clone(), value.clone()),
                None => self.0.remove(key),
            };
        }
    }
}

/// A request sees at least the revisions that any client had seen when it was sent, and a write gets a higher one.
fn revisions(records: &Records) -> Vec<String> {
    let responses =
        records.transactions.iter().filter_map(|transaction| Some((transaction.end, transaction.revision?)));
    let events = records.deliveries.iter().flatten().map(|delivery| (delivery.at, delivery.revision));
    let seen = Highest::of(responses.chain(events));
    let violation = |transaction: &Transaction| {
        let before = seen.before(transaction.start?)?;
        let revision = transaction.revision?;
        let is_back = revision < before + i64::from(!transaction.writes.is_empty());
        is_back.then(|| format!("revision {before} had been seen before {transaction:?}"))
    };
    records.transactions.iter().filter_map(violation).collect()
}

/// A later read never finds a lower token, and no two holders share one.
fn tokens(holders: &[Holder]) -> Vec<String> {
    let seen = Highest::of(holders.iter().map(|holder| (holder.end, holder.token)));
    let mut keys = HashMap::new();
    let mut found = Vec::new();
    for holder in holders {
        if let Some(before) = seen.before(holder.start).filter(|before| *before > holder.token) {
            found.push(format!("token {before} had been seen before {holder:?}"));
        }
        if let Some(other) = keys.insert(holder.token, &holder.key).filter(|other| **other != holder.key) {
            found.push(format!("{other} had the same token as {holder:?}"));
        }
    }
    found
}

fn leases(records: &Records) -> Vec<String> {
    let early = records.expiries.iter().filter(|it| it.noticed.seconds_since(it.renewed) < f64::from(it.ttl_seconds));
    early.map(|expiry| format!("a lease expired early: {expiry:?}")).collect()
}

/// The highest number that had been observed by each moment.
struct Highest(Vec<(Moment, i64)>);

impl Highest {
    fn of(observations: impl Iterator<Item = (Moment, i64)>) -> Self {
        let mut sorted: Vec<_> = observations.collect();
        sorted.sort_unstable();
        let mut highest = i64::MIN;
        for (_, number) in &mut sorted {
            highest = highest.max(*number);
            *number = highest;
        }
        Self(sorted)
    }

    fn before(&self, moment: Moment) -> Option<i64> {
        self.0[..self.0.partition_point(|(at, _)| *at < moment)].last().map(|(_, number)| *number)
    }
}
