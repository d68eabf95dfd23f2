//! The log entry that records how far a late copy reaches.
//!
//! Only the state machine can read a copy's index, so the tools that read a backup take it from this entry. Replicas of
//! every release decode it as [`Command::Internal`](crate::command::Command::Internal), and ignore its fields.

use bytes::Bytes;
use prost::Message;

/// A snapshot whose state has later entries than its index says.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct LateCopy {
    /// The snapshot's index.
    #[prost(uint64, tag = "1")]
    pub(crate) snapshot: u64,
    /// The index that its state has reached.
    #[prost(uint64, tag = "2")]
    pub(crate) copy: u64,
}

#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "4")]
    internal: Option<LateCopy>,
}

impl LateCopy {
    pub(crate) fn to_entry_data(self) -> Bytes {
        Envelope { internal: Some(self) }.encode_to_vec().into()
    }

    /// Returns `None` for any other entry.
    pub(crate) fn from_entry_data(data: &[u8]) -> Option<Self> {
        Envelope::decode(data).ok()?.internal.filter(|late| late.copy > late.snapshot)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::command::Command;

    #[test]
    fn the_encoding_is_stable_and_is_a_no_op_for_replicas() {
        let fixture = Bytes::from_static(b"\x22\x04\x08\x07\x10\x09");
        let late = LateCopy { snapshot: 7, copy: 9 };
        assert_eq!(late.to_entry_data(), fixture);
        assert_eq!(LateCopy::from_entry_data(&fixture), Some(late));
        assert_eq!(Command::decode(&fixture), Ok(Command::Internal));
        assert_eq!(LateCopy::from_entry_data(&Command::Internal.encode()), None);
    }

    #[test]
    fn no_command_of_a_client_passes_for_it() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..1000 {
            let late = LateCopy { snapshot: random.random(), copy: random.random() };
            assert_eq!(LateCopy::from_entry_data(&late.to_entry_data()).is_some(), late.copy > late.snapshot);
            assert_eq!(LateCopy::from_entry_data(&Command::Plain(late.to_entry_data()).encode()), None);
        }
    }
}
