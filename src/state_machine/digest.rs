//! The digests by which replicas compare what each entry has done.

use twox_hash::XxHash3_128;

/// The digests of an entry's answer (low half) and of the state after it (high half). A half of zero means none.
///
/// Peers exchange these, so the hash must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryDigest(pub(crate) u64);

impl EntryDigest {
    pub(crate) fn new(answer: Option<&[u8]>, state: Option<u64>) -> Self {
        let half = |bytes: &[u8]| u64::from((XxHash3_128::oneshot(bytes) as u32).max(1));
        Self(answer.map_or(0, half) | state.map_or(0, |state| half(&state.to_le_bytes())) << 32)
    }

    pub(crate) fn answer_differs(self, other: Self) -> bool {
        differ(self.0 as u32, other.0 as u32)
    }

    pub(crate) fn state_differs(self, other: Self) -> bool {
        differ((self.0 >> 32) as u32, (other.0 >> 32) as u32)
    }
}

fn differ(one: u32, other: u32) -> bool {
    one != other && one != 0 && other != 0
}

/// The digests of consecutive entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    pub(crate) first: u64,
    pub(crate) digests: Vec<u64>,
}

impl Digests {
    /// Adds an entry's digest. After a gap in the indexes, the earlier ones are dropped.
    pub(super) fn push(&mut self, index: u64, digest: EntryDigest) {
        if self.first + self.digests.len() as u64 != index {
            self.first = index;
            self.digests.clear();
        }
        self.digests.push(digest.0);
    }
}
