//! Tests the model itself: removing any one rule of the protocol must break an invariant, and the checker must find
//! that.

use stateright::{Checker, HasDiscoveries, Model};

use crate::failover::{Bounds, Broken, FailoverModel};
use crate::{CALM, describe_path};

/// A removed rule, the bounds to search, and the invariant that breaks.
const TABLE: &[(Broken, Bounds, &str)] = &[
    (Broken::NoFence, CALM, "I2"),
    (Broken::NoFence, CALM, "I1"),
    (Broken::CreateIfAbsent, CALM, "I2"),
    (Broken::CreateIfAbsent, CALM, "I1"),
    (Broken::NoPredecessor, Bounds { terms: 1, window: 2, kills: 1, late: 2, ..CALM }, "I3"),
    (Broken::ReadBeforeSeal, CALM, "I1"),
    (Broken::TrimByApplied, Bounds { snapshots: 1, ..CALM }, "I3"),
    (Broken::AcknowledgeEarly, CALM, "I1"),
    (Broken::NoReplay, CALM, "I1"),
    (Broken::BelieveAnyServer, Bounds { proposals: 1, breaks: 1, late: 0, lags: 1, ..CALM }, "I1"),
    (Broken::NoClosingCheck, Bounds { terms: 3, late: 0, snapshots: 2, ..CALM }, "I3"),
    (Broken::SkipByIndex, CALM, "I3"),
    (Broken::UnknownIsFailed, CALM, "I7"),
    (Broken::UnknownIsDone, CALM, "I1"),
    (Broken::BallotByNode, Bounds { terms: 1, twins: 1, ..CALM }, "I4"),
];

#[test]
fn without_any_one_rule_a_promise_is_broken() {
    for (broken, bounds, property) in TABLE {
        let model = FailoverModel::new(*bounds, std::slice::from_ref(broken));
        let until = HasDiscoveries::AnyOf([*property].into());
        let checker = model.checker().finish_when(until).spawn_bfs().join();
        let Some(path) = checker.discovery(property) else {
            panic!("{broken:?}: {property} holds in all {} states", checker.unique_state_count());
        };
        let steps = path.clone().into_actions().len();
        println!("{broken:?}: {property} is broken after {steps} steps\n{}", describe_path(path));
    }
}

/// The table would prove nothing if its bounds broke an invariant with all rules in place.
#[test]
fn with_all_rules_the_same_runs_break_nothing() {
    for (broken, bounds, _) in TABLE {
        let checker = FailoverModel::new(*bounds, &[]).checker().spawn_bfs().join();
        let broken_all_the_same: Vec<_> = checker.discoveries().into_keys().collect();
        assert!(broken_all_the_same.is_empty(), "bounds of {broken:?}: {broken_all_the_same:?}");
    }
}

/// The end marker catches a leader that has missed the end of a WAL. The other rules prevent that, so it is only a
/// second line of defence.
#[test]
fn without_the_end_marker_alone_nothing_is_broken() {
    let bounds = Bounds { wipes: 1, breaks: 1, lags: 1, ..CALM };
    let checker = FailoverModel::new(bounds, &[Broken::NoMark]).checker().threads(2).spawn_bfs().join();
    let broken: Vec<_> = checker.discoveries().into_keys().collect();
    assert!(broken.is_empty(), "{broken:?}");
}
