//! Creates, inspects, reconfigures, retires and deletes groups. This needs only ZooKeeper: no member has to be running.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use bequest::admin::GroupBuilder;
//!
//! let admin = bequest::Admin::connect("zk://zoo1:2181/shop").await?;
//! admin.create(GroupBuilder::new("orders", &[1, 2])).await?;
//! admin.add_member("orders", 3).await?;
//! // Start node 3, and wait for its `join` to return.
//! admin.remove_member("orders", 1).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Do not delete znodes by hand while nodes run: unlike a replica's transactions, a node's registration does not check
//! the group's UUID. Calls that list groups read the deleted ones too, at up to 64 per request, and measure each under
//! a quota.

#[doc(inline)]
pub use bequest_recovery::admin::{AdminError, MemberInfo, MoveProgress};
#[doc(inline)]
pub use bequest_recovery::keeper::Reason;
#[doc(inline)]
pub use bequest_recovery::kind::GroupKind;
#[doc(inline)]
pub use bequest_recovery::record::RecordError;
#[doc(inline)]
pub use bequest_recovery::replicas::ReplicaReport;

pub use crate::error::RebuildError;
pub use crate::node::host::Hosted;
pub use crate::ops::admin::{Admin, GroupInfo};
pub use crate::ops::backup::adopt::create_from;
pub use crate::ops::bootstrap::{BootstrapError, Bootstrapped};
pub use crate::ops::group_builder::GroupBuilder;
