//! A model of divergences and corruption reports, with two nodes and ZooKeeper. It checks I11, I15 to I17, and I26 to I28.
//!
//! The rules are not modelled. Each node runs the product's own `SideTracker`, `CorruptionReports`, `NotesView` and
//! `ReportCustody`, on the real `Notes`. The model supplies their surroundings: states, snapshots, files, crashes and an
//! operator.
//!
//! It takes the failover protocol as proven, so the log is only a commit index. At most one entry is nondeterministic,
//! and gives a new result whenever it is applied. The model omits changes of the members, release 0.1.8, snapshots without
//! a recorded author, restores of a snapshot that is not ahead of the state, and a log that becomes readable again after
//! a replica has needed a snapshot.
//!
//! | File | Contents |
//! |---|---|
//! | `state.rs` | Nodes, ZooKeeper and the bounds |
//! | `action.rs`, `step.rs` | What can happen next, and its effect |
//! | `observer.rs`, `sides.rs` | The checks of reports and of divergences, with every exception that they make |
//! | `coverage.rs` | The situations that the searches must reach |

mod action;
mod coverage;
mod observer;
mod sides;
mod state;
mod step;
mod tests;

use stateright::{Model, Property};

use action::Action;
use observer::Invariant;
use state::{Bounds, World};

#[derive(Clone, Debug)]
struct IntegrityModel {
    bounds: Bounds,
    #[cfg(planted)]
    bug: Option<bequest_recovery::planted::Bug>,
}

impl IntegrityModel {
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

impl Model for IntegrityModel {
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
            Property::always("I11", |_, world: &World| world.violation != Some(Invariant::Resolution)),
            Property::always("I15", |_, world: &World| world.violation != Some(Invariant::Publication)),
            Property::always("I16", |_, world: &World| world.violation != Some(Invariant::Replacement)),
            Property::always("I17", |_, world: &World| world.violation != Some(Invariant::Soundness)),
            Property::always("I26", |_, world: &World| world.violation != Some(Invariant::Service)),
            Property::always("I27", |_, world: &World| world.violation != Some(Invariant::Descent)),
            Property::always("I28", |_, world: &World| world.violation != Some(Invariant::Acceptance)),
        ];
        properties.extend(coverage::situations());
        properties
    }
}
