//! The traits that a service implements to be replicated.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::stamp::Stamp;

/// The maximum size of a snapshot chunk, in bytes.
pub const CHUNK_BYTES_MAX: usize = 512 * 1024;

/// An error returned by a state machine.
///
/// Unless a method says otherwise, it stops the group on this node. No data is lost.
#[derive(Debug, thiserror::Error)]
#[error("state machine failed: {message}")]
pub struct MachineError {
    message: String,
    unreadable: bool,
}

impl MachineError {
    /// An error with a message for the operator.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), unreadable: false }
    }

    /// Creates the error for a valid [query](StateMachine::query) whose state cannot be read. The caller receives
    /// [`ReadError::Unreadable`](crate::ReadError::Unreadable) and may try another node. That causes no rebuild.
    ///
    /// From [`StateMachine::snapshot`] or [`Snapshot::write_to`], this error says that the state is corrupt. If a second
    /// snapshot fails in the same way, the state is rebuilt once another node can lead, unless the group has diverged.
    pub fn unreadable(message: impl Into<String>) -> Self {
        Self { message: message.into(), unreadable: true }
    }

    pub(crate) fn is_unreadable(&self) -> bool {
        self.unreadable
    }
}

/// A change to the library's rows in a durable state machine: an opaque key, and a value or `None` to delete it.
///
/// A key occurs at most once in one commit, so the changes may be stored in any order. A value may replace that of an
/// earlier commit. A deletion may name a key that was never stored, which is no error.
pub type RowChange = (Bytes, Option<Bytes>);

/// Blocks until the batches that were committed before its creation are on disk.
#[cfg_attr(not(feature = "node-lite"), allow(unreachable_pub, reason = "the module `durable` exports it"))]
pub type FlushJob = Box<dyn FnOnce() -> Result<(), Box<dyn std::error::Error + Send + Sync>> + Send>;

/// The applied index and the library's rows, as a durable state machine last stored them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Index of the last entry whose effect is in the state; 0 for an empty or volatile machine.
    pub applied: u64,
    /// The library's rows, as of that index.
    pub rows: Vec<(Bytes, Bytes)>,
}

/// The deterministic state machine that a group replicates.
///
/// Methods are called one at a time and in log order, but not always on the same thread. The same commands must produce
/// the same state and responses on every node and in every replay. Replicas compare digests of their responses, and
/// report a difference as [`Diverged`](crate::ReasonCode::Diverged).
///
/// Commands come in batches. Each batch ends with [`commit`](Self::commit), and only then are its callers answered.
/// [`query`](Self::query), [`snapshot`](Self::snapshot) and [`restore`](Self::restore) are called only between batches.
///
/// A *volatile* state machine implements only [`apply`](Self::apply) or [`try_apply`](Self::try_apply), `query`,
/// `snapshot` and `restore`. It is rebuilt from a snapshot and the log at every
/// start. A *durable* one also implements [`recover`](Self::recover) and [`commit`](Self::commit), and replays only the
/// entries that it lacks.
///
/// A durable state machine must also store the library's [rows](RowChange). They hold the client sessions, the state
/// limit, the version and the group time, and bind the state to its group.
/// A join fails with [`ForeignState`](crate::GroupError::ForeignState) if the state belongs to
/// another group, and with [`RowsLost`](crate::GroupError::RowsLost) if session rows were discarded.
pub trait StateMachine: Send + 'static {
    /// Loads the durable state. Called once, before any other method.
    ///
    /// # Errors
    /// If the state cannot be read. The join fails.
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        Ok(Recovered::default())
    }

    /// Applies one committed command and returns its response. `index` increases, but may skip values.
    ///
    /// A slice of `command` avoids a copy, but pins a buffer of up to a megabyte. Copy data that outlives the next
    /// [`commit`](Self::commit).
    ///
    /// Must not panic. The command is committed, so every replica would stop at it after every restart. Encode an error
    /// in the response instead.
    ///
    /// Must not hang. A leader that applies nothing for thirty seconds transfers leadership if another node is
    /// available, and its pending callers keep waiting.
    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        let _ = (index, command);
        panic!("{} implements neither `apply` nor `try_apply`", std::any::type_name::<Self>())
    }

    /// As [`apply`](Self::apply), for a state machine that can fail locally, for example on a disk read.
    ///
    /// The library calls only this method. Implement either this one or `apply`.
    ///
    /// # Errors
    /// An error stops the group on this node and discards the current batch, whose callers receive `Unknown`. Another
    /// node takes over. The command is never skipped: other replicas apply it, and so does this one when it joins again.
    /// An error that depends only on the command would stop every replica, so encode that in the response instead.
    fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, MachineError> {
        Ok(self.apply(index, command))
    }

    /// Returns the versions of the service whose behaviour and state this code implements, within `1..=65535`.
    ///
    /// A group begins at the lowest version of its first leader. Its version rises through the log once every member is
    /// running and supports a higher one, and never falls. Until then, the state machine must behave as before. A replica
    /// stops at an entry or a snapshot of a version that it does not support.
    ///
    /// Called once, after [`recover`](Self::recover).
    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=1
    }

    /// Returns a function that gives the lowest [version](Self::supported_versions) that knows a command.
    ///
    /// A command that needs more than the group's version is then refused with
    /// [`VersionTooLow`](crate::ProposeError::VersionTooLow), instead of stopping the replicas that run older code. A
    /// `Client` first waits for the rise, within its timeout, unless a hold or a member's release prevents that.
    ///
    /// Called once, after [`recover`](Self::recover). The function runs in the proposing task, and only while the group is
    /// below the highest supported version.
    fn command_version(&self) -> Option<fn(&[u8]) -> u32> {
        None
    }

    /// Migrates the state from the previous version to `version`, whose behaviour applies from the next command on.
    ///
    /// Called once for each version from 2 on, at the same index on every replica and in every replay. It is not repeated
    /// after a recovery or restore, so record the version in the state. Effects belong to the current batch.
    ///
    /// # Errors
    /// As [`try_apply`](Self::try_apply).
    fn upgrade_to(&mut self, version: u32) -> Result<(), MachineError> {
        let _ = version;
        Ok(())
    }

    /// Returns whether commands need a [stamp](Self::set_stamp), which adds 18 bytes to each.
    ///
    /// Called once, after [`recover`](Self::recover).
    fn uses_stamps(&self) -> bool {
        false
    }

    /// Gives the next command its wall-clock time and random seed. Use them instead of a clock or a system generator.
    ///
    /// Called before each command if [`uses_stamps`](Self::uses_stamps). A command that was proposed by a node without
    /// stamps gets the Unix epoch, and a seed derived from its index.
    fn set_stamp(&mut self, stamp: Stamp) {
        let _ = stamp;
    }

    /// Returns a hash of the state after the entry at `index`, including the current batch. Replicas compare it.
    ///
    /// Called after every entry. Either maintain the hash as the state changes, or compute it only at some indexes, such
    /// as multiples of 10,000. It must not depend on the release of the service, except through the group's version.
    /// That rules out `DefaultHasher`, whose algorithm can change with Rust's release. Nor may it depend on the order of a
    /// `HashMap`, or on anything that a snapshot leaves out.
    fn state_digest(&self, index: u64) -> Option<u64> {
        let _ = index;
        None
    }

    /// Sets the group's `state_bytes` limit for the commands that follow. Enforcing it is up to the state machine.
    ///
    /// A new limit is a log entry, so each command sees the same limit on every replica. The library stores it, and
    /// repeats this call before the first command after a recovery or restore. Until the first call, the limit is the one
    /// that the group was created with.
    fn set_state_limit(&mut self, bytes: u64) {
        let _ = bytes;
    }

    /// Returns whether the state machine needs [group time](Self::advance_time).
    ///
    /// Called once, after [`recover`](Self::recover).
    fn uses_time(&self) -> bool {
        false
    }

    /// Sets the group time to `now`. Must handle every deadline at or before `now`, deterministically.
    /// The time runs only if [`uses_time`](Self::uses_time).
    ///
    /// Group time is part of the log. It starts at zero, never decreases, and never runs faster than the leaders' clocks.
    /// A deadline of `now + ttl` set by a command is therefore reached at least `ttl` after that command was proposed.
    /// Group time is not a wall clock: it pauses during failovers and outages, and while an idle group has no deadline.
    ///
    /// Every replica makes the same calls: one for each entry that advances the time, and one before each command, with
    /// that command's `index` and an unchanged `now`. So `apply` can always use the latest `now`, even after a recovery
    /// or restore. If queries need it, store it with the state. Effects belong to the current batch, like a command's.
    ///
    /// The holder of a lease should count from its first attempt to propose, and subtract a margin for clock drift. An
    /// outage uses up at most one second of a lease. Repeated failovers slow the time down, but do not stop it.
    ///
    /// While there is a deadline, an idle group writes two small entries per second, so a query sees a time that may be
    /// 500 ms old. An expiry is not a command, so it does not appear in change streams.
    ///
    /// # Errors
    /// As [`try_apply`](Self::try_apply).
    fn advance_time(&mut self, index: u64, now: Duration) -> Result<(), MachineError> {
        let _ = (index, now);
        Ok(())
    }

    /// Returns the earliest group time at which [`advance_time`](Self::advance_time) has work to do.
    ///
    /// While there is one, the leader keeps the time running, provided that [`uses_time`](Self::uses_time). Called after
    /// each batch, recovery and restore, so it must be cheap.
    fn next_deadline(&self) -> Option<Duration> {
        None
    }

    /// Reports that the group was restored from a backup which may lack acknowledged writes, and continues at `index`.
    ///
    /// Clients may still rely on leases that those writes granted or renewed. Restart the TTL of every lease, refuse to
    /// renew any of them, and grant nothing for the longest TTL. Also raise your own counters that must never repeat.
    /// `index` exceeds every index of the old group.
    ///
    /// Called on every replica and in every replay, after the backup's last command. It is preceded by
    /// [`advance_time`](Self::advance_time) like a command, and its effects belong to the current batch. It is not called
    /// if the backup had every write, or if release 0.1.8 or earlier made the restore.
    ///
    /// # Errors
    /// As [`try_apply`](Self::try_apply).
    fn writes_lost(&mut self, index: u64) -> Result<(), MachineError> {
        let _ = index;
        Ok(())
    }

    /// Ends a batch. Must store the batch's effects, `applied` and the changes in `rows` atomically.
    ///
    /// They need not be on disk on return. A crash may lose any number of whole batches, but only the most recent ones.
    /// Those are replayed from the index that [`recover`](Self::recover) returns.
    ///
    /// # Errors
    /// If the state cannot be written. The node stops this group.
    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        let _ = (applied, rows);
        Ok(())
    }

    /// Returns a job that makes all batches so far durable. Implement this if [`commit`](Self::commit) can leave them
    /// in memory for long, as an engine without its own write-ahead log does.
    ///
    /// The node then keeps the entries in its local log until a job has covered them, so a restart needs no snapshot.
    /// `None` means that no job is needed. The call comes between batches, after each restore and about four times per
    /// WAL limit of writes, and must be fast. The job runs on another thread, beside commands and snapshots, but not beside a restore or another
    /// such job. If it fails, the node stops this group.
    fn begin_flush(&mut self) -> Option<FlushJob> {
        None
    }

    /// Runs a read-only query. Commands wait meanwhile, and after thirty seconds this node may lose its leadership. Run
    /// slow reads on your own threads, after [`Client::barrier`](crate::Client::barrier).
    ///
    /// # Errors
    /// If the query is invalid, or the state cannot be read ([`MachineError::unreadable`]).
    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError>;

    /// Takes a consistent view of the state. Must be fast: another thread writes the view out while commands are
    /// applied.
    ///
    /// # Errors
    /// If no view can be taken. The node retries later.
    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError>;

    /// Starts replacing the whole state. The old state must remain intact until [`Restore::finish`].
    ///
    /// # Errors
    /// If the restore cannot start. The node stops this group.
    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError>;

    /// Returns whether this node may become leader. A current leader remains one until it transfers leadership.
    ///
    /// Called after each batch and ten times per second, so it must be cheap. While it returns `false` on every running
    /// node, the group has no leader, so it must not wait for a write or a linearizable read.
    fn ready_to_lead(&self) -> bool {
        true
    }

    /// Notifies the state machine that this node became leader (`true`) or stepped down. Informational only.
    fn leadership(&mut self, leading: bool) {
        let _ = leading;
    }

    /// Returns the size of the state in bytes, if known. Called after each batch, so it must be cheap.
    ///
    /// The group's health reports it beside the `state_bytes` limit, and the node logs a warning at 80% of that limit.
    /// Enforcing the limit is up to the state machine. The leader also paces snapshots by this size, but refuses one only
    /// for its real size. A rescue fails unless it is given a limit of at least this size, or the state has its own.
    ///
    /// Count what a snapshot must hold: the data, with its indexes and any history that you keep. Leave out caches,
    /// journals and temporary copies, and free space if you can. An estimate is enough, and it may differ between replicas.
    /// The length of the file will do if the engine reports nothing better, but it can cause the warning early.
    ///
    /// A snapshot's real size includes any free pages that you copy.
    fn state_size_bytes(&self) -> Option<u64> {
        None
    }

    /// Called at a join, after `recover`. Returns whether the state may have begun with data that is in no log.
    #[doc(hidden)]
    fn secure_found_data(&mut self, applied: u64) -> Result<bool, MachineError> {
        let _ = applied;
        Ok(false)
    }

    /// Returns whether its commands have the typed encoding.
    #[doc(hidden)]
    fn has_typed_commands(&self) -> bool {
        false
    }
}

/// Lets nodes run different types, such as two releases of a service.
impl StateMachine for Box<dyn StateMachine> {
    fn secure_found_data(&mut self, applied: u64) -> Result<bool, MachineError> {
        (**self).secure_found_data(applied)
    }

    fn has_typed_commands(&self) -> bool {
        (**self).has_typed_commands()
    }

    fn recover(&mut self) -> Result<Recovered, MachineError> {
        (**self).recover()
    }

    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        (**self).apply(index, command)
    }

    fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, MachineError> {
        (**self).try_apply(index, command)
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        (**self).supported_versions()
    }

    fn command_version(&self) -> Option<fn(&[u8]) -> u32> {
        (**self).command_version()
    }

    fn upgrade_to(&mut self, version: u32) -> Result<(), MachineError> {
        (**self).upgrade_to(version)
    }

    fn uses_stamps(&self) -> bool {
        (**self).uses_stamps()
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        (**self).set_stamp(stamp);
    }

    fn state_digest(&self, index: u64) -> Option<u64> {
        (**self).state_digest(index)
    }

    fn set_state_limit(&mut self, bytes: u64) {
        (**self).set_state_limit(bytes);
    }

    fn uses_time(&self) -> bool {
        (**self).uses_time()
    }

    fn advance_time(&mut self, index: u64, now: Duration) -> Result<(), MachineError> {
        (**self).advance_time(index, now)
    }

    fn next_deadline(&self) -> Option<Duration> {
        (**self).next_deadline()
    }

    fn writes_lost(&mut self, index: u64) -> Result<(), MachineError> {
        (**self).writes_lost(index)
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        (**self).commit(applied, rows)
    }

    fn begin_flush(&mut self) -> Option<FlushJob> {
        (**self).begin_flush()
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        (**self).query(query)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        (**self).snapshot()
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        (**self).restore()
    }

    fn ready_to_lead(&self) -> bool {
        (**self).ready_to_lead()
    }

    fn leadership(&mut self, leading: bool) {
        (**self).leadership(leading);
    }

    fn state_size_bytes(&self) -> Option<u64> {
        (**self).state_size_bytes()
    }
}

/// A consistent view of a state machine's state, which can be written out in chunks.
pub trait Snapshot: Send {
    /// Writes the state as at most 11,800 chunks of 1 to [`CHUNK_BYTES_MAX`] bytes.
    ///
    /// Aim for an average of at least 128 KiB. With too many chunks the snapshot fails, the WAL fills, and proposals
    /// are rejected as busy. Identical chunks are stored once across snapshots, so keep chunk boundaries stable.
    ///
    /// # Errors
    /// If the state cannot be read. An error from `chunk` must be returned immediately. Return
    /// [`MachineError::unreadable`] if the state is corrupt: this replica is then rebuilt from another.
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError>;

    /// Returns a probe for a snapshot that works for long before its first chunk.
    #[doc(hidden)]
    fn progress(&self) -> Option<ProgressProbe> {
        None
    }

    /// Returns a collision-resistant hash of the state, for a snapshot whose bytes differ between equal states.
    #[doc(hidden)]
    fn content_hash(&self) -> Option<[u8; 32]> {
        None
    }

    /// Takes over the check of a copy that can tell its own index. Call the reader after `write_to` has succeeded.
    #[doc(hidden)]
    fn take_copy_reader(&mut self) -> Option<CopyReader> {
        None
    }
}

/// Opens a snapshot's copy as a restore would, and returns what it says about its index.
pub(crate) type CopyReader = Box<dyn FnOnce() -> Result<CopyIndex, MachineError> + Send>;

/// Returns a number that changes while a snapshot makes progress, and `None` once it has ended. It may be slow.
pub(crate) type ProgressProbe = Box<dyn Fn() -> Option<u64> + Send>;

/// What a copy says about its own index.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CopyIndex {
    /// It has none, or its rows say nothing about its data.
    Unknown,
    /// Its rows have this index, which should be the snapshot's.
    Exact(u64),
    /// It has this index and these rows, which may be later than the snapshot's.
    Late(Recovered),
}

impl CopyIndex {
    /// Returns the copy's index and rows if they are later than its `snapshot`, and must be used instead.
    ///
    /// Undeclared, a differing index is ambiguous: the data may match either the rows or the snapshot.
    pub(crate) fn check(self, snapshot: u64) -> Result<Option<Recovered>, MachineError> {
        let (copy, remedy) = match self {
            Self::Late(own) if own.applied > snapshot => return Ok(Some(own)),
            Self::Exact(copy) if copy > snapshot => {
                (copy, "return `CopyKind::Late` from `copy_kind` if the job copies the data and the rows together")
            }
            Self::Exact(copy) | Self::Late(Recovered { applied: copy, .. }) if copy < snapshot => {
                (copy, "make `snapshot` copy every committed batch, for example by a checkpoint")
            }
            _ => return Ok(None),
        };
        Err(MachineError::new(format!(
            "the copy's rows are not of its snapshot's index: copy={copy} snapshot={snapshot}; {remedy}, or return \
             `CopyKind::DataOnly` if its data is exactly as of the call of `snapshot`"
        )))
    }
}

/// Returns the index and the rows with which a received copy is installed.
pub(crate) type ChooseRows<'a> = dyn FnMut(CopyIndex) -> Result<Recovered, MachineError> + 'a;

/// Rebuilds a state machine's state from the chunks of a snapshot.
pub trait Restore {
    /// Receives the next chunk, exactly as [`Snapshot::write_to`] wrote it.
    ///
    /// # Errors
    /// If the chunk is invalid or cannot be stored. The old state must remain intact.
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError>;

    /// Atomically installs the new state with the index `applied`, and replaces all the library's rows with `rows`.
    ///
    /// As with [`StateMachine::commit`], it need not be on disk on return. A crash may bring back the whole old state.
    ///
    /// # Errors
    /// If the state is incomplete or cannot be stored. The old state must remain intact.
    fn finish(self: Box<Self>, applied: u64, rows: &[(Bytes, Bytes)]) -> Result<(), MachineError>;

    /// Like [`finish`](Self::finish), for a copy that can tell its own index. The library calls only this method.
    #[doc(hidden)]
    fn finish_choosing(self: Box<Self>, choose: &mut ChooseRows<'_>) -> Result<(), MachineError> {
        let Recovered { applied, rows } = choose(CopyIndex::Unknown)?;
        self.finish(applied, &rows)
    }
}
