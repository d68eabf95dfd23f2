//! Turns a snapshot that was saved through etcd's API into a backup.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind};

use bequest_etcd::store::SavedState;
use bequest_recovery::backup::{FileWriter, Marks, Metadata};
use bequest_recovery::epoch::{EPOCH_MAX, epoch_of, first_index};
use bequest_storage::SyncingWriter;
use bytes::Bytes;
use prost::Message;

use super::background::{Reporter, Stage};
use super::info::Imported;
use super::output::Writer;
use super::pipe;
use crate::limits::{default_limits, default_limits_with_store};
use crate::state_machine::preamble::{Header, write_preamble};

/// A restored group's revisions continue at its epoch shifted by this.
const REVISION_EPOCH_SHIFT: u32 = 40;

/// A verified snapshot, and the backup that it will be. The same snapshot always gives the same backup, so that a
/// restore can be repeated.
pub(super) struct Conversion<'a> {
    file: &'a mut File,
    state: SavedState,
    pub(super) metadata: Metadata,
    pub(super) marks: Marks,
    /// The backup's index. The source's log is not in the backup, so the index only carries the source's epoch.
    pub(super) index: u64,
}

impl<'a> Conversion<'a> {
    pub(super) fn new(file: &'a mut File, reporter: &mut Reporter) -> io::Result<Self> {
        // The file is read once for its checksum and once for its keys.
        let total_bytes = 2 * file.metadata()?.len();
        let state = SavedState::read(&mut reporter.watch(Stage::Verifying, &mut *file, total_bytes))?;
        let metadata = if state.group.is_empty() {
            default_group(&state)
        } else {
            let described = Metadata::decode(state.group.clone()).ok().filter(Metadata::is_valid);
            described.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "etcd snapshot has an invalid group"))?
        };
        // An etcd whose revision was bumped can be at any revision, and must still leave an epoch to restore with.
        let epoch = (state.revision.unsigned_abs() >> REVISION_EPOCH_SHIFT).min(EPOCH_MAX - 1);
        let index = first_index(epoch.max(epoch_of(metadata.last_term)).min(EPOCH_MAX)) + 1;
        let marks = Marks::decode(state.group.clone())?;
        Ok(Self { file, state, metadata, marks, index })
    }

    pub(super) fn revision(&self) -> i64 {
        self.state.revision
    }

    /// Completes a backup that was begun at [`index`](Self::index). `unwritable` explains the errors of `writer`.
    pub(super) fn write(
        &mut self,
        mut writer: Writer,
        unwritable: fn(io::Error) -> io::Error,
        reporter: &mut Reporter,
    ) -> io::Result<Imported> {
        let state = &self.state;
        let mut preamble = Vec::new();
        let header = Header {
            applied: self.index,
            state_limit: None,
            time_nanos: None,
            version: crate::state_machine::version::FIRST_VERSION,
        };
        let collected = write_preamble(header, &[], &mut |chunk| {
            preamble.push(chunk);
            Ok(())
        });
        collected.expect("only the closure can fail");
        let mut add = |chunk: Bytes| {
            writer.chunk(&chunk).map_err(unwritable)?;
            reporter.report(Stage::Writing, writer.bytes(), None)
        };
        for chunk in preamble {
            add(chunk)?;
        }
        state.write_to(self.file, &mut add)?;
        writer.marked(self.marks).finish(&self.metadata).map_err(unwritable)?;
        Ok(Imported {
            revision: state.revision,
            keys: state.key_count(),
            leases: state.lease_count(),
            missed_revisions: 0,
            has_missed_writes: false,
            may_miss_revisions: false,
            is_unchecked: state.is_unchecked,
            had_authentication: state.had_authentication,
        })
    }
}

/// Converts `saved` into a temporary file.
pub(super) fn to_scratch(saved: &mut File, reporter: &mut Reporter) -> io::Result<(File, Imported)> {
    let mut conversion = Conversion::new(saved, reporter)?;
    let file = pipe::scratch()?;
    let writer = FileWriter::new(BufWriter::new(SyncingWriter::new(file.try_clone()?)), conversion.index)?;
    Ok((file, conversion.write(writer, pipe::in_scratch, reporter)?))
}

/// The group for a snapshot that describes none. Its state limit leaves the keys room to double.
fn default_group(state: &SavedState) -> Metadata {
    let is_small = state.size_bytes() <= default_limits().state_bytes / 2;
    let limits = if is_small { default_limits() } else { default_limits_with_store() };
    Metadata {
        name: "kv".to_owned(),
        uuid: Bytes::copy_from_slice(&state.digest[..16]),
        api: Some(crate::etcd::API.to_owned()),
        members: vec![1, 2],
        initial_limits: limits.clone(),
        limits,
        ..Metadata::default()
    }
}
