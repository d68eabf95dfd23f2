//! Segments: batches of consecutive entries, chained by a rolling hash.

use std::ops::Range;

use bytes::Bytes;

use crate::format::compression::plain_record;
use crate::format::entry::{Entry, EntryHash, Position};
use crate::format::record::{self, FORMAT, REQUEST_BYTES_MAX, RecordError, Segment, Uuid};

/// The default limit on the size of a segment's entries. A segment with a single entry may exceed it.
pub const SEGMENT_BYTES: usize = 256 * 1024;

/// The maximum size of an entry's data and context, so that its segment always fits in one request.
pub const ENTRY_BYTES_MAX: usize = 512 * 1024;

// A request needs room for paths, checks, an end marker and the record's own fields, besides the largest entry.
const _: () = assert!(ENTRY_BYTES_MAX + 16 * 1024 < REQUEST_BYTES_MAX);

/// A decoded and validated segment or end marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Its position in its WAL, counted from 0.
    pub ordinal: u64,
    /// Position before its first entry.
    pub prev: Position,
    /// Content.
    pub body: Body,
}

/// The content of a segment or end marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// At least one entry, each with its rolling hash.
    Entries(Vec<(Entry, EntryHash)>),
    /// An end marker: the WAL ends here, and the log continues in a later term's WAL.
    Closed {
        /// The term of that WAL.
        by: u64,
    },
}

impl Decoded {
    /// The position of the last entry. For an end marker, that is the entry before it.
    pub fn end(&self) -> Position {
        match &self.body {
            Body::Entries(entries) => match entries.last() {
                Some((entry, hash)) => Position { index: entry.index, term: entry.term, hash: *hash },
                None => self.prev,
            },
            Body::Closed { .. } => self.prev,
        }
    }
}

/// Encodes entries that directly follow `prev`. Returns the segment and the position of its last entry.
///
/// # Panics
/// As [`encode_to`].
pub fn encode(uuid: Uuid, term: u64, ordinal: u64, prev: Position, entries: Vec<Entry>) -> (Bytes, Position) {
    let end = entries.iter().fold(prev, |end, entry| end.next(entry));
    (encode_to(uuid, term, ordinal, prev, entries, end), end)
}

/// Encodes entries that directly follow `prev`, for a caller that already knows their `end` and need not hash them.
///
/// # Panics
/// If `entries` is empty, or does not run from `prev` to `end` without gaps.
pub fn encode_to(uuid: Uuid, term: u64, ordinal: u64, prev: Position, entries: Vec<Entry>, end: Position) -> Bytes {
    record::seal(&with_entries(uuid, term, ordinal, prev, entries, end))
}

/// Returns the bytes that compression has saved in a WAL before and up to this segment, or `None` if the segment is
/// corrupt or an end marker.
pub(crate) fn savings(stored: &Bytes, uuid: Uuid) -> Option<Range<u64>> {
    let plain = plain_record(stored)?;
    let segment = record::open::<Segment>(&plain, Some(uuid)).ok()?;
    if segment.closed_by != 0 {
        return None;
    }
    let own = plain.len().saturating_sub(stored.len()) as u64;
    Some(segment.saved_before..segment.saved_before.saturating_add(own))
}

/// Returns the record that [`encode_to`] encodes, and panics in the same cases.
pub(crate) fn with_entries(
    uuid: Uuid,
    term: u64,
    ordinal: u64,
    prev: Position,
    entries: Vec<Entry>,
    end: Position,
) -> Segment {
    assert!(!entries.is_empty(), "segment without entries: term={term} ordinal={ordinal}");
    let mut last = prev.index;
    for entry in &entries {
        assert!(entry.index == last + 1, "segment with a gap: prev={last} index={}", entry.index);
        last = entry.index;
    }
    assert!(last == end.index, "segment does not end at the given position: last={last} end={end:?}");
    let empty = without_entries(uuid, term, ordinal, prev);
    Segment { hash: end.hash.to_bytes(), entries, ..empty }
}

/// Encodes the end marker of a WAL that ends at `prev`. `by` is the term of the WAL that follows.
pub fn encode_closed(uuid: Uuid, term: u64, ordinal: u64, prev: Position, by: u64) -> Bytes {
    record::seal(&Segment { closed_by: by, ..without_entries(uuid, term, ordinal, prev) })
}

fn without_entries(uuid: Uuid, term: u64, ordinal: u64, prev: Position) -> Segment {
    Segment {
        format: FORMAT,
        uuid: uuid.to_bytes(),
        term,
        ordinal,
        prev_index: prev.index,
        prev_term: prev.term,
        prev_hash: prev.hash.to_bytes(),
        hash: prev.hash.to_bytes(),
        ..Segment::default()
    }
}

/// The highest of Raft's three entry types.
const KIND_MAX: u32 = 2;

/// Decodes and validates a segment of the WAL of `term`. `first` is the index in the segment's name.
///
/// # Errors
/// If the record is invalid, or a leader of that term could not have written it under that name. The error names the
/// field.
pub fn decode(bytes: &Bytes, uuid: Uuid, term: u64, first: u64) -> Result<Decoded, RecordError> {
    let field = |field| RecordError::Field { kind: "segment", field };
    let record: Segment = record::open(&plain_record(bytes).ok_or(field("compression"))?, Some(uuid))?;
    if record.term != term {
        return Err(field("term"));
    }
    if record.prev_index + 1 != first {
        return Err(field("prev_index"));
    }
    let hash = EntryHash::from_slice(&record.prev_hash).ok_or(field("prev_hash"))?;
    let prev = Position { index: record.prev_index, term: record.prev_term, hash };
    let end_hash = EntryHash::from_slice(&record.hash).ok_or(field("hash"))?;
    if record.entries.is_empty() {
        if record.closed_by <= term || end_hash != hash {
            return Err(field("closed_by"));
        }
        return Ok(Decoded { ordinal: record.ordinal, prev, body: Body::Closed { by: record.closed_by } });
    }
    if record.closed_by != 0 {
        return Err(field("closed_by"));
    }
    let mut end = prev;
    let mut entries = Vec::with_capacity(record.entries.len());
    for entry in record.entries {
        if entry.index != end.index + 1 {
            return Err(field("entries.index"));
        }
        // Terms never decrease within a log, and no entry has a higher term than its WAL.
        if entry.term < end.term || entry.term > term || entry.term == 0 {
            return Err(field("entries.term"));
        }
        if entry.kind > KIND_MAX {
            return Err(field("entries.kind"));
        }
        end = end.next(&entry);
        entries.push((entry, end.hash));
    }
    if end.hash != end_hash {
        return Err(field("hash"));
    }
    Ok(Decoded { ordinal: record.ordinal, prev, body: Body::Entries(entries) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: Uuid = Uuid([7; 16]);

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, kind: 0, data: Bytes::from(format!("e{index}")), context: Bytes::new() }
    }

    #[test]
    fn a_segment_decodes_to_the_entries_and_positions_it_was_encoded_from() {
        let (bytes, end) = encode(UUID, 3, 5, Position::START, vec![entry(1, 2), entry(2, 3)]);
        let decoded = decode(&bytes, UUID, 3, 1).expect("own encoding");
        assert_eq!(decoded.end(), end);
        assert_eq!(decoded.ordinal, 5);
        assert_eq!(end.hash, EntryHash::EMPTY.next(&entry(1, 2)).next(&entry(2, 3)));
    }

    #[test]
    fn every_flipped_bit_of_a_segment_is_found() {
        let (bytes, _) = encode(UUID, 3, 0, Position::START, vec![entry(1, 3)]);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&damaged.into(), UUID, 3, 1).is_err(), "bit {bit} flipped unnoticed");
        }
    }

    #[test]
    fn a_segment_of_another_group_term_or_place_is_refused_by_name() {
        let (bytes, _) = encode(UUID, 3, 0, Position::START, vec![entry(1, 3)]);
        assert!(matches!(decode(&bytes, Uuid([8; 16]), 3, 1), Err(RecordError::Foreign { .. })));
        assert_eq!(decode(&bytes, UUID, 4, 1), Err(RecordError::Field { kind: "segment", field: "term" }));
        assert_eq!(decode(&bytes, UUID, 3, 2), Err(RecordError::Field { kind: "segment", field: "prev_index" }));
    }

    #[test]
    fn a_segment_that_reaches_the_end_of_all_numbers_is_refused() {
        for last in [record::COUNT_MAX + 1, u64::MAX - 1] {
            let prev = Position { index: last, ..Position::START };
            let (bytes, _) = encode(UUID, 3, 0, prev, vec![entry(last + 1, 3)]);
            let refused = Err(RecordError::Field { kind: "segment", field: "prev_index" });
            assert_eq!(decode(&bytes, UUID, 3, last + 1), refused);
        }
    }

    #[test]
    fn an_entry_of_a_kind_that_raft_does_not_have_is_refused() {
        for kind in 0..=3 {
            let (bytes, _) = encode(UUID, 3, 0, Position::START, vec![Entry { kind, ..entry(1, 3) }]);
            assert_eq!(decode(&bytes, UUID, 3, 1).is_ok(), kind < 3, "kind {kind}");
        }
    }

    #[test]
    fn a_mark_names_the_leadership_that_goes_on() {
        let bytes = encode_closed(UUID, 3, 9, Position::START, 5);
        let decoded = decode(&bytes, UUID, 3, 1).expect("own encoding");
        assert_eq!(decoded.body, Body::Closed { by: 5 });
        let backwards = encode_closed(UUID, 3, 9, Position::START, 3);
        assert!(decode(&backwards, UUID, 3, 1).is_err(), "a mark by the same term passed");
    }
}
