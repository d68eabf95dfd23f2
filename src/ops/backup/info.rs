//! The description of a backup file.

use std::ops::RangeInclusive;

use bequest_recovery::backup::{Marks, Metadata};
use bequest_recovery::epoch::epoch_of;
use bequest_recovery::kind::GroupKind;
use bequest_recovery::record::{Limits, Uuid};

/// What a backup file contains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The group's name.
    pub name: String,
    /// The group's UUID. A restored group gets a new one.
    pub uuid: Uuid,
    /// The group's [API label](crate::admin::GroupBuilder::api).
    pub api: Option<String>,
    /// The [kind](crate::Admin::kind) of a group without a label. Release 0.1.8 and earlier do not record it.
    pub kind: Option<GroupKind>,
    /// The group's members. After a rescue, only the surviving node is known.
    pub members: Vec<u64>,
    /// The group's limits.
    pub limits: Limits,
    /// The URL of the group's snapshot store. The backup does not depend on it. Unknown after a rescue.
    pub snapshot_store: Option<String>,
    /// The backup contains every entry up to this index.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The epoch of that index. A restore needs a higher one.
    pub epoch: u64,
    /// The size of the file.
    pub bytes: u64,
    /// Set if the backup was made from a node's data directory.
    pub rescued: Option<Rescued>,
    /// Set by an import from etcd, and for a file of `etcdctl snapshot save`. The index then stands only for the epoch.
    pub imported: Option<Imported>,
    /// Set by a restore [up to an index](super::RestoreJob::up_to).
    pub dropped: Option<Dropped>,
    /// The group's [version hold](crate::Admin::hold_version), which a restore keeps.
    pub version_hold: Option<u32>,
    /// The first index of an unresolved divergence. The backup may hold the wrong state, so a restored group reports
    /// the divergence until you [accept its state](crate::Admin::accept_state).
    pub diverged_index: Option<u64>,
    /// The backup's state was [reported as corrupt](crate::Client::report_corruption), or descends from one that was.
    /// A restored group keeps this doubt until you [accept its state](crate::Admin::accept_state).
    ///
    /// `false` means only that no report concerns the state so far.
    pub is_in_doubt: bool,
    /// Set by a backup that has [accepted the loss](super::BackupJob::accept_lost_end) of the writes after `index`.
    pub has_lost_end: bool,
    /// Set by the backup of a [retired](crate::Admin::retire) group, to the cause. Another group may have later writes.
    pub retirement: Option<String>,
    /// The address of the group's cluster. Rescues, imports and backups of release 0.1.8 or earlier have none.
    pub address: Option<String>,
    /// See [`Metadata::closed_term`].
    pub(super) closed_term: Option<u64>,
}

/// The entries of a backup that a restore has left out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Dropped {
    /// Their indexes, with one range for each epoch.
    pub indexes: Vec<RangeInclusive<u64>>,
    /// The number of entries.
    pub entries: u64,
    /// The number of commands among them. A retry counts again, and so does an entry that cannot be decoded.
    pub commands: u64,
}

/// What was taken from a snapshot of etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Imported {
    /// The revision of the keys.
    pub revision: i64,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The revisions that etcd made while it was copied, and that the backup lacks.
    pub missed_revisions: u64,
    /// Clients are known to have written in those revisions. The end of a lease also makes one.
    pub has_missed_writes: bool,
    /// etcd did not show what has happened since the copy, so the backup may lack writes although none was found.
    pub may_miss_revisions: bool,
    /// Release 0.1.0 saved the snapshot, without a checksum and without leases. Each key's lease gets a TTL of 60 s.
    pub is_unchecked: bool,
    /// etcd had authentication enabled. Its users and roles are not in the backup.
    pub had_authentication: bool,
}

/// The origin of a rescued backup. Any write after [`BackupInfo::index`] is missing, even if it was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rescued {
    /// The surviving node.
    pub node: u64,
    /// The last index that the node knew to be committed. Later entries are included, but may never have been committed.
    pub committed_index: u64,
}

impl BackupInfo {
    pub(super) fn new(metadata: Metadata, marks: Marks, index: u64, bytes: u64) -> Self {
        let kind = metadata.kind();
        let closed_term = metadata.closed_term;
        let address = Some(metadata.address.clone()).filter(|address| !address.is_empty());
        let Metadata { name, uuid, api, members, limits, last_term: term, survivor, snapshot_store, .. } = metadata;
        let uuid = Uuid::from_slice(&uuid).expect("metadata is validated when it is read");
        let rescued = survivor.map(|survivor| Rescued { node: survivor.node, committed_index: survivor.committed });
        let epoch = epoch_of(index);
        let version_hold = marks.version_hold;
        let diverged_index = marks.divergence.map(|first| first.index);
        Self {
            version_hold,
            diverged_index,
            is_in_doubt: marks.is_in_doubt,
            name,
            uuid,
            api,
            kind,
            members,
            limits,
            snapshot_store,
            index,
            term,
            epoch,
            bytes,
            rescued,
            imported: None,
            dropped: None,
            has_lost_end: false,
            retirement: None,
            address,
            closed_term,
        }
    }
}
