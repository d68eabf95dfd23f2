//! The situations that the searches must reach for their result to be meaningful.

use bequest::unstable::CorruptionReports;
use bequest_recovery::notes::RestorePurpose;
use stateright::Property;

use super::IntegrityModel;
use super::state::{MEMBERS, World};

macro_rules! on_some_node {
    ($text:literal, $holds:expr) => {
        Property::sometimes($text, |_, world: &World| world.nodes.iter().any($holds))
    };
}

pub fn situations() -> Vec<Property<IntegrityModel>> {
    vec![
        on_some_node!("a sound replica loads a snapshot with a known fault", |node| {
            !node.state.facts.is_concerned
                && node.state.applied > 0
                && node.process.restore.is_some_and(|it| it.could_know)
        }),
        on_some_node!("a descendant of a reported node is in doubt", |node| {
            node.state.facts.has_inherited_fault
                && node.replaced.is_some_and(|old| old.applied > 0)
                && !node.has_report_file
        }),
        on_some_node!("an accepted replica loads the snapshot of its rebuild", |node| {
            node.state.facts.is_accepted
                && node.process.restore.is_some_and(|it| it.purpose == RestorePurpose::AutomaticRebuild)
        }),
        on_some_node!("a replica may not lead", |node| node.process.knows_notes() && !node.process.notes.may_lead()),
        Property::sometimes("the state that served is lost", |_, world: &World| {
            world.znode.notes.side().is_some_and(|side| side.nodes.is_empty())
        }),
        Property::sometimes("a divergence ends", |_, world: &World| world.is_resolved()),
        Property::sometimes("a divergence ends after a failover", |_, world: &World| {
            world.is_resolved() && world.term > 1
        }),
        on_some_node!("a sound snapshot replaces a reported state", |node| {
            !node.state.facts.is_concerned && node.replaced.is_some_and(|old| old.facts.is_reported)
        }),
        on_some_node!("an empty replica finds a report", |node| node.has_report_file && node.state.applied == 0),
        on_some_node!("a discarded state returns", |node| {
            CorruptionReports::is_discarded(&node.process.notes, node.local_state())
        }),
        on_some_node!("a server lags during a restore", |node| {
            node.process.stale.is_some() && node.process.restore.is_some()
        }),
        Property::sometimes("a report follows an acceptance", |_, world: &World| {
            let mut nodes = world.nodes.iter().zip(MEMBERS);
            nodes.any(|(node, id)| node.state.facts.is_reported && world.znode.notes.is_accepted(id.0))
        }),
        Property::sometimes("a write outlives its process", |_, world: &World| world.late_write.is_some()),
    ]
}
