//! Reassembles forwarded attempts that are too large for one message.
//!
//! An attempt counts as received only when it is complete. Losing a fragment is therefore the same as losing the attempt.

use std::collections::BTreeMap;

use bequest_recovery::planted;
use bytes::BytesMut;

use crate::command::SPLIT_COMMAND_BYTES_MAX;
use crate::replica::NodeId;
use crate::replica::message::{Attempts, Fragment};

#[derive(Debug)]
struct Partial {
    /// The term, origin, number and size.
    attempt: [u64; 4],
    data: BytesMut,
}

/// At most one incomplete attempt per peer, because a peer sends an attempt's fragments in a row.
#[derive(Debug, Default)]
pub(super) struct Fragments(BTreeMap<NodeId, Partial>);

impl Fragments {
    /// Adds a fragment, and returns its attempt if that is now complete.
    pub(super) fn push(&mut self, peer: NodeId, fragment: Fragment) -> Option<Attempts> {
        let Fragment { term, origin, number, size, offset, data, wait_ms } = fragment;
        let attempt = [term, origin, number, size];
        if offset == 0 && size <= SPLIT_COMMAND_BYTES_MAX as u64 {
            self.0.insert(peer, Partial { attempt, data: BytesMut::with_capacity(size as usize) });
        }
        let partial = self.0.get_mut(&peer)?;
        let is_next = partial.attempt == attempt && partial.data.len() as u64 == offset;
        if !is_next && !planted!(AnyFragmentIsTheNext) {
            return None;
        }
        partial.data.extend_from_slice(&data);
        if (partial.data.len() as u64) < size {
            return None;
        }
        let command = self.0.remove(&peer)?.data.freeze();
        if command.len() as u64 != size {
            return None;
        }
        let waits_ms = Vec::from_iter(wait_ms);
        Some(Attempts { term, origin, first: number, commands: vec![command], waits_ms })
    }

    /// Frees an attempt whose remaining fragments were lost.
    pub(super) fn discard(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const COMMANDS: [&[u8]; 2] = [b"abcdef", b"uvwxyz"];

    fn fragment(number: u64, offset: usize) -> Fragment {
        let data = Bytes::from_static(&COMMANDS[number as usize][offset..offset + 2]);
        Fragment { term: 1, origin: 1, number, size: 6, offset: offset as u64, data, wait_ms: None }
    }

    #[test]
    fn lost_repeated_and_reordered_fragments_never_form_a_wrong_command() {
        let mut random = StdRng::seed_from_u64(1);
        let mut fragments = Fragments::default();
        let mut complete = 0;
        for _ in 0..5000 {
            let fragment = fragment(random.random_range(0..2), 2 * random.random_range(0..3));
            if let Some(attempts) = fragments.push(NodeId(random.random_range(1..3)), fragment) {
                assert_eq!(attempts.commands, [COMMANDS[attempts.first as usize]]);
                complete += 1;
            }
        }
        assert!(complete > 50, "{complete}");
    }

    #[test]
    fn impossible_sizes_are_dropped_without_buffering() {
        let mut fragments = Fragments::default();
        for size in [0, 1, SPLIT_COMMAND_BYTES_MAX as u64 + 1, u64::MAX] {
            assert_eq!(fragments.push(NodeId(1), Fragment { size, ..fragment(0, 0) }), None);
            assert!(fragments.0.is_empty());
        }
    }
}
