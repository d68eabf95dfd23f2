//! A model of corruption reports, with two nodes and ZooKeeper. It checks I15 to I17.
//!
//! The rules are not modelled. Each node runs the product's own `CorruptionReports`, `NotesView` and `ReportCustody`,
//! on the real `Notes`. The model supplies their surroundings: states, snapshots, files, crashes and an operator.
//!
//! It takes the failover protocol as proven, so the log is only a commit index. It omits divergences, snapshots
//! without a recorded author, restores of a snapshot that is not ahead of the state, and a log that becomes readable
//! again after a replica has needed a snapshot.
//!
//! | File | Contents |
//! |---|---|
//! | `state.rs` | Nodes, ZooKeeper and the bounds |
//! | `action.rs`, `step.rs` | What can happen next, and its effect |
//! | `observer.rs` | The checks, with every exception that they make |
//! | `coverage.rs` | The situations that the searches must reach |

mod action;
mod coverage;
mod observer;
mod state;
mod step;
mod tests;

use stateright::{Model, Property};

use action::Action;
use observer::Invariant;
use state::{Bounds, World};

#[derive(Clone, Debug)]
struct CorruptionModel {
    bounds: Bounds,
    #[cfg(planted)]
    bug: Option<bequest_recovery::planted::Bug>,
}

impl CorruptionModel {
    fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            #[cfg(planted)]
            bug: None,
        }
    }

    /// A bug is injected per thread, and the checker starts threads of its own.
    fn inject_bug(&self) {
        #[cfg(planted)]
        if self.bug.is_some() && !bequest_recovery::planted::is_any_chosen() {
            bequest_recovery::planted::choose(self.bug.as_slice());
        }
    }
}

impl Model for CorruptionModel {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self.bounds, true), World::new(self.bounds, false)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        self.inject_bug();
        if world.violation.is_none() {
            world.actions(actions);
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        self.inject_bug();
        Some(world.after(action))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("I15", |_, world: &World| world.violation != Some(Invariant::Publication)),
            Property::always("I16, the copy", |_, world: &World| world.violation != Some(Invariant::Copy)),
            Property::always("I16, the warning", |_, world: &World| world.violation != Some(Invariant::Warning)),
            Property::always("I17", |_, world: &World| world.violation != Some(Invariant::Soundness)),
        ];
        properties.extend(coverage::situations());
        properties
    }
}
