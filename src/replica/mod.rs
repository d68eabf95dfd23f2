//! The deterministic core: Raft, with ZooKeeper as a member of every quorum.
//!
//! A [`Core`] is created from a [`Config`]. Its one call, [`Core::step`], takes [inputs](Input) and returns
//! [effects](Effect). It uses no clock, thread, source of randomness or I/O, so the simulator and the real driver run
//! the same code, and a seed replays a run exactly.
//!
//! ZooKeeper holds two things for each group. The *ballot* is one znode that names the node allowed to write; its
//! version is the fence. The *WAL* holds the log, in znodes called segments. raft-rs sees ZooKeeper as seven virtual
//! voters, the *witnesses*. They and any one node are a majority, while the nodes alone never are.
//!
//! # Invariants
//!
//! Comments cite invariants by name. `design.md` states W1, W2 and I1 to I10, and has an index of where I11 to I28 are
//! stated. To audit the protocol, follow the reading order in `group/protocol/mod.rs`.
//!
//! # One write
//!
//! 1. A `Client` sends `GroupInput::Submit`, which queues the command until a leader can take it
//!    (`group/protocol/writes/forward/writes.rs`). The leader admits its own node's command in the same step
//!    (`group/protocol/leader/forwarded.rs`). A follower first sends the command to the leader
//!    (`group/protocol/follower/forward.rs`). The leader checks the limits, tags the command with its origin, and adds
//!    it to a batch (`group/protocol/writes/batch.rs`). With a rate cap or a takeover bound, the command first waits in
//!    the backlog (`group/protocol/writes/backlog.rs`).
//! 2. At the end of the step, the leader gives the batch to raft-rs (`group/protocol/leader/proposals.rs`). The new
//!    entries go to the local disk (`group/protocol/log/local_log.rs`).
//! 3. In parallel, they go to ZooKeeper as a segment, in a transaction that also checks the ballot's version
//!    (`group/protocol/leader/append.rs`). A deposed leader fails that check (I2).
//! 4. When ZooKeeper confirms the transaction, the witnesses acknowledge the entries (W1), and raft-rs commits them.
//! 5. `MachineEffect::Apply` passes them to the state machine. Followers receive them only now
//!    (`group/protocol/leader/replication.rs`). The origin finds its tag in the entry, and its state machine answers
//!    the caller.
//!
//! `GroupInput::Propose` is the leader-only path. It gives the command directly to the leader's batch or backlog, without a
//! tag or a retry.
//!
//! # One failover
//!
//! `group/protocol/failover.rs` has a function for each step.
//!
//! 1. **Detect.** A follower finds that the leader's port is closed, or that the leader is silent and does not answer a
//!    liveness probe (`challenge` in the source).
//! 2. **Seal.** It becomes a candidate and takes the ballot by compare-and-set, which fences the old leader (I2).
//! 3. **Read.** It reads the part of the WAL that its own log may lack, and a snapshot if it is too far behind.
//! 4. **Replay.** It merges that into its log, which now holds every acknowledged write (I1).
//! 5. **Campaign.** The witnesses vote for it, because it holds the ballot (W2).
//! 6. **First commit.** It appends an entry of its own term, and serves once that is committed.
//!
//! A transfer replaces step 1 by the leader's request (`group/protocol/leader/transfer.rs`). A follower that is nearer
//! to ZooKeeper, or leads fewer groups, can ask for one (`node/placement.rs`).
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
//! that names them (`group/protocol/leader/offload`). The WAL is trimmed behind that manifest as behind any snapshot. A
//! replica that is further behind streams the packs into its state machine (`group/protocol/catch_up/store_restore`).
//!
//! # One repair
//!
//! A replica that cannot read stored data reports it in ZooKeeper and waits (`group/integrity/awaiting_repair.rs`). The
//! leader reads the report (`group/integrity/repair.rs`), or finds the defect itself (`group/integrity/verifier.rs`),
//! and takes a new snapshot.
//!
//! # Leaving and rebuilding
//!
//! `group/protocol/leaving.rs` stops one replica, which the next join replaces. `group/integrity/replacement.rs` starts
//! a rebuild, whose steps are in `group/integrity/rebuild.rs`.
//!
//! # Modules
//!
//! Each module imports only those in its own row of this table or below it. The one exception is that `status` uses the
//! constant [`NODES_MAX`] of `raft`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `node` | [`Core`]: registration, peer links, liveness probes, placement, timers, and routing of events to groups |
//! | `group` | one replica: the `protocol`, and the `integrity`, `health` and `pacing` that protect it |
//! | `raft` | raft-rs, its in-memory log, and validation of its messages |
//! | `context` | what every handler can use in a step: time, node-wide facts, ZooKeeper requests |
//! | `message`, `liveness` | what nodes send each other, directly and through ZooKeeper |
//! | `report_custody` | when the driver may remove the file of a corruption report |
//! | `config`, `input`, `effect`, `ids`, `disk`, [`status`], `notice`, `safeguard`, `link_setup` | the interface to the driver |

mod config;
mod context;
mod disk;
mod effect;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
pub(crate) mod group;
mod ids;
mod input;
mod link_setup;
mod liveness;
mod message;
mod node;
pub(crate) mod notice;
mod raft;
mod report_custody;
mod safeguard;
pub mod status;

pub use self::raft::engine::NODES_MAX;
pub use config::{Config, RateCap};
pub use context::sizes::PROPOSAL_BYTES_MAX;
pub use disk::{Birth, Entries, Known, LocalGroup, Persist, Slot};
pub(crate) use disk::{ENTRY_MEMORY, ENTRY_OVERHEAD};
pub use effect::{
    Answer, Apply, DiskEffect, Effect, GroupEffect, KeeperEffect, MachineEffect, NodeEffect, Output, PeerEffect, Phase,
    RebuildError, SafekeepingFacts, StoreCall,
};
pub use group::proposal_bytes_max;
pub use ids::{GroupNumber, Incarnation, NodeId, Now, Token};
pub use input::{Digests, DiskEvent, GroupInput, Input, Join, LinkEvent, MachineEvent, TICK_INTERVAL};
pub use link_setup::LinkProgress;
pub use node::Core;
pub use report_custody::{FiledReport, ReportCustody};
pub use safeguard::Safeguard;
pub use status::MemberLink;
