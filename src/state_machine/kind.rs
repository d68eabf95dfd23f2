//! Tells from a group's stored data which kind of state machine has written it, and decides who may join it.
//!
//! A build without the key-value store must recognize that store's data too, so the outlines of its formats are here.

use std::ops::ControlFlow;

use bequest_recovery::entry::Entry;
use bequest_recovery::kind::{GroupKind, KindRecord};
use bequest_recovery::replay::ReplayPart;
use bytes::Bytes;
use prost::Message;

use super::preamble::Preamble;
use super::typed::codec::is_marked;
use crate::command::{Command, Control, Payload};

/// What a group's data says about its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The group has no data that depends on its kind.
    Empty,
    /// It may have such data, but that could not be read.
    Unreadable,
    /// Its commands have this kind's shape. But an application may encode commands like the key-value store, and that
    /// store logs invalid ones too.
    Suggests(GroupKind),
    /// Only this kind writes such a snapshot or such an entry.
    Proves(GroupKind),
}

impl Evidence {
    pub(crate) fn kind(self) -> Option<GroupKind> {
        match self {
            Self::Suggests(kind) | Self::Proves(kind) => Some(kind),
            Self::Empty | Self::Unreadable => None,
        }
    }

    /// The evidence without a mere suggestion.
    pub(crate) fn certain(self) -> Self {
        match self {
            Self::Suggests(_) => Self::Empty,
            evidence => evidence,
        }
    }
}

/// Returns the kind of a group, if anything shows it.
///
/// The data outranks a join's record, because a node of release 0.1.8 records nothing, and may have come first.
pub(crate) fn kind_of(record: Option<KindRecord>, evidence: Evidence) -> Option<GroupKind> {
    match (record, evidence) {
        (Some(KindRecord { kind, is_chosen: true }), _) | (_, Evidence::Proves(kind)) => Some(kind),
        (Some(record), _) => Some(record.kind),
        (None, _) => evidence.kind(),
    }
}

/// A node that wants to join a group without an API label.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joiner {
    pub(crate) kind: GroupKind,
    /// Its commands are marked, so those of the key-value store cannot be its own.
    pub(crate) is_typed: bool,
    /// It has run the group before.
    pub(crate) has_log: bool,
}

impl Joiner {
    /// Returns the group's kind, if this node's state machine is of another.
    pub(crate) fn conflict(self, record: Option<KindRecord>, evidence: Evidence) -> Option<GroupKind> {
        let found = match (record, evidence) {
            (None | Some(KindRecord { is_chosen: false, .. }), Evidence::Suggests(GroupKind::KeyValue))
                if self.is_typed =>
            {
                Some(GroupKind::KeyValue)
            }
            (None, Evidence::Suggests(GroupKind::KeyValue)) => None,
            _ => kind_of(record, evidence),
        };
        found.filter(|found| *found != self.kind)
    }

    /// Whether its admission should be recorded. A wrong record would lock out the state machine that owns the data, so a
    /// newcomer records nothing against data that suggests another kind, or that could not be read.
    pub(crate) fn may_record(self, evidence: Evidence) -> bool {
        let is_doubtful = evidence.kind().is_some_and(|kind| kind != self.kind) && !self.has_log;
        evidence != Evidence::Unreadable && !is_doubtful
    }
}

/// Takes chunks and entries until they are enough.
pub(crate) struct Sample {
    commands_max: usize,
    preamble: Preamble,
    proof: Option<GroupKind>,
    key_value_commands: usize,
    other_commands: usize,
    is_corrupt: bool,
}

impl Sample {
    pub(crate) fn new(commands_max: usize) -> Self {
        let preamble = Preamble::Header;
        Self { commands_max, preamble, proof: None, key_value_commands: 0, other_commands: 0, is_corrupt: false }
    }

    /// Takes the next chunk of a snapshot.
    pub(crate) fn chunk(&mut self, chunk: &Bytes) -> ControlFlow<()> {
        match (&self.preamble, ReplayPart::open(chunk)) {
            (Preamble::Done { .. }, _) if is_key_value_chunk(chunk) => self.proof = Some(GroupKind::KeyValue),
            (Preamble::Done { .. }, _) => self.proof = Some(GroupKind::Application),
            (Preamble::Header, Ok(Some(ReplayPart::Header(_)))) => {}
            (Preamble::Header, Ok(Some(ReplayPart::Entries(replayed)))) => {
                return replayed.entries.iter().try_for_each(|entry| self.entry(entry));
            }
            _ => self.is_corrupt = self.preamble.read(chunk).is_err(),
        }
        self.flow()
    }

    /// Ends a snapshot that has no further chunk. The key-value store writes one even if it is empty.
    pub(crate) fn end_snapshot(&mut self) {
        if matches!(self.preamble, Preamble::Done { .. }) {
            self.proof.get_or_insert(GroupKind::Application);
        }
    }

    /// Takes the next entry.
    pub(crate) fn entry(&mut self, entry: &Entry) -> ControlFlow<()> {
        let payload = if entry.kind == 0 { Payload::decode(&entry.data).ok() } else { None };
        match payload {
            Some(Payload::Command(Command::Plain(data) | Command::InSession(_, data))) => {
                if is_key_value_command(&data) {
                    self.key_value_commands += 1;
                } else {
                    self.count_other(is_marked(&data));
                }
            }
            // The key-value store has neither time nor versions.
            Some(Payload::Control(Control::Tick(_) | Control::RaiseVersion(_))) => self.count_other(true),
            Some(Payload::Part(_)) => self.count_other(false),
            _ => {}
        }
        self.flow()
    }

    /// If nodes of both kinds have written to the group, only the first writer can be proved to own it.
    fn count_other(&mut self, is_certain: bool) {
        self.other_commands += 1;
        if is_certain && self.key_value_commands == 0 {
            self.proof = Some(GroupKind::Application);
        }
    }

    fn flow(&self) -> ControlFlow<()> {
        let commands = self.key_value_commands + self.other_commands;
        if self.proof.is_some() || self.is_corrupt || commands >= self.commands_max {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    pub(crate) fn evidence(&self) -> Evidence {
        match (self.proof, self.key_value_commands, self.other_commands) {
            (Some(kind), ..) => Evidence::Proves(kind),
            _ if self.is_corrupt => Evidence::Unreadable,
            (None, 0, 0) => Evidence::Empty,
            (None, key_value, other) if key_value >= other => Evidence::Suggests(GroupKind::KeyValue),
            _ => Evidence::Suggests(GroupKind::Application),
        }
    }
}

/// Such a chunk is a format byte, a kind byte, a body and a CRC32C.
fn is_key_value_chunk(chunk: &[u8]) -> bool {
    match chunk.split_last_chunk() {
        Some((content @ [1, 1..=3, ..], crc)) => crc32c::crc32c(content) == u32::from_le_bytes(*crc),
        _ => false,
    }
}

/// What a put, a delete and a compare-and-set have in common.
#[derive(Clone, PartialEq, Message)]
struct KeyedCommand {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    second: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    third: Option<Bytes>,
}

/// Such a command is a [`KeyedCommand`] in field 1, 2 or 3, and nothing else.
fn is_key_value_command(command: &Bytes) -> bool {
    let Some(0x0a | 0x12 | 0x1a) = command.first() else { return false };
    KeyedCommand::decode_length_delimited(command.slice(1..)).is_ok_and(|keyed| {
        let bytes = keyed.encoded_len();
        !keyed.key.is_empty() && command.len() == 1 + prost::length_delimiter_len(bytes) + bytes
    })
}

#[cfg(all(test, feature = "node"))]
mod tests;
