//! Everything that can be passed to the core. [`Event`] is exhaustive, so newer inputs are declared here.

use std::ops::RangeInclusive;
use std::time::Duration;

use bequest_recovery::record::Uuid;
use bequest_recovery::store;
use bytes::Bytes;

use super::event::{Event, GroupNumber, NodeId, Token};
use super::link_setup::LinkProgress;
pub use crate::state_machine::digest::Digests;

/// The longest interval between two ticks of the group time while the state machine has a deadline.
pub const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// An input of [`Core::handle`](super::Core::handle).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input {
    /// Something that happened in ZooKeeper, on a link, on the disk or in a state machine, or a call on the leader.
    Event(Event),
    /// A call on one group.
    Group(GroupNumber, GroupInput),
    /// News from a group's state machine.
    Machine(GroupNumber, MachineReport),
    /// The reply to a [`StoreCall`].
    Store {
        /// The call's id.
        id: u64,
        /// What the store answered.
        reply: store::Reply,
    },
    /// Adds a group's details to this step's [output](super::output::Output::groups), and changes nothing.
    Inspect(GroupNumber),
    /// The ZooKeeper client has sent this many transactions of its own, which count towards the [cap](super::RateCap).
    ClientTransactions(u64),
    /// Frees a stopped replica, once its requests have ended. It then counts towards no timeout or budget.
    Release(GroupNumber),
    /// Forgets the peers that have no link and are members of no hosted group, and outdated reports. It visits every group.
    ForgetPeers,
    /// A step towards a link to this peer. A leader whose link is being set up gets more time to answer a challenge.
    #[doc(hidden)]
    LinkProgress(NodeId, LinkProgress),
}

/// What the core needs to know of a state machine in order to raise versions and compare replicas.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum MachineReport {
    /// The versions that the state machine supports. This report must be in the same step as [`Event::Join`].
    Supports(RangeInclusive<u32>),
    /// The group's version at the state machine's applied index.
    Version(u32),
    /// The digests of entries that the state machine has applied.
    Digests(Digests),
    /// A rebirth should not begin below this index, because the version rose there or the state began with data.
    SnapshotFloor(u64),
    /// The time that recent commands took beyond that of ordinary ones, and the size of the state after them.
    Worked(Duration, Option<u64>),
    /// The snapshot that the state machine is taking has advanced, although it has no chunk yet.
    SnapshotProgress,
    /// The state is durable up to this index. A driver that reports this at the join is asked for flushes.
    #[doc(hidden)]
    Flushed(u64),
    /// A snapshot has shown that the state is corrupt, for this reason.
    Corrupt(String),
    /// The application has found the state corrupt, for this reason. A copy of it may still pass verification.
    ReportedCorrupt(String),
    /// Like [`Self::ReportedCorrupt`], for a report that was found on the disk at the join. It must be in the same step
    /// as [`Event::Join`].
    #[doc(hidden)]
    ReportedBeforeJoin(String),
    /// Replaces a [`SnapshotChunk`](super::event::MachineEvent::SnapshotChunk) that has been compressed outside the core.
    #[doc(hidden)]
    CompressedChunk { upload: u64, chunk: Bytes, compressed: Bytes },
}

/// A request to a snapshot store. It must be answered exactly once, by [`Input::Store`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreCall {
    /// Identifies the call.
    pub id: u64,
    /// The store.
    pub url: String,
    /// The request.
    pub request: store::Request,
}

impl From<Event> for Input {
    fn from(event: Event) -> Self {
        Self::Event(event)
    }
}

/// A call on one group. Each token is answered exactly once, by the same effects as those of an [`Event`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum GroupInput {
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
    /// Transfers the leadership to this peer. Has no effect unless this node leads and is linked to it.
    TransferTo(NodeId),
    /// Names the group that the state machine was opened for. The replica stops if another one has taken its name.
    ///
    /// It must directly follow [`Event::Join`].
    Expect(Uuid),
    /// Makes this replica log the group time whenever it leads a group of level 2.
    ///
    /// It must be in the same step as [`Event::Join`].
    UseTime,
    /// The group time that remains until the state machine's next deadline, limited to [`TICK_INTERVAL`].
    ///
    /// A changed value must precede the [`Applied`](super::event::MachineEvent::Applied) event of its batch.
    Deadline(Option<Duration>),
    /// Stops the replica, after it has transferred its leadership and completed the writes in flight.
    ///
    /// An [`Event::Join`] of the same name then replaces it. That join needs a new group number, and a local log with
    /// every write of this replica.
    Leave,
    /// Like [`Self::Leave`], but waits for nothing.
    Abort,
    /// Replaces the state with a snapshot that another node takes now. [`Output`](super::output::Output) has the answer.
    Rebuild(Token),
}
