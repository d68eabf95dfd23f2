//! The encoding of the library's commands in log entries.
//!
//! An entry without data is a new leader's no-op, and has no command. Every other normal entry holds one [`Payload`].
//! An unknown variant is an error, and is never skipped: a newer release wrote it, and skipping it would make replicas
//! diverge.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::state_machine::stamp::Stamp;

/// The maximum number of bytes that the encoding adds to a command's data.
pub const COMMAND_OVERHEAD_BYTES_MAX: usize = 64;
/// Encoded commands up to this size, such as lease renewals, may overtake larger ones.
pub(crate) const SMALL_BYTES_MAX: usize = 4096 + COMMAND_OVERHEAD_BYTES_MAX;

/// The maximum size of a command, in bytes. See `Client::proposal_bytes_max`.
pub const LARGE_PROPOSAL_BYTES_MAX: usize = 8 << 20;

/// The maximum size of an encoded command that is logged in parts.
pub(crate) const SPLIT_COMMAND_BYTES_MAX: usize = LARGE_PROPOSAL_BYTES_MAX + COMMAND_OVERHEAD_BYTES_MAX;

/// The IDs that a node chooses for client sessions. No log reaches these indexes, and JSON's numbers hold them exactly.
pub(crate) const RANDOM_SESSION_IDS: Range<u64> = 1 << 51..1 << 52;

/// The command in a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Bytes for the state machine, applied as often as they are committed.
    Plain(Bytes),
    /// Opens a client session. Its ID is the index of this entry.
    OpenSession,
    /// Opens a client session with this random ID. If a session has that ID, it acts like `OpenSession`.
    OpenSessionAs(u64),
    /// Bytes for the state machine, applied at most once per session and sequence number.
    InSession(SessionRequest, Bytes),
    /// A no-op that the leader appends for its own purposes. It does not change the state.
    Internal,
}

/// A command for the library itself, which the state machine does not receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Control {
    /// Removes the client session with this id, if it exists.
    CloseSession(u64),
    /// Sets the state limit in bytes for all later entries.
    SetStateLimit(u64),
    /// Advances the group time by this much.
    Tick(Duration),
    /// Raises the version of the state machine to this one, unless it is as high already.
    RaiseVersion(u32),
}

/// A piece of an encoded [`Command`] that is too large for one entry.
///
/// The parts of a command are consecutive entries of one term, called a *run*. The command is applied at the last one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Part {
    /// The position in the run, from 0.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// The length of the run.
    #[prost(uint32, tag = "2")]
    pub count: u32,
    /// The next bytes of the encoded command.
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// The data of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Payload {
    /// A caller's command.
    Command(Command),
    /// The library's own command.
    Control(Control),
    /// A part of a large command.
    Part(Part),
}

/// The numbers that identify a request within a client session.
///
/// They are plain values, so a client can use them to retry the request on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[cfg_attr(feature = "node-lite", derive(serde::Serialize, serde::Deserialize))]
pub struct SessionRequest {
    /// The session's ID.
    pub session: u64,
    /// The request's number in the session. The client counts from 1, and keeps the number for a retry.
    pub sequence: u64,
    /// The lowest number whose answer the client still needs, at most `sequence`. Lower numbers are settled, and their
    /// answers may be dropped.
    pub lowest_open: u64,
}

/// Why an entry's data is not a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The data cannot be decoded.
    #[error("command malformed: bytes={bytes}")]
    Malformed {
        /// Length of the data.
        bytes: usize,
    },
    /// A variant of a newer release.
    #[error("command of unknown kind: bytes={bytes}")]
    UnknownKind {
        /// Length of the data.
        bytes: usize,
    },
    /// A field has an invalid value.
    #[error("command malformed: field={field}")]
    Field {
        /// The field.
        field: &'static str,
    },
}

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    kind: Option<Kind>,
    /// A command's stamp. Releases without stamps ignore both fields.
    #[prost(fixed64, optional, tag = "14")]
    unix_nanos: Option<u64>,
    #[prost(fixed64, optional, tag = "15")]
    seed: Option<u64>,
}

impl Kind {
    fn into_data(self, stamp: Option<Stamp>) -> Bytes {
        let (unix_nanos, seed) = stamp.map(|stamp| (stamp.unix_nanos(), stamp.seed)).unzip();
        Envelope { kind: Some(self), unix_nanos, seed }.encode_to_vec().into()
    }
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    #[prost(bytes = "bytes", tag = "1")]
    Plain(Bytes),
    #[prost(message, tag = "2")]
    OpenSession(Empty),
    #[prost(message, tag = "3")]
    InSession(InSession),
    #[prost(message, tag = "4")]
    Internal(Empty),
    #[prost(uint64, tag = "5")]
    CloseSession(u64),
    #[prost(uint64, tag = "6")]
    SetStateLimit(u64),
    /// In nanoseconds.
    #[prost(uint64, tag = "7")]
    Tick(u64),
    #[prost(message, tag = "8")]
    Part(Part),
    #[prost(uint32, tag = "9")]
    RaiseVersion(u32),
    #[prost(uint64, tag = "10")]
    OpenSessionAs(u64),
}

#[derive(Clone, PartialEq, Message)]
struct Empty {}

#[derive(Clone, PartialEq, Message)]
struct InSession {
    #[prost(uint64, tag = "1")]
    session: u64,
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(uint64, tag = "3")]
    lowest_open: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

impl Command {
    /// The size of the data that it carries for the state machine.
    pub fn carried_bytes(&self) -> usize {
        match self {
            Self::Plain(data) | Self::InSession(_, data) => data.len(),
            Self::OpenSession | Self::OpenSessionAs(_) | Self::Internal => 0,
        }
    }

    /// Returns the data of an entry, which is never empty.
    pub fn encode(self) -> Bytes {
        self.encode_stamped(None)
    }

    /// As [`encode`](Self::encode), with a stamp for the state machine.
    pub fn encode_stamped(self, stamp: Option<Stamp>) -> Bytes {
        let kind = match self {
            Self::Plain(data) => Kind::Plain(data),
            Self::OpenSession => Kind::OpenSession(Empty {}),
            Self::OpenSessionAs(session) => Kind::OpenSessionAs(session),
            Self::InSession(request, data) => Kind::InSession(InSession {
                session: request.session,
                sequence: request.sequence,
                lowest_open: request.lowest_open,
                data,
            }),
            Self::Internal => Kind::Internal(Empty {}),
        };
        kind.into_data(stamp)
    }

    /// Decodes a command from an entry's data, without copying the state machine's bytes.
    ///
    /// # Errors
    /// As for [`Payload::decode`], and if the data is a [`Control`] or a [`Part`].
    pub fn decode(data: &Bytes) -> Result<Self, CommandError> {
        Self::decode_stamped(data).map(|(command, _)| command)
    }

    pub(crate) fn decode_stamped(data: &Bytes) -> Result<(Self, Option<Stamp>), CommandError> {
        match Payload::decode_stamped(data)? {
            (Payload::Command(command), stamp) => Ok((command, stamp)),
            (Payload::Control(_) | Payload::Part(_), _) => Err(CommandError::UnknownKind { bytes: data.len() }),
        }
    }
}

impl Control {
    /// Returns the data of an entry, which is never empty.
    pub fn encode(self) -> Bytes {
        let kind = match self {
            Self::CloseSession(session) => Kind::CloseSession(session),
            Self::SetStateLimit(bytes) => Kind::SetStateLimit(bytes),
            Self::Tick(elapsed) => Kind::Tick(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX)),
            Self::RaiseVersion(version) => Kind::RaiseVersion(version),
        };
        kind.into_data(None)
    }
}

impl Part {
    /// Cuts an encoded command into a run, and returns the data of its entries.
    ///
    /// # Panics
    /// If `part_bytes` is zero.
    pub fn split(command: &Bytes, part_bytes: usize) -> impl ExactSizeIterator<Item = Bytes> + '_ {
        let count = u32::try_from(command.len().div_ceil(part_bytes)).expect("the size of a command is limited");
        (0..count).zip(command.chunks(part_bytes)).map(move |(number, data)| {
            let part = Self { number, count, data: command.slice_ref(data) };
            Kind::Part(part).into_data(None)
        })
    }
}

impl Payload {
    /// Decodes an entry's data without copying the state machine's bytes.
    ///
    /// # Errors
    /// If this release does not understand the data. The replica must stop before it applies a later entry.
    pub fn decode(data: &Bytes) -> Result<Self, CommandError> {
        Self::decode_stamped(data).map(|(payload, _)| payload)
    }

    /// As [`decode`](Self::decode), and also returns a command's stamp.
    ///
    /// # Errors
    /// As for [`decode`](Self::decode).
    pub fn decode_stamped(data: &Bytes) -> Result<(Self, Option<Stamp>), CommandError> {
        let bytes = data.len();
        let envelope = Envelope::decode(data.clone()).map_err(|_| CommandError::Malformed { bytes })?;
        let stamp = envelope.unix_nanos.zip(envelope.seed).map(|(nanos, seed)| Stamp::from_unix_nanos(nanos, seed));
        let payload = match envelope.kind.ok_or(CommandError::UnknownKind { bytes })? {
            Kind::Plain(data) => Self::Command(Command::Plain(data)),
            Kind::OpenSession(Empty {}) => Self::Command(Command::OpenSession),
            Kind::OpenSessionAs(session) if !RANDOM_SESSION_IDS.contains(&session) => {
                return Err(CommandError::Field { field: "session" });
            }
            Kind::OpenSessionAs(session) => Self::Command(Command::OpenSessionAs(session)),
            Kind::Internal(Empty {}) => Self::Command(Command::Internal),
            Kind::InSession(InSession { session, sequence, lowest_open, data }) => {
                let request = SessionRequest { session, sequence, lowest_open };
                request.check().map_err(|field| CommandError::Field { field })?;
                Self::Command(Command::InSession(request, data))
            }
            Kind::CloseSession(session) => Self::Control(Control::CloseSession(session)),
            Kind::SetStateLimit(bytes) => Self::Control(Control::SetStateLimit(bytes)),
            Kind::Tick(nanos) => Self::Control(Control::Tick(Duration::from_nanos(nanos))),
            Kind::Part(part) if part.number >= part.count => return Err(CommandError::Field { field: "number" }),
            Kind::Part(part) => Self::Part(part),
            Kind::RaiseVersion(version) => Self::Control(Control::RaiseVersion(version)),
        };
        Ok((payload, stamp))
    }
}

impl SessionRequest {
    /// Validates the numbers. The error names the invalid field.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.session == 0 {
            return Err("session");
        }
        if self.sequence == 0 || self.sequence == u64::MAX {
            return Err("sequence");
        }
        if self.lowest_open == 0 || self.lowest_open > self.sequence {
            return Err("lowest_open");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_survives_encoding_within_the_overhead() {
        let request = SessionRequest { session: u64::MAX, sequence: u64::MAX - 1, lowest_open: u64::MAX - 1 };
        let data = Bytes::from(vec![7; 300_000]);
        for command in [
            Command::Plain(data.clone()),
            Command::Plain(Bytes::new()),
            Command::OpenSession,
            Command::InSession(request, data.clone()),
            Command::Internal,
        ] {
            let encoded = command.clone().encode();
            assert!(!encoded.is_empty(), "empty data is Raft's own entry");
            assert!(encoded.len() <= data.len() + COMMAND_OVERHEAD_BYTES_MAX);
            assert_eq!(Command::decode(&encoded), Ok(command.clone()));
            let stamp = Some(Stamp::from_unix_nanos(u64::MAX, u64::MAX));
            let stamped = command.clone().encode_stamped(stamp);
            assert!(stamped.len() + 2 <= data.len() + COMMAND_OVERHEAD_BYTES_MAX, "two lengths can take a byte more");
            assert_eq!(Command::decode_stamped(&stamped), Ok((command, stamp)));
        }
    }

    #[test]
    fn the_encoding_of_stamps_is_stable() {
        let fixture = Bytes::from_static(b"\x0a\x01a\x71\x00\xca\x9a\x3b\0\0\0\0\x79\x07\0\0\0\0\0\0\0");
        let stamp = Some(Stamp::new(std::time::UNIX_EPOCH + Duration::from_secs(1), 7));
        assert_eq!(Command::Plain("a".into()).encode_stamped(stamp), fixture);
        assert_eq!(Command::decode_stamped(&fixture), Ok((Command::Plain("a".into()), stamp)));
    }

    #[test]
    fn the_encoding_of_controls_is_stable() {
        for (control, fixture) in [
            (Control::CloseSession(0), &b"\x28\x00"[..]),
            (Control::CloseSession(7), b"\x28\x07"),
            (Control::SetStateLimit(1 << 20), b"\x30\x80\x80\x40"),
            (Control::Tick(Duration::ZERO), b"\x38\x00"),
            (Control::Tick(Duration::from_millis(500)), b"\x38\x80\xca\xb5\xee\x01"),
            (Control::RaiseVersion(2), b"\x48\x02"),
        ] {
            let fixture = Bytes::from_static(fixture);
            assert_eq!(control.encode(), fixture);
            assert_eq!(Payload::decode(&fixture), Ok(Payload::Control(control)));
            assert_eq!(Command::decode(&fixture), Err(CommandError::UnknownKind { bytes: fixture.len() }));
        }
    }

    #[test]
    fn the_encoding_of_a_random_session_id_is_stable() {
        let fixture = Bytes::from_static(b"\x50\x87\x80\x80\x80\x80\x80\x80\x04");
        let command = Command::OpenSessionAs((1 << 51) + 7);
        assert_eq!(command.clone().encode(), fixture);
        assert_eq!(Command::decode(&fixture), Ok(command));
        for session in [7, 1 << 52] {
            let encoded = Command::OpenSessionAs(session).encode();
            assert_eq!(Command::decode(&encoded), Err(CommandError::Field { field: "session" }));
        }
    }

    #[test]
    fn the_encoding_of_parts_is_stable() {
        let fixtures = [&b"\x42\x07\x10\x02\x1a\x03abc"[..], b"\x42\x08\x08\x01\x10\x02\x1a\x02de"];
        assert_eq!(Vec::from_iter(Part::split(&"abcde".into(), 3)), fixtures);
        let last = Part { number: 1, count: 2, data: "de".into() };
        assert_eq!(Payload::decode(&fixtures[1].into()), Ok(Payload::Part(last)));
        let beyond_its_run = Bytes::from_static(b"\x42\x04\x08\x02\x10\x02");
        assert_eq!(Payload::decode(&beyond_its_run), Err(CommandError::Field { field: "number" }));
    }

    #[test]
    fn a_kind_of_a_newer_release_is_an_error_and_never_skipped() {
        // Field 11, length-delimited, 3 bytes: what a newer release might write.
        let newer = Bytes::from_static(&[0x5a, 3, 1, 2, 3]);
        assert_eq!(Command::decode(&newer), Err(CommandError::UnknownKind { bytes: 5 }));
        let garbage = Bytes::from_static(&[0xff; 11]);
        assert_eq!(Command::decode(&garbage), Err(CommandError::Malformed { bytes: 11 }));
    }

    #[test]
    fn a_session_request_must_be_its_own_lowest_open_or_above() {
        for (request, field) in [
            (SessionRequest { session: 0, sequence: 1, lowest_open: 1 }, "session"),
            (SessionRequest { session: 1, sequence: 0, lowest_open: 0 }, "sequence"),
            (SessionRequest { session: 1, sequence: 3, lowest_open: 4 }, "lowest_open"),
            (SessionRequest { session: 1, sequence: 3, lowest_open: 0 }, "lowest_open"),
        ] {
            let encoded = Command::InSession(request, Bytes::new()).encode();
            assert_eq!(Command::decode(&encoded), Err(CommandError::Field { field }));
        }
    }
}
