//! Chooses what a restore reads from a catalog.

use bequest_recovery::catalog::{Catalog, Extent, total_bytes};
use bequest_recovery::notes::Doubt;
use bequest_recovery::planted;
use bequest_recovery::reader::Tail;

use super::own_state::OwnState;
use crate::replica::context::Context;
use crate::replica::group::protocol::catch_up::snapshot_at;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::stored::snapshots::BadObject;
use crate::replica::group::shared::Shared;

/// Where a restore begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    /// The state machine keeps its state.
    State(OwnState),
    Snapshot(Extent),
}

/// One way to reach the state that a catalog stands for.
#[derive(Debug)]
pub(crate) struct Route {
    pub(super) origin: Origin,
    pub(super) logs: Vec<Extent>,
}

impl Route {
    /// Returns the best route that avoids the objects that are known to be unreadable. If none does, the error names one.
    pub(crate) fn choose(shared: &Shared, cx: &Context<'_>, catalog: &Catalog, tail: &Tail) -> Result<Self, BadObject> {
        if let Some(route) = Self::for_rebuild(shared, catalog)
            && !planted!(RebuildKeepsTheState)
        {
            return Ok(route);
        }
        let from_state = if shared.integrity.is_discarded(&shared.protocol) {
            None
        } else {
            Self::from_state(&shared.protocol, catalog, tail)
        };
        let from_snapshot =
            |snapshot: &Extent| Self { origin: Origin::Snapshot(*snapshot), logs: catalog.route(snapshot).to_vec() };
        // The previous manifest can still name a snapshot of a side that was discarded.
        let floor = shared.integrity.resolved_index().min(catalog.snapshot().end.index);
        let snapshots = catalog.snapshots.iter().filter(|snapshot| snapshot.end.index >= floor);
        let mut routes = Vec::from_iter(from_state);
        routes.extend(snapshots.map(from_snapshot));
        if planted!(NoOlderSnapshot) {
            routes.drain(..routes.len() - 1);
        }
        let integrity = &shared.integrity;
        let own = integrity.state_doubt(cx.config.node);
        let applied = shared.protocol.apply.applied().max(shared.protocol.apply.baseline());
        let discount = state_discount(shared.protocol.apply.installations());
        sort(&mut routes, own, applied, discount, |snapshot| integrity.snapshot_doubt(snapshot_at(snapshot.end)));
        let defect =
            |route: &Self| route.extents().find_map(|extent| shared.protocol.snapshots.bad_object(extent)).cloned();
        let mut first_defect = None;
        for route in routes {
            let Some(bad) = defect(&route) else { return Ok(route) };
            first_defect.get_or_insert(bad);
        }
        Err(first_defect.expect("a catalog has a snapshot"))
    }

    fn from_state(protocol: &Protocol, catalog: &Catalog, tail: &Tail) -> Option<Self> {
        let state = OwnState::find(protocol, catalog, tail)?;
        Some(Self { origin: Origin::State(state), logs: catalog.logs_after(state.index())?.to_vec() })
    }

    /// The route from the snapshot that a rebuild has asked for, unless it is known to be unreadable.
    pub(crate) fn for_rebuild(shared: &Shared, catalog: &Catalog) -> Option<Self> {
        let floor = shared.integrity.rebuild_floor()?;
        let snapshot = catalog.snapshot();
        let route = Self { origin: Origin::Snapshot(*snapshot), logs: catalog.route(snapshot).to_vec() };
        let is_readable = route.extents().all(|extent| shared.protocol.snapshots.bad_object(extent).is_none());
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

    /// What the restore reads, in order.
    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        let first = match &self.origin {
            Origin::State(OwnState::Covered { proof, .. }) => proof.as_ref(),
            Origin::State(OwnState::Verified(_) | OwnState::Logged(_)) => None,
            Origin::Snapshot(snapshot) => Some(snapshot),
        };
        first.into_iter().chain(&self.logs)
    }

    pub(super) fn bytes(&self) -> u64 {
        total_bytes(self.extents())
    }
}

/// How many times as long as a snapshot's route the log after the replica's own state may be, and still be preferred.
///
/// Bytes do not show how long an installation takes. If newer snapshots have appeared during one installation, the
/// replica may only have been paused. If that has happened twice, newer ones would appear during every further
/// installation too.
fn state_discount(installations: u32) -> u64 {
    if planted!(InstalledStateIsReplaced) {
        return 1;
    }
    match installations {
        0 => 1,
        1 => 8,
        _ => u64::MAX,
    }
}

/// Puts the best route first, for a state that has the doubt `own` and has reached the index `applied`.
fn sort(routes: &mut [Route], own: Doubt, applied: u64, state_discount: u64, doubt_of: impl Fn(&Extent) -> Doubt) {
    let newest = routes.iter().filter_map(Route::snapshot).map(|snapshot| snapshot.end.index).max();
    // The sort is stable, so a tie keeps the state.
    routes.sort_by_key(|route| {
        let doubt = match route.snapshot() {
            None => own,
            Some(snapshot) if snapshot.end.index > applied => doubt_of(snapshot),
            // I5: less doubt is no reason to take the state back to an earlier index.
            Some(snapshot) => doubt_of(snapshot).max(own),
        };
        // The older snapshot of a growing state can have the shorter route, but log takes far longer to apply.
        let is_fallback = route.snapshot().is_some_and(|snapshot| Some(snapshot.end.index) < newest);
        let bytes = total_bytes(route.snapshot().into_iter().chain(&route.logs));
        let cost = if route.snapshot().is_none() { bytes / state_discount } else { bytes };
        (doubt, is_fallback, cost)
    });
}

#[cfg(test)]
mod tests {
    use bequest_recovery::entry::Position;
    use bequest_recovery::pack::UploadId;

    use super::*;

    const REPORTED: Doubt = Doubt { is_reported: true, recovered_from: 0 };
    const SOUND_INDEX: u64 = 100;
    const REPORTED_INDEX: u64 = 300;

    fn extent(after: u64, index: u64) -> Extent {
        let end = Position { index, ..Position::START };
        Extent { upload: UploadId::default(), packs: 1, bytes: 1000, after, end }
    }

    /// The index of the chosen snapshot. The older one is sound, but its route is longer.
    fn chosen(own: Doubt, applied: u64) -> Option<u64> {
        let mut routes = [
            Route { origin: Origin::Snapshot(extent(0, SOUND_INDEX)), logs: vec![extent(SOUND_INDEX, REPORTED_INDEX)] },
            Route { origin: Origin::Snapshot(extent(0, REPORTED_INDEX)), logs: Vec::new() },
        ];
        let doubt_of = |snapshot: &Extent| if snapshot.end.index == SOUND_INDEX { Doubt::NONE } else { REPORTED };
        sort(&mut routes, own, applied, 1, doubt_of);
        routes[0].snapshot().map(|snapshot| snapshot.end.index)
    }

    #[test]
    fn a_sound_snapshot_is_worth_a_longer_route() {
        assert_eq!(chosen(Doubt::NONE, 0), Some(SOUND_INDEX));
        assert_eq!(chosen(REPORTED, SOUND_INDEX - 1), Some(SOUND_INDEX));
    }

    #[test]
    fn the_newest_snapshot_is_restored_although_the_older_one_and_its_log_are_smaller() {
        let newest = Extent { bytes: 3000, ..extent(0, 300) };
        let mut routes = [
            Route { origin: Origin::Snapshot(extent(0, 100)), logs: vec![extent(100, 300)] },
            Route { origin: Origin::Snapshot(newest), logs: Vec::new() },
        ];
        sort(&mut routes, Doubt::NONE, 0, 1, |_| Doubt::NONE);
        assert_eq!(routes[0].snapshot(), Some(&newest));
    }

    /// After a power loss, the old state would pass for the restored one, because it has reached that snapshot's index.
    #[test]
    fn a_reported_state_does_not_go_back_to_a_sound_snapshot_that_it_has_passed() {
        assert_eq!(chosen(REPORTED, SOUND_INDEX), Some(REPORTED_INDEX));
        assert_eq!(chosen(REPORTED, 200), Some(REPORTED_INDEX));
    }
}
