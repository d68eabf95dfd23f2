//! The core's events and effects.
//!
//! The core decides, and the driver acts. The driver starts effects in the given order. Those for the same group's
//! state machine, or for its local log, run one after the other. All others may overlap.

mod entries;
mod persist;

use std::time::Duration;

use bequest_recovery::entry::Entry;
use bequest_recovery::keeper::{KeeperEvent, Request, RequestId, Urgency};
use bequest_recovery::record::{Addresses, Limits, Uuid};
use bytes::Bytes;

use super::status::GroupStatus;
use crate::error::{GroupError, NodeError, ProposeError, ReadError};
pub use crate::node_id::NodeId;
pub use entries::{Entries, Slot};
pub(crate) use entries::{ENTRY_MEMORY, ENTRY_OVERHEAD};
pub use persist::{Birth, Known, Persist};

/// Monotonic time since an arbitrary moment before this process' first event. Never the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Now(pub Duration);

impl Now {
    /// The time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Now) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::Add<Duration> for Now {
    type Output = Now;
    fn add(self, duration: Duration) -> Now {
        Now(self.0.saturating_add(duration))
    }
}

/// The number of one run of a node's process, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// A group's number within this process. The driver chooses it at [`Event::Join`], and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupNumber(pub u32);

/// Identifies a caller that waits for an answer. The driver chooses it, and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A group's data on this node's disk, as read at the join. All of it is a cache of what ZooKeeper has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalGroup {
    /// The group's UUID.
    pub uuid: Uuid,
    /// The ID of the ZooKeeper transaction that created the group's metadata.
    pub genesis_czxid: i64,
    /// Raft's term.
    pub term: u64,
    /// Raft's commit index.
    pub commit: u64,
    /// The log. The payloads of its older entries may be only on disk.
    pub entries: Entries,
    /// The highest position this node knows to be in ZooKeeper, and the highest ballot term it has seen.
    pub known: Known,
}

/// An input to the core.
#[derive(Clone, Debug)]
pub enum Event {
    /// Time has passed. Due no later than [`Output::wake_at`](super::output::Output::wake_at).
    Tick,
    /// An event of the ZooKeeper client.
    Keeper(KeeperEvent),
    /// An event on the link to a peer.
    Link(NodeId, LinkEvent),
    /// The result of an [`Effect::Probe`].
    Probed {
        /// The nonce of the process that answered, or `None` if none did in time.
        nonce: Option<u64>,
    },
    /// The group's [`Effect::Persist`] writes up to this number are in the local log.
    Persisted {
        /// The group.
        group: GroupNumber,
        /// The number of the last completed write.
        number: u64,
    },
    /// The result of an [`Effect::FetchLog`].
    LogFetched {
        /// The group.
        group: GroupNumber,
        /// At least one entry, starting at `low`. A size limit may have cut the range short.
        entries: Vec<Entry>,
    },
    /// An event of the group's state machine.
    Machine(GroupNumber, MachineEvent),
    /// Host a replica of a group.
    Join {
        /// The number that identifies the group in all later events and effects.
        group: GroupNumber,
        /// Its name.
        name: String,
        /// Its data on the local disk, if any.
        local: Option<Box<LocalGroup>>,
        /// The applied index of the state machine's durable state.
        applied: u64,
    },
    /// Replicate an encoded command (see `command.rs`).
    Propose {
        /// The group.
        group: GroupNumber,
        /// The waiting caller.
        token: Token,
        /// The command.
        data: Bytes,
    },
    /// Request a linearizable read. The core answers with [`Effect::Query`] or [`Effect::RefuseRead`].
    Read {
        /// The group.
        group: GroupNumber,
        /// The waiting caller.
        token: Token,
    },
    /// Transfer the group's leadership to a caught-up follower, or vacate the ballot. The status shows the result.
    HandOver {
        /// The group.
        group: GroupNumber,
    },
    /// Give up the leadership of all groups, then emit [`Effect::ShutDown`].
    ShutDown,
}

/// An event on the link to a peer.
#[derive(Clone, Debug)]
pub enum LinkEvent {
    /// A handshake has completed, with the expected cluster and node IDs.
    Up {
        /// The peer's incarnation.
        incarnation: Incarnation,
    },
    /// The link ended.
    Down,
    /// A new connection was actively refused, so nothing listens at the peer's address.
    Refused,
    /// A message from the peer's [`Effect::Send`]. It is not validated yet, and may be any bytes.
    Message(Bytes),
}

/// An event of a state machine.
#[derive(Clone, Debug)]
pub enum MachineEvent {
    /// The state machine has not returned from its current call, such as a query, for a long time.
    Silent,
    /// Everything up to this index is applied.
    Applied {
        /// The index.
        index: u64,
        /// Whether the state machine allows this node to lead.
        ready_to_lead: bool,
    },
    /// The state machine has captured its state for an [`Effect::SnapshotTake`].
    SnapshotTaken {
        /// The snapshot's number.
        upload: u64,
        /// The index of the last entry that it covers.
        applied: u64,
    },
    /// The next chunk of a snapshot. Each chunk uses one credit.
    SnapshotChunk {
        /// The snapshot's number.
        upload: u64,
        /// Its bytes.
        chunk: Bytes,
    },
    /// All chunks of a snapshot have been sent.
    SnapshotEnd {
        /// The snapshot's number.
        upload: u64,
    },
    /// The snapshot could not be taken.
    SnapshotFailed {
        /// The snapshot's number.
        upload: u64,
        /// The cause.
        message: String,
    },
    /// The state machine has consumed one chunk of a restore.
    RestoreTook {
        /// The restore's number.
        restore: u64,
    },
    /// The restored state has replaced the old one.
    Restored {
        /// The restore's number.
        restore: u64,
    },
    /// The restore has failed. The old state remains, unless the restore had begun to replay entries.
    RestoreFailed {
        /// The restore's number.
        restore: u64,
        /// The cause.
        message: String,
    },
    /// The state machine has failed, and cannot continue.
    Failed {
        /// The cause.
        message: String,
    },
}

/// An entry for the state machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Apply {
    /// The committed entry.
    pub entry: Entry,
    /// The caller on this node that waits for its answer, if any.
    pub token: Option<Token>,
}

/// An action for the driver to execute.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Submit a request to ZooKeeper.
    Keeper {
        /// The ID that its outcome will carry.
        id: RequestId,
        /// Which other requests it may overtake.
        urgency: Urgency,
        /// The request.
        request: Request,
    },
    /// Keep a link to this incarnation of a peer, reconnecting with back-off. Replaces any earlier `Dial` of that peer.
    Dial {
        /// The peer.
        peer: NodeId,
        /// Its incarnation. A handshake with an older one must be rejected.
        incarnation: Incarnation,
        /// `host:port`.
        address: String,
    },
    /// Ask the process at this address for its nonce, waiting about a second. The result is an [`Event::Probed`].
    Probe {
        /// `host:port`.
        address: String,
    },
    /// Send a message to a peer. It is dropped if there is no link, or the link's queue is full.
    Send {
        /// The peer.
        peer: NodeId,
        /// The encoded message.
        message: Bytes,
    },
    /// Durably record which cluster and node own this data directory, before anything else is written.
    PersistIdentity {
        /// The cluster.
        cluster: Uuid,
    },
    /// Write to the local log.
    Persist(GroupNumber, Box<Persist>),
    /// Read entries `low..high` of the local log.
    FetchLog {
        /// The group.
        group: GroupNumber,
        /// The first index.
        low: u64,
        /// One past the last index.
        high: u64,
    },
    /// Apply entries, in order, and answer their tokens.
    Apply(GroupNumber, Vec<Apply>),
    /// Answer this token's read from the state at this point in the queue.
    Query(GroupNumber, Token),
    /// Take a snapshot of the state at this point in the queue, and send its chunks as credit allows.
    SnapshotTake {
        /// The group.
        group: GroupNumber,
        /// The snapshot's number. Any earlier snapshot is abandoned.
        upload: u64,
        /// The number of chunks that may be sent initially.
        credit: u32,
    },
    /// Allow more chunks of a snapshot to be sent.
    SnapshotCredit {
        /// The group.
        group: GroupNumber,
        /// The snapshot's number.
        upload: u64,
        /// The number of additional chunks.
        credit: u32,
    },
    /// Stop sending chunks of this snapshot and forget it.
    SnapshotAbandon {
        /// The group.
        group: GroupNumber,
        /// The snapshot's number.
        upload: u64,
    },
    /// Begin to replace the state, at this point in the queue. Any earlier restore is abandoned.
    RestoreBegin {
        /// The group.
        group: GroupNumber,
        /// The restore's number.
        restore: u64,
    },
    /// Pass the next chunk to a restore.
    RestoreChunk {
        /// The group.
        group: GroupNumber,
        /// The restore's number.
        restore: u64,
        /// Its bytes.
        chunk: Bytes,
    },
    /// Install the restored state.
    RestoreFinish {
        /// The group.
        group: GroupNumber,
        /// The restore's number.
        restore: u64,
        /// The index of the last entry that it covers.
        applied: u64,
    },
    /// Abandon a restore, without installing its state.
    RestoreAbandon {
        /// The group.
        group: GroupNumber,
        /// The restore's number.
        restore: u64,
    },
    /// Notify the state machine that this node leads, or no longer does.
    Leadership(GroupNumber, bool),
    /// Answer a proposal that will not be answered by [`Effect::Apply`].
    RefuseProposal(Token, ProposeError),
    /// Answer a read that will not be answered by [`Effect::Query`].
    RefuseRead(Token, ReadError),
    /// The group's status changed.
    Status(GroupNumber, Box<GroupStatus>),
    /// This group has stopped on this node, and needs an operator. No further effects of it follow.
    StopGroup(GroupNumber, GroupError),
    /// This node has failed. No further effects follow.
    StopNode(NodeError),
    /// The node is registered, so it may link to peers under this incarnation.
    Registered {
        /// The cluster.
        cluster: Uuid,
        /// This node's incarnation.
        incarnation: Incarnation,
    },
    /// The node has given up all its leaderships, and the process may exit.
    ShutDown,
}

/// Superseded by [`Output`](super::output::Output).
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Effects {
    /// The effects, in order.
    pub list: Vec<Effect>,
    /// When the next [`Event::Tick`] is due.
    pub wake_at: Option<Now>,
}

/// The core's settings. The caller must have validated them.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Where it can be reached.
    pub addresses: Addresses,
    /// A random number that distinguishes this process's registration from that of another with the same ID.
    pub nonce: u64,
    /// The seed of the core's pseudo-random numbers, which it uses for the nonces of seals and for back-off.
    pub seed: u64,
    /// The cluster that the data directory belongs to, if it was used before.
    pub cluster: Option<Uuid>,
    /// The interval between heartbeats on a link.
    pub beat: Duration,
    /// The time without a heartbeat before a leader is suspected. It grows with ZooKeeper's latency and heartbeat
    /// jitter.
    pub election_timeout: Duration,
    /// The interval between the reads that make up for lost watches. A node with many groups polls less often.
    pub poll: Duration,
    /// The maximum size of the entries in a segment, unless a single entry is larger.
    pub segment_bytes: usize,
    /// The maximum number of segments in flight per group.
    pub segments_in_flight: usize,
    /// The number of segments in flight, across all groups, at which groups start to queue for their appends.
    pub appends_in_flight: usize,
    /// The maximum total size of a group's unapplied proposals.
    pub proposal_bytes_in_flight: usize,
    /// The maximum number of a group's unapplied proposals.
    pub proposals_in_flight: usize,
    /// The maximum number of a group's waiting reads.
    pub reads_in_flight: usize,
    /// The memory budget, per group, for entries that are applied and persisted.
    pub log_cache_bytes: u64,
}

/// Returns the limits that a new group gets by default.
pub fn default_limits() -> Limits {
    bequest_recovery::genesis::DEFAULT_LIMITS
}

#[cfg(test)]
pub(crate) fn test_config() -> Config {
    Config {
        node: NodeId(2),
        addresses: Default::default(),
        nonce: 1,
        seed: 1,
        cluster: None,
        beat: Duration::from_millis(30),
        election_timeout: Duration::from_millis(150),
        poll: Duration::from_secs(1),
        segment_bytes: 1,
        segments_in_flight: 1,
        proposal_bytes_in_flight: 1,
        proposals_in_flight: 1,
        reads_in_flight: 1,
        log_cache_bytes: 1,
        appends_in_flight: 1,
    }
}
