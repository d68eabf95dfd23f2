//! Replaces an applier's state with a snapshot.
//!
//! A state machine may declare that it takes its copy after the snapshot's index, while later commands are applied. Such a *late copy* is
//! installed with its own index and rows. The core still continues from the snapshot's index, and the applier skips the
//! entries that the copy already has.
//!
//! [`read_preamble`] and [`LibraryState::choose`] decide what a restore refuses. A new snapshot must pass them too.

use bequest_recovery::planted;
use bequest_recovery::record::Uuid;
use bytes::Bytes;

use super::{Applier, failure, guard};
use crate::error::GroupError;
use crate::state_machine::binding::Binding;
use crate::state_machine::digest::Digests;
use crate::state_machine::limit::{LIMIT_ROW, StateLimit};
use crate::state_machine::preamble::{Header, Preamble};
use crate::state_machine::row::Row;
use crate::state_machine::run::Run;
use crate::state_machine::sessions::SessionTable;
use crate::state_machine::time::{GroupTime, TIME_ROW};
use crate::state_machine::traits::{CopyIndex, MachineError, Recovered, Restore};
use crate::state_machine::version::{GroupVersion, VERSION_ROW};

/// A restore in progress. Dropping it keeps the old state.
pub struct Restoring<'a> {
    machine: Box<dyn Restore + 'a>,
    sessions: &'a mut SessionTable,
    state_limit: &'a mut StateLimit,
    time: &'a mut GroupTime,
    version: &'a mut GroupVersion,
    digests: &'a mut Option<Digests>,
    run: &'a mut Run,
    applied: &'a mut u64,
    copied: &'a mut u64,
    bind_to: Option<Uuid>,
    preamble: Preamble,
}

impl<'a> Restoring<'a> {
    pub(super) fn begin(applier: &'a mut Applier) -> Result<Self, GroupError> {
        let Applier { machine, sessions, state_limit, time, version, digests, run, applied, copied, bind_to, .. } =
            applier;
        let machine = guard("restore", || machine.restore())?.map_err(|error| failure(&error))?;
        let bind_to = *bind_to;
        let preamble = Preamble::Header;
        Ok(Self { machine, sessions, state_limit, time, version, digests, run, applied, copied, bind_to, preamble })
    }

    /// Consumes the next chunk, exactly as [`SnapshotStream::write_to`](super::SnapshotStream::write_to) wrote it.
    ///
    /// # Errors
    /// If the chunk is invalid. The old state remains.
    pub fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        if !matches!(self.preamble, Preamble::Done { .. }) {
            return read_preamble(&mut self.preamble, &chunk, self.version);
        }
        guard("restore", || self.machine.write(chunk)).map_err(machine_error)?
    }

    /// Installs the new state, at index `applied`.
    ///
    /// # Errors
    /// If the snapshot is incomplete, has another index, or cannot be stored. The old state remains.
    pub fn finish(self, applied: u64) -> Result<(), MachineError> {
        self.finish_up_to(applied, u64::MAX)
    }

    /// Like [`finish`](Self::finish), but refuses a copy that has entries after `last`.
    pub(crate) fn finish_up_to(self, applied: u64, last: u64) -> Result<(), MachineError> {
        let (header, rows) = complete(self.preamble, applied)?;
        let mut chosen = None;
        let mut choose = |own: CopyIndex| {
            let library = LibraryState::choose(header, rows.clone(), own, self.version)?;
            if library.applied > applied {
                check_within_backup(library.applied, last)?;
            }
            Ok(chosen.insert(library).to_install(self.bind_to))
        };
        let machine = self.machine;
        guard("restore", || machine.finish_choosing(&mut choose)).map_err(machine_error)??;
        let library = chosen.ok_or_else(|| MachineError::new("the restore has finished without the library's rows"))?;
        *self.sessions = library.sessions;
        *self.state_limit = StateLimit::new(library.state_limit);
        self.time.row = library.time;
        self.version.row = library.version;
        if let Some(recorded) = self.digests {
            *recorded = Digests::default();
        }
        if !planted!(RunSurvivesRestore) {
            self.run.discard();
        }
        *self.applied = applied;
        *self.copied = library.applied;
        Ok(())
    }
}

/// Reads the next chunk of a preamble, and refuses a version that the state machine does not support.
pub(super) fn read_preamble(preamble: &mut Preamble, chunk: &[u8], own: &GroupVersion) -> Result<(), MachineError> {
    preamble.read(chunk)?;
    let Preamble::Done { header, .. } = preamble else { return Ok(()) };
    own.require(header.version, header.applied).map_err(machine_error)
}

/// Returns the index that a snapshot with this preamble and this copy has reached. Fails if [`Restoring::finish`] would
/// refuse it.
pub(super) fn check_restorable(
    preamble: Preamble,
    applied: u64,
    copy: CopyIndex,
    own: &GroupVersion,
) -> Result<u64, MachineError> {
    let (header, rows) = complete(preamble, applied)?;
    Ok(LibraryState::choose(header, rows, copy, own)?.applied)
}

/// Returns the header and the session rows of the snapshot at `applied`.
fn complete(preamble: Preamble, applied: u64) -> Result<(Header, Vec<(Bytes, Bytes)>), MachineError> {
    let Preamble::Done { header, rows } = preamble else {
        return Err(MachineError::new("snapshot ends before its rows do"));
    };
    if header.applied != applied {
        let found = header.applied;
        return Err(MachineError::new(format!("snapshot of another index: found={found} expected={applied}")));
    }
    Ok((header, rows))
}

fn check_within_backup(copy: u64, last: u64) -> Result<(), MachineError> {
    if copy > last {
        return Err(MachineError::new(format!(
            "the restored backup ends before its snapshot's copy: end={last} copy={copy}; restore it up to index \
             {copy} or later, or restore an older backup"
        )));
    }
    Ok(())
}

/// The library's part of a state.
struct LibraryState {
    applied: u64,
    session_rows: Vec<(Bytes, Bytes)>,
    sessions: SessionTable,
    state_limit: Row,
    time: Row,
    version: Row,
}

impl LibraryState {
    /// A late copy makes the snapshot's own rows irrelevant. They can be later than their index too, if the leader had
    /// just restored a late copy.
    fn choose(
        header: Header,
        session_rows: Vec<(Bytes, Bytes)>,
        copy: CopyIndex,
        own: &GroupVersion,
    ) -> Result<Self, MachineError> {
        match copy.check(header.applied)? {
            Some(late) => Self::of_copy(late, own),
            None => Self::of_snapshot(header, session_rows),
        }
    }

    fn of_snapshot(header: Header, session_rows: Vec<(Bytes, Bytes)>) -> Result<Self, MachineError> {
        Ok(Self {
            applied: header.applied,
            sessions: SessionTable::from_rows(&session_rows, header.applied).map_err(machine_error)?,
            session_rows,
            state_limit: LIMIT_ROW.stored(header.state_limit),
            time: TIME_ROW.stored(header.time_nanos),
            version: VERSION_ROW.stored(Some(header.version.into())),
        })
    }

    fn of_copy(Recovered { applied, mut rows }: Recovered, own: &GroupVersion) -> Result<Self, MachineError> {
        let binding = Binding::take_from(&mut rows).map_err(machine_error)?;
        let state_limit = LIMIT_ROW.take_from(&mut rows).map_err(machine_error)?;
        let time = TIME_ROW.take_from(&mut rows).map_err(machine_error)?;
        let version = GroupVersion::take_from(&mut rows, applied, own.supported()).map_err(machine_error)?.row;
        let sessions = SessionTable::from_rows(&rows, applied).map_err(machine_error)?;
        if binding.is_some_and(|binding| !binding.covers(&sessions)) {
            return Err(MachineError::new(format!(
                "the copy lacks rows of its own index: copy={applied}; copy the data and all rows from one view"
            )));
        }
        Ok(Self { applied, session_rows: rows, sessions, state_limit, time, version })
    }

    fn to_install(&self, bind_to: Option<Uuid>) -> Recovered {
        let mut rows = self.session_rows.clone();
        rows.extend([self.state_limit.encode(), self.time.encode(), self.version.encode()].into_iter().flatten());
        rows.extend(bind_to.map(|group| Binding::new(group, self.applied, &self.sessions).to_row()));
        Recovered { applied: self.applied, rows }
    }
}

fn machine_error(error: impl std::error::Error) -> MachineError {
    MachineError::new(error.to_string())
}
