//! The error from creating a group.

use std::collections::BTreeMap;

use bequest_recovery::address::AddressError;
use bequest_recovery::admin::{AdminError, limit_remedy};
use bequest_recovery::keeper::Reason;
use bequest_recovery::record::{Limits, RecordError};
use bequest_recovery::store::LocationError;

use crate::limits::VOTERS_MAX;

/// An error from [`Admin::create`](crate::Admin::create). Creation is atomic and safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BootstrapError {
    /// The ZooKeeper address is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The group name is invalid.
    #[error("bad group name: name={name}; 1 to 64 letters, digits, _ - . and no dot first")]
    Name {
        /// The name.
        name: String,
    },
    /// The list of voters is invalid.
    #[error(
        "bad voters: voters={voters:?}; 1 to {VOTERS_MAX} different node ids, each 1 or above with the highest bit clear"
    )]
    Voters {
        /// The nodes.
        voters: Vec<u64>,
    },
    /// A priority names no member, or every member would be a copy.
    #[error("bad priorities: given={given:?} members={members:?}; name only members, and leave one above 0")]
    #[non_exhaustive]
    Priorities {
        /// The priorities, by node.
        given: BTreeMap<u64, u32>,
        /// The members.
        members: Vec<u64>,
    },
    /// The group exists, with other priorities.
    #[error(
        "group has other priorities: name={name} given={given:?} found={found:?}; pass those, or change them with `bequest member priority`"
    )]
    #[non_exhaustive]
    OtherPriorities {
        /// The name.
        name: String,
        /// The priorities asked for, other than 1.
        given: BTreeMap<u64, u32>,
        /// The priorities it has, other than 1.
        found: BTreeMap<u64, u32>,
    },
    /// A limit is out of range.
    #[error("bad limit: {what}={given}; {min} to {max}{}", limit_remedy(what, *.given, *.max))]
    Limit {
        /// The limit's name, as in [`Limits`].
        what: &'static str,
        /// The value.
        given: u64,
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// The group exists, with other voters.
    #[error(
        "group has other voters: name={name} given={given:?} found={found:?}; choose another name, or join it as it is"
    )]
    OtherVoters {
        /// The name.
        name: String,
        /// The voters asked for.
        given: Vec<u64>,
        /// The voters it has.
        found: Vec<u64>,
    },
    /// The group exists, with other limits.
    #[error(
        "group has other limits: name={name} given={given:?} found={found:?}; pass those, or change them with `bequest group limits`"
    )]
    OtherLimits {
        /// The name.
        name: String,
        /// The limits asked for.
        given: Limits,
        /// The limits it has.
        found: Option<Limits>,
    },
    /// The text cannot be an API label.
    #[error("bad API label: api={api}; 1 to 64 letters, digits, _ - . and no dot first")]
    #[non_exhaustive]
    Api {
        /// The label.
        api: String,
    },
    /// The group exists, with another API label.
    #[error(
        "group has another API: name={name} given={} found={}; pass the existing one, or choose another name. A group's API cannot change",
        api_name(.given.as_deref()),
        api_name(.found.as_deref())
    )]
    #[non_exhaustive]
    OtherApi {
        /// The name.
        name: String,
        /// The label asked for.
        given: Option<String>,
        /// The label it has.
        found: Option<String>,
    },
    /// The URL of the snapshot store is malformed.
    #[error(transparent)]
    StoreUrl(LocationError),
    /// The snapshot store failed a test. Nothing was created.
    #[error("no group was created: {cause}")]
    #[non_exhaustive]
    StoreUnusable {
        /// The store.
        url: String,
        /// What failed, and the remedy.
        cause: String,
    },
    /// The group exists, with another snapshot store or without one.
    #[error(
        "group has another snapshot store: name={name} given={} found={}; {}",
        .given.as_deref().unwrap_or("none"),
        .found.as_deref().unwrap_or("none"),
        if .found.is_some() {
            "pass the existing one, or choose another name. A store cannot be changed or removed"
        } else {
            "omit it, or move the group with `bequest group store`"
        }
    )]
    #[non_exhaustive]
    OtherStore {
        /// The name.
        name: String,
        /// The store asked for.
        given: Option<String>,
        /// The store it has.
        found: Option<String>,
    },
    /// The path holds data that is not a bequest cluster's.
    #[error("path is in use: path={path} {error}; choose another path")]
    Foreign {
        /// The znode.
        path: String,
        /// What is wrong with its content.
        error: RecordError,
    },
    /// A znode that the cluster needs already exists, as a remnant or for another application.
    #[error("cannot create cluster: znode already exists: path={path}; use another path, or delete it if unused")]
    InTheWay {
        /// The znode.
        path: String,
    },
    /// ZooKeeper refused the request.
    #[error(
        "refused by zookeeper: path={path} reason={reason:?}; check the ACL, and look for a wrong secret or wrong credentials"
    )]
    Refused {
        /// The znode.
        path: String,
        /// ZooKeeper's reason.
        reason: Reason,
    },
    /// ZooKeeper did not answer in time. The group may or may not have been created, so retry.
    #[error("no answer from zookeeper: address={address} last={last}; check that it runs, then try again")]
    NoAnswer {
        /// ZooKeeper's address, without credentials.
        address: String,
        /// The last error.
        last: String,
    },
    /// An earlier release read the address as a different path, and a cluster exists there.
    #[error(
        "ambiguous ZooKeeper address: an earlier release read it as another path, and a cluster exists there; \
         use {existing} on every node to keep that cluster, or {intended} for a separate one"
    )]
    AmbiguousPath {
        /// An unambiguous address of the existing cluster, without the password.
        existing: String,
        /// An unambiguous address of the path as it is read now, without the password.
        intended: String,
    },
    /// A running member could not read a group with priorities. Nothing was created.
    #[error("node {node} runs a release that does not know priorities; upgrade it first")]
    #[non_exhaustive]
    NoPriorities {
        /// The node.
        node: u64,
    },
    /// The remains of a deleted group of this name are corrupt, or its objects have not been removed.
    #[error("cannot replace the deleted group: {0}")]
    Replace(AdminError),
    /// Strangers could read and change the new cluster in ZooKeeper. Nothing was created.
    #[error(
        "anyone who reaches ZooKeeper could read and change a new cluster: address={address}. Pass a --secret-file \
         from `bequest secret new` (Credentials::secret); or pass --insecure (Admin::insecure) to admit everybody"
    )]
    #[non_exhaustive]
    Unprotected {
        /// ZooKeeper's address, without credentials.
        address: String,
    },
}

/// Names an API label in a message.
pub(crate) fn api_name(api: Option<&str>) -> &str {
    api.unwrap_or("kv or application (no label)")
}
