//! Reads and writes the record of a group's [kind](crate::format::kind).

use super::error::AdminError;
use super::transport::{Transport, get, transact};
use super::view::{GroupView, read};
use crate::format::kind::KindRecord;
use crate::format::record::RecordError;
use crate::zk::keeper::{Op, Reason, Refusal};

/// The znode of a group's kind, as it was read.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredKind {
    /// `None` if the znode is missing, corrupt or of another group. The next join then writes it again.
    pub record: Option<KindRecord>,
    version: Option<i32>,
}

/// Reads the record, which may be stale. [`replace_kind`] detects that.
///
/// # Errors
/// If a newer release has written it, or ZooKeeper refuses or does not answer.
pub async fn stored_kind(zk: &impl Transport, view: &GroupView) -> Result<StoredKind, AdminError> {
    let path = view.paths().kind();
    let Some((bytes, stat)) = get(zk, &path).await? else { return Ok(StoredKind::default()) };
    match KindRecord::decode_for(&bytes, view.uuid) {
        Err(error @ RecordError::UnsupportedFormat { .. }) => Err(AdminError::Record { path, error }),
        record => Ok(StoredKind { record: record.ok(), version: Some(stat.version) }),
    }
}

/// Writes the record by compare-and-set. Returns `false` if it has changed since `old` was read, perhaps by this call.
///
/// # Errors
/// If the group has been deleted or replaced, or ZooKeeper refuses or does not answer.
pub async fn replace_kind(
    zk: &impl Transport,
    view: &GroupView,
    old: StoredKind,
    new: KindRecord,
) -> Result<bool, AdminError> {
    let path = view.paths().kind();
    let data = new.encode_for(view.uuid);
    let write = match old.version {
        Some(version) => Op::Set { path: path.clone(), data, version },
        None => Op::Create { path: path.clone(), data, ephemeral: false },
    };
    let mut current = view.clone();
    loop {
        current.require_usable()?;
        // A deletion changes the ballot, so no record is written behind its purge.
        let mut ops = vec![write.clone(), current.check_ballot()];
        if current.has_anchor {
            ops.push(current.check_anchor());
        }
        match transact(zk, &ops).await? {
            Ok(()) => return Ok(true),
            Err(Refusal { op: 0, reason: Reason::NoNode }) if old.version.is_none() => {
                return Err(AdminError::Inconsistent { path });
            }
            Err(Refusal { op: 0, .. }) => return Ok(false),
            Err(_) => current = read(zk, &view.name).await?,
        }
        if current.uuid != view.uuid {
            return Err(AdminError::OtherGroup { name: current.name, expected: view.uuid, found: current.uuid });
        }
    }
}
