//! What the workspace's programs, tests and fuzzers need from the library. It may change in any release.

// The program `bequest`.
#[cfg(feature = "node-lite")]
pub use crate::{
    client::group::count_overload,
    node::access::{AccessError, check_access, with_exposed_port},
    node::listen,
    node::running::wait_for_standbys,
    node::settings::endpoint,
    node::standby::transfer_before_stop,
    ops::admin::quota_report,
    ops::backup::{rescue::with_likely_limits, restore::check_restore, restore::with_silent_clusters},
    ops::group_builder::with_limits_between,
    ops::lineage::SilentClusters,
    ops::monitor::advice::{DIVERGED_REMEDY, HELD_BACK_REMEDY, NO_ROUTES_REMEDY, ONLY_COPIES_REMEDY},
    ops::monitor::doctor::gateway::{Destination, add_foreign_node, add_gateway},
    ops::monitor::doctor::members::{add_missing_links, only_copies_run},
    ops::monitor::doctor::nodes::{add_node_latencies, add_nodes_without_routes, add_store_report},
    ops::monitor::doctor::quorum::{ClientEndpoint, Ensemble},
    ops::monitor::drill::transfer_obstacle,
    ops::monitor::inspect::{Sizes, inspect_all_with, inspect_with},
    security::credentials::zookeeper_security,
};
#[cfg(feature = "http")]
pub use crate::{
    ops::http::operator::{Operator, SoleGroup},
    ops::http::operator_routes,
    port::{PortServer, announce_shutdown, follow_leadership, label::Label},
};

// The simulator, the model checker and the benchmarks.
pub use crate::replica::group::{
    CorruptionReports, Leadership, LocalState, NotesRequest, NotesView, RestoreVerdict, SideTracker,
};
pub use crate::replica::status::service::{BalancerCheck, Service};
pub use crate::state_machine::traits::CopyIndex;
pub use crate::state_machine::{applier as apply, sessions};

/// The deterministic core.
pub mod replica {
    pub use crate::replica::*;
}

/// The encoding of commands in log entries.
pub mod command {
    pub use crate::command::*;
}

// The fuzzers.

/// Fuzz targets for private code. They exist only in the fuzzers' build, and in the tests that replay their corpora.
#[cfg(any(test, fuzzing))]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}
