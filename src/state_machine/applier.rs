//! Applies committed entries to the user's state machine and to the client sessions.
//!
//! An error or panic in user code becomes an error that names the index. The [`Applier`] then rejects every call,
//! because skipping an entry would make replicas diverge.

mod restoring;
mod stream;

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bequest_recovery::entry::Entry;
use bequest_recovery::planted;
use bequest_recovery::record::Uuid;
use bytes::Bytes;

pub use self::restoring::Restoring;
pub use self::stream::SnapshotStream;
use super::audit::SessionAudit;
use super::binding::{self, Binding};
use super::digest::{Digests, EntryDigest};
use super::limit::{LIMIT_ROW, StateLimit};
use super::preamble::Header;
use super::run::Run;
use super::sessions::{Admission, SessionTable};
use super::stamp::Stamp;
use super::time::{GroupTime, TIME_ROW};
use super::traits::{FlushJob, MachineError, StateMachine};
#[cfg(feature = "node-lite")]
use super::typed::{codec, fingerprint};
use super::version::{FIRST_VERSION, GroupVersion};
use crate::command::{Command, Control, Payload, SessionRequest};
use crate::error::{GroupError, ProposeError, ReadError};
use crate::replica::{Apply, Token};

const POISON_REMEDY: &str =
    "if every replica stops here, run a corrected build, or see \"poison command\" in the runbook";

/// The result of a committed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The state machine's response. A retried session request gets the original one.
    Machine(Bytes),
    /// A client session was opened.
    Opened {
        /// Its ID.
        session: u64,
    },
    /// Not applied: the client session is unknown, closed or evicted.
    SessionGone {
        /// The requested session.
        session: u64,
    },
    /// Not applied: the client session has used this sequence number for another command.
    SequenceReused {
        /// The session.
        session: u64,
        /// The sequence number.
        sequence: u64,
    },
    /// Not applied: the client session has settled this sequence number.
    Superseded {
        /// The session.
        session: u64,
        /// The sequence number.
        sequence: u64,
    },
    /// The entry had no command for the state machine.
    Nothing,
}

impl Answer {
    /// Converts the answer to the result that a caller of `propose` receives.
    ///
    /// # Errors
    /// If the command was not applied.
    pub fn into_result(self) -> Result<Bytes, ProposeError> {
        match self {
            Self::Machine(answer) => Ok(answer),
            Self::Opened { session } => Ok(Bytes::copy_from_slice(&session.to_be_bytes())),
            Self::Nothing => Ok(Bytes::new()),
            Self::SessionGone { session } => Err(ProposeError::SessionGone { session }),
            Self::SequenceReused { session, sequence } => Err(ProposeError::SequenceReused { session, sequence }),
            Self::Superseded { session, sequence } => Err(ProposeError::Superseded { session, sequence }),
        }
    }
}

/// Receives the index, command and response of each command that the state machine applies.
type Observer<'a> = dyn FnMut(u64, &[u8], &[u8]) + 'a;

/// A group's state on this node.
pub struct Applier {
    machine: Box<dyn StateMachine>,
    sessions: SessionTable,
    state_limit: StateLimit,
    time: GroupTime,
    uses_time: bool,
    uses_stamps: bool,
    command_version: Option<fn(&[u8]) -> u32>,
    version: GroupVersion,
    /// A rebirth should not begin below this index. It is kept until it is reported.
    snapshot_floor: Option<u64>,
    /// The digests that nobody has taken yet, if they are recorded.
    digests: Option<Digests>,
    run: Run,
    applied: u64,
    /// The index of the last restored copy. It can be later than its snapshot, so the entries up to it are skipped.
    copied: u64,
    failed: Option<GroupError>,
    /// The group that each commit and restore binds the state to.
    bind_to: Option<Uuid>,
}

impl std::fmt::Debug for Applier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Applier").field("applied", &self.applied).field("failed", &self.failed).finish_non_exhaustive()
    }
}

impl Applier {
    /// Recovers the durable state of `machine`.
    ///
    /// # Errors
    /// If recovery fails or the library's rows are corrupt.
    pub fn recover(machine: Box<dyn StateMachine>) -> Result<Self, GroupError> {
        Self::recover_bound(machine, None).map(|(applier, _)| applier)
    }

    /// As [`recover`](Self::recover), but rejects a state that is bound to another group or has lost rows.
    ///
    /// If an audit is returned, the group's history must pass it before anything is applied.
    pub(crate) fn recover_bound(
        mut machine: Box<dyn StateMachine>,
        bind_to: Option<Uuid>,
    ) -> Result<(Self, Option<SessionAudit>), GroupError> {
        let mut recovered = guard("recover", || machine.recover())?.map_err(|error| failure(&error))?;
        let stored = Binding::take_from(&mut recovered.rows)?;
        let state_limit = StateLimit::new(LIMIT_ROW.take_from(&mut recovered.rows)?);
        let time = GroupTime { row: TIME_ROW.take_from(&mut recovered.rows)? };
        let uses_time = guard("uses_time", || machine.uses_time())?;
        let uses_stamps = guard("uses_stamps", || machine.uses_stamps())?;
        let command_version = guard("command_version", || machine.command_version())?;
        let supported = guard("supported_versions", || machine.supported_versions())?;
        let version = GroupVersion::take_from(&mut recovered.rows, recovered.applied, supported)?;
        let sessions = SessionTable::from_rows(&recovered.rows, recovered.applied).map_err(|error| failure(&error))?;
        let applied = if planted!(AppliedIndexLost) { 0 } else { recovered.applied };
        let audit = match bind_to {
            Some(group) => binding::verify(stored, group, applied, &sessions)?,
            None => None,
        };
        let audit = audit.map(|audit| audit.with_rows(time.now().is_some(), version.current()));
        let has_found_data = bind_to.is_some()
            && guard("has_data", || machine.secure_found_data(applied))?.map_err(|error| failure(&error))?;
        let applier = Self {
            machine,
            sessions,
            state_limit,
            time,
            uses_time,
            uses_stamps,
            command_version,
            version,
            snapshot_floor: has_found_data.then_some(1),
            digests: None,
            run: Run::default(),
            applied,
            copied: 0,
            failed: None,
            bind_to,
        };
        Ok((applier, audit))
    }

    /// Index of the last entry that was applied or restored. The next one must follow it.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The index that the state has reached. It exceeds [`applied`](Self::applied) after the restore of a late copy.
    pub fn state_index(&self) -> u64 {
        self.applied.max(self.copied)
    }

    /// The index for commits and snapshots. It excludes the parts of an unfinished [`Run`], which have had no effect
    /// yet.
    pub(crate) fn resumable(&self) -> u64 {
        self.applied - self.run.entries()
    }

    /// Returns whether the state machine needs group time.
    pub fn uses_time(&self) -> bool {
        self.uses_time
    }

    pub(crate) fn command_version(&self) -> Option<fn(&[u8]) -> u32> {
        self.command_version
    }

    pub(crate) fn uses_stamps(&self) -> bool {
        self.uses_stamps
    }

    /// Returns the versions that the state machine supports.
    pub fn supported_versions(&self) -> RangeInclusive<u32> {
        self.version.supported()
    }

    /// Returns the group's version at the applied index.
    pub fn version(&self) -> u32 {
        self.version.current()
    }

    /// Takes the index below which the group's snapshots have become outdated since the last call.
    pub fn take_snapshot_floor(&mut self) -> Option<u64> {
        self.snapshot_floor.take()
    }

    /// Records a digest of every further entry, for [`take_digests`](Self::take_digests).
    pub fn record_digests(&mut self) {
        self.digests.get_or_insert_default();
    }

    /// Takes the recorded digests, if there are at least `count`.
    pub fn take_digests(&mut self, count: usize) -> Option<Digests> {
        self.digests.as_mut().filter(|recorded| recorded.digests.len() >= count).map(std::mem::take)
    }

    /// Returns the group time that remains until the state machine's next deadline.
    ///
    /// # Errors
    /// If the state machine panics. Every later call then fails too.
    pub fn time_to_deadline(&mut self) -> Result<Option<Duration>, GroupError> {
        if !self.uses_time || self.failed.is_some() {
            return Ok(None);
        }
        let deadline = guard("next_deadline", || self.machine.next_deadline());
        let deadline = deadline.inspect_err(|error| self.failed = Some(error.clone()))?;
        Ok(deadline.map(|deadline| deadline.saturating_sub(self.time.now().unwrap_or_default())))
    }

    /// Returns the state limit in bytes, if an applied entry has set it.
    pub fn state_limit(&self) -> Option<u64> {
        self.state_limit.row.get()
    }

    /// Applies consecutive committed entries and commits them as one batch. Returns the results of those with a token.
    ///
    /// # Errors
    /// If the state machine fails or panics, or an entry is from a newer release. The batch is then not committed, no
    /// caller is answered, and every later call fails with the same error.
    ///
    /// # Panics
    /// If an index is skipped or repeated.
    pub fn apply(&mut self, entries: Vec<Apply>) -> Result<Vec<(Token, Answer)>, GroupError> {
        self.apply_some(entries, || false)
    }

    /// As [`Applier::apply`], but ends the batch early when `enough` returns `true` after an entry.
    ///
    /// # Errors
    /// As [`Applier::apply`].
    ///
    /// # Panics
    /// As [`Applier::apply`].
    pub fn apply_some(
        &mut self,
        entries: impl IntoIterator<Item = Apply>,
        enough: impl FnMut() -> bool,
    ) -> Result<Vec<(Token, Answer)>, GroupError> {
        self.apply_observed(entries, enough, &mut |_, _, _| {})
    }

    /// As [`Applier::apply_some`]. `observe` is called before the batch is committed.
    pub(crate) fn apply_observed(
        &mut self,
        entries: impl IntoIterator<Item = Apply>,
        enough: impl FnMut() -> bool,
        observe: &mut Observer<'_>,
    ) -> Result<Vec<(Token, Answer)>, GroupError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.apply_batch(entries, enough, observe).inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn apply_batch(
        &mut self,
        entries: impl IntoIterator<Item = Apply>,
        mut enough: impl FnMut() -> bool,
        observe: &mut Observer<'_>,
    ) -> Result<Vec<(Token, Answer)>, GroupError> {
        let mut answers = Vec::new();
        let before = self.resumable();
        for Apply { entry, token } in entries {
            let expected = self.applied + 1;
            assert_eq!(entry.index, expected, "committed entries are applied in order, each once");
            if entry.index > self.copied || planted!(LateCopyIsAppliedAgain) {
                let answer = self.apply_entry(&entry, observe)?;
                self.record_digest(entry.index, &answer)?;
                if let Some(token) = token {
                    answers.push((token, answer));
                }
            } else {
                assert!(token.is_none(), "a caller waits for an entry that a stored snapshot has: index={expected}");
            }
            self.applied = entry.index;
            if enough() {
                break;
            }
        }
        // A batch that holds only parts of an unfinished run has changed nothing.
        let has_effect = self.run.entries() == 0 || self.resumable() > before;
        // A commit below the copy's index would make a restart apply the entries up to there again.
        if has_effect && (self.resumable() >= self.copied || planted!(LateCopyIsCommittedBack)) {
            self.commit()?;
        }
        Ok(answers)
    }

    fn record_digest(&mut self, index: u64, answer: &Answer) -> Result<(), GroupError> {
        let Some(digests) = &mut self.digests else { return Ok(()) };
        let state = guard_with(|| format!("state_digest: index={index}"), || self.machine.state_digest(index))?;
        let digest = match answer {
            #[cfg(feature = "node-lite")]
            Answer::Machine(answer) if codec::is_marked(answer) => EntryDigest::typed(fingerprint::take(answer), state),
            Answer::Machine(answer) => EntryDigest::new(Some(answer), state),
            _ => EntryDigest::new(None, state),
        };
        digests.push(index, digest);
        Ok(())
    }

    fn commit(&mut self) -> Result<(), GroupError> {
        let mut rows = self.sessions.take_changes();
        rows.extend(self.state_limit.row.take_change());
        rows.extend(self.time.row.take_change());
        rows.extend(self.version.row.take_change());
        let applied = if planted!(CommitInMidRun) { self.applied } else { self.resumable() };
        if let Some(group) = self.bind_to {
            let (key, value) = Binding::new(group, applied, &self.sessions).to_row();
            rows.push((key, Some(value)));
        }
        guard_with(|| format!("commit: index={applied}"), || self.machine.commit(applied, &rows))?
            .map_err(|error| GroupError::Failed { message: format!("cannot commit up to index={applied}: {error}") })
    }

    fn apply_entry(&mut self, entry: &Entry, observe: &mut Observer<'_>) -> Result<Answer, GroupError> {
        let index = entry.index;
        let unknown = |what| GroupError::UnknownEntry { index, what };
        // The core handles membership changes itself, and entries without data are Raft's no-ops.
        let (payload, stamp) = match entry.kind == 0 && !entry.data.is_empty() {
            true => Payload::decode_stamped(&entry.data).map_err(|error| unknown(error.to_string()))?,
            false => (Payload::Command(Command::Internal), None),
        };
        if !matches!(payload, Payload::Part(_)) && !planted!(UnfinishedRunKept) {
            self.run.discard();
        }
        match payload {
            Payload::Command(command) => self.apply_command(index, command, stamp, observe),
            Payload::Control(control) => self.apply_control(index, control).map(|()| Answer::Nothing),
            Payload::Part(part) => match self.run.push(part).map_err(unknown)? {
                Some((command, stamp)) => self.apply_command(index, command, stamp, observe),
                None => Ok(Answer::Nothing),
            },
        }
    }

    fn apply_command(
        &mut self,
        index: u64,
        command: Command,
        stamp: Option<Stamp>,
        observe: &mut Observer<'_>,
    ) -> Result<Answer, GroupError> {
        match command {
            Command::Internal => Ok(Answer::Nothing),
            Command::OpenSession => {
                self.sessions.open(index);
                Ok(Answer::Opened { session: index })
            }
            Command::OpenSessionAs(wanted) => Ok(Answer::Opened { session: self.sessions.open_as(wanted, index) }),
            Command::Plain(data) => self.apply_data(index, &data, stamp, observe).map(Answer::Machine),
            Command::InSession(request, data) => self.apply_in_session(index, request, &data, stamp, observe),
        }
    }

    fn apply_control(&mut self, index: u64, control: Control) -> Result<(), GroupError> {
        match control {
            Control::CloseSession(session) => self.sessions.close(session),
            Control::SetStateLimit(bytes) => self.state_limit.set(bytes),
            Control::Tick(elapsed) => {
                self.time.advance(elapsed);
                return self.update_machine(index);
            }
            Control::RaiseVersion(version) => return self.raise_version(index, version),
        }
        Ok(())
    }

    fn raise_version(&mut self, index: u64, target: u32) -> Result<(), GroupError> {
        if target > self.version.current() {
            self.version.require(target, index)?;
        }
        while self.version.current() < target {
            let version = self.version.current() + 1;
            let place = || format!("upgrade_to: version={version} index={index}");
            guard_with(place, || self.machine.upgrade_to(version))?
                .map_err(|error| GroupError::Failed { message: format!("error in {}: {error}", place()) })?;
            self.version.row.set(version.into());
            // The second entry sets the version of a new group, which has no older state.
            if index > 2 {
                self.snapshot_floor = self.snapshot_floor.max(Some(index));
            }
        }
        Ok(())
    }

    /// Prepares the state machine for the entry at `index`, unless it does not support the group's version.
    fn update_machine(&mut self, index: u64) -> Result<(), GroupError> {
        self.version.require(self.version.current(), index)?;
        self.pass_limit_and_time(index)
    }

    /// Gives the state machine the limit and the time that hold at `index`.
    fn pass_limit_and_time(&mut self, index: u64) -> Result<(), GroupError> {
        // The limit is passed on here and not at recovery, because a starting replica may still restore an older
        // snapshot that has no limit.
        if let Some(bytes) = self.state_limit.take_unannounced() {
            guard("set_state_limit", || self.machine.set_state_limit(bytes))?;
        }
        // The time is passed on even if it is unchanged, because a replica that has just recovered must make the same
        // calls as the others.
        let Some(now) = self.time.now() else { return Ok(()) };
        guard_with(|| format!("advance_time: index={index}"), || self.machine.advance_time(index, now))?
            .map_err(|error| GroupError::Failed { message: format!("cannot advance time at index={index}: {error}") })
    }

    fn apply_in_session(
        &mut self,
        index: u64,
        request: SessionRequest,
        data: &Bytes,
        stamp: Option<Stamp>,
        observe: &mut Observer<'_>,
    ) -> Result<Answer, GroupError> {
        let SessionRequest { session, sequence, lowest_open: _ } = request;
        match self.sessions.admit(index, request, data) {
            Admission::Apply => {
                let answer = self.apply_data(index, data, stamp, observe)?;
                self.sessions.record(request, data, &answer);
                Ok(Answer::Machine(answer))
            }
            Admission::Done(_) if planted!(RetriesAreAppliedAgain) => {
                self.apply_data(index, data, stamp, observe).map(Answer::Machine)
            }
            Admission::Done(answer) => Ok(Answer::Machine(answer)),
            Admission::Reused => Ok(Answer::SequenceReused { session, sequence }),
            Admission::Superseded => Ok(Answer::Superseded { session, sequence }),
            Admission::Gone => Ok(Answer::SessionGone { session }),
        }
    }

    fn apply_data(
        &mut self,
        index: u64,
        data: &Bytes,
        stamp: Option<Stamp>,
        observe: &mut Observer<'_>,
    ) -> Result<Bytes, GroupError> {
        self.update_machine(index)?;
        if self.uses_stamps {
            guard("set_stamp", || self.machine.set_stamp(stamp.unwrap_or_else(|| Stamp::fallback(index))))?;
        }
        let applied = guard_with(|| format!("apply: index={index}"), || self.machine.try_apply(index, data));
        let cause = match applied {
            Ok(Ok(answer)) => {
                observe(index, data, &answer);
                return Ok(answer);
            }
            Ok(Err(error)) => format!("cannot apply index={index}: {error}"),
            Err(panic) => panic.to_string(),
        };
        Err(GroupError::Failed { message: format!("{cause}; {POISON_REMEDY}") })
    }

    /// Ends the [replay](super::replay) of a backup: closes every client session, and continues at `index`.
    pub(super) fn jump_to(&mut self, index: u64, may_lack_writes: bool) -> Result<(), GroupError> {
        if may_lack_writes {
            self.report_lost_writes(index).inspect_err(|error| self.failed = Some(error.clone()))?;
        }
        let sessions: Vec<_> = self.sessions.uses().map(|(session, _)| session).collect();
        for session in sessions {
            self.sessions.close(session);
        }
        // Like a new leader's no-op, this ends whatever the source left unfinished, and commits.
        self.applied = index - 1;
        let entry = Entry { index, ..Entry::default() };
        self.apply(vec![Apply { entry, token: None }]).map(drop)
    }

    fn report_lost_writes(&mut self, index: u64) -> Result<(), GroupError> {
        self.pass_limit_and_time(index)?;
        let place = || format!("writes_lost: index={index}");
        guard_with(place, || self.machine.writes_lost(index))?
            .map_err(|error| GroupError::Failed { message: format!("error in {}: {error}", place()) })
    }

    /// Runs a query on the current state.
    ///
    /// # Errors
    /// If the state machine rejects the query or panics, or the applier has failed.
    pub fn query(&self, query: &[u8]) -> Result<Bytes, ReadError> {
        if let Some(error) = &self.failed {
            return Err(ReadError::Stopped(error.clone()));
        }
        // A query cannot change the state, so its panic does not stop the applier.
        let answer = guard("query", || self.machine.query(query));
        match answer {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) if error.is_unreadable() => Err(ReadError::Unreadable { message: error.to_string() }),
            Ok(Err(error)) => Err(ReadError::Query { message: error.to_string() }),
            Err(panic) => Err(ReadError::Query { message: panic.to_string() }),
        }
    }

    /// Returns the applied index, unless a failure has left a batch uncommitted.
    pub(crate) fn committed_index(&self) -> Result<u64, ReadError> {
        match &self.failed {
            Some(error) => Err(ReadError::Stopped(error.clone())),
            None => Ok(self.state_index()),
        }
    }

    /// Returns the job that makes the state durable, if it needs one.
    pub(crate) fn begin_flush(&mut self) -> Result<Option<FlushJob>, GroupError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        guard("begin_flush", || self.machine.begin_flush()).inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Returns the size that the state machine reports.
    pub(crate) fn state_bytes(&self) -> Option<u64> {
        if self.failed.is_some() {
            return None;
        }
        guard("state_size_bytes", || self.machine.state_size_bytes()).ok().flatten()
    }

    /// Whether the state machine allows this node to lead now.
    pub fn ready_to_lead(&self) -> bool {
        self.failed.is_none() && guard("ready_to_lead", || self.machine.ready_to_lead()).unwrap_or(false)
    }

    /// Notifies the state machine that this node leads, or no longer does.
    ///
    /// # Errors
    /// If the state machine panics, and had not already failed.
    pub fn leadership(&mut self, leading: bool) -> Result<(), GroupError> {
        // A failed state machine is still notified, because its service may advertise leadership.
        let notified = guard("leadership", || self.machine.leadership(leading));
        if self.failed.is_some() {
            return Ok(());
        }
        notified.inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Captures the current state, including the client sessions, so that another thread can write it out.
    ///
    /// # Errors
    /// If the state cannot be captured. The caller may retry later.
    pub fn snapshot(&mut self) -> Result<SnapshotStream, MachineError> {
        if let Some(error) = &self.failed {
            return Err(MachineError::new(error.to_string()));
        }
        let machine =
            guard("snapshot", || self.machine.snapshot()).map_err(|error| MachineError::new(error.to_string()))??;
        let rows = if planted!(SnapshotWithoutSessions) { Vec::new() } else { self.sessions.rows() };
        let header = Header {
            applied: if planted!(SnapshotInMidRun) { self.applied } else { self.resumable() },
            state_limit: self.state_limit.row.get(),
            time_nanos: if planted!(SnapshotWithoutTime) { None } else { self.time.row.get() },
            version: if planted!(SnapshotWithoutVersion) { FIRST_VERSION } else { self.version.current() },
        };
        Ok(SnapshotStream::new(header, &rows, machine, self.version.clone()))
    }

    /// Begins to replace the state. The old state remains until [`Restoring::finish`].
    ///
    /// # Errors
    /// If the state machine cannot begin a restore.
    pub fn restore(&mut self) -> Result<Restoring<'_>, GroupError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        Restoring::begin(self)
    }
}

/// Runs the user's code, and turns a panic into an error. Unwinding cannot leave the applier's own state half changed,
/// and a state machine that panics while it applies entries is not given any more.
pub(crate) fn guard<T>(what: &str, run: impl FnOnce() -> T) -> Result<T, GroupError> {
    guard_with(|| what.to_owned(), run)
}

/// As [`guard`], but formats the description only on failure.
fn guard_with<T>(what: impl FnOnce() -> String, run: impl FnOnce() -> T) -> Result<T, GroupError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let what = what();
        let message = panic_message(&*payload);
        GroupError::Failed { message: format!("{PANICKED} {what}: {message}") }
    })
}

/// Begins the message of an error that a panic has caused.
const PANICKED: &str = "state machine panicked in";

/// If an error's message describes a state machine's panic, returns it without the panic's text. That text can quote
/// the state, so it is not for remote callers.
pub fn without_panic_text(message: &str) -> Option<&str> {
    let rest = message.strip_prefix(PANICKED)?;
    Some(&message[..PANICKED.len() + rest.find(": ")?])
}

pub(crate) fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
    text.unwrap_or("no message").to_owned()
}

fn failure(error: &dyn std::error::Error) -> GroupError {
    GroupError::Failed { message: error.to_string() }
}

#[cfg(test)]
mod tests;
