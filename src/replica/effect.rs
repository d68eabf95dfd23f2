//! Everything that the core returns. Each variant of [`Effect`] names its executor, and carries what that needs.
//!
//! The core decides, and the driver acts. The driver starts the effects in the given order. Those for the same group's
//! state machine, or for its local log, run one after the other. All others may overlap.

use std::time::Duration;

use bequest_recovery::backup::Marks;
use bequest_recovery::entry::Entry;
use bequest_recovery::keeper::{Request, RequestId, Urgency};
use bequest_recovery::record::{Limits, Uuid};
use bequest_recovery::store;
use bytes::Bytes;

use super::disk::Persist;
use super::ids::{GroupNumber, Incarnation, NodeId, Now, Token};
use super::notice::Notice;
use super::safeguard::Safeguard;
use super::status::StatusUpdate;
pub use crate::error::RebuildError;
use crate::error::{GroupError, NodeError, ProposeError, ReadError};

/// The result of one step.
#[derive(Debug, Default)]
pub struct Output {
    /// The effects to carry out, in order.
    pub effects: Vec<Effect>,
    /// The latest time for the next step.
    pub wake_at: Option<Now>,
    /// The bytes that count against [`Config::log_memory`](super::Config::log_memory).
    pub log_memory_used: u64,
    /// For how long, in total, the [caps](super::RateCap) on bytes and on transactions have delayed requests.
    pub cap_delays: [Duration; 2],
}

/// An action for the driver to execute.
#[derive(Clone, Debug)]
pub enum Effect {
    /// For the ZooKeeper client.
    Keeper(KeeperEffect),
    /// For the client of the snapshot stores.
    Store(StoreCall),
    /// For the links to peers.
    Peer(PeerEffect),
    /// For the local disk.
    Disk(DiskEffect),
    /// For a group's state machine.
    Machine(GroupNumber, MachineEffect),
    /// For a caller that the state machine does not answer.
    Answer(Token, Answer),
    /// For the part of the driver that hosts a group.
    Group(GroupNumber, GroupEffect),
    /// For the driver as a whole.
    Node(NodeEffect),
}

/// The parts of a step's effects, in their order. Within a part, the effects keep the order in which they arose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// What later effects of the same step rely on.
    Preparation,
    /// The requests to ZooKeeper, for which callers wait.
    ZooKeeper,
    /// The rest of the protocol's work.
    Work,
    /// What no other effect of the step waits for.
    Background,
    /// The end of the node.
    End,
}

impl Effect {
    /// The part of the step to which the effect belongs.
    pub fn phase(&self) -> Phase {
        match self {
            Self::Group(_, GroupEffect::Safekeeping(_) | GroupEffect::Notice(_)) => Phase::Preparation,
            Self::Keeper(KeeperEffect::Submit { .. }) => Phase::ZooKeeper,
            Self::Group(_, GroupEffect::Status(update)) if !update.is_news => Phase::Background,
            Self::Keeper(KeeperEffect::Unwatch(_))
            | Self::Store(_)
            | Self::Peer(PeerEffect::Forget(_))
            | Self::Machine(_, MachineEffect::Flush)
            | Self::Answer(_, Answer::Rebuilt(_)) => Phase::Background,
            Self::Node(NodeEffect::Stop(_) | NodeEffect::ShutDown) => Phase::End,
            _ => Phase::Work,
        }
    }
}

/// A job of the ZooKeeper client.
#[derive(Clone, Debug)]
pub enum KeeperEffect {
    /// Submit a request.
    Submit {
        /// The ID that its outcome will carry.
        id: RequestId,
        /// Which other requests it may overtake.
        urgency: Urgency,
        /// The request.
        request: Request,
    },
    /// Remove the watches in this subtree.
    Unwatch(String),
}

/// A request to a snapshot store. It must be answered exactly once, by [`Input::Store`](super::Input::Store).
#[derive(Clone, Debug)]
pub struct StoreCall {
    /// Identifies the call.
    pub id: u64,
    /// The store.
    pub url: String,
    /// The request.
    pub request: store::Request,
}

/// A job of the links to peers.
#[derive(Clone, Debug)]
pub enum PeerEffect {
    /// Keep a link to this incarnation of a peer, reconnecting with back-off. Replaces any earlier `Dial` of that peer.
    Dial {
        /// The peer.
        peer: NodeId,
        /// Its incarnation. A handshake with an older one must be rejected.
        incarnation: Incarnation,
        /// `host:port`.
        address: String,
        /// The public key in its registration. It is empty for release 0.1.8.
        key: Bytes,
    },
    /// End any link to this incarnation of a peer, which runs an outdated release, and accept only later ones. Replaces
    /// any earlier `Dial` of that peer.
    Refuse {
        /// The peer.
        peer: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// Stop dialling this peer.
    Forget(NodeId),
    /// Ask the process at this address for its nonce, waiting about a second. The result is an
    /// [`Input::Probed`](super::Input::Probed).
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
}

/// A job of the local disk.
#[derive(Clone, Debug)]
pub enum DiskEffect {
    /// Durably record that this cluster and this node own the data directory, before anything else is written.
    Identity(Uuid),
    /// Write to a group's log.
    Persist(GroupNumber, Box<Persist>),
    /// Read the entries `low..high` of a group's log.
    Fetch {
        /// The group.
        group: GroupNumber,
        /// The first index.
        low: u64,
        /// One past the last index.
        high: u64,
    },
}

/// A job of a state machine.
#[derive(Clone, Debug)]
pub enum MachineEffect {
    /// Apply entries, in order, and answer their tokens.
    Apply(Vec<Apply>),
    /// Answer this token's read from the state at this point in the queue.
    Query(Token),
    /// Notify the state machine that this node leads, or no longer does.
    Leadership(bool),
    /// Make everything durable that has been applied at this point in the queue.
    Flush,
    /// Take a snapshot of the state at this point in the queue, and send its chunks as credit allows.
    SnapshotTake {
        /// The snapshot's number. Any earlier snapshot is abandoned.
        upload: u64,
        /// The number of chunks that may be sent initially.
        credit: u32,
        /// Whether the chunks should be compressed.
        compresses: bool,
    },
    /// Allow more chunks of a snapshot to be sent.
    SnapshotCredit {
        /// The snapshot's number.
        upload: u64,
        /// The number of additional chunks.
        credit: u32,
    },
    /// Stop sending chunks of this snapshot and forget it.
    SnapshotAbandon {
        /// The snapshot's number.
        upload: u64,
    },
    /// Begin to replace the state, at this point in the queue. Any earlier restore is abandoned.
    RestoreBegin {
        /// The restore's number.
        restore: u64,
        /// The copy of the old state that must be made first (I16).
        save_first: Option<Safeguard>,
    },
    /// Pass the next chunk to a restore.
    RestoreChunk {
        /// The restore's number.
        restore: u64,
        /// Its bytes.
        chunk: Bytes,
    },
    /// Install the restored state.
    RestoreFinish {
        /// The restore's number.
        restore: u64,
        /// The index of the last entry that it covers.
        applied: u64,
    },
    /// Abandon a restore, without installing its state.
    RestoreAbandon {
        /// The restore's number.
        restore: u64,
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

/// The answer to a call.
#[derive(Clone, Debug)]
pub enum Answer {
    /// A write has failed, or its outcome is unknown.
    ProposalFailed(ProposeError),
    /// A read has failed.
    ReadFailed(ReadError),
    /// A rebuild has ended, with the index of the restored snapshot.
    Rebuilt(Result<u64, RebuildError>),
}

/// A job of the part of the driver that hosts a group.
#[derive(Clone, Debug)]
pub enum GroupEffect {
    /// Store these facts for a rescue, and use them for copies of the state from now on.
    Safekeeping(Box<SafekeepingFacts>),
    /// Publish the replica's status.
    Status(Box<StatusUpdate>),
    /// Count and log what the leader has done.
    Notice(Notice),
    /// The replica has stopped. Stop its state machine, and fail its callers.
    Stop(GroupError),
}

/// What a rescue or a copy of the state needs to know, as of the end of the step.
#[derive(Clone, Debug)]
pub struct SafekeepingFacts {
    /// The members, or none until the group's metadata has been read.
    pub members: Vec<NodeId>,
    /// The group's limits, once its ballot has been read.
    pub limits: Option<Limits>,
    /// What a copy of the state must carry, once the notes have been read.
    pub marks: Option<Marks>,
    /// The first index at which two replicas differ, while the group has diverged.
    pub diverged_at: Option<u64>,
    /// Set while the state may be better than the stored snapshots. It names the copy that a graceful stop makes.
    pub saves_at_stop: Option<u64>,
    /// A corruption report lasts, or the notes may not have its consequences yet.
    pub needs_report_file: bool,
}

/// A change in the node's life cycle.
#[derive(Clone, Debug)]
pub enum NodeEffect {
    /// The registered process of this node has a ZooKeeper session, so this one waits for its answer or its end.
    AwaitsPredecessor,
    /// The node is registered, so it may link to peers under this incarnation.
    Registered {
        /// The cluster.
        cluster: Uuid,
        /// This node's incarnation.
        incarnation: Incarnation,
    },
    /// The node has failed. No further effects follow.
    Stop(NodeError),
    /// The node has given up all its leaderships, and the process may exit.
    ShutDown,
}
