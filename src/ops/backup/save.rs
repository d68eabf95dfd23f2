//! Backs up a group from ZooKeeper and its snapshot store.

use std::io;
use std::path::PathBuf;

use bequest_recovery::admin::{self, AdminError, Transport};
use bequest_recovery::backup::{Marks, Metadata};
use bequest_recovery::export::{ExportError, Part, export, salvage};
use bequest_recovery::notes::{Doubt, Notes};
use bequest_recovery::record::SnapshotName;

use super::background::{self, Observer, Progress, Reporter, Stage};
use super::error::BackupError;
use super::info::BackupInfo;
use super::output::{Output, Writer};
use super::spool::Spool;
use crate::ops::admin::Admin;
use crate::ops::kind;
use crate::ops::store_access::StoreAccess;
use crate::state_machine::version::FIRST_VERSION;

/// Writes a group's newest snapshot and the log after it to a file.
///
/// The backup is consistent, and contains every write that was acknowledged before it began. The group may be under
/// load, or have no running node. The file is readable only by its owner, and replaces an existing one only once it is
/// complete and synced, and only if it [supersedes](Self::overwrite) that one.
///
/// A group's snapshot store is read with this process's credentials. Its WAL is then also kept in a temporary file beside
/// the output.
///
/// The snapshot that is being read stays in ZooKeeper even when the WAL is at its limit. The leader has read its chunks
/// back, but not its manifest, so readers verify the manifest and use the previous snapshot if it is corrupt.
#[derive(Debug)]
#[must_use]
pub struct BackupJob {
    group: String,
    output: PathBuf,
    accepts_lost_end: bool,
    overwrites: bool,
    observer: Observer,
}

impl BackupJob {
    /// Prepares a backup of `group` to the file `output`.
    pub fn new(group: impl Into<String>, output: impl Into<PathBuf>) -> Self {
        Self {
            group: group.into(),
            output: output.into(),
            accepts_lost_end: false,
            overwrites: false,
            observer: Observer::default(),
        }
    }

    /// Backs up what remains if ZooKeeper has lost the last segments of the WAL, instead of failing. **Their writes are
    /// then missing, even if they were acknowledged**, and [`BackupInfo::has_lost_end`] says so.
    pub fn accept_lost_end(self, accepts_lost_end: bool) -> Self {
        Self { accepts_lost_end, ..self }
    }

    /// Replaces the output file whatever it holds.
    ///
    /// By default, a backup replaces only an empty file, an earlier backup of the same history, or a backup of a group
    /// with the same name and API in a lower epoch, as after a restore. Otherwise it fails with [`BackupError::Exists`].
    pub fn overwrite(self, overwrites: bool) -> Self {
        Self { overwrites, ..self }
    }

    /// Calls `observe` frequently, on the job's thread.
    pub fn on_progress(self, observe: impl FnMut(Progress) + Send + 'static) -> Self {
        Self { observer: Observer::new(observe), ..self }
    }

    /// Makes the backup from the cluster of `admin`.
    ///
    /// # Errors
    /// [`BackupError::Export`], [`BackupError::Exists`] or [`BackupError::Write`].
    pub async fn run(self, admin: &Admin) -> Result<BackupInfo, BackupError> {
        let Self { group, output: path, accepts_lost_end, overwrites, observer } = self;
        let admin = admin.clone();
        background::run(observer, move |reporter| {
            let caller = reporter.caller();
            let output = Output::create(&path, &caller)?.overwrite(overwrites);
            let mut sink = Sink { output: &output, reporter, draft: None };
            let zk = admin.connection.operation();
            let store = StoreAccess::new(admin.connection.credentials());
            let mut take = |part: Part<'_>| sink.take(part);
            let before = caller.block_on(read_notes(&zk, &group))??;
            let first =
                caller.block_on(admin::read(&zk, &group))?.map_err(|error| BackupError::Export(error.into()))?;
            let pin = Some(rand::random());
            let exported = if accepts_lost_end {
                caller.block_on(salvage(&zk, Some(&store), &group, pin, &mut take))?
            } else {
                caller.block_on(export(&zk, Some(&store), &group, pin, &mut take))?
            };
            let summary = match exported {
                Ok(summary) => summary,
                Err(ExportError::Sink(cause)) => return Err(output.error(cause)),
                Err(error) => return Err(BackupError::Export(error)),
            };
            if let Some(defect) = &summary.fallback {
                tracing::warn!(group, %defect, "the newest snapshot is corrupt; the backup uses the previous one");
            }
            // A divergence that ended during the export may still be in its snapshot.
            let after = caller.block_on(read_notes(&zk, &group))??;
            let mut marks = Marks::of(&after);
            marks.divergence = before.divergence().or(marks.divergence);
            let snapshot = SnapshotName { index: summary.base.index, term: summary.base.term };
            marks.is_in_doubt = after.snapshot_doubt(snapshot) != Doubt::NONE;
            let kind = caller.block_on(kind::find_certain(&zk, &summary.view))?;
            let kind = kind.map_err(|error| BackupError::Export(error.into()))?;
            let mut metadata = Metadata::of(&summary.view, summary.end.term).with_kind(kind);
            metadata.address = admin.public_address();
            // No append succeeds under a vacant ballot, so the export has found the whole log of that term.
            let is_closed = first.ballot.vacant && first.uuid == summary.view.uuid && summary.lost_end.is_none();
            metadata.closed_term = is_closed.then_some(first.ballot.term);
            let draft = sink.draft.expect("an export begins with a start");
            draft.writer.marked(marks).finish(&metadata).map(drop).map_err(|cause| output.error(cause))?;
            let info = BackupInfo::new(metadata, marks, summary.end.index, output.commit(&caller)?);
            let retirement = summary.view.ballot.retirement_cause();
            Ok(BackupInfo { has_lost_end: summary.lost_end.is_some(), retirement, ..info })
        })
        .await
    }
}

async fn read_notes(zk: &impl Transport, group: &str) -> Result<Notes, BackupError> {
    let failed = |error: AdminError| BackupError::Export(error.into());
    match admin::notes(zk, &admin::read(zk, group).await.map_err(failed)?).await {
        Err(error @ AdminError::Record { .. }) => {
            tracing::warn!(group, %error, "the backup holds the version, and shows no divergence or corruption report");
            let mut notes = Notes::default();
            notes.version_hold = Some(FIRST_VERSION);
            Ok(notes)
        }
        notes => notes.map_err(failed),
    }
}

struct Sink<'a> {
    output: &'a Output,
    reporter: Reporter,
    draft: Option<Draft>,
}

/// The file since the export last started.
struct Draft {
    writer: Writer,
    /// The WAL is read first, but follows the offloaded entries in the file.
    wal: Option<Spool>,
    /// The size of everything but the WAL.
    announced_bytes: u64,
    /// Known once the WAL has been read.
    total_bytes: Option<u64>,
}

impl Sink<'_> {
    fn take(&mut self, part: Part<'_>) -> io::Result<()> {
        if let Part::Start { base, wal_base, bytes, .. } = part {
            // The old writer flushes its buffer when it is dropped.
            self.draft = None;
            let has_offloaded_log = base != wal_base;
            let wal = if has_offloaded_log { Some(Spool::create(self.output.directory(), wal_base)?) } else { None };
            let writer = self.output.start(base.index)?;
            self.draft = Some(Draft { writer, wal, announced_bytes: bytes, total_bytes: None });
        }
        let draft = self.draft.as_mut().expect("an export begins with a start");
        draft.add(part)?;
        let bytes = draft.bytes();
        self.reporter.report(Stage::Writing, bytes, draft.total_bytes.map(|total| total.max(bytes)))
    }
}

impl Draft {
    fn add(&mut self, part: Part<'_>) -> io::Result<()> {
        if self.total_bytes.is_none() && matches!(part, Part::Offloaded(_) | Part::Chunk(_)) {
            self.total_bytes = Some(self.bytes() + self.announced_bytes);
        }
        match (part, &mut self.wal) {
            (Part::Start { .. }, _) => Ok(()),
            (Part::Entry(entry), Some(wal)) => wal.push(&entry),
            (Part::Entry(entry) | Part::Offloaded(entry), _) => self.writer.entry(entry),
            (Part::Chunk(chunk), wal) => {
                if let Some(wal) = wal.take() {
                    wal.drain(|entry| self.writer.entry(entry))?;
                }
                self.writer.chunk(&chunk)
            }
        }
    }

    fn bytes(&self) -> u64 {
        self.writer.bytes() + self.wal.as_ref().map_or(0, Spool::bytes)
    }
}
