//! Saves a replica's state as a backup file if it may be the only right one: in a divergence, or after a corruption report.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bequest_recovery::backup::{FileWriter, Marks, Metadata, Survivor};
use bequest_recovery::record::Uuid;
use bequest_storage::SyncingWriter;
use prost::Message;

use crate::driver::disk::{DiskJob, GroupLimits};
use crate::driver::report_file::diverged_path;
use crate::ops::monitor::printable::Printable;
use crate::replica::{GroupNumber, Safeguard, SafekeepingFacts};
use crate::state_machine::applier::{Applier, SnapshotStream};
use crate::state_machine::traits::MachineError;

/// When a copy is made. Most are made once per name, so a state that has been replaced never overwrites them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A divergence has been found. The copy is written beside further commands.
    Found,
    /// The replica stops, which discards a state in memory.
    Stopped,
    /// A snapshot is about to replace the state.
    Restore(Safeguard),
}

/// Where a replica's copies go, and the group that they describe.
#[derive(Debug)]
pub(crate) struct Safekeeping {
    data_dir: PathBuf,
    node: u64,
    metadata: Metadata,
    diverged_at: Option<u64>,
    marks: Option<Marks>,
    has_stored_limits: bool,
    saves_at_stop: Option<u64>,
}

impl Safekeeping {
    pub(crate) fn new(data_dir: &Path, node: u64, metadata: Metadata) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            node,
            metadata,
            diverged_at: None,
            marks: None,
            has_stored_limits: false,
            saves_at_stop: None,
        }
    }

    fn path(&self, suffix: &str) -> PathBuf {
        diverged_path(&self.data_dir, &self.metadata.name, &self.metadata.uuid, suffix)
    }

    /// Returns whether the facts show a new divergence.
    pub(crate) fn observe(&mut self, facts: &SafekeepingFacts) -> bool {
        if !facts.members.is_empty() {
            self.metadata.members = facts.members.iter().map(|member| member.0).collect();
        }
        self.saves_at_stop = facts.saves_at_stop;
        let index = facts.diverged_at;
        let is_new = index.is_some() && index != self.diverged_at;
        self.diverged_at = index;
        is_new
    }

    /// Returns the job that stores the group's marks for a rescue, if they have changed.
    pub(crate) fn store_marks(&mut self, facts: &SafekeepingFacts) -> Option<DiskJob> {
        let marks = facts.marks?;
        if self.marks == Some(marks) {
            return None;
        }
        self.marks = Some(marks);
        Some(DiskJob::Marks(Uuid::from_slice(&self.metadata.uuid)?, marks.encode_to_vec()))
    }

    /// Returns the job that stores the group's limits for a rescue, once they are known and whenever they change.
    pub(crate) fn store_limits(&mut self, group: GroupNumber, facts: &SafekeepingFacts) -> Option<DiskJob> {
        let current = facts.limits.as_ref()?;
        if self.has_stored_limits && self.metadata.limits == *current {
            return None;
        }
        self.has_stored_limits = true;
        self.metadata.limits = current.clone();
        let initial = self.metadata.initial_limits.clone();
        Some(DiskJob::Limits(group, GroupLimits { initial, current: current.clone() }))
    }

    pub(crate) fn saw_term(&mut self, term: u64) {
        self.metadata.last_term = self.metadata.last_term.max(term);
    }

    /// Describes a copy, if this occasion needs one.
    pub(crate) fn copy(&self, occasion: Occasion) -> Option<Box<StateCopy>> {
        let name = match occasion {
            Occasion::Found => format!("{}.found", self.diverged_at?),
            Occasion::Stopped => format!("{}.stopped", self.saves_at_stop?),
            Occasion::Restore(Safeguard::Required(index)) => format!("{index}.replaced"),
            Occasion::Restore(Safeguard::Precaution(index)) => format!("{index}.earlier"),
            Occasion::Restore(Safeguard::Discarded) => "reported".to_owned(),
        };
        let path = self.path(&format!("{name}.backup"));
        let metadata = self.metadata.clone();
        // An operator who restores one node's copy has chosen that side.
        let mut marks = self.marks.unwrap_or_default();
        marks.divergence = None;
        Some(Box::new(StateCopy { path, node: self.node, metadata, marks, occasion }))
    }
}

#[derive(Debug)]
pub(crate) struct StateCopy {
    path: PathBuf,
    node: u64,
    metadata: Metadata,
    marks: Marks,
    pub(super) occasion: Occasion,
}

impl StateCopy {
    /// Takes a view of the state, and returns the job that saves it. Returns `None` if the state is empty, or its copy
    /// exists and must not be repeated.
    pub(super) fn begin(mut self, applier: &mut Applier) -> Option<impl FnOnce() -> Result<(), String> + Send + use<>> {
        if applier.applied() == 0 || (self.path.exists() && self.occasion != Occasion::Restore(Safeguard::Discarded)) {
            return None;
        }
        // Repeated reports must not fill the disk, so only the first and the latest copy are kept.
        if self.path.exists() {
            self.path.set_extension("latest.backup");
        }
        self.metadata.members.sort_unstable();
        self.metadata.logs_state_limit = applier.state_limit().is_some();
        self.metadata.limits.state_bytes = applier.state_limit().unwrap_or(self.metadata.initial_limits.state_bytes);
        let view = applier.snapshot().map_err(io::Error::other);
        Some(move || {
            let group = &self.metadata.name;
            let path = self.path.display();
            let partial = self.path.with_extension("partial");
            let Err(error) = view.and_then(|view| self.write(view, &partial)) else {
                tracing::warn!(group, %path, "saved a copy of the state; delete it once the group's data is known to be right");
                return Ok(());
            };
            drop(fs::remove_file(&partial));
            tracing::error!(group, %path, error = %Printable(&error), "cannot save a copy of the state");
            // The restore may go on without the copy: its snapshot has no more doubt than this state, which may be too
            // corrupt to copy.
            if matches!(self.occasion, Occasion::Restore(Safeguard::Precaution(_) | Safeguard::Discarded)) {
                return Ok(());
            }
            Err(format!(
                "cannot save the state before it is replaced: path={path} cause={error}; make room there, or \
                 move this replica's state away"
            ))
        })
    }

    fn write(&self, view: SnapshotStream, partial: &Path) -> io::Result<()> {
        let dir = self.path.parent().expect("the path has a directory");
        fs::create_dir_all(dir)?;
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(partial)?;
        let survivor = Some(Survivor { node: self.node, committed: view.applied() });
        let mut writer = FileWriter::new(BufWriter::new(SyncingWriter::new(&file)), view.applied())?;
        view.salvage_to(&mut |chunk| writer.chunk(&chunk).map_err(|error| MachineError::new(error.to_string())))
            .map_err(io::Error::other)?;
        writer.marked(self.marks).finish(&Metadata { survivor, ..self.metadata.clone() })?;
        file.sync_all()?;
        fs::rename(partial, &self.path)?;
        [dir, &dir.join("..")].iter().try_for_each(|dir| File::open(dir)?.sync_all())
    }
}
