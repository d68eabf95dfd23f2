//! Metrics, a status page and diagnostics.
//!
//! A running node has a [`Monitor`], and its leader can rehearse a failover with [`drill()`]. [`inspect()`] and
//! [`doctor()`] need no node.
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

mod doctor;
mod drill;
mod handle;
mod inspect;
mod metrics;
mod overview;
mod page;

#[doc(inline)]
pub use bequest_recovery::admin::{SnapshotInfo, StoredObjects, WalUsage};
pub use doctor::{doctor, doctor_with_read_limit, Diagnosis, Finding, Severity, STORE_READ_BYTES};
pub use drill::{drill, DrillError, Transfer};
pub use handle::Monitor;
pub use inspect::{inspect, inspect_all, Inspection};
pub use metrics::{encode_text, METRICS_CONTENT_TYPE};
pub use overview::{GroupOverview, MemberOverview, Overview, ZooKeeperOverview};
pub use page::Page;

pub use crate::driver::monitor::failovers::{Failover, Takeover};
pub use crate::replica::status::FailoverCause;
