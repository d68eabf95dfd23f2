//! The node's memory of the groups that it has joined, by which it refuses a second history under the same name.
//!
//! The files are beside `rocksdb` in the data directory, so they survive the procedures that empty it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bequest_recovery::history::{Conflict, Rollback, Served};
use bequest_recovery::record::{self, Ballot, Uuid};
use bytes::Bytes;
use tempfile::NamedTempFile;

use crate::error::GroupError;

/// One name's file.
pub(crate) struct ServedFile {
    name: String,
    dir: PathBuf,
}

impl ServedFile {
    pub(crate) fn new(data_dir: &Path, name: &str) -> Self {
        Self { name: name.to_owned(), dir: data_dir.join("served") }
    }

    /// Checks that the node may join the group with this ballot, and then records that it does.
    pub(super) fn admit(&self, ballot: &Ballot) -> Result<(), GroupError> {
        let joined = Served::of(&self.name, ballot);
        let served = self.read().map_err(|error| self.failed(&error))?;
        if let Some(served) = &served
            && let Some(conflict) = served.conflict(ballot)
        {
            return Err(self.refusal(conflict, served.epoch, joined.epoch));
        }
        let is_newer = served.is_none_or(|served| {
            served.uuid != joined.uuid && (served.origin != joined.origin || served.epoch < joined.epoch)
        });
        if is_newer && ballot.copied_origin().is_none() {
            self.write(&joined).map_err(|error| self.failed(&error))?;
        }
        Ok(())
    }

    /// Returns the evidence of a rollback, if the node's data is of the recorded group `stored` but its cluster shows an
    /// earlier group with this ballot.
    pub(super) fn rollback(&self, stored: Uuid, ballot: &Ballot, node: u64) -> Option<Rollback> {
        let served = self.read().ok()??;
        if served.uuid != stored.0[..] {
            return None;
        }
        served.rollback(ballot, node)
    }

    /// Returns the origin of the group `stored`, if that is the recorded one and was restored from a known history.
    pub(crate) fn origin(&self, stored: Uuid) -> Option<Bytes> {
        let served = self.read().ok()??;
        (served.uuid == stored.0[..] && served.origin != served.uuid).then_some(served.origin)
    }

    /// Forgets a deleted group, unless it has used an epoch.
    pub(super) fn forget(&self, deleted: Uuid) -> io::Result<()> {
        match self.read()? {
            Some(served) if served.uuid == deleted.0[..] && served.epoch == 0 => fs::remove_file(self.path()),
            _ => Ok(()),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(&self.name)
    }

    fn read(&self) -> io::Result<Option<Served>> {
        let bytes = match fs::read(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        match record::open::<Served>(&bytes.into(), None) {
            // Some file systems ignore the case of names.
            Ok(served) => Ok((served.name == self.name).then_some(served)),
            Err(error) => {
                tracing::warn!(path = %self.path().display(), %error, "ignoring the record of an earlier group");
                Ok(None)
            }
        }
    }

    fn write(&self, served: &Served) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        let mut file = NamedTempFile::new_in(&self.dir)?;
        file.write_all(&record::seal(served))?;
        // A node may join thousands of new groups. They use no epoch, and the next join repeats a lost write.
        if served.epoch == 0 {
            file.persist(self.path())?;
            return Ok(());
        }
        file.as_file().sync_all()?;
        file.persist(self.path())?;
        [&self.dir, &self.dir.join("..")].iter().try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn refusal(&self, conflict: Conflict, served: u64, joined: u64) -> GroupError {
        let cause = match conflict {
            Conflict::Copy => "it is a copy of a group that this node has served, and that was left in service; to \
                               replace that group, repeat `bequest restore` with --replaces and the old address"
                .to_owned(),
            Conflict::RepeatedEpoch => format!(
                "it has the epoch {joined}, but this node has served the epoch {served} of that name; check the ZooKeeper \
                 address, or restore again with --epoch {}",
                served + 1
            ),
            Conflict::Replaced => format!(
                "this node has served the group that replaced it, in epoch {served}; check the ZooKeeper address, and run \
                 `bequest group retire` at the one that is not to serve"
            ),
        };
        GroupError::SecondHistory { name: self.name.clone(), cause, path: self.path() }
    }

    fn failed(&self, error: &io::Error) -> GroupError {
        let path = self.path();
        GroupError::Failed {
            message: format!("cannot record the group: path={} cause={error}; repair the disk", path.display()),
        }
    }
}
