//! The record of which kind of state machine a group without an [API label](super::record::Genesis) runs.
//!
//! It has its own znode, because release 0.1.8 rewrites the metadata and the notes without the fields that it lacks.

use bytes::Bytes;
use prost::Message;

use super::record::{self, FORMAT, Record, RecordError, Uuid};

/// The kind of state machine that a group without an API label runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum GroupKind {
    /// The built-in key-value store.
    KeyValue,
    /// An application's own state machine, whether it is typed, durable or works on bytes.
    Application,
}

impl GroupKind {
    /// Returns its name in the output of commands: `kv` or `application`.
    pub fn name(self) -> &'static str {
        match self {
            Self::KeyValue => "kv",
            Self::Application => "application",
        }
    }

    pub(crate) fn code(self) -> u32 {
        match self {
            Self::KeyValue => 1,
            Self::Application => 2,
        }
    }

    pub(crate) fn from_code(code: u32) -> Option<Self> {
        [Self::KeyValue, Self::Application].into_iter().find(|kind| kind.code() == code)
    }
}

impl std::fmt::Display for GroupKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// The contents of the znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KindRecord {
    /// The group's kind.
    pub kind: GroupKind,
    /// An operator has set the kind, so the group's data does not overrule it.
    pub is_chosen: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    uuid: Bytes,
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(bool, tag = "4")]
    is_chosen: bool,
}

impl Record for Stored {
    const KIND: &'static str = "kind";

    fn head(&self) -> (u32, &Bytes) {
        (self.format, &self.uuid)
    }

    fn invalid_field(&self) -> Option<&'static str> {
        None
    }
}

impl KindRecord {
    /// Encodes the record of `group`.
    pub fn encode_for(self, group: Uuid) -> Bytes {
        let Self { kind, is_chosen } = self;
        record::seal(&Stored { format: FORMAT, uuid: group.to_bytes(), kind: kind.code(), is_chosen })
    }

    /// Decodes the record of `group`.
    ///
    /// # Errors
    /// As for [`record::open`], and if the kind is invalid.
    pub fn decode_for(bytes: &Bytes, group: Uuid) -> Result<Self, RecordError> {
        let Stored { kind, is_chosen, .. } = record::open(bytes, Some(group))?;
        let kind = GroupKind::from_code(kind).ok_or(RecordError::Field { kind: Stored::KIND, field: "kind" })?;
        Ok(Self { kind, is_chosen })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Uuid = Uuid([7; 16]);
    const FIXTURE: &[u8] = include_bytes!("fixtures/kind-1.bin");

    #[test]
    fn a_stored_kind_opens_and_a_corrupt_or_foreign_one_does_not() {
        let record = KindRecord { kind: GroupKind::Application, is_chosen: true };
        assert_eq!(record.encode_for(GROUP), FIXTURE);
        assert_eq!(KindRecord::decode_for(&FIXTURE.into(), GROUP), Ok(record));
        assert!(matches!(KindRecord::decode_for(&FIXTURE.into(), Uuid([8; 16])), Err(RecordError::Foreign { .. })));
        for bit in 0..FIXTURE.len() * 8 {
            let mut bytes = FIXTURE.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(KindRecord::decode_for(&bytes.into(), GROUP).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn only_two_codes_are_kinds() {
        let decode = |kind| {
            let bytes = record::seal(&Stored { format: FORMAT, uuid: GROUP.to_bytes(), kind, is_chosen: false });
            KindRecord::decode_for(&bytes, GROUP).map(|record| record.kind)
        };
        let invalid = Err(RecordError::Field { kind: "kind", field: "kind" });
        assert_eq!(
            [0, 1, 2, 3].map(decode),
            [invalid.clone(), Ok(GroupKind::KeyValue), Ok(GroupKind::Application), invalid]
        );
    }
}
