//! Decides how many znodes to read in one request.

use crate::format::compression::plain_len;
use crate::format::path::number;
use crate::zk::keeper::Request;

// Half of a session's default window, so that the server works on one request while the client decodes another.
pub(super) const TOGETHER_MAX: usize = 64;
// The limit on a response's expected size. A larger response would delay the requests behind it more than separate
// reads would.
const TOGETHER_BYTES: usize = 64 * 1024;
/// How many [small](is_small) reads take as much of the window as one other request.
const SMALL_PER_PLACE: usize = 8;

/// Predicts the size of the next znode from the siblings that were read last, which are usually of the same kind.
#[derive(Debug)]
pub(super) struct Siblings {
    parent: String,
    /// The expected size of the next sibling.
    bytes: usize,
}

impl Default for Siblings {
    fn default() -> Self {
        Self { parent: String::new(), bytes: TOGETHER_BYTES }
    }
}

/// Whether a request reads, without a watch, a znode of a group other than a segment, a chunk or a manifest. Any such
/// reads can share a request, also those of different groups.
pub(super) fn is_small(request: &Request) -> bool {
    let (Request::Get { path, watch: false } | Request::Children { path, watch: false }) = request else {
        return false;
    };
    let mut upwards = path.rsplit('/');
    matches!(
        [(); 5].map(|()| upwards.next().unwrap_or_default()),
        [_, "groups", ..] | [_, _, "groups", ..] | [_, "pins" | "wal", _, "groups", _] | [_, _, "wal", _, "groups"]
    )
}

/// The share of the window that these reads take if they are sent together.
pub(super) fn weight(reads: &[Request]) -> usize {
    let small = reads.iter().filter(|read| is_small(read)).count();
    reads.len() - small + small.div_ceil(SMALL_PER_PLACE)
}

/// The parent that defines a znode's siblings. All segments of a WAL are siblings, in any bucket.
pub(super) fn parent(path: &str) -> &str {
    let above = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    match above.rsplit_once('/') {
        Some((wal, bucket)) if number(bucket, 10).is_some() => wal,
        _ => above,
    }
}

impl Siblings {
    /// How many children of `parent` to read in one request. That is one until several of them have been small.
    pub(super) fn together(&self, parent: &str) -> usize {
        if parent == self.parent { (TOGETHER_BYTES / self.bytes.max(1)).clamp(1, TOGETHER_MAX) } else { 1 }
    }

    /// Records the size of a child of `parent`.
    pub(super) fn note(&mut self, parent: &str, data: &[u8]) {
        // A znode that is small only because it is compressed may have a large neighbour that is not.
        let bytes = plain_len(data);
        if parent != self.parent {
            *self = Self { parent: parent.to_owned(), bytes: TOGETHER_BYTES };
        }
        self.bytes = bytes.max(self.bytes - self.bytes / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::compression::compress;
    use crate::format::path::{BUCKET_SEGMENTS, GroupPaths, WalName};

    #[test]
    fn children_are_read_together_once_several_were_small_and_no_more_when_one_is_large() {
        let mut siblings = Siblings::default();
        assert_eq!(["", "/a"].map(|parent| siblings.together(parent)), [1, 1]);
        let mut counts = Vec::new();
        for _ in 0..16 {
            siblings.note("/a", &[1; 100]);
            counts.push(siblings.together("/a"));
        }
        assert!(counts.is_sorted() && counts[0] == 1 && counts[15] == TOGETHER_MAX, "{counts:?}");
        assert_eq!(siblings.together("/b"), 1, "others may be different");
        siblings.note("/a", &vec![1; 100_000]);
        assert_eq!(siblings.together("/a"), 1);
    }

    #[test]
    fn large_segments_are_read_alone_however_well_they_compress() {
        let stored = compress(&vec![b'a'; 256 * 1024], None).expect("compressible");
        assert!(stored.len() * TOGETHER_MAX < TOGETHER_BYTES, "by its stored size, it would be read with others");
        let mut siblings = Siblings::default();
        for _ in 0..32 {
            siblings.note("/a", &stored);
            assert_eq!(siblings.together("/a"), 1);
        }
    }

    #[test]
    fn segments_of_one_wal_are_siblings_in_whichever_bucket() {
        let paths = GroupPaths::new("g");
        let wal = WalName { term: 3, node: 1 };
        for ordinal in [0, BUCKET_SEGMENTS] {
            assert_eq!(parent(&paths.segment(wal, ordinal, 7)), paths.wal(wal));
        }
    }

    #[test]
    fn only_the_records_and_listings_of_a_group_are_small() {
        let paths = GroupPaths::new("g");
        let wal = WalName { term: 3, node: 1 };
        let get = |path: &String| Request::Get { path: format!("/root{path}"), watch: false };
        let genesis = paths.genesis().to_owned();
        let small = [genesis, paths.ballot(), paths.pointer(), paths.notes(), paths.wal(wal), paths.bucket(wal, 0)];
        let large = [paths.segment(wal, 0, 7), paths.chunk(&[1; 32]), paths.manifest(7, 3), "/groups".to_owned()];
        assert!(small.iter().map(get).all(|read| is_small(&read)));
        assert!(!large.iter().map(get).any(|read| is_small(&read)));
        assert!(is_small(&Request::Children { path: paths.wals(), watch: false }));
        assert!(!is_small(&Request::Get { path: paths.ballot(), watch: true }));
        assert_eq!(weight(&Vec::from_iter(small.iter().chain(&large).map(get))), 1 + large.len());
    }

    #[test]
    fn a_parent_is_what_lies_above() {
        assert_eq!(["/a/b/c", "/a", "/", "a"].map(parent), ["/a/b", "", "", ""]);
    }
}
