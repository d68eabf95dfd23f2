//! The situations that the searches must reach for their result to be meaningful.

use bequest::unstable::CorruptionReports;
use stateright::Property;

use super::CorruptionModel;
use super::state::{MEMBERS, Node, World};

macro_rules! on_some_node {
    ($text:literal, $holds:expr) => {
        Property::sometimes($text, |_, world: &World| world.nodes.iter().any($holds))
    };
}

pub fn situations() -> Vec<Property<CorruptionModel>> {
    vec![
        on_some_node!("a reported snapshot replaces a sound state", |node| {
            node.state.facts.owes_warning && withholds_snapshots(node)
        }),
        on_some_node!("a recovered snapshot replaces a sound state", |node| {
            node.state.facts.owes_warning && node.process.knows_notes() && !withholds_snapshots(node)
        }),
        on_some_node!("a sound snapshot replaces a reported state", |node| {
            !node.state.facts.is_concerned && node.replaced.is_some_and(|old| old.facts.is_reported)
        }),
        on_some_node!("an empty replica finds a report", |node| node.has_report_file && node.state.applied == 0),
        on_some_node!("a sound state returns in place of a reported one", |node| {
            node.has_report_file && node.process.was_recovered && node.state.facts.is_sound && node.replaced.is_none()
        }),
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

fn withholds_snapshots(node: &Node) -> bool {
    node.process.reports.withholds_snapshots(&node.process.notes)
}
