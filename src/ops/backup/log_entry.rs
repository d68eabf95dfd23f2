//! Decodes the entries of a log as a replica would, without applying them.

use std::time::Duration;

use bequest_recovery::entry::Entry;
use bytes::Bytes;

use super::text;
use crate::Stamp;
use crate::command::{Command, Control, Payload, SessionRequest};
use crate::state_machine::run::Run;

/// An entry of a backup's log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The index.
    pub index: u64,
    /// The term of the leader that logged it.
    pub term: u64,
    /// What it does.
    pub kind: EntryKind,
    /// The session and sequence number of a command that has them.
    pub request: Option<SessionRequest>,
    /// The ID of the session that the entry opens.
    pub opened_session: Option<u64>,
    /// The stamp of a command, if the state machine [uses stamps](crate::StateMachine::uses_stamps).
    pub stamp: Option<Stamp>,
    /// The bytes of a command as the state machine receives them, of a part, or of an unknown entry.
    pub data: Bytes,
}

/// What a [`LogEntry`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryKind {
    /// A command for the state machine. A retry in a session is logged again, but is not applied again.
    #[non_exhaustive]
    Command {
        /// The number of entries that hold it, up to this one. It is 1 unless the command is large.
        parts: u32,
    },
    /// A part of a large command, other than the last. The command has no effect unless its other parts follow.
    #[non_exhaustive]
    Part {
        /// The position among the parts, from 1.
        number: u32,
        /// The number of parts.
        parts: u32,
    },
    /// Has no effect on the state, like the first entry of each term.
    NoOp,
    /// Opens the client session [`LogEntry::opened_session`].
    OpenSession,
    /// Closes the client session with this id.
    CloseSession(u64),
    /// Sets the state limit, in bytes.
    SetStateLimit(u64),
    /// Advances the group time by this much.
    Tick(Duration),
    /// Raises the state machine's version to this one.
    RaiseVersion(u32),
    /// This release cannot decode the entry, for this reason. Its replicas stop at it.
    Unknown(String),
}

impl LogEntry {
    /// Returns [`data`](Self::data) as one line without control characters, which is safe to print on a terminal.
    ///
    /// A typed command is shown in a notation like JSON, and other bytes as a quoted string with Rust's escapes. Text
    /// beyond `chars_max` characters is replaced by `...`.
    pub fn text(&self, chars_max: usize) -> String {
        text::render(&self.data, chars_max)
    }
}

/// Takes consecutive entries, and reassembles large commands.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    run: Run,
}

impl Decoder {
    pub(super) fn decode(&mut self, entry: Entry) -> LogEntry {
        let Entry { index, term, .. } = entry;
        let no_op = LogEntry {
            index,
            term,
            kind: EntryKind::NoOp,
            request: None,
            opened_session: None,
            stamp: None,
            data: Bytes::new(),
        };
        let decoded = self.describe(&entry, no_op.clone());
        let decoded =
            decoded.unwrap_or_else(|cause| LogEntry { kind: EntryKind::Unknown(cause), data: entry.data, ..no_op });
        if !matches!(decoded.kind, EntryKind::Part { .. }) {
            self.run.discard();
        }
        decoded
    }

    fn describe(&mut self, entry: &Entry, no_op: LogEntry) -> Result<LogEntry, String> {
        if entry.kind != 0 || entry.data.is_empty() {
            return Ok(no_op);
        }
        let (command, stamp, parts) = match Payload::decode_stamped(&entry.data).map_err(|error| error.to_string())? {
            (Payload::Command(command), stamp) => (command, stamp, 1),
            (Payload::Control(control), _) => return Ok(LogEntry { kind: control_kind(control), ..no_op }),
            (Payload::Part(part), _) => {
                let number = part.number + 1;
                let parts = part.count;
                let data = part.data.clone();
                let Some((command, stamp)) = self.run.push(part)? else {
                    return Ok(LogEntry { kind: EntryKind::Part { number, parts }, data, ..no_op });
                };
                (command, stamp, parts)
            }
        };
        let kind = EntryKind::Command { parts };
        Ok(match command {
            Command::Plain(data) => LogEntry { kind, stamp, data, ..no_op },
            Command::InSession(request, data) => LogEntry { kind, request: Some(request), stamp, data, ..no_op },
            Command::OpenSession => {
                LogEntry { kind: EntryKind::OpenSession, opened_session: Some(entry.index), ..no_op }
            }
            Command::OpenSessionAs(id) => LogEntry { kind: EntryKind::OpenSession, opened_session: Some(id), ..no_op },
            Command::Internal => no_op,
        })
    }
}

fn control_kind(control: Control) -> EntryKind {
    match control {
        Control::CloseSession(session) => EntryKind::CloseSession(session),
        Control::SetStateLimit(bytes) => EntryKind::SetStateLimit(bytes),
        Control::Tick(elapsed) => EntryKind::Tick(elapsed),
        Control::RaiseVersion(version) => EntryKind::RaiseVersion(version),
    }
}
