//! Makes a copy, verifies it, sends it, and then opens it as a restore would.
//!
//! Opening a copy may change its files, so that comes last. Nothing is published before it has succeeded.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use tempfile::TempDir;

use super::leftovers::Leftovers;
use super::{COPY_NAME, CopyJob, Result, describe, failed, machine_error, pack, verdict, walk};
use crate::driver::sync::lock;
use crate::state_machine::traits::{CopyIndex, CopyReader, MachineError, ProgressProbe, Snapshot};

/// Opens the copy at a path, and returns what it says about its index.
pub(crate) type ReadIndex = Box<dyn FnOnce(&Path) -> Result<CopyIndex> + Send>;

/// The steps of a restore that a copy must pass before it is published.
pub(crate) struct CopyChecks {
    pub(crate) verify: fn(&Path) -> Result<()>,
    pub(crate) read_index: Option<ReadIndex>,
    /// The index of the state's last commit, if it is known.
    pub(crate) committed: Option<u64>,
}

impl CopyChecks {
    pub(super) const NONE: Self = Self { verify: |_| Ok(()), read_index: None, committed: None };
}

pub(super) struct FileSnapshot {
    /// Declared first, so that it closes its files before they are deleted.
    job: CopyJob,
    dir: Arc<TempDir>,
    checks: CopyChecks,
    leftovers: Arc<Leftovers>,
    /// When the copying began, or later the opening of the copy.
    step_began: Arc<Mutex<Instant>>,
}

impl FileSnapshot {
    pub(super) fn new(job: CopyJob, dir: TempDir, checks: CopyChecks, leftovers: Arc<Leftovers>) -> Self {
        Self { job, dir: Arc::new(dir), checks, leftovers, step_began: Arc::new(Mutex::new(Instant::now())) }
    }
}

impl Snapshot for FileSnapshot {
    fn write_to(
        mut self: Box<Self>,
        chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>,
    ) -> Result<(), MachineError> {
        self.leftovers.wait();
        // The applier takes the reader, but it cannot reach through a wrapper.
        let reader = self.take_copy_reader();
        let Self { job, dir, checks, .. } = *self;
        job().and_then(|()| check_alone(dir.path())).map_err(machine_error)?;
        let copy = dir.path().join(COPY_NAME);
        (checks.verify)(&copy).map_err(|error| {
            let message = describe(&*error);
            if verdict::is_corruption(&*error) { MachineError::unreadable(message) } else { MachineError::new(message) }
        })?;
        pack::pack(&copy, chunk).map_err(machine_error)?;
        if let (Some(read), Some(committed)) = (reader, checks.committed) {
            read()?.check(committed)?;
        }
        Ok(())
    }

    fn take_copy_reader(&mut self) -> Option<CopyReader> {
        let read_index = self.checks.read_index.take()?;
        let dir = self.dir.clone();
        let step_began = self.step_began.clone();
        Some(Box::new(move || {
            *lock(&step_began) = Instant::now();
            read_index(&dir.path().join(COPY_NAME)).map_err(|error| {
                MachineError::new(format!("cannot open the copy as a restore would: {}", describe(&*error)))
            })
        }))
    }

    /// The copy makes progress while it grows. Each step also gets a second per MiB, for work that does not show in its
    /// size.
    fn progress(&self) -> Option<ProgressProbe> {
        let dir = self.dir.path().to_owned();
        let step_began = self.step_began.clone();
        Some(Box::new(move || {
            let mut bytes = 0;
            // The job may remove files meanwhile.
            drop(walk(&dir, "", &mut |path, _, _| {
                bytes += fs::metadata(path)?.len();
                Ok(())
            }));
            if !dir.exists() {
                return None;
            }
            let extra_seconds = lock(&step_began).elapsed().as_secs().min(bytes >> 20);
            Some(bytes + extra_seconds)
        }))
    }
}

/// Fails if `dir` has anything with content beside the copy. A journal there would hold data that the snapshot lacks.
fn check_alone(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).map_err(failed("list", dir))? {
        let entry = entry?;
        if entry.file_name() != COPY_NAME && entry.metadata()?.len() > 0 {
            let name = entry.file_name();
            return Err(
                format!("snapshot left {name:?} beside its copy; close the copy, or make it a directory").into()
            );
        }
    }
    Ok(())
}
