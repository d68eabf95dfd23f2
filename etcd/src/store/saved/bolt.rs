//! Reads etcd's database: a bbolt file, which is a B+tree of named buckets, each a B+tree itself.
//!
//! ```text
//! page           = ID (8) | kind (2) | element count (2) | further pages that it spans (4) | elements | data
//! pages 0 and 1  : magic (4) | version (4) | page size (4) | flags (4) | root bucket (16) | 16 bytes | transaction (8)
//! branch element = key position (4) | key size (4) | child page (8)
//! leaf element   = flags (4) | key position (4) | key size (4) | value size (4)
//! bucket         = root page (8) | sequence (8) | its only page, if the root page is 0
//! ```
//!
//! These integers are little-endian, a position counts from its element, and a value follows its key. etcd's own are
//! big-endian:
//!
//! | Bucket | Key | Value |
//! |---|---|---|
//! | `key` | revision (8), `_`, ordinal (8), and `t` for a deletion | `KeyValue` |
//! | `lease` | ID (8) | [`Lease`] |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | revision (8), and more |
//! | `auth` | `authEnabled` | 1 or 0 |

use std::collections::BTreeMap;
use std::io::{self, Read, Seek};

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use super::{Located, SavedState, corrupt, decode, invalid, read_at};
use crate::proto::KeyValue;

const MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();
const VERSION: u64 = 2;
const BRANCH: u64 = 1;
const LEAF: u64 = 2;
/// The size of a page's header, of an element, and of a bucket's header.
const HEADER_BYTES: u64 = 16;
/// A page holds a few values whatever their size. This bounds the memory that a corrupt one can claim.
const PAGE_BYTES_MAX: u64 = 256 << 20;

#[derive(Clone, PartialEq, prost::Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
}

pub(super) fn recognizes(start: &[u8]) -> bool {
    start.get(HEADER_BYTES as usize..).is_some_and(|meta| meta.starts_with(&MAGIC))
}

pub(super) fn read(file: &mut (impl Read + Seek), bytes: u64, state: &mut SavedState) -> io::Result<()> {
    let (mut database, root) = Database::open(file, bytes)?;
    let mut buckets = BTreeMap::new();
    database.walk(root, &mut |name, value| {
        buckets.insert(name, value);
        Ok(())
    })?;
    let mut walk = |name: &str, visit: Visit<'_>| {
        let missing = || invalid(format!("bbolt database is not etcd's: it has no bucket {name:?}; check the path"));
        database.walk(Page::root_of(buckets.get(name.as_bytes()).ok_or_else(missing)?)?, visit)
    };
    // Each key is held as a hash, so that memory does not depend on its size.
    let mut current = BTreeMap::<[u8; 16], Located>::new();
    let mut revision = 1;
    walk("key", &mut |position, Part { offset, bytes: encoded }| {
        revision = revision.max(revision_in(&position)?);
        let found: KeyValue = decode(encoded.clone())?;
        let name = *digest(&SHA256, &found.key).as_ref().first_chunk().expect("the size of SHA-256");
        match position.get(17..) {
            Some(b"t") => drop(current.remove(&name)),
            // `etcdutl snapshot restore --bump-revision` writes a revision without a key.
            Some([]) if encoded.is_empty() => {}
            Some([]) => drop(current.insert(name, Located::new(&found, &encoded, offset)?)),
            _ => return Err(corrupt("malformed revision")),
        }
        Ok(())
    })?;
    // A compaction can remove the newest revision, if that is a deletion.
    walk("meta", &mut |name, value| {
        if name == "scheduledCompactRev" || name == "finishedCompactRev" {
            revision = revision.max(revision_in(&value.bytes)?);
        }
        Ok(())
    })?;
    walk("lease", &mut |_, value| decode(value.bytes).and_then(|Lease { id, ttl }| state.add_lease(id, ttl)))?;
    walk("auth", &mut |name, value| {
        state.had_authentication |= name == "authEnabled" && value.bytes[..] == [1];
        Ok(())
    })?;
    state.keys = current.into_values().collect();
    state.revision = revision;
    Ok(())
}

fn revision_in(bytes: &[u8]) -> io::Result<i64> {
    bytes.first_chunk().copied().map(i64::from_be_bytes).ok_or_else(|| corrupt("malformed revision"))
}

/// Bytes of the file, and their place in it.
struct Part {
    offset: u64,
    bytes: Bytes,
}

impl Part {
    fn slice(&self, start: u64, length: u64) -> io::Result<Self> {
        if start + length > self.bytes.len() as u64 {
            return Err(corrupt("malformed page"));
        }
        let bytes = self.bytes.slice(start as usize..(start + length) as usize);
        Ok(Self { offset: self.offset + start, bytes })
    }

    /// Reads the little-endian integer of `length` bytes at `start`.
    fn number(&self, start: u64, length: u64) -> io::Result<u64> {
        Ok(self.slice(start, length)?.bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

enum Page {
    Stored(u64),
    Inline(Part),
}

impl Page {
    fn root_of(bucket: &Part) -> io::Result<Self> {
        match bucket.number(0, 8)? {
            0 => bucket.slice(HEADER_BYTES, (bucket.bytes.len() as u64).saturating_sub(HEADER_BYTES)).map(Self::Inline),
            id => Ok(Self::Stored(id)),
        }
    }
}

type Visit<'a> = &'a mut dyn FnMut(Bytes, Part) -> io::Result<()>;

struct Database<'a, F> {
    file: &'a mut F,
    bytes: u64,
    page_bytes: u64,
    /// No page belongs to two trees, or twice to one. Running out of this reveals a cycle.
    unvisited_bytes: u64,
}

impl<'a, F: Read + Seek> Database<'a, F> {
    /// Also returns the root of the tree of buckets.
    fn open(file: &'a mut F, bytes: u64) -> io::Result<(Self, Page)> {
        const META_BYTES: u64 = 80;
        let mut database = Self { file, bytes, page_bytes: 0, unvisited_bytes: bytes };
        let first = database.part(0, META_BYTES)?;
        let version = first.number(20, 4)?;
        if version != VERSION {
            return Err(invalid(format!(
                "unsupported format of etcd's database: found={version} supported={VERSION}; use a newer release"
            )));
        }
        database.page_bytes = first.number(24, 4)?.max(META_BYTES);
        let second = database.part(database.page_bytes, META_BYTES)?;
        let newest = if second.number(64, 8)? > first.number(64, 8)? { second } else { first };
        Ok((database, Page::Stored(newest.number(32, 8)?)))
    }

    /// Visits the keys and values of a tree in ascending order.
    fn walk(&mut self, root: Page, visit: Visit<'_>) -> io::Result<()> {
        let mut pending = vec![root];
        while let Some(page) = pending.pop() {
            let page = match page {
                Page::Stored(id) => self.page(id)?,
                Page::Inline(page) => page,
            };
            let elements = (1..=page.number(10, 2)?).map(|number| number * HEADER_BYTES);
            match page.number(8, 2)? {
                BRANCH => {
                    for element in elements.rev() {
                        pending.push(Page::Stored(page.number(element + 8, 8)?));
                    }
                }
                LEAF => {
                    for element in elements {
                        let key = element + page.number(element + 4, 4)?;
                        let key_bytes = page.number(element + 8, 4)?;
                        let value = page.slice(key + key_bytes, page.number(element + 12, 4)?)?;
                        visit(page.slice(key, key_bytes)?.bytes, value)?;
                    }
                }
                _ => return Err(corrupt("unexpected kind of page")),
            }
        }
        Ok(())
    }

    fn page(&mut self, id: u64) -> io::Result<Part> {
        let offset = id.saturating_mul(self.page_bytes);
        let length = (1 + self.part(offset, HEADER_BYTES)?.number(12, 4)?).saturating_mul(self.page_bytes);
        self.unvisited_bytes = self.unvisited_bytes.checked_sub(length).ok_or_else(|| corrupt("pages overlap"))?;
        self.part(offset, length)
    }

    fn part(&mut self, offset: u64, length: u64) -> io::Result<Part> {
        if length > PAGE_BYTES_MAX || offset.saturating_add(length) > self.bytes {
            return Err(corrupt("a page is out of bounds"));
        }
        Ok(Part { offset, bytes: read_at(self.file, offset, length as usize)? })
    }
}
