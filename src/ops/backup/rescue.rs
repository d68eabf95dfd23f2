//! Makes a backup from a stopped node's data directory.

mod survivor;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bequest_recovery::admin::check_limits_with_store;
use bequest_recovery::backup::{Metadata, Survivor};
use bequest_recovery::entry::Entry;
use bequest_recovery::kind::GroupKind;
use bequest_recovery::record::{Limits, Uuid};
use bytes::Bytes;

use super::background::{self, Observer, Progress, Reporter, Stage};
use super::error::{BackupError, RescueError};
use super::info::BackupInfo;
use super::output::{Output, Writer};
use crate::command::{Command, Control, Payload};
use crate::driver::disk::GroupLimits;
use crate::limits::default_limits;
use crate::ops::bootstrap::bad_limit;
use crate::state_machine::applier::{Applier, SnapshotStream};
use crate::state_machine::join_context::JoinContext;
use crate::state_machine::traits::{MachineError, StateMachine};
use survivor::LocalCopy;

const PAGE_BYTES: u64 = 4 << 20;

/// Writes a backup from a stopped node's data directory, for when the data in ZooKeeper or in the snapshot store is lost
/// for good.
///
/// **Acknowledged writes may be missing.** A write is acknowledged once ZooKeeper has it, which may be before this node
/// has received or synced it. Rescue every surviving node, and restore the backup with the highest
/// [`term`](BackupInfo::term), then [`index`](BackupInfo::index).
///
/// The job works on a temporary copy of the directory beside the output, so it needs that much space there. On the
/// same file system, RocksDB's immutable files are linked instead. The directory itself is only read.
#[derive(Debug)]
#[must_use]
pub struct RescueJob {
    copy: LocalCopy,
    output: Output,
    /// The limits to use if the directory does not record any.
    limits: Limits,
    /// Whether the caller knows the state limit among them.
    is_state_limit_given: bool,
    /// The kind of the state machine that opens the state.
    kind: GroupKind,
    observer: Observer,
}

impl RescueJob {
    /// Copies `data_dir`, and prepares a backup of `group` to the file `output`.
    ///
    /// # Errors
    /// [`BackupError::Rescue`] or [`BackupError::Write`].
    pub async fn open(
        data_dir: impl Into<PathBuf>,
        group: impl Into<String>,
        output: impl Into<PathBuf>,
    ) -> Result<Self, BackupError> {
        let data_dir = data_dir.into();
        let group = group.into();
        let path = output.into();
        background::run(Observer::default(), move |reporter| {
            refuse_inside(&data_dir, &Output::directory_for(&path))
                .map_err(|cause| BackupError::write(&path, cause))?;
            let output = Output::create(&path, &reporter.caller())?;
            let scratch = survivor::scratch_in(output.directory()).map_err(|cause| output.error(cause))?;
            let copy = LocalCopy::open(&data_dir, &group, scratch)?;
            let limits = default_limits();
            let kind = GroupKind::Application;
            Ok(Self { copy, output, limits, is_state_limit_given: false, kind, observer: Observer::default() })
        })
        .await
    }

    /// The group's [API label](crate::admin::GroupBuilder::api), to choose the state machine.
    pub fn api(&self) -> Option<&str> {
        self.copy.api.as_deref()
    }

    /// Gives the limits that the group was created with, for a directory that release 0.1.8 or earlier last ran on. Any
    /// other directory records the limits, and these are then ignored.
    ///
    /// With another state limit, the last entries may be accepted or rejected differently than they were. Without this
    /// call, the rescue of such a directory therefore fails if it has commands to replay.
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, is_state_limit_given: true, ..self }
    }

    /// Replaces the output file whatever it holds, like [`BackupJob::overwrite`](super::BackupJob::overwrite).
    pub fn overwrite(self, overwrites: bool) -> Self {
        Self { output: self.output.overwrite(overwrites), ..self }
    }

    /// Calls `observe` frequently, on the job's thread.
    pub fn on_progress(self, observe: impl FnMut(Progress) + Send + 'static) -> Self {
        Self { observer: Observer::new(observe), ..self }
    }

    /// Rescues a group that runs the built-in key-value store.
    ///
    /// # Errors
    /// As for [`run`](Self::run).
    #[cfg(feature = "node")]
    pub async fn run_key_value(self) -> Result<BackupInfo, BackupError> {
        let store = self.copy.store.clone();
        let job = Self { kind: GroupKind::KeyValue, ..self };
        job.run(move |context| {
            let limits = Some(context.initial_limits.clone());
            let genesis = bequest_recovery::record::Genesis { limits, ..Default::default() };
            let machine = crate::state_machine::kv::KeyValue::open(&store, context.uuid, &genesis);
            machine.map_err(|error| MachineError::new(error.to_string()))
        })
        .await
    }

    /// Rescues a group with the state machine that `open` returns. It is only recovered and asked for a snapshot.
    ///
    /// [`JoinContext::dir`] is the copy of the directory that [`Node::join_api`](crate::Node::join_api) gave it. A state
    /// machine that keeps its files elsewhere should open a copy of them. A volatile one can be rescued only while the
    /// node's log still starts at the first entry.
    ///
    /// # Errors
    /// [`BackupError::Rescue`], [`BackupError::Exists`] or [`BackupError::Write`], or [`BackupError::Bootstrap`] if the
    /// limits are invalid.
    pub async fn run<M: StateMachine>(
        self,
        open: impl FnOnce(&JoinContext) -> Result<M, MachineError> + Send + 'static,
    ) -> Result<BackupInfo, BackupError> {
        let Self { copy, output, limits, is_state_limit_given, kind, observer } = self;
        let needs_no_guess = is_state_limit_given || copy.limits.is_some();
        let GroupLimits { initial: limits, current } = copy.limits.clone().unwrap_or(GroupLimits::unchanged(limits));
        // The directory does not say whether the group had a snapshot store.
        check_limits_with_store(&limits).map_err(bad_limit)?;
        background::run(observer, move |reporter| {
            let uuid = Uuid(copy.log.meta.uuid);
            let name = copy.log.meta.name.clone();
            let context = JoinContext { name, uuid, initial_limits: limits.clone(), dir: copy.machine_dir.clone() };
            let machine = open(&context).map_err(unreadable)?;
            let (mut applier, _) = Applier::recover_bound(Box::new(machine), Some(uuid)).map_err(unreadable)?;
            let applied = check_state(&applier, &copy, &limits)?;
            let writer = output.start(applied).map_err(|cause| output.error(cause))?;
            let state_limit = applier.state_limit();
            let mut file = RescueFile {
                writer,
                reporter,
                output: &output,
                state_limit,
                uses_initial_limit: false,
                total_bytes: None,
            };
            file.add_log(&copy, applied)?;
            if file.uses_initial_limit && !needs_no_guess {
                return Err(RescueError::UnknownStateLimit { likely: limits.state_bytes }.into());
            }
            file.total_bytes = applier.state_bytes().map(|bytes| bytes.saturating_add(file.writer.bytes()));
            if applied > 0 {
                file.add_state(applier.snapshot().map_err(unreadable)?)?;
            }
            let metadata = describe(&copy, applied, GroupLimits { initial: limits, current }, file.state_limit);
            // Any state machine can rescue a bare log, so only a state shows the group's kind.
            let metadata = metadata.with_kind((applied > 0 && copy.api.is_none()).then_some(kind));
            let mut marks = copy.marks;
            if copy.is_reported && applied > 0 {
                marks.is_in_doubt = true;
            }
            file.writer.marked(marks).finish(&metadata).map_err(|cause| output.error(cause))?;
            let caller = file.reporter.caller();
            let bytes = output.commit(&caller)?;
            let (last_index, _) = copy.end(applied);
            Ok(BackupInfo::new(metadata, marks, last_index, bytes))
        })
        .await
    }
}

/// Like [`RescueJob::limits`], if the state limit is only a guess that no replay may depend on.
pub fn with_likely_limits(job: RescueJob, limits: Limits) -> RescueJob {
    RescueJob { limits, is_state_limit_given: false, ..job }
}

fn refuse_inside(data_dir: &Path, directory: &Path) -> io::Result<()> {
    match (data_dir.canonicalize(), directory.canonicalize()) {
        (Ok(data_dir), Ok(directory)) if directory.starts_with(&data_dir) => {
            Err(io::Error::new(ErrorKind::InvalidInput, "it is inside the data directory; choose another place"))
        }
        _ => Ok(()),
    }
}

/// Checks that the state reaches the start of the log and fits a given limit. Returns the index of the state.
fn check_state(applier: &Applier, copy: &LocalCopy, limits: &Limits) -> Result<u64, RescueError> {
    let applied = applier.applied();
    let limit = limits.state_bytes;
    if applied < copy.log.base.index {
        return Err(RescueError::StateBehindLog { applied, log_start: copy.log.base.index + 1 });
    }
    match applier.state_bytes() {
        Some(bytes) if bytes > limit && applier.state_limit().is_none() && copy.limits.is_none() => {
            Err(RescueError::StateExceedsLimit { bytes, limit })
        }
        _ => Ok(applied),
    }
}

fn describe(copy: &LocalCopy, applied: u64, limits: GroupLimits, state_limit: Option<u64>) -> Metadata {
    let GroupLimits { initial, current } = limits;
    let (_, last_term) = copy.end(applied);
    Metadata {
        name: copy.log.meta.name.clone(),
        uuid: Uuid(copy.log.meta.uuid).to_bytes(),
        origin_uuid: copy.origin.clone().unwrap_or_default(),
        api: copy.api.clone(),
        members: vec![copy.node],
        limits: Limits { state_bytes: state_limit.unwrap_or(initial.state_bytes), ..current },
        initial_limits: initial,
        logs_state_limit: state_limit.is_some(),
        last_term,
        survivor: Some(Survivor { node: copy.node, committed: copy.committed().max(applied) }),
        ..Metadata::default()
    }
}

struct RescueFile<'a> {
    writer: Writer,
    reporter: Reporter,
    output: &'a Output,
    /// The last limit that an entry has set.
    state_limit: Option<u64>,
    /// A command precedes every such entry, so its result depends on the limit that the group was created with.
    uses_initial_limit: bool,
    total_bytes: Option<u64>,
}

impl RescueFile<'_> {
    /// Adds the entries after `applied`. The stored commit index lags, so stopping there would lose acknowledged writes.
    fn add_log(&mut self, copy: &LocalCopy, applied: u64) -> Result<(), BackupError> {
        let mut next = applied + 1;
        let (last_index, _) = copy.end(applied);
        let end = last_index + 1;
        while next < end {
            for entry in copy.store.entries(copy.log.meta.uuid, next, end, PAGE_BYTES).map_err(RescueError::from)? {
                let bequest_storage::LogEntry { index, term, kind, data, context, .. } = entry;
                if kind == 0 && !data.is_empty() {
                    self.follow_state_limit(&data);
                }
                let written = self.writer.entry(Entry { index, term, kind: kind.into(), data, context });
                self.report(written)?;
                next = index + 1;
            }
        }
        Ok(())
    }

    fn follow_state_limit(&mut self, data: &Bytes) {
        match Payload::decode(data) {
            Ok(Payload::Control(Control::SetStateLimit(bytes))) => self.state_limit = Some(bytes),
            Ok(
                Payload::Control(_)
                | Payload::Command(Command::Internal | Command::OpenSession | Command::OpenSessionAs(_)),
            ) => {}
            _ => self.uses_initial_limit |= self.state_limit.is_none(),
        }
    }

    fn add_state(&mut self, snapshot: SnapshotStream) -> Result<(), BackupError> {
        let mut written = Ok(());
        let read = snapshot.write_to(&mut |chunk| {
            let result = self.writer.chunk(&chunk);
            self.report(result).map_err(|error| {
                written = Err(error);
                MachineError::new("cannot write the backup")
            })
        });
        // A failed write fails the read too, so the write's error is the real cause.
        written?;
        read.map_err(unreadable)
    }

    fn report(&mut self, written: io::Result<()>) -> Result<(), BackupError> {
        let bytes = self.writer.bytes();
        let total_bytes = self.total_bytes.map(|total| total.max(bytes));
        let reported = written.and_then(|()| self.reporter.report(Stage::Writing, bytes, total_bytes));
        reported.map_err(|cause| self.output.error(cause))
    }
}

fn unreadable(error: impl std::error::Error) -> BackupError {
    RescueError::Unreadable { cause: error.to_string() }.into()
}
