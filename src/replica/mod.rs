//! The deterministic core: Raft, with ZooKeeper as a member of every quorum.
//!
//! A [`Core`] is created from a [`Config`](event::Config) and [`Options`]. Its one call, [`Core::handle`], takes
//! [inputs](input::Input) and returns an [output](output::Output). It uses no clock, thread, source of randomness or I/O,
//! so the simulator and the real driver run the same code, and a seed replays a run exactly.
//!
//! ZooKeeper holds two things for each group. The *ballot* is one znode that names the node allowed to write; its
//! version is the fence. The *WAL* holds the log, in znodes called segments. raft-rs sees ZooKeeper as seven virtual
//! voters, the *witnesses*. They and any one node are a majority, while the nodes alone never are.
//!
//! # Invariants
//!
//! Comments cite these by name. `design.md` states them in full.
//!
//! | Name | Rule |
//! |---|---|
//! | W1 | A witness acknowledges an entry only after ZooKeeper has acknowledged its segment and all earlier ones. |
//! | W2 | A witness votes only for the ballot's holder, whose log contains every sealed WAL. |
//! | I1 | An acknowledged write is in every later leader's log and state. |
//! | I2 | After a seal, no append under a lower ballot version succeeds. |
//! | I3 | A WAL is a verified prefix without gaps. |
//! | I4 | All nodes apply the same entry at the same index. |
//! | I5 | Client histories are linearizable, and a retried session request takes effect once. |
//! | I6 | Corrupt data is repaired or refused, never served. |
//! | I7 | An unknown outcome is reported as unknown. |
//! | I8 | After the last fault, some node serves without operator action. |
//! | I9 | Group time never decreases, and never runs ahead of real time. |
//! | I10 | Every object of a published manifest is stored, holds the committed history, and is not deleted or rewritten. |
//! | I11 | After a divergence, no member reports `ok` while a state or snapshot is of a side that was not chosen. |
//! | I12 | If a settled group reports a ready standby, killing its leader leads to an acknowledged write. |
//! | I13 | A node on which a lasting fault makes small calls fail reports itself unhealthy within 8 s, and stays so. |
//! | I14 | While every group commits under such a fault, some node is ready. A node that serves a group fails a load balancer's check only while a running peer passes it. |
//! | I15 | A state that its application has reported as corrupt is not published, unless an operator accepts it. |
//! | I16 | No snapshot of a reported state replaces a sound state without a saved copy, and the replica says so. |
//! | I17 | A replica that restores a snapshot which no report concerns counts as sound. |
//! | I18 | While a sound, current member runs, is linked and may lead, writes resume without an operator. |
//!
//! # One write
//!
//! 1. A `Client` sends `GroupInput::Submit`, which queues the command until a leader can take it
//!    (`group/protocol/writes/forward/writes.rs`). On the leader, it is admitted in the same step (`group/protocol/leader/forwarded.rs`).
//!    A follower sends it there first (`group/protocol/follower/forward.rs`). The leader checks the limits, tags the command
//!    with its origin, and adds it to a batch (`group/protocol/writes/batch.rs`). With a rate cap or a takeover bound, it first
//!    waits for its turn (`group/pacing/backlog.rs`).
//! 2. At the end of the step, the leader gives the batch to raft-rs (`group/protocol/leader/proposals.rs`). The new entries go
//!    to the local disk (`group/protocol/log/local_log.rs`).
//! 3. In parallel, they go to ZooKeeper as a segment, in a transaction that also checks the ballot's version
//!    (`group/protocol/leader/append.rs`). A deposed leader fails that check (I2).
//! 4. When ZooKeeper confirms the transaction, the witnesses acknowledge the entries (W1), and raft-rs commits them.
//! 5. `Effect::Apply` passes them to the state machine. Followers receive them only now
//!    (`group/protocol/leader/replication.rs`). The origin finds its tag in the entry, and its state machine answers the caller.
//!
//! `Event::Propose` is the leader-only path. It adds the command to the batch directly, without a queue, a tag or a retry.
//!
//! # One failover
//!
//! `group/protocol/failover.rs` has a function for each step.
//!
//! 1. **Detect.** A follower finds that the leader's port is closed, or that it is silent and ignores a challenge.
//! 2. **Seal.** It becomes a candidate and takes the ballot by compare-and-set, which fences the old leader (I2).
//! 3. **Read.** It reads the part of the WAL that its own log may lack, and a snapshot if it is too far behind.
//! 4. **Replay.** It merges that into its log, which now holds every acknowledged write (I1).
//! 5. **Campaign.** The witnesses vote for it, because it holds the ballot (W2).
//! 6. **First commit.** It appends an entry of its own term, and serves once that is committed.
//!
//! A transfer replaces step 1 by the leader's request (`group/protocol/leader/transfer.rs`). A follower that is nearer to
//! ZooKeeper, or leads fewer groups, can ask for one (`node/placement.rs`).
//!
//! # One membership change
//!
//! An administrator writes a vacant ballot with the new members (`bequest_recovery::admin`). That fences the leader, and
//! a failover follows. Only a member of that ballot seals it, and its replay gives raft-rs the new voters. Membership is
//! therefore constant within a term, and the log needs no configuration entries.
//!
//! # One offload
//!
//! In a group with a snapshot store, the leader uploads older entries and snapshots as packs, and publishes a manifest
//! that names them (`group/protocol/leader/offload`). The WAL is trimmed behind it as behind any snapshot. A replica that is
//! further behind streams the packs into its state machine (`group/protocol/catch_up/store_restore`).
//!
//! # One repair
//!
//! A replica that cannot read stored data reports it in ZooKeeper and waits (`group/integrity/awaiting_repair.rs`). The leader
//! reads the report (`group/integrity/repair.rs`), or finds the defect itself (`group/integrity/verifier.rs`), and
//! takes a new snapshot.
//!
//! # Leaving and rebuilding
//!
//! `group/operations.rs` stops one replica, which the next join replaces. It also starts a rebuild, whose steps are in
//! `group/integrity/rebuild.rs`.
//!
//! # Modules
//!
//! Each module imports only those below it in this table.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `node` | [`Core`]: registration, peer links, challenges, placement, timers, and routing of events to groups |
//! | `group` | one replica: its roles, the transitions between them, and the state that they share |
//! | `raft` | raft-rs, its in-memory log, and validation of its messages |
//! | `context` | what every handler can use in a step: time, node-wide facts, ZooKeeper requests |
//! | `message`, `liveness` | what nodes send each other, directly and through ZooKeeper |
//! | [`Options`], [`input`], [`output`], [`event`], [`status`], `notice` | the interface to the driver |

mod context;
pub mod event;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
pub(crate) mod group;
pub mod input;
pub(crate) mod link_setup;
mod liveness;
mod message;
mod node;
pub(crate) mod notice;
mod options;
pub mod output;
mod raft;
pub(crate) mod report_custody;
pub(crate) mod safeguard;
pub mod status;

pub use self::raft::engine::NODES_MAX;
pub use context::sizes::PROPOSAL_BYTES_MAX;
pub use event::default_limits;
pub use group::proposal_bytes_max;
pub use node::Core;
pub use options::{Options, RateCap};
pub use output::MemberLink;
