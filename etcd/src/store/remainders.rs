//! Remembers how many keys follow the last page of each list in progress.
//!
//! Every page reports the number of all keys from its start on. Counting them again for each page would make the cost of
//! a list grow with the square of its length. The keys of a committed revision never change, so an entry is never wrong.

use std::collections::VecDeque;

use bytes::Bytes;

/// The lists that can be in progress together. A list whose entry has been displaced counts its keys once more.
const LISTS_MAX: usize = 256;
/// The size of the two keys of an entry.
const KEYS_BYTES_MAX: usize = 4 << 10;

struct Remainder {
    revision: i64,
    /// As in the request.
    range_end: Box<[u8]>,
    after: Bytes,
    count: usize,
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Remainders(VecDeque<Remainder>);

impl Remainders {
    /// Removes the entry of this list that is closest before `key`. Returns its key, and the number of keys after that.
    pub(super) fn take(&mut self, revision: i64, range_end: &[u8], key: &[u8]) -> Option<(Bytes, usize)> {
        let precedes =
            |entry: &Remainder| entry.revision == revision && *entry.range_end == *range_end && entry.after < key;
        let earlier = self.0.iter().enumerate().filter(|(_, entry)| precedes(entry));
        let (at, _) = earlier.max_by_key(|(_, entry)| &entry.after)?;
        self.0.remove(at).map(|entry| (entry.after, entry.count))
    }

    /// Notes that `count` keys follow `after`, which must be a key of the index.
    pub(super) fn note(&mut self, revision: i64, range_end: &[u8], after: Bytes, count: usize) {
        if range_end.len() + after.len() > KEYS_BYTES_MAX {
            return;
        }
        if self.0.len() == LISTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Remainder { revision, range_end: range_end.into(), after, count });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_lists_and_long_keys_take_bounded_memory() {
        let mut remainders = Remainders::default();
        (0..1_000).for_each(|revision| remainders.note(revision, b"z", "a".into(), 7));
        remainders.note(1_000, &[b'z'; KEYS_BYTES_MAX], "a".into(), 7);
        assert_eq!((remainders.0.len(), remainders.take(999, b"z", b"b")), (LISTS_MAX, Some(("a".into(), 7))));
    }
}
