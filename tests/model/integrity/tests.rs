//! The searches, and the injected bugs that they must find.

use std::collections::BTreeSet;
use std::time::Instant;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use super::state::Bounds;
use super::{IntegrityModel, coverage};
use crate::{THREADS, describe_path};

const NOTHING: Bounds = Bounds {
    reports: 0,
    divergences: 0,
    snapshots: 0,
    writes: 0,
    failovers: 0,
    restores: 0,
    rebuilds: 0,
    crashes: 0,
    acceptances: 0,
    lags: 0,
    late_writes: 0,
    delays: 0,
};

/// Enough for a fault to reach the sound node through a snapshot of each node.
const ONE_CRASH: Bounds = Bounds { reports: 1, snapshots: 2, failovers: 1, restores: 2, crashes: 1, ..NOTHING };
const ONE_RESTORE: Bounds = Bounds { reports: 1, snapshots: 1, restores: 1, crashes: 1, ..NOTHING };
const AN_ACCEPTANCE: Bounds = Bounds { reports: 2, acceptances: 1, delays: 1, ..ONE_RESTORE };
const AN_ACCEPTED_REBUILD: Bounds = Bounds { failovers: 1, acceptances: 1, crashes: 0, delays: 1, ..ONE_RESTORE };
/// Enough to end a divergence on either side, or to lose the state that serves.
const A_DIVERGENCE: Bounds =
    Bounds { divergences: 1, snapshots: 2, failovers: 1, restores: 1, acceptances: 1, crashes: 1, ..NOTHING };
const A_CHOICE_BY_REBUILD: Bounds = Bounds { acceptances: 0, rebuilds: 1, ..A_DIVERGENCE };
const A_SLOW_DIVERGENCE: Bounds = Bounds { snapshots: 1, crashes: 0, delays: 1, lags: 1, ..A_DIVERGENCE };

/// Checks the invariants in every state within `bounds`. Returns the situations that were reached.
fn explore(name: &str, bounds: Bounds) -> Vec<&'static str> {
    let began = Instant::now();
    let search = IntegrityModel::new(bounds).checker().threads(THREADS).finish_when(HasDiscoveries::AnyFailures);
    // A breadth-first search would find shorter paths, but its frontier takes gigabytes.
    let checker = search.spawn_dfs().join();
    let mut reached = Vec::new();
    for (property, path) in checker.discoveries() {
        let is_situation = checker.model().property(property).expectation == Expectation::Sometimes;
        assert!(is_situation, "{name}: {property} is violated:\n{}", describe_path(path));
        reached.push(property);
    }
    assert!(checker.is_done(), "{name}: not explored to the end");
    println!("{name}: {} states, {:.1} s\n  {bounds:?}", checker.unique_state_count(), began.elapsed().as_secs_f64());
    reached
}

/// Explores several bounds, which together must reach every situation.
fn explore_all(searches: &[(&str, Bounds)]) {
    let reached = BTreeSet::from_iter(searches.iter().flat_map(|(name, bounds)| explore(name, *bounds)));
    let situations = coverage::situations().into_iter().map(|situation| situation.name);
    let missing = Vec::from_iter(situations.filter(|situation| !reached.contains(situation)));
    assert!(missing.is_empty(), "never reached, so nothing was proven of it: {missing:?}");
}

#[test]
fn every_short_run_keeps_the_invariants() {
    explore_all(&[
        ("a crash", ONE_CRASH),
        ("two crashes", Bounds { crashes: 2, failovers: 1, ..ONE_RESTORE }),
        ("an acceptance", AN_ACCEPTANCE),
        ("an accepted rebuild", AN_ACCEPTED_REBUILD),
        ("a divergence", A_DIVERGENCE),
        ("a choice by a rebuild", A_CHOICE_BY_REBUILD),
        ("a slow divergence", A_SLOW_DIVERGENCE),
        ("a late divergence", Bounds { snapshots: 1, late_writes: 1, ..A_DIVERGENCE }),
        ("a rebuild", Bounds { writes: 1, rebuilds: 1, delays: 1, ..ONE_RESTORE }),
        ("a slow ZooKeeper", Bounds { lags: 1, late_writes: 1, delays: 1, ..ONE_RESTORE }),
    ]);
}

#[test]
#[ignore = "minutes"]
fn every_long_run_keeps_the_invariants() {
    explore_all(&[
        ("an interrupted restore", Bounds { restores: 3, crashes: 2, ..ONE_CRASH }),
        ("an accepted rebuild", Bounds { crashes: 1, lags: 1, ..AN_ACCEPTED_REBUILD }),
        ("a divergence with two crashes", Bounds { crashes: 2, snapshots: 1, late_writes: 1, ..A_DIVERGENCE }),
        ("a divergence with a delay", Bounds { snapshots: 1, delays: 1, ..A_DIVERGENCE }),
        ("two choices", Bounds { acceptances: 2, failovers: 2, crashes: 0, ..A_DIVERGENCE }),
        ("a reported divergence", Bounds { reports: 1, crashes: 0, ..A_DIVERGENCE }),
        ("two reports", Bounds { reports: 2, acceptances: 1, ..ONE_CRASH }),
        ("a slow ZooKeeper", Bounds { failovers: 1, lags: 1, late_writes: 1, delays: 2, ..ONE_RESTORE }),
        ("a late acceptance", Bounds { lags: 1, restores: 2, ..AN_ACCEPTANCE }),
        ("a delay", Bounds { writes: 1, rebuilds: 1, delays: 1, ..ONE_CRASH }),
    ]);
}

/// Injected bugs. Without them, the tests above search the same bounds.
#[cfg(planted)]
mod bugs {
    use bequest_recovery::planted::{Bug, choose};

    use super::*;

    fn must_break(invariant: &'static str, bug: Bug, bounds: Bounds) {
        // The checker replays a path on this thread.
        choose(&[bug]);
        let model = IntegrityModel { bounds, bug: Some(bug) };
        let search = model.checker().threads(THREADS).finish_when(HasDiscoveries::AnyOf([invariant].into()));
        let checker = search.spawn_bfs().join();
        let Some(path) = checker.discovery(invariant) else {
            panic!("{bug:?}: {invariant} holds in all {} states", checker.unique_state_count());
        };
        println!("{bug:?} breaks {invariant}: {:?}", path.into_actions());
    }

    #[test]
    fn each_breaks_an_invariant_in_a_short_run() {
        must_break("I15", Bug::ReportedStateIsPublished, ONE_CRASH);
        must_break("I15", Bug::DiscardedStateReturns, ONE_CRASH);
        must_break("I15", Bug::AcceptanceOverrulesALaterReport, AN_ACCEPTANCE);
        must_break("I16", Bug::DoubtReplacesASoundState, ONE_CRASH);
        must_break("I16", Bug::EmptyStartDropsTheReport, ONE_CRASH);
        must_break("I16", Bug::SnapshotsOutliveTheirDoubt, ONE_CRASH);
        must_break("I16", Bug::NotesStayInMemory, ONE_CRASH);
        must_break("I17", Bug::AuthorIsGuessed, ONE_CRASH);
        must_break("I27", Bug::RecoveryClearsTheDoubt, ONE_CRASH);
        must_break("I27", Bug::RestoreIsNotAnnounced, ONE_CRASH);
        must_break("I27", Bug::AncestorsAreForgotten, ONE_CRASH);
        must_break("I28", Bug::AcceptanceIgnoresAReplacement, AN_ACCEPTED_REBUILD);
        must_break("I28", Bug::RebuildIgnoresAnAcceptance, AN_ACCEPTED_REBUILD);
    }

    #[test]
    fn each_breaks_an_invariant_of_divergences_in_a_short_run() {
        must_break("I26", Bug::BothSidesServe, A_DIVERGENCE);
        must_break("I26", Bug::DivergenceEndsDuringAReplay, A_DIVERGENCE);
        must_break("I26", Bug::ReplayKeepsItsSide, A_DIVERGENCE);
        must_break("I26", Bug::AnySnapshotIsOfTheSide, A_DIVERGENCE);
        must_break("I26", Bug::BaselineIsNotFenced, A_SLOW_DIVERGENCE);
        must_break("I11", Bug::DivergenceIgnoresSnapshots, A_DIVERGENCE);
        must_break("I11", Bug::EmptyStateReplaysADivergence, Bounds { failovers: 0, ..A_DIVERGENCE });
    }
}
