//! Typed state machines with their state on disk. The [`adapter`] makes one a [`StateMachine`].

pub(crate) mod adapter;
mod rows;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::files::{CopyJob, Received, Result};
use super::traits::FlushJob;
#[cfg(doc)]
use crate::StateMachine;
use crate::{RowChange, Stamp};

/// Opens a copy as [`DurableStateMachine::open_copy`] does, on any thread.
pub type CopyOpener<M> = Box<dyn FnOnce(&Path) -> Result<M> + Send>;

/// The moment of which [`DurableStateMachine::snapshot`] makes its copy. The copy's rows must confirm that, or it is
/// neither published nor restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyKind {
    /// The data and the rows are as of the call. A copy whose rows have another index is refused.
    View,
    /// The data and the rows are as of one commit: the last one before the call, or any later one. That allows an
    /// atomic checkpoint in the job. A restore continues from that commit, so the copy must include the rows.
    Late,
    /// The data is as of the call, but the rows may be of any other time. They are ignored, so nothing is checked.
    DataOnly,
}

/// A deterministic state machine with typed commands, whose state is a file or a directory.
///
/// The state includes the library's *rows*: opaque keys and values that hold the applied index and the client sessions.
/// After a restart, only the entries that follow the last surviving [`commit`](Self::commit) are replayed.
///
/// Methods are called one at a time. A *batch* is any number of calls of [`apply`](Self::apply),
/// [`upgrade_to`](Self::upgrade_to) and [`advance_time`](Self::advance_time), followed by one `commit`. Callers get their
/// answers after that commit. Queries, snapshots and restores happen only between batches.
///
/// Return an error only for a local failure, such as a full disk. An error that depends on the command would stop every
/// replica, so put that in the answer. Values have the [encoding](crate::TypedStateMachine#encoding) of a
/// [`TypedStateMachine`](crate::TypedStateMachine).
pub trait DurableStateMachine: Sized + Send + 'static {
    /// A change to the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command. Use a `Result` if commands can be rejected.
    type Answer: Serialize + DeserializeOwned;
    /// A read-only request.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type QueryAnswer: Serialize + DeserializeOwned;

    /// Applies the command at `index` as part of the current batch. Take the time and random numbers from `stamp`.
    ///
    /// If a call in a batch fails or panics, the library drops the state machine, which must discard the batch.
    ///
    /// # Errors
    /// The group stops on this node, and the batch is never committed. See [`StateMachine::try_apply`].
    fn apply(&mut self, index: u64, command: Self::Command, stamp: Stamp) -> Result<Self::Answer>;

    /// Ends a batch, which may be empty. Must store its effects and the changes in `rows` atomically.
    ///
    /// They need not be on disk on return, provided that a crash loses only the most recent whole batches. If they
    /// can stay in memory for long, implement [`begin_flush`](Self::begin_flush). No key [occurs twice](RowChange) in `rows`.
    ///
    /// # Errors
    /// The group stops on this node.
    fn commit(&mut self, rows: &[RowChange]) -> Result<()>;

    /// Returns a job that makes all batches so far durable, for an engine that runs without its own write-ahead log.
    /// See [`StateMachine::begin_flush`].
    fn begin_flush(&mut self) -> Option<FlushJob> {
        None
    }

    /// Returns all rows that [`commit`](Self::commit) has stored and not deleted, in any order.
    ///
    /// A join fails with `RowsLost` if the rows of client sessions are missing, and with `ForeignState` if the rows
    /// belong to another group. The library also reads the rows back after the first commit and after each restore. If
    /// one of these checks fails, fix your code and delete the state, which the next join then rebuilds.
    ///
    /// # Errors
    /// The join, commit or restore that needs them fails.
    fn rows(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Returns whether the state has more than opening a new one creates, if that is known.
    ///
    /// It is called at a join if nothing has been committed yet. Such data is in no log, so `Some(true)` fails the
    /// join: use [`create_from`](crate::admin::create_from) instead. After `None`, the library keeps a copy of the state
    /// in one of four `bequest-found*` beside its temporary files, and a new group takes its first snapshots at once.
    ///
    /// If that copy fails or four exist, the library logs a warning, and still takes those snapshots. The first leader's data is the group's once two
    /// snapshots are stored. A follower that starts before then with other data, or with none, diverges.
    ///
    /// # Errors
    /// The join fails.
    fn has_data(&self) -> Result<Option<bool>> {
        Ok(None)
    }

    /// Runs a read-only query. Commands wait meanwhile, so run long reads on your own threads after a barrier.
    /// If a read finds corruption, call [`Client::report_corruption`](crate::Client::report_corruption).
    ///
    /// # Errors
    /// The caller receives [`ReadError::Unreadable`](crate::ReadError::Unreadable).
    fn query(&self, query: Self::Query) -> Result<Self::QueryAnswer>;

    /// Takes a cheap view of the state, such as a read transaction, and returns a job that copies it.
    ///
    /// If taking a view is slow, as for a checkpoint that flushes, see [`copy_kind`](Self::copy_kind).
    ///
    /// The job runs on another thread while commands are applied. It must leave a closed copy at `to`, as described by
    /// [`Staging::snapshot`](crate::durable::Staging::snapshot). Write large files through a
    /// [`SyncingWriter`](crate::durable::SyncingWriter).
    ///
    /// A restore can also run beside the job. Unchanged blocks of the copy are stored only once in ZooKeeper, but a
    /// snapshot store always receives full snapshots.
    ///
    /// # Errors
    /// The snapshot is tried again later.
    fn snapshot(&mut self, to: PathBuf) -> Result<CopyJob>;

    /// Returns the kind of copy that [`snapshot`](Self::snapshot) makes. It is asked of each opened copy, and not of
    /// the running state, so it must also be true of those that earlier releases of your service have stored.
    fn copy_kind(&self) -> CopyKind {
        CopyKind::View
    }

    /// Checks a closed copy for corruption, such as by the engine's integrity check, and leaves its contents as they were.
    ///
    /// It is called before a snapshot is published, on that snapshot's thread, and before a received one is installed.
    /// Without it, a bad page on the leader's disk reaches every later snapshot, until you
    /// [report](crate::Client::report_corruption) it.
    ///
    /// An engine without a read-only mode may open the copy for writing: nothing else uses it, and its bytes may change
    /// as long as its data and rows do not. Close it before you return, and leave no journal beside `path`, because the
    /// library then uses whatever is at `path`. If the engine repairs the copy, return an error, as a repair can lose data.
    ///
    /// # Errors
    /// An error means that the copy is **corrupt**, unless it or one of its sources is
    ///
    /// - a [`CouldNotCheck`](crate::durable::CouldNotCheck), in which you should wrap your engine's I/O errors;
    /// - an [`io::Error`](std::io::Error) of any kind but `InvalidData`, `InvalidInput`, `NotFound`, `UnexpectedEof` and
    ///   `Other`; or
    /// - an error that quotes the system's text for a lack of file descriptors, memory, disk space or quota.
    ///
    /// A copy that could not be checked only fails the snapshot. The leader tries again, and yields to a ready standby.
    /// After a corrupt one, the leader is also rebuilt once another node can lead, unless the group has diverged.
    ///
    /// After either error, a replica that has received the copy keeps its state, and asks the leader once for a new
    /// snapshot. It stops if that fails too, if no other node leads, or if the group has diverged.
    fn verify_copy(path: &Path) -> Result<()> {
        let _ = path;
        Ok(())
    }

    /// Opens a copy that [`snapshot`](Self::snapshot) made, as a separate instance that shares nothing with this one.
    ///
    /// A restore reads its rows, commits the right ones and drops it, which must close its files. Before a snapshot is
    /// published, its copy is opened too, and dropped without a commit. Opening must therefore not write to a file that
    /// the copy shares with the state through a hard link.
    ///
    /// Implement either this method or [`copy_opener`](Self::copy_opener). This one may be called within a batch, and
    /// commands wait for it.
    ///
    /// # Errors
    /// The snapshot fails, or the restore fails and the old state remains.
    fn open_copy(&self, path: &Path) -> Result<Self> {
        let open = self.copy_opener().ok_or("the state machine implements neither `open_copy` nor `copy_opener`")?;
        open(path)
    }

    /// Returns a function that does the work of [`open_copy`](Self::open_copy) while commands are applied. Prefer it if
    /// opening reads the whole state, or waits for the disk.
    fn copy_opener(&self) -> Option<CopyOpener<Self>> {
        None
    }

    /// Atomically replaces the whole state, including the rows, with `copy`.
    ///
    /// Either [move](Received::move_to) it into place and reopen every connection, or import it from its
    /// [path](Received::path) in one transaction. The copy already has its rows, so a crash leaves a consistent state.
    ///
    /// # Errors
    /// The state is not used again until a restore succeeds or the group is joined again.
    fn restore(&mut self, copy: Received) -> Result<()>;

    /// Returns the versions that this code can run. See [`StateMachine::supported_versions`].
    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=1
    }

    /// Returns the lowest version that knows this command. See [`StateMachine::command_version`].
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Switches to `version` as part of the current batch, and records that. See [`StateMachine::upgrade_to`].
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    fn upgrade_to(&mut self, version: u32) -> Result<()> {
        let _ = version;
        Ok(())
    }

    /// Returns a digest of the state without its rows, including the current batch. See [`StateMachine::state_digest`].
    fn state_digest(&self, index: u64) -> Option<u64> {
        let _ = index;
        None
    }

    /// Returns the size of the state in bytes, if known. See [`StateMachine::state_size_bytes`].
    fn state_size_bytes(&self) -> Option<u64> {
        None
    }

    /// Sets the group's state limit for the commands that follow. See [`StateMachine::set_state_limit`].
    fn set_state_limit(&mut self, bytes: u64) {
        let _ = bytes;
    }

    /// Returns whether the state machine needs group time. See [`StateMachine::uses_time`].
    fn uses_time(&self) -> bool {
        false
    }

    /// Sets the group time and handles every deadline at or before it. See [`StateMachine::advance_time`].
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    fn advance_time(&mut self, index: u64, now: Duration) -> Result<()> {
        let _ = (index, now);
        Ok(())
    }

    /// Returns the earliest deadline, in group time. See [`StateMachine::next_deadline`].
    fn next_deadline(&self) -> Option<Duration> {
        None
    }

    /// Reports a restore from a backup that may lack writes. See [`StateMachine::writes_lost`].
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    fn writes_lost(&mut self, index: u64) -> Result<()> {
        let _ = index;
        Ok(())
    }

    /// Returns whether this node may become leader. See [`StateMachine::ready_to_lead`].
    fn ready_to_lead(&self) -> bool {
        true
    }
}
