//! Metrics, a status page and diagnostics.
//!
//! A running node has a [`Monitor`], and its leader can rehearse a failover with [`drill()`]. [`inspect()`] and
//! [`doctor()`] need no node. `NodeBuilder::http` serves the metrics, the page and drills on a port.
//!
//! ```no_run
//! # async fn example(node: &bequest::Node) -> Result<(), Box<dyn std::error::Error>> {
//! let monitor = node.monitor();
//! let for_prometheus = monitor.metrics();
//! let for_browsers = bequest::monitor::Page::new(&monitor.overview());
//!
//! for finding in bequest::monitor::doctor("zk://zoo1:2181,zoo2:2181,zoo3:2181/shop", None).await?.findings {
//!     println!("{}: {}", finding.severity.as_str(), finding.message);
//! }
//! # Ok(())
//! # }
//! ```

pub use crate::ops::monitor::doctor::{Diagnosis, Finding, STORE_READ_BYTES, Severity, doctor, doctor_with_read_limit};
pub use crate::ops::monitor::drill::{DrillError, Transfer, drill};
pub use crate::ops::monitor::handle::Monitor;
pub use crate::ops::monitor::inspect::{Inspection, inspect, inspect_all};
pub use crate::ops::monitor::metrics::{METRICS_CONTENT_TYPE, encode_text};
pub use crate::ops::monitor::overview::{GroupOverview, MemberOverview, Overview, ZooKeeperOverview};
pub use crate::ops::monitor::page::Page;
pub use crate::ops::monitor::printable::Printable;
#[doc(inline)]
pub use bequest_recovery::admin::{SnapshotInfo, StoredObjects, WalUsage};

pub use crate::driver::monitor::failovers::{Failover, Takeover};
pub use crate::driver::net::counters::PeerCounters;
#[doc(inline)]
pub use crate::replica::status::{
    Divergence, FailoverCause, FailoverReport, RecoveredEntries, RestorePhase, RestoreProgress, StoreContents,
    StoreStatus,
};
