//! Writes a snapshot out, and fails it if a restore would refuse it. The WAL is trimmed behind a published snapshot.

use bytes::Bytes;

use super::guard;
use super::restoring::{check_restorable, read_preamble};
use crate::state_machine::preamble::{Header, Preamble, encode_rows, write_preamble};
use crate::state_machine::traits::{CHUNK_BYTES_MAX, CopyIndex, MachineError, ProgressProbe, Snapshot};
use crate::state_machine::version::GroupVersion;

type Sink<'a> = dyn FnMut(Bytes) -> Result<(), MachineError> + 'a;

/// A consistent view of a group's state, to be written out on any thread.
pub struct SnapshotStream {
    header: Header,
    rows: Bytes,
    machine: Box<dyn Snapshot>,
    version: GroupVersion,
}

impl SnapshotStream {
    pub(super) fn new(
        header: Header,
        rows: &[(Bytes, Bytes)],
        machine: Box<dyn Snapshot>,
        version: GroupVersion,
    ) -> Self {
        Self { header, rows: encode_rows(rows), machine, version }
    }

    /// Index of the last entry that the snapshot covers.
    pub fn applied(&self) -> u64 {
        self.header.applied
    }

    pub(crate) fn progress(&self) -> Option<ProgressProbe> {
        self.machine.progress()
    }

    /// Writes the snapshot as chunks of 1 to [`CHUNK_BYTES_MAX`] bytes.
    ///
    /// # Errors
    /// If `chunk` fails, or the state machine fails, panics or produces a chunk of an invalid size. Also if a restore
    /// would refuse the snapshot, which may show only after the last chunk.
    pub fn write_to(self, chunk: &mut Sink<'_>) -> Result<(), MachineError> {
        self.write_and_locate(chunk).map(drop)
    }

    /// As [`write_to`](Self::write_to). Returns the index that the state has reached, which is later for a late copy.
    pub(crate) fn write_and_locate(self, chunk: &mut Sink<'_>) -> Result<u64, MachineError> {
        let Self { header, rows, mut machine, version } = self;
        let mut preamble = Preamble::Header;
        write_preamble(header, &rows, &mut |bytes| {
            read_preamble(&mut preamble, &bytes, &version)?;
            chunk(bytes)
        })?;
        let reader = machine.take_copy_reader();
        write_state(machine, chunk)?;
        let own = match reader {
            Some(read) => guarded("open_copy", read)?,
            None => CopyIndex::Unknown,
        };
        check_restorable(preamble, header.applied, own, &version)
    }

    /// Like [`write_to`](Self::write_to), even if a restore would refuse the result. A corrected build may accept it,
    /// and nothing is deleted in return.
    pub(crate) fn salvage_to(mut self, chunk: &mut Sink<'_>) -> Result<(), MachineError> {
        write_preamble(self.header, &self.rows, chunk)?;
        drop(self.machine.take_copy_reader());
        write_state(self.machine, chunk)
    }
}

fn write_state(machine: Box<dyn Snapshot>, chunk: &mut Sink<'_>) -> Result<(), MachineError> {
    let mut checked = |bytes: Bytes| {
        if bytes.is_empty() || bytes.len() > CHUNK_BYTES_MAX {
            let bytes = bytes.len();
            return Err(MachineError::new(format!("snapshot chunk of bytes={bytes} limit={CHUNK_BYTES_MAX}")));
        }
        chunk(bytes)
    };
    guarded("snapshot", || machine.write_to(&mut checked))
}

fn guarded<T>(what: &str, run: impl FnOnce() -> Result<T, MachineError>) -> Result<T, MachineError> {
    guard(what, run).map_err(|error| MachineError::new(error.to_string()))?
}
