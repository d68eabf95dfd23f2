//! What can go wrong, by what a caller does about it.

use bequest_recovery::record::{Addresses, Uuid};

use crate::node_id::NodeId;

/// The id and addresses of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The node.
    pub node: NodeId,
    /// Where it can be reached.
    pub addresses: Addresses,
}

/// An error from a write. Each variant says whether the write may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node does not lead. Nothing was done. Ask `leader`, or wait for one.
    #[error("not leader: leader={}", named(.leader.as_ref()))]
    NotLeader {
        /// Who does, if known.
        leader: Option<Leader>,
    },
    /// A queue or the WAL is full. Nothing was done. Wait a little and try again.
    #[error("busy: {reason}; try again later")]
    Busy {
        /// Which bound was met.
        reason: &'static str,
    },
    /// It exceeds the size that the group's level and WAL limit allow. Nothing was done. Split it.
    #[error("proposal too large: size={size} limit={limit}; split it")]
    ProposalTooLarge {
        /// Bytes of the command.
        size: usize,
        /// Bytes it may have.
        limit: usize,
    },
    /// It may take effect, may have taken effect, or never will. Find out by reading, or propose through a client
    /// session, whose retries take effect once.
    #[error("outcome unknown: the proposal may or may not take effect")]
    Unknown,
    /// The client session was closed, evicted or never opened. This attempt was not applied; earlier ones are unknown.
    #[error("client session gone: session={session}; open a new one")]
    SessionGone {
        /// The session.
        session: u64,
    },
    /// The sequence number was another command's: two clients use the session, or one resumed it with too low a number. This command was not
    /// applied by this attempt, and the other one's answer is not given away.
    #[error("sequence number reused: session={session} sequence={sequence} had another command; open a new session")]
    SequenceReused {
        /// The session.
        session: u64,
        /// The request's sequence number.
        sequence: u64,
    },
    /// The sequence number is below one this session declared closed, or below what it kept when it had too many open. This
    /// attempt was not applied; earlier ones are unknown.
    #[error("superseded: session={session} sequence={sequence}")]
    Superseded {
        /// The session.
        session: u64,
        /// The request's sequence number.
        sequence: u64,
    },
    /// These numbers cannot be those of a request in a client session. Nothing was done.
    #[error("bad session request: field={field}; numbers count from 1, and lowest_open is at most sequence")]
    BadSessionRequest {
        /// The field of [`SessionRequest`](crate::SessionRequest).
        field: &'static str,
    },
    /// The group is refused on this node until an operator acts, or the node has ended by itself. Nothing was done.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node is shutting down. Nothing was done.
    #[error("node is shutting down")]
    ShuttingDown,
    /// A session's request was addressed to a different group. Nothing was done.
    #[error("request sent to another group: name={name} uuid={found}, session's group uuid={expected}; send it to a replica of the group that opened the session")]
    OtherGroup {
        /// The name of the group that the request was addressed to.
        name: String,
        /// The UUID of the session's group.
        expected: Uuid,
        /// The UUID of the group that the request was addressed to.
        found: Uuid,
    },
    /// The group's level does not allow this operation, because older nodes could not apply it. Nothing was done.
    #[error("group level too low: level={level} required={required}; upgrade every node, then run `bequest upgrade`")]
    LevelTooLow {
        /// The group's level, as this node last saw it.
        level: u32,
        /// The level that the operation needs.
        required: u32,
    },
}

/// An error from a read. Reads are always safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This node does not lead, or ceased to while the read waited. Ask `leader`, or wait for one.
    #[error("not leader: leader={}", named(.leader.as_ref()))]
    NotLeader {
        /// Who does, if known.
        leader: Option<Leader>,
    },
    /// Too many reads wait. Wait a little and try again.
    #[error("busy: {reason}; try again later")]
    Busy {
        /// Which bound was met.
        reason: &'static str,
    },
    /// The state machine refused the question.
    #[error("query refused: {message}")]
    Query {
        /// Its words.
        message: String,
    },
    /// The state machine could not read its state: its disk failed, mostly, and the node is about to end. Ask again, also
    /// another node.
    #[error("state unreadable: {message}")]
    Unreadable {
        /// The state machine's words.
        message: String,
    },
    /// The group is refused on this node until an operator acts, or the node has ended by itself.
    #[error("group stopped: {0}")]
    Stopped(GroupError),
    /// The node is shutting down.
    #[error("node is shutting down")]
    ShuttingDown,
}

/// Ends the `found` text of [`GroupError::WentBackwards`] if the znode is not the one that was created with the group.
pub(crate) const RECREATED: &str = "(created again)";

fn rollback_remedy(found: &str) -> &'static str {
    if found.ends_with(RECREATED) {
        "a tree that was copied znode by znode cannot be used: move the group with `bequest backup` and `bequest \
         restore`. Local data is kept"
    } else {
        "restore ZooKeeper's newer state, local data is kept"
    }
}

/// An error that stops one group on this node.
///
/// No data is lost. The replica stays stopped. Once the cause is fixed, join the group again, which needs no new node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The group has no genesis: it was never created here. Joining never creates one.
    #[error("no such group: path={path}; check the ZooKeeper path. A new group is created once, with `bequest init`. If it was there, ZooKeeper lost it: restore ZooKeeper's data, and keep the nodes' directories")]
    NoSuchGroup {
        /// Where it was looked for.
        path: String,
    },
    /// The local disk belongs to another group of the same name.
    #[error("other group: name={name} local uuid={local} uuid in zookeeper={found}; check the ZooKeeper path and the data directory. Only if every group in it was restored from a backup, empty the directory with `mv DIR/rocksdb DIR/old-1`")]
    OtherGroup {
        /// The name.
        name: String,
        /// What the disk says.
        local: Uuid,
        /// What the genesis says.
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
    #[error("removed from the group: node={node} members={members:?}; retire this node, or run `bequest member add {node}` and restart it or join again")]
    Removed {
        /// This node.
        node: u64,
        /// The group's members.
        members: Vec<u64>,
    },
    /// The group has been deleted. The node erases its copy when it is next shut down or opened, or joins the name again.
    #[error("group was deleted: name={name} uuid={uuid}; to reuse the name, run `bequest init` and restart this node or join again")]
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
    /// ZooKeeper shows less than this node knows it to have held: it was restored, wiped, or is another one.
    #[error("zookeeper went backwards: {what} seen={seen} found={found}; {}", rollback_remedy(.found))]
    WentBackwards {
        /// What is behind.
        what: &'static str,
        /// What this node had seen.
        seen: String,
        /// What is there now.
        found: String,
    },
    /// A record in ZooKeeper is missing or damaged, confirmed under the fence. It is never skipped.
    #[error("damaged in zookeeper: path={path} index={index} {what}")]
    Damaged {
        /// The znode.
        path: String,
        /// First index concerned.
        index: u64,
        /// What is wrong with it.
        what: String,
    },
    /// An object in the snapshot store is missing or corrupt, no other snapshot avoids it, and no member has the
    /// state to replace it. It is never skipped.
    #[error("unreadable in the snapshot store: object={object} {what}; no node has the state to replace it, so put the object back and restart this node or join again, or restore a backup")]
    #[non_exhaustive]
    ObjectUnreadable {
        /// The object's URL.
        object: String,
        /// What is wrong with it.
        what: String,
    },
    /// A record carries a format newer than this release reads.
    #[error("unsupported format: path={path} found={found} max={max}; run a newer release here")]
    UnsupportedFormat {
        /// The znode.
        path: String,
        /// Its format.
        found: u32,
        /// The newest this release reads.
        max: u32,
    },
    /// Somebody else wrote under this leadership's ballot. Two writers are never resolved by guessing.
    #[error("wal conflict: path={path} holds other bytes than this leadership wrote; two writers")]
    WalConflict {
        /// The znode.
        path: String,
    },
    /// ZooKeeper denies access.
    #[error("access denied by zookeeper: path={path}; check the ACL and the credentials in the address")]
    Denied {
        /// The znode.
        path: String,
    },
    /// The state machine or the local disk failed.
    #[error("{message}")]
    Failed {
        /// Its words.
        message: String,
    },
    /// The node has ended by itself, and with it all of its groups.
    #[error("node has ended: {0}")]
    Node(NodeError),
    /// A committed entry this release cannot interpret.
    #[error("entry not understood: index={index} {what}; run a newer release here")]
    UnknownEntry {
        /// Its index.
        index: u64,
        /// What is unknown about it.
        what: String,
    },
    /// The durable state machine holds the state of a different group.
    #[error("state machine belongs to another group: stored uuid={stored} joined uuid={joined}; check the ZooKeeper path, the group name and the location of the state machine's data. Only if the group was restored from a backup, move that data aside")]
    ForeignState {
        /// The UUID of the group that wrote the state.
        stored: Uuid,
        /// The UUID of the group being joined.
        joined: Uuid,
    },
    /// The durable state machine has lost client sessions that the library gave it to store.
    #[error("state machine lost client session rows: applied={applied}; StateMachine::commit and Restore::finish must store `rows`, and recover must return them. Fix that, then delete the state machine's data to rebuild it from ZooKeeper")]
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
    /// No other member is running and linked to this node. Nothing was done.
    #[error("no other working member to rebuild from; start one, wait until it is healthy, and try again")]
    NoPeer,
    /// The replica is not a settled leader or follower. Nothing was done.
    #[error("the replica is starting, leaving, changing its role or already rebuilding; try again later")]
    Busy,
    /// The rebuild gave up, because the other member or its snapshot became unavailable.
    #[error("rebuild interrupted: {cause}; the old state is kept, so fix that and try again")]
    #[non_exhaustive]
    Interrupted {
        /// What happened.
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
    #[error("no such cluster: path={path}; check the ZooKeeper path. A new cluster is created once, with `bequest init`. If it was there, ZooKeeper lost it: restore ZooKeeper's data, and keep the nodes' directories")]
    NoSuchCluster {
        /// Where it was looked for.
        path: String,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "other cluster: local uuid={local} uuid in zookeeper={found}; check the ZooKeeper path and the data directory. Only if every group in it was restored from a backup, empty the directory with `mv DIR/rocksdb DIR/old-1`"
    )]
    OtherCluster {
        /// What the disk says.
        local: Uuid,
        /// What ZooKeeper says.
        found: Uuid,
    },
    /// The node is registered and the process answers at its address.
    #[error("node already running: id={id} address={address}; stop it first, or choose another --node")]
    NodeAlreadyRunning {
        /// The node.
        id: u64,
        /// Where it answers.
        address: String,
    },
    /// Another process registered as this node later.
    #[error("superseded: id={id} incarnation={incarnation} newer={newer} address={address}; another process runs as this node: end one of them for good")]
    Superseded {
        /// The node.
        id: u64,
        /// This process' incarnation.
        incarnation: u64,
        /// The newer one.
        newer: u64,
        /// Where its peers reach it; empty if that is not known.
        address: String,
    },
    /// ZooKeeper denies access.
    #[error("access denied by zookeeper: path={path}; check the ACL and the credentials in the address")]
    Denied {
        /// The znode.
        path: String,
    },
    /// A record that concerns the node itself is damaged or of a newer format.
    #[error("record refused: path={path} {what}")]
    Record {
        /// The znode.
        path: String,
        /// What is wrong.
        what: String,
    },
    /// The local disk failed. What it lost is in ZooKeeper: start the node again, on a disk that works.
    #[error("local disk failed: {message}")]
    Disk {
        /// Its words.
        message: String,
    },
    /// A defect of this library, found by one of its own assertions.
    #[error("defect: {message}; please report it, then start the node again")]
    Internal {
        /// Which.
        message: String,
    },
}

pub(crate) fn named(leader: Option<&Leader>) -> String {
    leader.map_or_else(|| "none known".to_owned(), |leader| leader.node.0.to_string())
}
