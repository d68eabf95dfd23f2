//! The protocol: who leads, what commits, and how a replica recovers.
//!
//! Read `design.md` first. It explains the terms, and states the invariants W1, W2 and I1 to I10, which comments cite
//! by name. `src/replica/mod.rs` follows one write and one failover through the files.
//!
//! A replica is in one *role* at a time. The state that outlives roles has three owners, whose fields are private to
//! their folders: `protocol` (`state.rs`), `integrity` and `health`. A function receives `protocol` alone, or `shared`
//! if it asks one of the others. It also receives `cx`, the time and the node's facts. A handler does no I/O: it adds
//! requests and effects to `cx`, and their results return as events, which `replica.rs` passes to the role.
//!
//! # Reading order
//!
//! | File | What it does | Invariants |
//! |---|---|---|
//! | `transitions.rs` | Changes roles, and has a diagram of them. | |
//! | `role.rs` | Lists the events that a role handles, and the order of work at the end of a step. | |
//! | `replica.rs`, `state.rs` | Route events, and hold what outlives roles. | |
//! | `failover.rs` | Has one function for each of the six steps of a failover. | W2, I1, I2 |
//! | `stored/ballot.rs` | Reads the ballot, and detects its rollback. | I6 |
//! | `stored/info.rs` | Checks the group's identity, and sends its ZooKeeper requests. | I2, I6 |
//! | `candidate.rs` | Drives a failover up to the campaign, and resolves a seal whose outcome is unknown. | W2, I1, I2 |
//! | `catch_up/` | Reads the WAL (`read.rs`), restores a snapshot (`restore.rs`) and replays (`replay.rs`). | I1, I4, I5, I6 |
//! | `leader/append.rs` | Appends to the WAL. It is the only place where the witnesses acknowledge. | W1, I2, I3 |
//! | `leader/mod.rs` | Orders the leader's work, and steps down when fenced. Begin with `check_invariants`. | W1, W2, I1 to I5 |
//! | `writes/batch.rs`, `leader/proposals.rs`, `writes/waiters.rs` | Turn proposals into entries, and match committed entries to callers. | I7 |
//! | `writes/backlog.rs` | Holds accepted proposals while `pacing` delays them, and releases them in order. | I5, I7 |
//! | `log/` | Passes the output of raft-rs to the disk and the state machine, and remembers what ZooKeeper had. | I1, I4, I6 |
//! | `leader/replication.rs` | Sends followers only the entries that ZooKeeper has. | I1 |
//! | `leader/late_disk.rs` | Lets the leader apply and acknowledge committed entries before its own slow disk has them. | W1, I1 |
//! | `leader/reads.rs` | Confirms each linearizable read by a fenced transaction. | I5 |
//! | `follower/mod.rs`, `peers.rs` | Validate Raft messages, and take the leader's entries. | I4 |
//! | `follower/tail.rs` | Reads entries from the WAL while the leader is unreachable, without applying them. | I5 |
//! | `starting.rs` | Recovers as an observer, without the ballot. | I5, I6 |
//! | `leader/snapshot.rs`, `stored/snapshots.rs` | Publish snapshots, behind which the WAL is trimmed. | I1 |
//! | `detector.rs`, `leader_watch.rs` | Decide when to seal. Sealing is always safe. | I8 |
//! | `leader/transfer.rs`, `leader/exit.rs`, `resigning.rs` | Give up the leadership. | I8 |
//! | `leaving.rs`, `stopped.rs` | Stop a replica, which then rejects every call. | I6 |
//! | `invariants.rs` | Has the assertions that several roles share. | W2, I4 |
//!
//! These files drive parts of the protocol that lie elsewhere, and an audit needs those too:
//!
//! | File | What it does | Invariants |
//! |---|---|---|
//! | `src/replica/raft/engine.rs` | Casts the witnesses' votes and acknowledgements in raft-rs. | W1, W2 |
//! | `recovery/src/ballot.rs` | Builds the transactions that seal and vacate the ballot. | I2 |
//! | `recovery/src/wal/writer.rs` | Builds the fenced appends, and resolves their unknown outcomes. | W1, I2, I3 |
//! | `recovery/src/wal/reader.rs` | Runs one read pass, and verifies the chain of segments. | I1, I3, I6 |
//! | `recovery/src/snapshot/archive.rs` | Writes the chunks, the manifest and the pointer, and only then trims. | I1 |
//!
//! # What a first reading can skip
//!
//! | Feature | Files | Invariants |
//! |---|---|---|
//! | Snapshot store | `leader/offload/`, `catch_up/store_restore/` | I4, I6, I10 |
//! | Forwarding, by which a call works on any node | `calls.rs`, `writes/forward/`, `follower/forward.rs`, `leader/forwarded.rs`, `leader/fragments.rs` | I5, I7 |
//! | Group time | `leader/clock.rs` | I9 |
//! | Versions of the state machine | `leader/version.rs` | |
//! | What the status shows | `condition.rs`, `counters.rs` | |
//! | Hints, which only save time | `stored/hints.rs`, `catch_up/pin.rs` | |
//!
//! # What the protocol asks of the other folders
//!
//! The folders `integrity`, `health` and `pacing` answer the questions below. The protocol can be read without knowing
//! how they decide.
//!
//! | Question | Answered by | What the answer can do |
//! |---|---|---|
//! | May this proposal enter the log now? | `BacklogPace::delay`, `Health::appends_are_failing` | Delay it, or refuse it before it is in any log. |
//! | May this node seal? | `Health::may_seal`, `Integrity::{may_lead, may_go_first, may_overtake}` | Delay the seal. |
//! | May this replica answer calls? | `Integrity::may_answer` | Refuse a call before it has begun. |
//! | Should this leader go on leading, and who should follow it? | `Health::{stall_to_yield_for, take_yield, peers_for}`, `integrity::yield_to_better_state` | Make it resign or transfer, and choose the target. |
//! | Is the leader's disk late? | `Health::is_disk_late` | Make the leader wait for a follower's disk instead of its own. |
//! | Is a snapshot due, and how fast may it run? | `Schedule`, `Trigger`, `BackgroundRate`, `SnapshotSize`, `Integrity::snapshot_floor`, `ZnodeRepair`, `SnapshotRequests` | Ask for a snapshot, delay it, or refuse one that is too large. |
//! | May this state be published? | `Integrity::{withholds_snapshots, may_publish}` | Delay or abandon the snapshot, and with it the trim. |
//! | May this replica keep its state, and which snapshot may replace it? | `Integrity::{may_catch_up, must_restore, snapshot_doubt, may_restore, may_install}` | Ask for a restore, choose its snapshot, delay it, or stop the replica instead. |
//! | May an observer read now? | `Throttle::release` | Delay the read pass. |
//! | Can an error be repaired, and what caused it? | `Integrity::{can_be_repaired, begin_rebuild_once, note_stop}`, `CheckingDeletion::suspected_group` | Wait for a repair or rebuild instead of stopping, or delay the stop. |
//! | May the version rise? | `Health::version_allowed`, `Integrity::version_hold` | Delay the entry that raises it. |
//!
//! The other types in the table belong to `pacing` or `integrity`, and a role holds them for as long as it lasts. The
//! protocol also reports to the owners, for example in `Health::append_refused`. Four further roles live in `integrity`:
//! `Rebuilding`, `AwaitingRepair`, `CheckingDeletion` and `Failing`. None of them leads or appends.
//!
//! **No answer can commit or acknowledge a write that ZooKeeper does not have.** Every quorum needs witnesses, and
//! those folders cannot reach raft-rs to make one vote or acknowledge. Nothing in them appends to the WAL, or passes an
//! entry to the state machine. A wrong answer can cost availability (I8). One of `integrity` can also keep or spread a
//! corrupt or diverged state, which I6, I11, I15 to I18, I26 and I27 forbid.
//!
//! These files do more than answer, so a complete audit includes them:
//!
//! - `pacing/archive_queue.rs` and `pacing/throttle.rs` send the ZooKeeper requests of the archive and of an observer's
//!   read pass. They delay those requests, but change neither their contents nor their order.
//! - `pacing/retention.rs` and `pacing/disk_compaction.rs` choose how far the local log is compacted. They only keep
//!   entries that the protocol would let go, and never touch the WAL.
//! - `integrity/snapshot_requests.rs` proposes a no-op, which commits like any other entry.

mod calls;
mod candidate;
pub(super) mod catch_up;
pub(super) mod condition;
pub(super) mod counters;
pub(super) mod detector;
mod failover;
mod follower;
pub(super) mod invariants;
pub(super) mod leader;
pub(super) mod leader_watch;
mod leaving;
pub(super) mod log;
mod peers;
pub(super) mod replica;
mod resigning;
pub(super) mod role;
mod starting;
pub(super) mod state;
mod stopped;
pub(super) mod stored;
mod transitions;
pub(super) mod writes;
