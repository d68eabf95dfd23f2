//! The digests by which replicas compare what each entry has done.

use twox_hash::XxHash3_128;

/// The digests of an entry's answer and of the state after it. Zero means none, and differs from nothing.
///
/// Peers exchange these, so the hash must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryDigest {
    answer: u32,
    state: u32,
    /// The answer's digest as release 0.1.8 computes it. Remove it together with the support for that release, and send
    /// zero.
    answer_for_0_1_8: u32,
}

/// The hashes of a typed answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprint {
    pub(crate) value: u64,
    /// The hash that release 0.1.8 has, unless that may differ between equal answers.
    pub(crate) for_0_1_8: Option<u64>,
}

impl EntryDigest {
    /// For an entry without an answer, or with one that is compared byte for byte.
    pub(crate) fn new(answer: Option<&[u8]>, state: Option<u64>) -> Self {
        let answer = answer.map_or(0, hash);
        Self { answer, state: state.map_or(0, |state| hash(&state.to_le_bytes())), answer_for_0_1_8: answer }
    }

    /// For an entry with a typed answer, which is compared only by its fingerprint.
    pub(crate) fn typed(fingerprint: Option<Fingerprint>, state: Option<u64>) -> Self {
        let Some(Fingerprint { value, for_0_1_8 }) = fingerprint else { return Self::new(None, state) };
        let answer_for_0_1_8 = for_0_1_8.map_or(0, |value| hash(&value.to_le_bytes()));
        Self { answer: (value as u32).max(1), answer_for_0_1_8, ..Self::new(None, state) }
    }

    /// The entry's elements of the two lists in a peer message.
    pub(crate) fn to_wire(self) -> (u64, u32) {
        (u64::from(self.state) << 32 | u64::from(self.answer_for_0_1_8), self.answer)
    }

    pub(crate) fn from_wire(digest: u64, answer: u32) -> Self {
        Self { answer, state: (digest >> 32) as u32, answer_for_0_1_8: digest as u32 }
    }

    /// Whether the answer differs from that in a peer's digest.
    pub(crate) fn answer_differs(self, other: Self) -> bool {
        match other.answer {
            0 => differ(self.answer_for_0_1_8, other.answer_for_0_1_8),
            answer => differ(self.answer, answer),
        }
    }

    pub(crate) fn state_differs(self, other: Self) -> bool {
        differ(self.state, other.state)
    }
}

fn hash(bytes: &[u8]) -> u32 {
    (XxHash3_128::oneshot(bytes) as u32).max(1)
}

fn differ(one: u32, other: u32) -> bool {
    one != other && one != 0 && other != 0
}

/// The digests of consecutive entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    pub(crate) first: u64,
    pub(crate) digests: Vec<EntryDigest>,
}

impl Digests {
    /// Adds an entry's digest. After a gap in the indexes, the earlier ones are dropped.
    pub(super) fn push(&mut self, index: u64, digest: EntryDigest) {
        if self.first + self.digests.len() as u64 != index {
            self.first = index;
            self.digests.clear();
        }
        self.digests.push(digest);
    }
}
