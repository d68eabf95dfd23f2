//! Checks the sessions of a durable state that has no current [binding](super::binding) against the group's history.
//!
//! Such a state predates bindings, or its state machine discards the library's rows. Discarding them is harmless until a
//! client session, group time or a version is used, so the state is rejected only on evidence: an applied entry changed a session, and the
//! recovered table does not reflect it.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::sessions::SessionTable;
use super::version::FIRST_VERSION;
use crate::command::{Command, Control, Payload, RANDOM_SESSION_IDS, SessionRequest};
use crate::error::GroupError;

/// A recovered table's claim that no session changed between its last recorded use and the applied index.
#[derive(Clone, Debug)]
pub(crate) struct SessionAudit {
    sessions: BTreeSet<u64>,
    last_used: u64,
    applied: u64,
    /// Whether the group time was recovered. If not, no tick can have been applied.
    has_time: bool,
    /// The recovered version. No applied entry can have raised it further.
    version: u32,
}

impl SessionAudit {
    pub(super) fn new(table: &SessionTable, applied: u64) -> Self {
        let sessions = table.uses().map(|(session, _)| session).collect();
        Self {
            sessions,
            last_used: table.uses().map(|(_, used)| used).max().unwrap_or(0),
            applied,
            has_time: false,
            version: FIRST_VERSION,
        }
    }

    pub(super) fn with_rows(self, has_time: bool, version: u32) -> Self {
        Self { has_time, version, ..self }
    }

    /// The indexes that the claim covers.
    pub(crate) fn indexes(&self) -> Range<u64> {
        self.last_used.saturating_add(1)..self.applied.saturating_add(1)
    }

    /// Checks the claim against one log entry.
    pub(crate) fn check_entry(&self, index: u64, kind: u32, data: &Bytes) -> Result<(), GroupError> {
        if kind != 0 || !self.indexes().contains(&index) {
            return Ok(());
        }
        match Payload::decode(data) {
            Ok(Payload::Command(Command::OpenSession | Command::OpenSessionAs(_))) => self.check_change(index),
            Ok(Payload::Control(Control::Tick(_))) if !self.has_time => self.check_change(index),
            Ok(Payload::Control(Control::RaiseVersion(version))) if version > self.version => self.check_change(index),
            // A request of an unknown session changes nothing.
            Ok(
                Payload::Command(Command::InSession(SessionRequest { session, .. }, _))
                | Payload::Control(Control::CloseSession(session)),
            ) if self.sessions.contains(&session) => self.check_change(index),
            _ => Ok(()),
        }
    }

    /// Checks the claim against the session table of a snapshot at any index.
    pub(crate) fn check_snapshot(&self, table: &SessionTable) -> Result<(), GroupError> {
        for (id, used) in table.uses() {
            // Any other ID is the index that opened the session.
            if !RANDOM_SESSION_IDS.contains(&id) {
                self.check_change(id)?;
            }
            self.check_change(used)?;
        }
        Ok(())
    }

    /// Fails if the claim covers `index`, at which the history shows a change that the rows lack.
    fn check_change(&self, index: u64) -> Result<(), GroupError> {
        match self.indexes().contains(&index) {
            true => Err(GroupError::RowsLost { applied: self.applied }),
            false => Ok(()),
        }
    }
}
