//! Errors from administering groups.

use crate::format::configuration::{MEMBERS_MAX, STATE_BYTES_MAX};
use crate::format::kind::GroupKind;
use crate::format::record::{RecordError, Uuid};
use crate::store::LocationError;
use crate::zk::address::AddressError;
use crate::zk::keeper::Reason;

/// An error from inspecting or changing a group. A change is atomic, and an interrupted deletion can be resumed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The ZooKeeper address is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// An earlier release read the address as a different path, and a cluster exists there.
    #[error(
        "ambiguous ZooKeeper address: an earlier release read it as another path, and a cluster exists there; \
         use {existing} for that cluster, or {intended} for a separate one"
    )]
    AmbiguousPath {
        /// An unambiguous address of the existing cluster, without the password.
        existing: String,
        /// An unambiguous address of the path as it is read now, without the password.
        intended: String,
    },
    /// The group name is invalid.
    #[error("bad group name: name={name:?}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// The text cannot be an API label.
    #[error("bad API label: api={api:?}; 1 to 64 letters, digits, _ - . and no dot first")]
    #[non_exhaustive]
    Api {
        /// The label.
        api: String,
    },
    /// The node id is out of range.
    #[error("bad node id: node={node}; 1 to {}", i64::MAX)]
    NodeId {
        /// The id.
        node: u64,
    },
    /// A limit is out of range.
    #[error("bad limit: {what}={given}; {min} to {max}{}", limit_remedy(what, *.given, *.max))]
    Limit {
        /// The name of the limit.
        what: &'static str,
        /// The value.
        given: u64,
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// There is no cluster at the address.
    #[error("no such cluster; check the ZooKeeper path, or create it with `bequest init`")]
    NoSuchCluster,
    /// The cluster has no group of this name.
    #[error("no such group: name={name}; check the name and the ZooKeeper path")]
    NoSuchGroup {
        /// The name.
        name: String,
    },
    /// The group has been deleted.
    #[error("group was deleted: name={name}; `bequest init` creates a new one")]
    Deleted {
        /// The name.
        name: String,
    },
    /// The group's restore is running, or was interrupted.
    #[error("restore is unfinished: name={name}; wait for `bequest restore`, or repeat it if it was interrupted")]
    Restoring {
        /// The name.
        name: String,
    },
    /// The group stays retired, because it may lack writes that clients have seen. Nothing was changed.
    #[error(
        "group stays retired: name={name}: {cause}; restore a backup with a new epoch instead. With --force it serves \
         again as it is, and may lack acknowledged writes and repeat their fencing tokens"
    )]
    LaterHistory {
        /// The name.
        name: String,
        /// The evidence of the later writes.
        cause: String,
    },
    /// A copy cannot replace its source, because it may have writes of its own, and its stale leases have run out.
    #[error(
        "the copy has served, and cannot replace its source: name={name}; restore to another path, or delete the copy with \
         `bequest group delete` and restore with a higher epoch"
    )]
    #[non_exhaustive]
    CopyHasServed {
        /// The name.
        name: String,
    },
    /// The group of this name is not the one that the call refers to.
    #[error(
        "group has another uuid: name={name} expected={expected} found={found}; check the name and the ZooKeeper path"
    )]
    OtherGroup {
        /// The name.
        name: String,
        /// The UUID that the call refers to.
        expected: Uuid,
        /// The UUID in ZooKeeper.
        found: Uuid,
    },
    /// A node runs a release before 0.1.8.
    #[error(
        "node {node} was last started with a release before 0.1.8, which this one does not work with; upgrade every \
         node to 0.1.8 first, or stop each node of an earlier release and start it with this one"
    )]
    OlderRelease {
        /// The node.
        node: u64,
    },
    /// A node was last started with a program that cannot use a snapshot store.
    #[error(
        "node cannot use a snapshot store: node={node}; build it with the feature `object-store`, start it, \
         then try again"
    )]
    #[non_exhaustive]
    NoStoreClient {
        /// The node.
        node: u64,
    },
    /// The URL of a snapshot store is malformed.
    #[error(transparent)]
    StoreUrl(#[from] LocationError),
    /// The snapshot store failed a test. Nothing was changed.
    #[error("group was not moved: {cause}")]
    StoreUnusable {
        /// The store.
        url: String,
        /// What failed, and the remedy.
        cause: String,
    },
    /// The objects of a clone could not be deleted from the snapshot store. It is safe to repeat the call.
    #[error("snapshot store was not reclaimed: name={name}: {cause}")]
    NotReclaimed {
        /// The name.
        name: String,
        /// What failed, and the remedy.
        cause: String,
    },
    /// The group already has a different snapshot store.
    #[error(
        "group has another snapshot store: name={name} found={found}; a store cannot be changed or removed, so copy \
         the group with `bequest backup` and `bequest restore`"
    )]
    #[non_exhaustive]
    OtherStore {
        /// The name.
        name: String,
        /// The store that it has.
        found: String,
    },
    /// The group has been deleted, but its objects could not be removed from its snapshot store.
    #[error(
        "group is deleted, but its objects remain in {url}/{uuid}: {cause}; repeat `bequest group delete {name}` with \
         access to the store, or add --keep-objects to leave them there"
    )]
    ObjectsRemain {
        /// The name.
        name: String,
        /// The store.
        url: String,
        /// The deleted group's UUID, with which the names of its objects begin.
        uuid: Uuid,
        /// Why they remain.
        cause: String,
    },
    /// The node is the group's only member.
    #[error("cannot remove the last member: node={node}; add another member first, or delete the group")]
    LastMember {
        /// The node.
        node: u64,
    },
    /// The change would leave only members that never lead.
    #[error(
        "no member could lead: copies={copies:?}; first give one of them a priority above 0, with `bequest member priority`"
    )]
    #[non_exhaustive]
    OnlyCopies {
        /// The members that would remain.
        copies: Vec<u64>,
    },
    /// Only a copy has the state that was to be chosen, so nobody could lead.
    #[error(
        "node {node} is a copy, and no member that may lead is known to have its state; accept such a member, or first \
         promote the copy with `bequest member priority {node} 1`"
    )]
    #[non_exhaustive]
    StateOfCopy {
        /// The copy.
        node: u64,
    },
    /// A running member could not read a group with priorities.
    #[error("node {node} runs a release that does not know priorities; upgrade it first")]
    #[non_exhaustive]
    NoPriorities {
        /// The node.
        node: u64,
    },
    /// The group has the maximum number of members.
    #[error("too many members: members={members:?} max={MEMBERS_MAX}; remove one first")]
    TooManyMembers {
        /// The current members.
        members: Vec<u64>,
    },
    /// A reply was lost and other changes followed. This change is not in force, but may have been for a while.
    #[error("group was changed concurrently: name={name}; check its members and limits, then try again")]
    Conflict {
        /// The name.
        name: String,
    },
    /// A record is corrupt, or was written by a newer release.
    #[error("cannot read znode: path={path} {error}")]
    Record {
        /// The znode, relative to the cluster.
        path: String,
        /// What is wrong with it.
        error: RecordError,
    },
    /// A znode of the group is missing, or belongs to another group.
    #[error("znode is missing or belongs to another group: path={path}; restore ZooKeeper's data")]
    Inconsistent {
        /// The znode, relative to the cluster.
        path: String,
    },
    /// ZooKeeper refused a request.
    #[error(
        "refused by zookeeper: path={path} reason={reason:?}; check the ACL and the quota, and look for a wrong secret or wrong credentials"
    )]
    Refused {
        /// The znode, relative to the cluster.
        path: String,
        /// ZooKeeper's reason.
        reason: Reason,
    },
    /// ZooKeeper did not answer in time. The change may have taken effect, or may still do so.
    #[error("no answer from zookeeper: address={address} last={last}; check that it runs, then try again")]
    NoAnswer {
        /// The address, without the password.
        address: String,
        /// The last failure.
        last: String,
    },
    /// The node is no member of the group.
    #[error("not a member: node={node} members={members:?}; choose one of them")]
    #[non_exhaustive]
    NotAMember {
        /// The node.
        node: u64,
        /// The current members.
        members: Vec<u64>,
    },
    /// The member is getting a new state, so an acceptance could cover another state than the operator has checked.
    #[error(
        "the state of node {node} is being replaced, so nothing was accepted; start that node if it is down, wait until it has caught up, and check its state again"
    )]
    #[non_exhaustive]
    StateIsBeingReplaced {
        /// The member.
        node: u64,
    },
    /// The group's API label names its state machine, so it has no kind to set.
    #[error("group has an API label, which cannot change: name={name} api={api}; check the group's name")]
    Labelled {
        /// The name.
        name: String,
        /// The label.
        api: String,
    },
    /// The group's data is that of another kind of state machine.
    #[error(
        "group has the data of another kind of state machine: name={name} given={given} found={found}; delete the \
         group and create it again. If {given} can run on that data, pass --force"
    )]
    OtherKind {
        /// The name.
        name: String,
        /// The kind that was to be set.
        given: GroupKind,
        /// The kind of the data.
        found: GroupKind,
    },
    /// The group's kind cannot change while members may run the old one.
    #[error(
        "members still run the group: name={name} nodes={nodes:?}; stop them first. If none of them runs the wrong \
         kind, pass --force"
    )]
    MembersRunning {
        /// The name.
        name: String,
        /// The members that are live, and have not reported that their replica has stopped.
        nodes: Vec<u64>,
    },
    /// The cluster cannot be recorded as closed while strangers could use some of its nodes.
    #[error(
        "running nodes are open to strangers, or run release 0.1.8: nodes={nodes:?}; restart them with the cluster's \
         secret and without --admit-anonymous, then repeat this"
    )]
    #[non_exhaustive]
    NodesExposed {
        /// The nodes.
        nodes: Vec<u64>,
    },
    /// The cluster cannot be recorded as closed while strangers could read or change its znodes.
    #[error("a znode is open to anyone who reaches ZooKeeper: path={path}; run `bequest secure`, then repeat this")]
    ZnodeExposed {
        /// One such znode.
        path: String,
    },
}

/// Returns the end of the message for a limit that is out of range. It is empty unless a snapshot store would help.
pub fn limit_remedy(what: &str, given: u64, max: u64) -> &'static str {
    if what == "state_bytes" && given > max && max == STATE_BYTES_MAX {
        "; a state of up to 1 TiB needs an object store: create the group with --snapshot-store, or move it with \
         `bequest group store`"
    } else {
        ""
    }
}
