//! Chooses what a restore reads from a catalog.

use bequest_recovery::catalog::{total_bytes, Catalog, Extent};
use bequest_recovery::entry::Position;
use bequest_recovery::planted;
use bequest_recovery::reader::Tail;
use bequest_recovery::unstable::Trust;

use crate::replica::context::Context;
use crate::replica::group::catch_up::snapshot_at;
use crate::replica::group::shared::{BadObject, Shared};
use crate::replica::group::trust;

/// Where a restore begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    /// The state machine keeps its state, which is at this position.
    State(Position),
    Snapshot(Extent),
}

/// One way to reach the state that a catalog stands for.
#[derive(Debug)]
pub(crate) struct Route {
    pub(super) origin: Origin,
    pub(super) logs: Vec<Extent>,
}

impl Route {
    /// Returns the route with the least doubt, and of those the shortest. It avoids the objects that are known to be
    /// unreadable. If no route does, the error names one.
    pub(crate) fn choose(shared: &Shared, cx: &Context<'_>, catalog: &Catalog, tail: &Tail) -> Result<Self, BadObject> {
        if let Some(route) = Self::for_rebuild(shared, catalog).filter(|_| !planted!(RebuildKeepsTheState)) {
            return Ok(route);
        }
        let from_state =
            state_position(shared, tail).filter(|_| !trust::is_discarded(shared, cx)).and_then(|position| {
                Some(Self { origin: Origin::State(position), logs: catalog.logs_after(position.index)?.to_vec() })
            });
        let from_snapshot =
            |snapshot: &Extent| Self { origin: Origin::Snapshot(*snapshot), logs: catalog.route(snapshot).to_vec() };
        // The previous manifest can still name a snapshot of a side that was discarded.
        let floor = shared.notes.get().resolved.min(catalog.snapshot().end.index);
        let snapshots = catalog.snapshots.iter().filter(|snapshot| snapshot.end.index >= floor);
        let mut routes: Vec<_> = from_state.into_iter().chain(snapshots.map(from_snapshot)).collect();
        if planted!(NoOlderSnapshot) {
            routes.drain(..routes.len() - 1);
        }
        // The sort is stable, so a tie keeps the state.
        let (notes, own) = (shared.notes.get(), shared.notes.get().state_doubt(cx.config.node.0));
        routes.sort_by_key(|route| {
            let doubt = route.snapshot().map_or(own, |snapshot| {
                let doubt = notes.snapshot_doubt(snapshot_at(snapshot.end));
                // I5: less doubt is no reason to take the state back to an earlier index.
                if snapshot.end.index > shared.apply.applied().max(shared.apply.baseline()) {
                    doubt
                } else {
                    doubt.max(own)
                }
            });
            (doubt, route.bytes())
        });
        let defect = |route: &Self| route.extents().find_map(|extent| shared.snapshots.bad_object(extent)).cloned();
        let mut first_defect = None;
        for route in routes {
            match defect(&route) {
                None => return Ok(route),
                Some(bad) => first_defect.get_or_insert(bad),
            };
        }
        Err(first_defect.expect("a catalog has a snapshot"))
    }

    /// The route from the snapshot that a rebuild has asked for, unless it is known to be unreadable.
    pub(crate) fn for_rebuild(shared: &Shared, catalog: &Catalog) -> Option<Self> {
        let (floor, snapshot) = (shared.rebuild.floor()?, catalog.snapshot());
        let route = Self { origin: Origin::Snapshot(*snapshot), logs: catalog.route(snapshot).to_vec() };
        let is_readable = route.extents().all(|extent| shared.snapshots.bad_object(extent).is_none());
        (snapshot.end.index >= floor && is_readable).then_some(route)
    }

    /// Whether the state already is where the route ends, or further.
    pub(crate) fn is_empty(&self) -> bool {
        self.extents().next().is_none()
    }

    pub(crate) fn snapshot(&self) -> Option<&Extent> {
        match &self.origin {
            Origin::State(_) => None,
            Origin::Snapshot(snapshot) => Some(snapshot),
        }
    }

    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.snapshot().into_iter().chain(&self.logs)
    }

    pub(super) fn bytes(&self) -> u64 {
        total_bytes(self.extents())
    }
}

/// The position of the last entry that the state machine has received, if its hash is known.
///
/// I4: entries may only be added to a state of the same history. One before the tail is compared with the first pack.
fn state_position(shared: &Shared, tail: &Tail) -> Option<Position> {
    let index = shared.apply.baseline();
    let in_log = || shared.log.stored()?.entries.position(index).filter(|_| index <= shared.log.verified().index);
    let position = shared.apply.replayed().or_else(in_log)?;
    let hash = match index.checked_sub(tail.base.index) {
        None => return Some(position),
        Some(0) => tail.base.hash,
        Some(offset) => tail.entries.get(offset as usize - 1)?.1,
    };
    (hash == position.hash).then_some(position)
}
