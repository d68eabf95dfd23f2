//! Coordination recipes: a [`Role`] with one active holder, a service [`Registry`], and a [`Pool`] of tasks and workers.
//!
//! They are clients of a group and use ordinary keys under `/bequest/`, so programs in other languages can take part.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use bequest_etcd::client::{Client, Error};
//! use bequest_etcd::recipes::Role;
//!
//! # async fn schedule(token: i64) {}
//! # async fn example() -> Result<(), Error> {
//! let role = Role::new(&Client::new(["node1:2379", "node2:2379"])?, "scheduler")?;
//! loop {
//!     let claim = role.acquire("host-a", Duration::from_secs(10)).await?;
//!     tokio::select! {
//!         biased;
//!         _ = claim.stopping(Duration::ZERO) => {}
//!         () = schedule(claim.token()) => {}
//!     }
//!     claim.release().await;
//! }
//! # }
//! ```
//!
//! Calls that wait for something, such as [`Role::acquire`], log an outage and continue after it. Other calls fail after
//! the client's timeout. A name has 1 to 128 bytes, and no slash or control character. A TTL is a whole number of
//! seconds from 2 to 86,400.
//!
//! To write a worker in another language, use the keys under `/bequest/placement/POOL/` in this order:
//!
//! - Grant a lease, keep it alive, and put `workers/WORKER` with it.
//! - Read `assignments/WORKER/` and watch that prefix from the revision of the read. Ignore keys that are not attached
//!   to your lease.
//! - On `run`, read `tasks/TASK` and start it. The token is the assignment's `create_revision`.
//! - On `stop`, stop the task. Then release it by deleting the assignment. Do that in a transaction that compares the
//!   `create_revision`, so that a delayed request cannot delete a newer assignment.
//! - Stop a task if its assignment is deleted. Stop all tasks before the lease can expire, counting from when the last
//!   successful renewal was sent.
//!
//! The state machine writes assignments in a separate revision, after the request that caused them. It writes at most
//! 1,000 at once, and the rest with the next write or tick of group time. A request is checked against the numbers of
//! workers and tasks before it, so one transaction that adds several can exceed their limits.

mod claim;
mod clock;
mod mirror;
mod occupy;
mod pool;
mod registry;
mod requests;
mod role;
mod session;
mod worker;

pub use claim::{Claim, StopReason};
pub use clock::BootTime;
pub use pool::{Placement, Pool, TaskInfo, WorkerInfo};
pub use registry::{Instance, Membership, MembershipEvent, Registration, Registry};
pub use requests::check_name;
pub use role::{Candidate, Role};
pub use session::check_ttl;
pub use worker::{Assignment, Worker};
