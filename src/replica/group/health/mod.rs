//! Health: whether this replica and its peers can serve, and what the node says about that.
//!
//! These files decide the status and its reason code, which peer counts as a standby, and when a leader should give way
//! to a healthier follower. They never decide which node may append or which entries are committed: only the ballot and
//! the WAL do. A wrong judgement of health can cause a needless failover or a wrong status, but loses no write.
//!
//! | File | Responsibility |
//! |---|---|
//! | `service.rs` | decides whether this replica's callers are served, and whether a peer serves them better (I13) |
//! | `service_watch.rs` | remembers that judgement, and for how long a peer has served better |
//! | `status_publisher.rs` | builds the status with its reason code, and publishes it when it changes |
//! | `status_update.rs` | completes the status with the group's facts and its members, for the driver |
//! | `condition.rs` | names the reasons why no leader serves |
//! | `peer_reports.rs` | exchanges reports with the peers: readiness, progress, versions and digests |
//! | `lag.rs` | estimates this replica's takeover time |
//! | `watchdog.rs` | detects a leader's disk or state machine that hangs |
//! | `append_failures.rs` | counts failed appends, and delays retries and campaigns |
//! | `store_probe.rs` | tests whether this node can write to the snapshot store |
//! | `published_probe.rs` | tests whether a follower can read what the leader has published there |
//! | `store_failover.rs` | finds a follower that can write to the store while the leader cannot |
//! | `yields.rs` | slows down repeated transfers to a follower that only seems healthier |
//! | `placement.rs` | keeps transfers for placement from repeating, or from undoing other transfers |

pub(super) mod append_failures;
pub(super) mod condition;
pub(super) mod lag;
pub(super) mod peer_reports;
pub(super) mod placement;
pub(super) mod published_probe;
pub(super) mod service;
pub(super) mod service_watch;
pub(super) mod status_publisher;
pub(super) mod status_update;
pub(super) mod store_failover;
pub(super) mod store_probe;
pub(super) mod watchdog;
pub(super) mod yields;
