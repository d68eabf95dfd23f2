//! Opens a copy of a surviving node's data directory.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bequest_recovery::backup::Marks;
use bequest_recovery::record::Uuid;
use bequest_storage::unstable::{copy_store, machines};
use bequest_storage::{LocalLog, Opened, Options, Store};
use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;

use crate::driver::disk::GroupLimits;
use crate::driver::report_file::ReportFile;
use crate::node::served::ServedFile;
use crate::ops::backup::error::RescueError;
use crate::ops::backup::output::temporary;

/// One group in a copied store.
#[derive(Debug)]
pub(super) struct LocalCopy {
    pub(super) store: Store,
    /// The log, without payloads.
    pub(super) log: LocalLog,
    pub(super) node: u64,
    pub(super) marks: Marks,
    /// `None` if release 0.1.8 or earlier has written the log.
    pub(super) limits: Option<GroupLimits>,
    /// The directory has a corruption report, which the marks may not show yet.
    pub(super) is_reported: bool,
    pub(super) origin: Option<Bytes>,
    pub(super) api: Option<String>,
    pub(super) machine_dir: PathBuf,
    /// Declared last, so that it outlives the store.
    _scratch: TempDir,
}

/// Creates a private directory.
pub(super) fn scratch_in(directory: &Path) -> io::Result<TempDir> {
    temporary().permissions(Permissions::from_mode(0o700)).tempdir_in(directory)
}

impl LocalCopy {
    pub(super) fn open(data_dir: &Path, name: &str, scratch: TempDir) -> Result<Self, RescueError> {
        copy_store(data_dir, scratch.path())?;
        // The state is read once, so caches would only cost memory.
        let options = Options { block_cache_bytes: 8 << 20, lengths_bytes: 1 << 20, ..Options::default() };
        let (store, opened) = Store::open(scratch.path(), options)?;
        // A corrupt key-value state alone is no obstacle if the log is complete, or the group has another state machine.
        if let Opened::Quarantined { reason, .. } = opened {
            return Err(RescueError::Unreadable { cause: format!("the data directory is corrupt: {reason}") });
        }
        let groups = store.groups()?;
        let group = groups.iter().find(|group| group.name == name);
        let log = group.map(|group| store.load(group.uuid, u64::MAX)).transpose()?.flatten();
        let (Some(log), Some(identity)) = (log, store.identity()?) else {
            let found = groups.into_iter().map(|group| group.name).collect();
            return Err(RescueError::NoSuchGroup { name: name.to_owned(), found });
        };
        let (api, machine_dir) = match machines::find_dir(&store, log.meta.uuid)? {
            Some((api, dir)) => (Some(api), dir),
            None => (None, machines::create_dir(&store, log.meta.uuid, "")?),
        };
        let marks =
            Marks::decode(&machines::marks(&store, log.meta.uuid)?[..]).map_err(|error| RescueError::Unreadable {
                cause: format!(
                    "rocksdb/machines/marks-* is corrupt: {error}; delete it to go on without the version hold"
                ),
            })?;
        let limits = log.settings.as_deref().map(GroupLimits::decode).transpose();
        let limits = limits.map_err(|error| RescueError::Unreadable { cause: format!("bad limits: {error}") })?;
        let is_reported = ReportFile::new(data_dir, name, &log.meta.uuid).read().is_some();
        let origin = ServedFile::new(data_dir, name).origin(Uuid(log.meta.uuid));
        Ok(Self {
            store,
            log,
            marks,
            limits,
            is_reported,
            origin,
            node: identity.node,
            api,
            machine_dir,
            _scratch: scratch,
        })
    }

    /// The last index of a backup whose state is at `applied`, and the log's term there.
    ///
    /// After a power loss, a state can be ahead of a log that still holds a deposed leader's entries. The log is known to
    /// continue the state only if it is committed up to `applied`. Otherwise the backup ends with the state.
    pub(super) fn end(&self, applied: u64) -> (u64, u64) {
        let limit = if applied <= self.committed() { u64::MAX } else { applied };
        let last = self.log.slots.iter().rfind(|slot| slot.index <= limit);
        let (index, term) = last.map_or((self.log.base.index, self.log.base.term), |slot| (slot.index, slot.term));
        (index.max(applied), term)
    }

    /// The last index of the log that is known to be committed.
    pub(super) fn committed(&self) -> u64 {
        let is_in_log = |index, hash| self.log.slots.iter().any(|slot| (slot.index, slot.hash) == (index, hash));
        // An entry that has reached ZooKeeper is adopted by every later leader.
        let known = self.log.known.filter(|known| is_in_log(known.index, known.hash));
        self.log.hard_state.commit.max(self.log.base.index).max(known.map_or(0, |known| known.index))
    }
}
