//! The errors of calls, groups and nodes.

use std::path::PathBuf;

use bequest_recovery::history::Rollback;
use bequest_recovery::record::{Addresses, Ballot, Uuid};

use crate::busy::{Busy, BusyCause};
use crate::node_id::NodeId;

/// The id and addresses of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The node's ID.
    pub node: NodeId,
    /// Its peer and client addresses.
    pub addresses: Addresses,
}

/// An error from a write. Each variant says whether the write may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node is not the leader. The write had no effect. Retry on `leader`, or wait for an election.
    #[error("not leader: leader={}", named(.leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Leader>,
    },
    /// A limit was reached, which [`busy_cause`](Self::busy_cause) identifies. The write had no effect. Retry later.
    #[error("busy: {reason}; try again later")]
    Busy {
        /// A description of the limit.
        reason: &'static str,
    },
    /// The command is larger than the group's WAL limit allows. It had no effect. Split it.
    #[error("proposal too large: size={size} limit={limit}; split it")]
    ProposalTooLarge {
        /// The command's size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The write may or may not take effect, now or later. Read the state to find out, or write through a client
    /// session, whose retries take effect once.
    #[error("outcome unknown: the proposal may or may not take effect")]
    Unknown,
    /// The client session was closed, evicted or never opened. This attempt was not applied; earlier ones may have been.
    #[error("client session gone: session={session}; open a new one")]
    SessionGone {
        /// The session's ID.
        session: u64,
    },
    /// Another command used this sequence number: two clients share the session, or one resumed it with too low a
    /// number. This attempt was not applied, and the other command's response is not returned.
    #[error("sequence number reused: session={session} sequence={sequence} had another command; open a new session")]
    SequenceReused {
        /// The session's ID.
        session: u64,
        /// The request's sequence number.
        sequence: u64,
    },
    /// The session has closed this sequence number, or has dropped its response to stay within a limit. This
    /// attempt was not applied; earlier ones may have been.
    #[error("superseded: session={session} sequence={sequence}")]
    Superseded {
        /// The session's ID.
        session: u64,
        /// The request's sequence number.
        sequence: u64,
    },
    /// The session request has an invalid number. The call had no effect.
    #[error("bad session request: field={field}; numbers count from 1, and lowest_open is at most sequence")]
    BadSessionRequest {
        /// The field of [`SessionRequest`](crate::command::SessionRequest).
        field: &'static str,
    },
    /// The replica has stopped, or its node has failed. The call had no effect.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node is shutting down. The call had no effect.
    #[error("node is shutting down")]
    ShuttingDown,
    /// A session's request was addressed to a different group. The call had no effect.
    #[error(
        "request sent to another group: name={name} uuid={found}, session's group uuid={expected}; send it to a replica of the group that opened the session"
    )]
    OtherGroup {
        /// The name of the group that the request was addressed to.
        name: String,
        /// The UUID of the session's group.
        expected: Uuid,
        /// The UUID of the group that the request was addressed to.
        found: Uuid,
    },
    /// The command needs a higher [version](crate::StateMachine::command_version) than the group has. It had no effect.
    #[error(
        "command needs a newer version: needed={needed} version={version}; upgrade and start every member, and release any version hold"
    )]
    #[non_exhaustive]
    VersionTooLow {
        /// The version that the command needs.
        needed: u32,
        /// The group's version.
        version: u32,
    },
}

impl ProposeError {
    /// Returns whether the write may have taken effect, or still may. That is true only for [`Unknown`](Self::Unknown).
    ///
    /// It describes this call. If you repeat a session's request, an earlier attempt may have been applied all the same.
    pub fn may_have_applied(&self) -> bool {
        matches!(self, Self::Unknown)
    }

    /// Returns whether the write had no effect, and may succeed later or on another node.
    ///
    /// It is false for [`Unknown`](Self::Unknown), after which only a session's request can be repeated safely.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. } | Self::Busy { .. } | Self::ShuttingDown => true,
            Self::Stopped(cause) => !matches!(cause, GroupError::Deleted { .. }),
            Self::Unknown
            | Self::ProposalTooLarge { .. }
            | Self::SessionGone { .. }
            | Self::SequenceReused { .. }
            | Self::Superseded { .. }
            | Self::BadSessionRequest { .. }
            | Self::OtherGroup { .. }
            | Self::VersionTooLow { .. } => false,
        }
    }

    /// Returns the cause of a [`Busy`](Self::Busy) error, and `None` for any other error.
    pub fn busy_cause(&self) -> Option<BusyCause> {
        let Self::Busy { reason } = self else { return None };
        Some(BusyCause::of(reason))
    }
}

/// An error from a read. Reads are always safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This node is not the leader, or lost the leadership during the read. Retry on `leader`, or wait for an election.
    #[error("not leader: leader={}", named(.leader.as_ref()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Leader>,
    },
    /// A limit was reached, which [`busy_cause`](Self::busy_cause) identifies. Retry later.
    #[error("busy: {reason}; try again later")]
    Busy {
        /// A description of the limit.
        reason: &'static str,
    },
    /// The state machine rejected the query, or panicked in it.
    #[error("query refused: {message}")]
    Query {
        /// The underlying error message.
        message: String,
    },
    /// The state machine could not read its state, usually because of a disk failure that will stop the node. Retry on
    /// another node.
    #[error("state unreadable: {message}")]
    Unreadable {
        /// The state machine's error message.
        message: String,
    },
    /// The replica has stopped, or its node has failed.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node is shutting down.
    #[error("node is shutting down")]
    ShuttingDown,
}

impl ReadError {
    /// Returns whether the read may succeed later, or on another node.
    pub fn is_retryable(&self) -> bool {
        !matches!(self, Self::Query { .. } | Self::Stopped(GroupError::Deleted { .. }))
    }

    /// Returns the cause of a [`Busy`](Self::Busy) error, and `None` for any other error.
    pub fn busy_cause(&self) -> Option<BusyCause> {
        let Self::Busy { reason } = self else { return None };
        Some(BusyCause::of(reason))
    }
}

impl From<Busy> for ProposeError {
    fn from(busy: Busy) -> Self {
        Self::Busy { reason: busy.reason() }
    }
}

impl From<Busy> for ReadError {
    fn from(busy: Busy) -> Self {
        Self::Busy { reason: busy.reason() }
    }
}

/// Ends the `found` text of [`GroupError::recreated`]. The variant has no field for the cause.
const RECREATED: &str = "(created again)";

impl GroupError {
    /// Returns the error for a znode that is not the one that was created with the group.
    pub(crate) fn recreated(what: &'static str, seen: String, found: &str) -> Self {
        Self::WentBackwards { what, seen, found: format!("{found} {RECREATED}") }
    }

    /// Removes the text of a state machine's panic, which may quote another client's data.
    #[cfg(feature = "node-lite")]
    pub(crate) fn for_clients(mut self) -> Self {
        if let Self::Failed { message } = &mut self {
            *message = crate::state_machine::applier::without_panic_text(message).unwrap_or(message).to_owned();
        }
        self
    }

    /// Returns the error for the group with this ballot, if it is retired.
    pub(crate) fn retired(name: &str, ballot: &Ballot) -> Option<Self> {
        let retirement = ballot.retirement()?;
        match &retirement.rollback {
            Some(Rollback { node, seen, found }) if !retirement.is_replaced => Some(Self::WentBackwards {
                what: "group",
                seen: format!("{seen} (by node {node})"),
                found: found.clone(),
            }),
            _ => Some(Self::Retired { name: name.to_owned(), cause: ballot.retirement_cause()? }),
        }
    }

    /// Returns the evidence to record, if this error of `node` shows that ZooKeeper has lost a part of the group's history.
    pub(crate) fn rollback(&self, node: u64) -> Option<Rollback> {
        match self {
            Self::WentBackwards { what, seen, found } if *what != "group" && !found.ends_with(RECREATED) => {
                Some(Rollback { node, seen: format!("{what} {seen}"), found: found.clone() })
            }
            _ => None,
        }
    }
}

fn rollback_remedy(found: &str) -> &'static str {
    if found.ends_with(RECREATED) {
        "a tree that was copied znode by znode cannot be used: move the group with `bequest backup` and `bequest \
         restore`. Local data is kept"
    } else {
        "restore ZooKeeper's newer state, or rescue the group from a node's directory. No node serves it until then, and \
         local data is kept"
    }
}

/// An error that stops one group on this node.
///
/// No data is lost. The replica stays stopped. Once the cause is fixed, join the group again, which needs no new node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// ZooKeeper has no metadata for the group. Joining never creates a group.
    #[error(
        "no such group: path={path}; check the ZooKeeper path. A new group is created once, with `bequest init`. If it was there, ZooKeeper lost it: restore ZooKeeper's data, and keep the nodes' directories"
    )]
    NoSuchGroup {
        /// The path of the missing znode.
        path: String,
    },
    /// The local disk belongs to another group of the same name.
    #[error(
        "other group: name={name} local uuid={local} uuid in zookeeper={found}; check the ZooKeeper path and the data directory. Only if every group in it was restored from a backup, empty the directory with `mv DIR/rocksdb DIR/old-1`"
    )]
    OtherGroup {
        /// The group's name.
        name: String,
        /// The UUID on the local disk.
        local: Uuid,
        /// The UUID in ZooKeeper.
        found: Uuid,
    },
    /// This node is not a member of the group.
    #[error("not a voter: node={node} voters={voters:?}; check --node, or the group's name")]
    NotAVoter {
        /// This node.
        node: u64,
        /// The group's members.
        voters: Vec<u64>,
    },
    /// This node has been removed from the group. Its local data is kept.
    #[error(
        "removed from the group: node={node} members={members:?}; retire this node, or run `bequest member add {node}` and restart it or join again"
    )]
    Removed {
        /// This node.
        node: u64,
        /// The group's members.
        members: Vec<u64>,
    },
    /// The group has been deleted. A running node erases its copy within seconds, and any other after it is opened.
    #[error(
        "group was deleted: name={name} uuid={uuid}; to reuse the name, run `bequest init` and restart this node or join again"
    )]
    Deleted {
        /// The group's name.
        name: String,
        /// The group's UUID.
        uuid: Uuid,
    },
    /// The group's restore from a backup is running, or was interrupted. The join may be retried.
    #[error("restore is unfinished: name={name}; wait for `bequest restore`, or repeat it if it was interrupted")]
    #[non_exhaustive]
    Restoring {
        /// The group's name.
        name: String,
    },
    /// The group is [retired](crate::Admin::retire). Its local data is kept.
    #[error(
        "group is retired: name={name}: {cause}; point this node at the group that replaces it, or run `bequest group reinstate`"
    )]
    #[non_exhaustive]
    Retired {
        /// The group's name.
        name: String,
        /// Who has retired it, and which group has replaced it.
        cause: String,
    },
    /// This node has served another group of this name, whose clients this one would mislead.
    #[error(
        "second history of a group: name={name}: {cause}. Only if no client of the other group remains, delete {}", .path.display()
    )]
    #[non_exhaustive]
    SecondHistory {
        /// The group's name.
        name: String,
        /// The conflict, and its remedy.
        cause: String,
        /// The file in which the node remembers the other group.
        path: PathBuf,
    },
    /// ZooKeeper's data is older than a node has seen: the ensemble was rolled back, erased or replaced. That node has
    /// [retired](crate::Admin::retire) the group, so the others stop with this error too.
    #[error("zookeeper went backwards: {what} seen={seen} found={found}; {}", rollback_remedy(.found))]
    WentBackwards {
        /// The record that is out of date.
        what: &'static str,
        /// The value that this node has seen.
        seen: String,
        /// The current value.
        found: String,
    },
    /// A record in ZooKeeper is missing or corrupt, as confirmed by a fenced read. It is never skipped.
    #[error(
        "damaged in zookeeper: path={path} index={index} {what}; keep the nodes' directories, and run `bequest doctor`"
    )]
    Damaged {
        /// The znode's path.
        path: String,
        /// The first affected log index.
        index: u64,
        /// A description of the problem.
        what: String,
    },
    /// An object in the snapshot store is missing or corrupt, no other snapshot avoids it, and no member has the
    /// state to replace it. It is never skipped.
    #[error(
        "unreadable in the snapshot store: object={object} {what}; no node has the state to replace it, so put the object back and restart this node or join again, or restore a backup"
    )]
    #[non_exhaustive]
    ObjectUnreadable {
        /// The object's URL.
        object: String,
        /// A description of the problem.
        what: String,
    },
    /// The replica cannot catch up without a snapshot that may have a [reported fault](crate::Client::report_corruption).
    /// It keeps its own state, which has less doubt, and may be the last sound one.
    #[error(
        "snapshot in doubt: index={index} applied={applied}; it may have the fault of a node that was reported as corrupt, so this replica keeps its older state. Start any sound member. If there is none, check the data of a running node. If that is right, run `bequest group accept ID` for that node, and restart this one. Otherwise see \"A state is corrupt\" in the runbook"
    )]
    #[non_exhaustive]
    SnapshotInDoubt {
        /// The snapshot's index.
        index: u64,
        /// The index of this replica's state.
        applied: u64,
    },
    /// A record's format is too new for this release.
    #[error("unsupported format: path={path} found={found} max={max}; run a newer release here")]
    UnsupportedFormat {
        /// The znode's path.
        path: String,
        /// The record's format version.
        found: u32,
        /// The newest supported version.
        max: u32,
    },
    /// Another ZooKeeper client wrote to this leader's WAL.
    #[error(
        "wal conflict: path={path} differs from what this leader wrote; two writers: stop the other ZooKeeper client, then run `bequest doctor`"
    )]
    WalConflict {
        /// The znode's path.
        path: String,
    },
    /// ZooKeeper denies access.
    #[error("access denied by zookeeper: path={path}; check the ACL, and look for a wrong secret or wrong credentials")]
    Denied {
        /// The znode's path.
        path: String,
    },
    /// The state machine or the local disk failed.
    #[error("{message}")]
    Failed {
        /// The underlying error message.
        message: String,
    },
    /// The node has failed, which stops all of its groups.
    #[error("node has ended: {0}")]
    Node(NodeError),
    /// This release cannot decode a committed entry.
    #[error("entry not understood: index={index} {what}; run a newer release here")]
    UnknownEntry {
        /// The entry's index.
        index: u64,
        /// The part that cannot be decoded.
        what: String,
    },
    /// The durable state machine holds the state of a different group.
    #[error(
        "state machine belongs to another group: stored uuid={stored} joined uuid={joined}; check the ZooKeeper path, the group name and the location of the state machine's data. Only if the group was restored from a backup, move that data aside"
    )]
    ForeignState {
        /// The UUID of the group that wrote the state.
        stored: Uuid,
        /// The UUID of the group being joined.
        joined: Uuid,
    },
    /// The durable state machine has lost client sessions that the library gave it to store.
    #[error(
        "state machine lost client session rows: applied={applied}; StateMachine::commit and Restore::finish must store `rows`, and recover must return them. Fix that, then delete the state machine's data to rebuild it from ZooKeeper"
    )]
    RowsLost {
        /// The index that the state machine recovered.
        applied: u64,
    },
    /// This node has left the group. It is still a member, and its local data is kept.
    #[error("left the group; join it again to run this replica")]
    Left,
}

/// An error from a rebuild of a replica. Unless the replica has stopped, it keeps its old state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    /// No other member is running, linked to this node and free of a corruption report. The call had no effect.
    #[error(
        "no other working member to rebuild from; start one, wait until it is healthy, and try again. A leader needs one \
         that may lead, so promote a copy first with `bequest member priority ID 1`"
    )]
    NoPeer,
    /// The other member runs, but has not caught up in time. The call had no effect.
    #[error("node {node} is still catching up; wait until it is healthy, and try again")]
    #[non_exhaustive]
    PeerCatchingUp {
        /// That member.
        node: u64,
    },
    /// The replica is not a settled leader or follower. The call had no effect.
    #[error("the replica is starting, leaving, changing its role or already rebuilding; try again later")]
    Busy,
    /// The rebuild gave up, because the other member or its snapshot became unavailable.
    #[error("rebuild interrupted: {cause}; the old state is kept, so fix that and try again")]
    #[non_exhaustive]
    Interrupted {
        /// The cause of the interruption.
        cause: String,
    },
    /// The replica has stopped.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node is shutting down.
    #[error("node is shutting down")]
    ShuttingDown,
}

/// An error that stops a whole node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The chroot holds no cluster. Starting a node never creates one.
    #[error(
        "no such cluster: path={path}; check the ZooKeeper path. A new cluster is created once, with `bequest init`. If it was there, ZooKeeper lost it: restore ZooKeeper's data, and keep the nodes' directories"
    )]
    NoSuchCluster {
        /// The path of the missing znode.
        path: String,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "other cluster: local uuid={local} uuid in zookeeper={found}; check the ZooKeeper path and the data directory. Only if every group in it was restored from a backup, empty the directory with `mv DIR/rocksdb DIR/old-1`"
    )]
    OtherCluster {
        /// The UUID on the local disk.
        local: Uuid,
        /// The UUID in ZooKeeper.
        found: Uuid,
    },
    /// A running process is already registered with this node's ID. It has answered at its address or through ZooKeeper.
    #[error(
        "node already running: id={id} address={address}; stop it first, or choose another --node. If this host is a clone of that one, it needs its own zookeeper path and an empty data directory"
    )]
    NodeAlreadyRunning {
        /// The node's ID.
        id: u64,
        /// That process's peer address.
        address: String,
    },
    /// Another process registered as this node later.
    #[error(
        "superseded: id={id} incarnation={incarnation} newer={newer} address={address}; another process runs as this node: stop one of them permanently"
    )]
    Superseded {
        /// The node's ID.
        id: u64,
        /// This process's incarnation.
        incarnation: u64,
        /// The other process's incarnation.
        newer: u64,
        /// The other process's peer address, or empty if it is unknown.
        address: String,
    },
    /// ZooKeeper denies access.
    #[error("access denied by zookeeper: path={path}; check the ACL, and look for a wrong secret or wrong credentials")]
    Denied {
        /// The znode's path.
        path: String,
    },
    /// A record of the node or the cluster is corrupt, or has a newer format.
    #[error(
        "record refused: path={path} {what}; run a newer release if the format is unsupported, or else `bequest doctor`"
    )]
    Record {
        /// The znode's path.
        path: String,
        /// A description of the problem.
        what: String,
    },
    /// The local disk failed. Restart the node on a working disk, and it recovers from ZooKeeper.
    #[error("local disk failed: {message}")]
    Disk {
        /// The underlying error message.
        message: String,
    },
    /// An internal assertion failed, which is a bug in this library.
    #[error("defect: {message}; please report it, then start the node again")]
    Internal {
        /// The assertion's message.
        message: String,
    },
}

pub(crate) fn named(leader: Option<&Leader>) -> String {
    leader.map_or_else(|| "none known".to_owned(), |leader| leader.node.0.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cause_survives_the_public_errors() {
        for busy in (0..100).filter_map(|number: i32| Busy::try_from(number).ok()) {
            let causes = [ProposeError::from(busy).busy_cause(), ReadError::from(busy).busy_cause()];
            assert_eq!(causes, [Some(busy.cause()); 2]);
        }
        assert_eq!(ProposeError::Busy { reason: "overloaded" }.busy_cause(), Some(BusyCause::Overloaded));
        assert_eq!(ProposeError::Unknown.busy_cause(), None);
    }
}
