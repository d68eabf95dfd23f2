//! A model of the failover protocol, with two nodes and ZooKeeper.
//!
//! It omits what safety does not depend on: time, links, liveness probes and vacating the ballot. It is coarser than
//! the code in four ways:
//!
//! - A segment has one entry, except that a term's first segment has all entries that the leader begins with.
//! - Startup recovery is one step.
//! - A leader's entries reach the other node all at once.
//! - A snapshot is published in one step with its pointer.

mod action;
mod events;
mod log;
mod rules;
pub mod state;
mod step;
mod zookeeper;

use std::sync::Arc;

use stateright::{Model, Property};

pub use action::Action;
pub use events::{Occurrence, Occurrences};
use rules::Rules;
pub use rules::{Bounds, Broken};
pub use state::{Answer, State};
use step::Step;

/// The model, with its rules and its coverage counters.
#[derive(Clone, Debug)]
pub struct FailoverModel {
    pub rules: Rules,
    pub occurrences: Arc<Occurrences>,
    /// If set, the checker also searches for a path to this occurrence.
    pub wanted: Option<Occurrence>,
}

impl FailoverModel {
    pub fn new(bounds: Bounds, broken: &'static [Broken]) -> Self {
        Self { rules: Rules { bounds, broken }, occurrences: Arc::default(), wanted: None }
    }
}

fn nothing_acknowledged_is_forgotten(_: &FailoverModel, state: &State) -> bool {
    let kept = state.zookeeper.tree.recoverable().is_none_or(|log| state.acknowledged.is_within(log));
    kept && !state.verdict.forgotten
}

fn a_failed_proposal_has_no_effect(_: &FailoverModel, state: &State) -> bool {
    let log = state.zookeeper.tree.recoverable().unwrap_or_default();
    (1..).zip(state.answers).all(|(proposal, answer)| {
        let there = |log: log::Log| log.entries().any(|(_, entry)| entry.proposal == proposal);
        match answer {
            Answer::Failed => !there(state.applied) && !there(log),
            Answer::Done => there(state.acknowledged),
            _ => true,
        }
    })
}

impl Model for FailoverModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::genesis(&self.rules.bounds)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        state.actions(&self.rules, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let seen = std::cell::Cell::new(false);
        let note = |occurrence| {
            self.occurrences.note(occurrence);
            seen.set(seen.get() || self.wanted == Some(occurrence));
        };
        let mut next = Step { state: *state, rules: &self.rules, note: &note }.take(action)?;
        next.seen |= seen.get();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("I1", nothing_acknowledged_is_forgotten),
            Property::always("I2", |_, state: &State| !state.zookeeper.fence_broken),
            Property::always("I3", |_, state: &State| {
                state.zookeeper.tree.recoverable().is_some() && !state.verdict.damaged && !state.verdict.conflict
            }),
            Property::always("I4", |_, state: &State| !state.verdict.diverged),
            Property::always("I7", a_failed_proposal_has_no_effect),
        ];
        if self.wanted.is_some() {
            properties.push(Property::sometimes("wanted", |_, state: &State| state.seen));
        }
        properties
    }
}
