//! Everything that can be passed to the core. Each variant of [`Input`] names its source.

use std::ops::RangeInclusive;
use std::time::Duration;

use bequest_recovery::compression::Chunk;
use bequest_recovery::entry::Entry;
use bequest_recovery::keeper::KeeperEvent;
use bequest_recovery::record::{Limits, Uuid};
use bequest_recovery::store;
use bytes::Bytes;

use super::disk::LocalGroup;
use super::ids::{GroupNumber, Incarnation, NodeId, Token};
use super::link_setup::LinkProgress;
use crate::error::GroupError;
pub use crate::state_machine::digest::Digests;

/// The longest interval between two ticks of the group time while the state machine has a deadline.
pub const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// An input of [`Core::step`](super::Core::step).
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. Due no later than [`Output::wake_at`](super::Output::wake_at).
    Tick,
    /// An event of the ZooKeeper client.
    Keeper(KeeperEvent),
    /// The ZooKeeper client has sent this many transactions of its own, which count towards the [cap](super::RateCap).
    ClientTransactions(u64),
    /// The reply to a [`StoreCall`](super::StoreCall).
    Store {
        /// The call's id.
        id: u64,
        /// What the store answered.
        reply: store::Reply,
    },
    /// An event on the link to a peer.
    Link(NodeId, LinkEvent),
    /// The result of a [probe](super::PeerEffect::Probe).
    Probed {
        /// The nonce of the process that answered, or `None` if none did in time.
        nonce: Option<u64>,
    },
    /// Forgets the peers that have no link and are members of no hosted group, and outdated reports. It visits every group.
    ForgetPeers,
    /// Hosts a replica of a group.
    Join(Box<Join>),
    /// A call on one group.
    Group(GroupNumber, GroupInput),
    /// An event of a group's local log.
    Disk(GroupNumber, DiskEvent),
    /// An event of a group's state machine.
    Machine(GroupNumber, MachineEvent),
    /// Gives up the leadership of all groups, and then [ends the node](super::NodeEffect::ShutDown).
    ShutDown,
}

/// A replica to be hosted. It takes the place of a stopped one of the same name.
#[derive(Clone, Debug)]
pub struct Join {
    /// The number that identifies the replica in all later inputs and effects.
    pub group: GroupNumber,
    /// The group's name.
    pub name: String,
    /// The group that the state machine was opened for. The replica stops if another one has taken its name.
    pub uuid: Uuid,
    /// The limits that the status shows until the ballot has been read.
    pub limits: Limits,
    /// The group's data on the local disk, if any. After a [leave](GroupInput::Leave), it must have every write of the
    /// replica that has left.
    pub local: Option<LocalGroup>,
    /// The applied index of the state machine's durable state.
    pub applied: u64,
    /// The versions that the state machine supports.
    pub versions: RangeInclusive<u32>,
    /// The replica logs the group time whenever it leads.
    pub uses_time: bool,
    /// The replica may become the leader.
    pub is_candidate: bool,
    /// The cause of an application's corruption report that was found on the disk.
    pub report: Option<String>,
}

/// A call on one group. Each token is answered exactly once: by an [`Answer`](super::Answer), or by the state
/// machine.
#[derive(Clone, Debug)]
pub enum GroupInput {
    /// Replicates a command if this node leads.
    Propose {
        /// The caller.
        token: Token,
        /// The encoded command (see `command.rs`).
        data: Bytes,
    },
    /// Runs a linearizable read if this node leads.
    Read(Token),
    /// Replicates a command through whichever node leads, at most once, and retries until the timeout.
    ///
    /// `Unknown` is the only error after which the command may take effect.
    Submit {
        /// The caller.
        token: Token,
        /// The encoded command.
        data: Bytes,
        /// How long to keep trying.
        timeout: Duration,
    },
    /// Queries this node's state machine, in any role.
    Query {
        /// The caller.
        token: Token,
        /// The index that the state must have reached, or `None` for a linearizable read.
        min_index: Option<u64>,
        /// How long to keep trying.
        timeout: Duration,
    },
    /// Sets whether this node may become the leader. A leader that may not transfers its leadership.
    SetCandidate(bool),
    /// Transfers the leadership to a caught-up follower, or vacates the ballot. The status shows the result.
    HandOver,
    /// Transfers the leadership to this peer. Has no effect unless this node leads and is linked to it.
    TransferTo(NodeId),
    /// Replaces the state with a snapshot that another node takes now.
    Rebuild(Token),
    /// The application has found the state corrupt, for this reason. A copy of it may still pass verification.
    ReportCorruption(String),
    /// Asks for a [status](super::GroupEffect::Status) with the members, and changes nothing.
    Inspect,
    /// Stops the replica, after it has transferred its leadership and completed the writes in flight.
    Leave,
    /// Like [`Self::Leave`], but waits for nothing.
    Abort,
    /// Frees a stopped replica, once its requests have ended. It then counts towards no timeout or budget.
    Release,
}

/// An event on the link to a peer.
#[derive(Clone, Debug)]
pub enum LinkEvent {
    /// A step towards a link. A leader whose link is being set up gets more time to answer a challenge.
    Progress(LinkProgress),
    /// A handshake has completed, with the expected cluster and node IDs.
    Up {
        /// The peer's incarnation.
        incarnation: Incarnation,
    },
    /// The link ended.
    Down,
    /// A new connection was actively refused, so nothing listens at the peer's address.
    Refused,
    /// A message that the peer has [sent](super::PeerEffect::Send). It is not validated yet, and may be any bytes.
    Message(Bytes),
}

/// An event of a group's local log.
#[derive(Clone, Debug)]
pub enum DiskEvent {
    /// The [writes](super::DiskEffect::Persist) up to this number are in the local log.
    Persisted(u64),
    /// The result of a [fetch](super::DiskEffect::Fetch): at least one entry, starting at its first index. A
    /// size limit may have cut the range short.
    Fetched(Vec<Entry>),
}

/// An event of a state machine.
#[derive(Clone, Debug)]
pub enum MachineEvent {
    /// Everything up to this index is applied.
    Applied {
        /// The index.
        index: u64,
        /// Whether the state machine allows this node to lead.
        ready_to_lead: bool,
    },
    /// The group time that remains until the state machine's next deadline, limited to [`TICK_INTERVAL`].
    ///
    /// A changed value must precede the [`Applied`](Self::Applied) event of its batch.
    Deadline(Option<Duration>),
    /// The group's version at the state machine's applied index.
    Version(u32),
    /// The digests of entries that the state machine has applied.
    Digests(Digests),
    /// A rebirth should not begin below this index, because the version rose there or the state began with data.
    SnapshotFloor(u64),
    /// The time that recent commands took beyond that of ordinary ones, and the size of the state after them.
    Worked(Duration, Option<u64>),
    /// The state is durable up to this index.
    Flushed(u64),
    /// The state machine has not returned from its current call, such as a query, for a long time.
    Silent,
    /// The state machine has captured its state for a [snapshot](super::MachineEffect::SnapshotTake).
    SnapshotTaken {
        /// The snapshot's number.
        upload: u64,
        /// The index of the last entry that it covers.
        applied: u64,
    },
    /// The snapshot that the state machine is taking has advanced, although it has no chunk yet.
    SnapshotProgress,
    /// The next chunk of a snapshot. Each chunk uses one credit.
    SnapshotChunk {
        /// The snapshot's number.
        upload: u64,
        /// Its contents.
        chunk: Chunk,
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
    /// A snapshot has shown that the state is corrupt, for this reason.
    Corrupt(String),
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
    Failed(GroupError),
}
