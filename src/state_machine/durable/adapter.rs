//! Adapts a [`DurableStateMachine`] to [`StateMachine`].
//!
//! A restore commits the index and the rows to the received copy, and only then installs it. The installation is the one
//! step that changes the state, so a crash leaves either the old state with its rows or the new state with its rows.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::rows::{self, Rows, index_row};
use super::{CopyOpener, DurableStateMachine};
use crate::driver::sync::lock;
use crate::ops::monitor::printable::Printable;
use crate::state_machine::files::{CopyChecks, Result, Staging, describe, machine_error};
use crate::state_machine::traits::{CopyIndex, FlushJob};
use crate::state_machine::typed::{TYPE_QUERY, codec};
use crate::{CodecError, MachineError, Recovered, Restore, RowChange, Snapshot, Stamp, StateMachine};

/// Keeps a node in a crash loop from filling its disk with copies of a state that has no rows.
const FOUND_COPIES_MAX: usize = 4;
/// A wait of this length for `open_copy` is logged.
const SLOW_OPEN: Duration = Duration::from_millis(100);

/// Adapts a [`DurableStateMachine`] to [`StateMachine`], for example for the [test kit](crate::testkit).
///
/// Its associated functions convert values as those of [`Typed`](crate::Typed) do.
#[derive(Debug)]
pub struct Durable<M> {
    /// A snapshot's thread borrows it for `open_copy`.
    machine: Arc<Mutex<M>>,
    dir: PathBuf,
    /// The index of the last recovery, commit or restore.
    committed: Option<u64>,
    staging: Option<Staging>,
    stamp: Option<Stamp>,
    /// Whether a commit's rows have been read back. Once is enough to expose a state machine that drops them.
    has_checked_rows: bool,
    /// An installation began and did not succeed, so the state may be the old or the new one.
    is_indeterminate: bool,
}

impl<M: DurableStateMachine> Durable<M> {
    /// Wraps an opened state machine. `dir` is the directory for its [`Staging`].
    pub fn new(machine: M, dir: &Path) -> Self {
        let machine = Arc::new(Mutex::new(machine));
        let dir = dir.to_owned();
        Self {
            machine,
            dir,
            committed: None,
            staging: None,
            stamp: None,
            has_checked_rows: false,
            is_indeterminate: false,
        }
    }

    /// Encodes a command. Propose it only to a group of `M`: the replicas of another type would stop at it.
    ///
    /// # Errors
    /// If the command would not [survive encoding](crate::TypedStateMachine#encoding).
    pub fn encode_command(command: &M::Command) -> Result<Bytes, CodecError> {
        codec::encode_command(command)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the bytes are not a command of `M`.
    pub fn decode_command(bytes: &[u8]) -> Result<M::Command, CodecError> {
        codec::decode(bytes)
    }

    /// Decodes the answer to a command.
    ///
    /// # Errors
    /// If the bytes are not an answer of `M`.
    pub fn decode_answer(bytes: &[u8]) -> Result<M::Answer, CodecError> {
        codec::decode(bytes)
    }

    /// Encodes a query.
    ///
    /// # Errors
    /// If the query would not [survive encoding](crate::TypedStateMachine#encoding).
    pub fn encode_query(query: &M::Query) -> Result<Bytes, CodecError> {
        codec::encode(query)
    }

    /// Decodes the answer to a query.
    ///
    /// # Errors
    /// If the bytes are not a query answer of `M`.
    pub fn decode_query_answer(bytes: &[u8]) -> Result<M::QueryAnswer, CodecError> {
        codec::decode(bytes)
    }

    fn machine(&self) -> MutexGuard<'_, M> {
        lock(&self.machine)
    }

    fn staging(&mut self) -> Result<Staging, MachineError> {
        if let Some(staging) = &self.staging {
            return Ok(staging.clone());
        }
        let staging = Staging::open_without_waiting(&self.dir)?;
        Ok(self.staging.insert(staging).clone())
    }

    fn check_usable(&self) -> Result<(), MachineError> {
        match self.is_indeterminate {
            true => Err(MachineError::unreadable("a restore failed while it replaced the state; join the group again")),
            false => Ok(()),
        }
    }
}

/// Opens a snapshot's copy, and returns what it says about its index.
fn read_index<M: DurableStateMachine>(
    opener: Option<CopyOpener<M>>,
    machine: &Weak<Mutex<M>>,
    path: &Path,
) -> Result<CopyIndex> {
    let copy = if let Some(open) = opener {
        open(path)?
    } else {
        // A replica whose state machine is gone has stopped, and publishes nothing.
        let Some(machine) = machine.upgrade() else { return Ok(CopyIndex::Unknown) };
        let machine = lock(&machine);
        let began = Instant::now();
        let copy = machine.open_copy(path)?;
        let took = began.elapsed();
        if took >= SLOW_OPEN {
            tracing::warn!(?took, "commands have waited for open_copy; implement copy_opener instead");
        }
        copy
    };
    rows::of_copy(&copy)
}

impl<M: DurableStateMachine> StateMachine for Durable<M> {
    fn recover(&mut self) -> Result<Recovered, MachineError> {
        // Opening the staging directory removes what a crash left there.
        self.staging()?;
        let recovered = rows::recover(&*self.machine()).map_err(machine_error)?;
        self.committed = Some(recovered.applied);
        Ok(recovered)
    }

    fn secure_found_data(&mut self, applied: u64) -> Result<bool, MachineError> {
        let kept = self.dir.join("bequest-found");
        let has_unlogged_data =
            if applied == 0 { self.machine().has_data().map_err(machine_error)? } else { Some(false) };
        match has_unlogged_data {
            Some(true) => {
                return Err(MachineError::new(
                    "the state has data that the group does not know; move it away. To start from it, create the \
                     group with `admin::create_from`, as `bequest-sqlite init --from FILE` does",
                ));
            }
            None => {
                // An earlier join may have found another state, such as an empty one.
                let later = (1..FOUND_COPIES_MAX).map(|number| kept.with_extension(number.to_string()));
                let Some(kept) = [kept.clone()].into_iter().chain(later).find(|path| !path.exists()) else {
                    tracing::warn!(path = %kept.display(), "the first state is not copied; delete the earlier copies, or implement has_data");
                    return Ok(true);
                };
                // Some state machines cannot take a snapshot before their first commit, and have nothing to keep.
                let staging = self.staging()?;
                let keep = AssertUnwindSafe(|| staging.keep(|to| self.machine().snapshot(to), &kept));
                if let Err(error) = catch_unwind(keep).unwrap_or_else(|_| Err("it panicked".into())) {
                    tracing::warn!(error = %Printable(&error), "cannot copy the first state; implement has_data");
                    return Ok(true);
                }
            }
            Some(false) => {}
        }
        Ok(kept.exists())
    }

    fn try_apply(&mut self, index: u64, command: &Bytes) -> Result<Bytes, MachineError> {
        self.check_usable()?;
        let stamp = self.stamp.take().unwrap_or_else(|| Stamp::fallback(index));
        codec::apply(index, command, |command| self.machine().apply(index, command, stamp).map_err(machine_error))
    }

    fn commit(&mut self, applied: u64, rows: &[RowChange]) -> Result<(), MachineError> {
        self.check_usable()?;
        let (key, value) = index_row(applied);
        let changes = [rows, &[(key, Some(value))]].concat();
        self.machine().commit(&changes).map_err(machine_error)?;
        self.committed = Some(applied);
        if !self.has_checked_rows {
            self.has_checked_rows = true;
            rows::check_commit(&*self.machine(), &changes).map_err(machine_error)?;
        }
        Ok(())
    }

    fn begin_flush(&mut self) -> Option<FlushJob> {
        // Only another restore can make this state usable again.
        if self.is_indeterminate {
            return None;
        }
        self.machine().begin_flush()
    }

    fn has_typed_commands(&self) -> bool {
        true
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        if query == TYPE_QUERY {
            return Ok(std::any::type_name::<Self>().into());
        }
        self.check_usable()?;
        let query = codec::decode(query).map_err(machine_error)?;
        let answer = self.machine().query(query).map_err(|error| MachineError::unreadable(describe(&*error)))?;
        codec::encode(&answer).map_err(machine_error)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        self.check_usable()?;
        let opener = self.machine().copy_opener();
        let machine = Arc::downgrade(&self.machine);
        let checks = CopyChecks {
            verify: M::verify_copy,
            read_index: Some(Box::new(move |path| read_index(opener, &machine, path))),
            committed: self.committed,
        };
        self.staging()?.checked_snapshot(|to| self.machine().snapshot(to), checks)
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        self.staging()?.restore_choosing(move |copy, choose| {
            M::verify_copy(copy.path())?;
            let mut opened = self.machine().open_copy(copy.path())?;
            let Recovered { applied, rows } = choose(rows::of_copy(&opened)?)?;
            let rows: Rows = rows.into_iter().chain([index_row(applied)]).collect();
            rows::replace(&mut opened, &rows)?;
            drop(opened);
            copy.sync()?;
            self.is_indeterminate = true;
            self.machine().restore(copy)?;
            rows::check_all(&*self.machine(), &rows, "restore")?;
            self.committed = Some(applied);
            self.is_indeterminate = false;
            Ok(())
        })
    }

    fn uses_stamps(&self) -> bool {
        true
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        self.stamp = Some(stamp);
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        self.machine().supported_versions()
    }

    fn command_version(&self) -> Option<fn(&[u8]) -> u32> {
        Some(|command| codec::decode(command).map_or(1, |command| M::version_of(&command)))
    }

    fn upgrade_to(&mut self, version: u32) -> Result<(), MachineError> {
        self.check_usable()?;
        self.machine().upgrade_to(version).map_err(machine_error)
    }

    fn state_digest(&self, index: u64) -> Option<u64> {
        self.machine().state_digest(index)
    }

    fn state_size_bytes(&self) -> Option<u64> {
        self.machine().state_size_bytes()
    }

    fn set_state_limit(&mut self, bytes: u64) {
        self.machine().set_state_limit(bytes);
    }

    fn uses_time(&self) -> bool {
        self.machine().uses_time()
    }

    fn advance_time(&mut self, index: u64, now: Duration) -> Result<(), MachineError> {
        self.check_usable()?;
        self.machine().advance_time(index, now).map_err(machine_error)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.machine().next_deadline()
    }

    fn writes_lost(&mut self, index: u64) -> Result<(), MachineError> {
        self.check_usable()?;
        self.machine().writes_lost(index).map_err(machine_error)
    }

    fn ready_to_lead(&self) -> bool {
        !self.is_indeterminate && self.machine().ready_to_lead()
    }
}
