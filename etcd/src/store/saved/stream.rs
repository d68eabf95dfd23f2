//! The data of the Snapshot call: all keys in ascending order, as length-delimited `RangeResponse` messages.
//!
//! A restore needs more, which is in fields that a `RangeResponse` lacks, so that other readers skip it:
//!
//! - The first page starts with [`MAGIC`] and a format byte, and has the fields of an [`Opening`].
//! - The last page ends with the fields of a [`Closing`], so that the file ends as one from etcd does.
//!
//! Release 0.1.0 wrote the pages without these fields.

use std::io::{self, Read, Seek};
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use prost::{Message, length_delimiter_len};
use ring::digest::{Context, SHA256};

use super::{BLOCK_BYTES, CHECKSUM_BYTES, RECORD_BYTES_MAX};
use super::{Located, SavedState, corrupt, decode, invalid, read_at, truncated};
use crate::proto::{AlarmType, KeyValue, RangeResponse, ResponseHeader, SnapshotResponse};
use crate::store::rows::Version;
use crate::store::state::LOCKED_STEP;
use crate::store::view::FRAMING_BYTES;
use crate::store::{Reader, Snapshot, StoreError};

/// With the format byte, this is field 1000.
const MAGIC: &[u8] = b"\xc2\x3e\x11bequest-snapshot";
const FORMAT: u8 = 1;

const PAGE_KEYS_MAX: usize = 4096;
/// A page exceeds this only with one key, or with the leases alone. So it stays below the 4 MiB that gRPC clients accept
/// by default, unless an imported value is larger.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_BYTES_MAX: usize = RECORD_BYTES_MAX + PAGE_BYTES;

/// The TTL of a lease that a file without leases refers to.
const UNKNOWN_TTL_SECONDS: i64 = 60;

#[derive(Clone, PartialEq, prost::Message)]
struct Opening {
    #[prost(bytes = "bytes", tag = "1001")]
    group: Bytes,
    #[prost(sfixed64, repeated, tag = "1002")]
    lease_ids: Vec<i64>,
    /// In seconds, in the order of the IDs.
    #[prost(int64, repeated, tag = "1003")]
    lease_ttls: Vec<i64>,
    #[prost(uint64, tag = "1004")]
    longest_ttl_seconds: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Closing {
    #[prost(bytes = "bytes", tag = "1005")]
    padding: Bytes,
    #[prost(bytes = "bytes", tag = "1006")]
    checksum: Bytes,
}

/// A `RangeResponse` whose keys stay encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct Page {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    kvs: Vec<Bytes>,
    #[prost(bool, tag = "3")]
    more: bool,
}

/// Produces the stream of one commit, which later writes and compactions do not affect.
pub(crate) struct StreamWriter {
    snapshot: Snapshot,
    /// The start of the first page, until that is written.
    opening: Vec<u8>,
    last_key: Bytes,
    remaining_keys: u64,
    written_bytes: u64,
    hasher: Context,
}

impl StreamWriter {
    pub(crate) fn new(reader: &Reader, group: Bytes) -> Result<Self, StoreError> {
        let snapshot = reader.snapshot()?;
        if snapshot.meta.has_alarm(AlarmType::Corrupt) {
            return Err(StoreError::Corrupt);
        }
        let (lease_ids, lease_ttls) = snapshot.leases.iter().map(|(id, lifetime)| (*id, lifetime.ttl_seconds)).unzip();
        let opening = Opening { group, lease_ids, lease_ttls, longest_ttl_seconds: snapshot.meta.longest_ttl_seconds };
        Ok(Self {
            opening: [MAGIC, &[FORMAT], &opening.encode_to_vec()].concat(),
            last_key: Bytes::new(),
            remaining_keys: keys_after(&snapshot, Bytes::new()).count() as u64,
            written_bytes: 0,
            hasher: Context::new(&SHA256),
            snapshot,
        })
    }

    pub(crate) fn revision(&self) -> i64 {
        self.snapshot.revision()
    }

    /// Returns the next page. Its `remaining_bytes` is the number of remaining keys, and 0 only in the last one.
    pub(crate) fn next_page(&mut self, header: Option<ResponseHeader>) -> Result<SnapshotResponse, StoreError> {
        let mut body = std::mem::take(&mut self.opening);
        let count = self.remaining_keys as i64;
        let kvs = self.read_keys(body.len())?;
        self.remaining_keys -= kvs.len() as u64;
        let more = self.remaining_keys > 0;
        RangeResponse { header: header.clone(), kvs, more, count }.encode_raw(&mut body);
        if !more {
            self.closing(body.len()).encode_raw(&mut body);
        }
        let mut blob = Vec::with_capacity(length_delimiter_len(body.len()) + body.len());
        prost::encoding::encode_varint(body.len() as u64, &mut blob);
        blob.extend(body);
        self.written_bytes += blob.len() as u64;
        if more {
            self.hasher.update(&blob);
        } else {
            let (content, checksum) = blob.split_last_chunk_mut::<CHECKSUM_BYTES>().expect("the page is closed");
            self.hasher.update(content);
            checksum.copy_from_slice(self.hasher.clone().finish().as_ref());
        }
        Ok(SnapshotResponse { header, remaining_bytes: self.remaining_keys, blob: blob.into() })
    }

    /// Fills a page that already has `bytes`.
    fn read_keys(&mut self, mut bytes: usize) -> Result<Vec<KeyValue>, StoreError> {
        let reading = &self.snapshot.reading;
        let mut kvs = Vec::new();
        for (key, version) in keys_after(&self.snapshot, self.last_key.clone()).take(PAGE_KEYS_MAX) {
            // Few leases do not keep a large first key off the first page.
            let is_full = !kvs.is_empty() || bytes > PAGE_BYTES / 2;
            bytes += FRAMING_BYTES + key.len() + version.value_bytes as usize;
            if is_full && bytes > PAGE_BYTES {
                break;
            }
            let value = reading.state.value(&version).map_err(|fault| reading.refuse(fault))?;
            self.last_key = key.clone();
            kvs.push(version.key_value(key, value));
        }
        Ok(kvs)
    }

    /// Returns the end of a last page of `bytes`, with zeros for the checksum.
    fn closing(&self, bytes: usize) -> Closing {
        // Padding also lengthens the prefixes before it, so one block of it may skip the right size.
        static ZEROS: [u8; 3 * BLOCK_BYTES as usize] = [0; 3 * BLOCK_BYTES as usize];
        let zeros = |count| Bytes::from_static(&ZEROS[..count]);
        let mut closings =
            (0..ZEROS.len()).map(|count| Closing { padding: zeros(count), checksum: zeros(CHECKSUM_BYTES) });
        let fits = |closing: &Closing| {
            let bytes = bytes + closing.encoded_len();
            (self.written_bytes + (length_delimiter_len(bytes) + bytes - CHECKSUM_BYTES) as u64)
                .is_multiple_of(BLOCK_BYTES)
        };
        closings.find(fits).expect("the prefixes do not grow in every block")
    }
}

/// Lists the keys after `last`, and locks the index only in short steps.
fn keys_after(snapshot: &Snapshot, mut last: Bytes) -> impl Iterator<Item = (Bytes, Version)> + '_ {
    let steps = std::iter::from_fn(move || {
        let index = snapshot.reading.state.index();
        let keys = index.range((Excluded(&last[..]), Unbounded), snapshot.revision()).take(LOCKED_STEP);
        let step: Vec<_> = keys.map(|(key, version)| (key.clone(), version)).collect();
        last = step.last()?.0.clone();
        Some(step)
    });
    steps.flatten().filter_map(|(key, version)| Some((key, version?)))
}

pub(super) fn recognizes(start: &[u8]) -> bool {
    first_page(start).starts_with(MAGIC)
}

/// Without the magic, a page starts with its header, and that with the cluster's ID.
pub(super) fn recognizes_unchecked(start: &[u8]) -> bool {
    matches!(first_page(start), [0x0a, ..=44, 0x08, ..])
}

fn first_page(mut start: &[u8]) -> &[u8] {
    prost::decode_length_delimiter(&mut start).map_or(&[], |_| start)
}

pub(super) fn read(file: &mut (impl Read + Seek), file_bytes: u64, state: &mut SavedState) -> io::Result<()> {
    let mut next = 0;
    let mut last_key = Bytes::new();
    let mut more = true;
    while more {
        let (offset, encoded) = read_page(file, next, file_bytes)?;
        if next == 0 && !state.is_unchecked {
            open(&encoded, state)?;
        }
        let page: Page = decode(encoded.clone())?;
        for kv in page.kvs {
            let found: KeyValue = decode(kv.clone())?;
            if found.key <= last_key {
                return Err(corrupt("keys are out of order"));
            }
            // prost returns slices of what it decodes.
            let within = kv.as_ptr().addr() - encoded.as_ptr().addr();
            state.keys.push(Located::new(&found, &kv, offset + within as u64)?);
            if state.is_unchecked && found.lease != 0 {
                state.add_lease(found.lease, UNKNOWN_TTL_SECONDS)?;
            }
            last_key = found.key;
        }
        state.revision = page.header.unwrap_or_default().revision;
        next = offset + encoded.len() as u64;
        more = page.more;
        if state.is_unchecked && !decode::<Closing>(encoded)?.checksum.is_empty() {
            return Err(corrupt("malformed start"));
        }
    }
    (next == file_bytes).then_some(()).ok_or_else(|| corrupt("data after the end"))
}

/// Reads the page whose length is at `offset`. Returns where the page itself begins, and the page.
fn read_page(file: &mut (impl Read + Seek), offset: u64, file_bytes: u64) -> io::Result<(u64, Bytes)> {
    let start = read_at(file, offset, (file_bytes - offset).min(10) as usize)?;
    let mut rest = &start[..];
    let bytes = prost::decode_length_delimiter(&mut rest).map_err(|_| truncated())?;
    let offset = offset + (start.len() - rest.len()) as u64;
    if bytes > PAGE_BYTES_MAX {
        return Err(corrupt("page too large"));
    }
    if offset + bytes as u64 > file_bytes {
        return Err(truncated());
    }
    Ok((offset, read_at(file, offset, bytes)?))
}

fn open(page: &Bytes, state: &mut SavedState) -> io::Result<()> {
    match page.strip_prefix(MAGIC) {
        Some([FORMAT, ..]) => {}
        Some([found, ..]) => {
            return Err(invalid(format!(
                "unsupported snapshot format: found={found} max={FORMAT}; use a newer release"
            )));
        }
        _ => return Err(corrupt("malformed start")),
    }
    let Opening { group, lease_ids, lease_ttls, longest_ttl_seconds } = decode(page.clone())?;
    state.group = group;
    state.longest_ttl_seconds = longest_ttl_seconds;
    lease_ids.into_iter().zip(lease_ttls).try_for_each(|(id, ttl)| state.add_lease(id, ttl))
}
