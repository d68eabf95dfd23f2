//! The library's part of a snapshot: a header chunk, then the session rows. The state machine's chunks follow it.
//!
//! The header is a magic string, a format byte and little-endian `u64`: the applied index and the length of the rows.
//! Format 2 adds the state limit. Format 3 adds the group time in nanoseconds, and then the state limit if there is one.
//! Format 4 has the state machine's version as a little-endian `u32`, and continues with the format byte of one of the
//! others. The lowest format that fits is written.
//!
//! Each of these chunks ends with a CRC32C. The snapshot store also verifies a hash of each chunk, but the CRC covers the
//! path between this process's memory and the store too.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::traits::MachineError;
use super::version::FIRST_VERSION;
use crate::state_machine::traits::CHUNK_BYTES_MAX;

const HEADER_MAGIC: &[u8] = b"bequest";
const CRC_BYTES: usize = 4;
pub(super) const PIECE_BYTES_MAX: usize = 256 * 1024;
const _: () = assert!(PIECE_BYTES_MAX + CRC_BYTES <= CHUNK_BYTES_MAX);

/// The library's state in a snapshot, apart from the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) applied: u64,
    pub(crate) state_limit: Option<u64>,
    pub(crate) time_nanos: Option<u64>,
    pub(crate) version: u32,
}

impl Header {
    fn encode(self, rows_bytes: usize) -> BytesMut {
        let mut bytes = BytesMut::from(HEADER_MAGIC);
        if self.version > FIRST_VERSION {
            bytes.put_u8(4);
            bytes.put_u32_le(self.version);
        }
        bytes.put_u8(match (self.time_nanos, self.state_limit) {
            (None, None) => 1,
            (None, Some(_)) => 2,
            (Some(_), _) => 3,
        });
        let fields = [Some(self.applied), Some(rows_bytes as u64), self.time_nanos, self.state_limit];
        for field in fields.into_iter().flatten() {
            bytes.put_u64_le(field);
        }
        bytes
    }

    /// Returns the header and the length of the rows.
    fn decode(bytes: &[u8]) -> Result<(Self, u64), MachineError> {
        let mut fields = bytes.strip_prefix(HEADER_MAGIC).unwrap_or_default();
        let mut format = fields.try_get_u8().unwrap_or(0);
        let mut version = FIRST_VERSION;
        if format == 4 {
            version = fields.try_get_u32_le().ok().filter(|version| *version > FIRST_VERSION).unwrap_or(0);
            format = fields.try_get_u8().unwrap_or(0);
        }
        if version == 0 || !matches!((format, fields.len()), (1, 16) | (2, 24) | (3, 24 | 32)) {
            return Err(MachineError::new("snapshot header unknown; run a newer release here"));
        }
        let applied = fields.get_u64_le();
        let rows_bytes = fields.get_u64_le();
        let time_nanos = if format == 3 { Some(fields.get_u64_le()) } else { None };
        Ok((Self { applied, state_limit: fields.try_get_u64_le().ok(), time_nanos, version }, rows_bytes))
    }
}

/// Writes the preamble. `rows` is the output of [`encode_rows`].
pub(crate) fn write_preamble(
    header: Header,
    rows: &[u8],
    chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    chunk(append_crc(header.encode(rows.len())))?;
    for piece in rows.chunks(PIECE_BYTES_MAX) {
        chunk(append_crc(BytesMut::from(piece)))?;
    }
    Ok(())
}

/// A preamble that is being read.
pub(crate) enum Preamble {
    Header,
    Rows { header: Header, missing: u64, bytes: BytesMut },
    Done { header: Header, rows: Vec<(Bytes, Bytes)> },
}

impl Preamble {
    /// Returns the state machine's version, if the chunk is a header.
    #[cfg(feature = "node-lite")]
    pub(crate) fn version(chunk: &[u8]) -> Option<u32> {
        let (header, _) = verify_crc(chunk).and_then(Header::decode).ok()?;
        Some(header.version)
    }

    /// Reads the next chunk. Does nothing once the preamble is complete.
    pub(crate) fn read(&mut self, chunk: &[u8]) -> Result<(), MachineError> {
        *self = match std::mem::replace(self, Self::Header) {
            Self::Header => {
                let (header, missing) = Header::decode(verify_crc(chunk)?)?;
                rows_or_done(header, missing, BytesMut::new())?
            }
            Self::Rows { header, missing, mut bytes } => {
                let piece = verify_crc(chunk)?;
                let Some(missing) = missing.checked_sub(piece.len() as u64) else {
                    return Err(MachineError::new("snapshot rows longer than the header says"));
                };
                bytes.extend_from_slice(piece);
                rows_or_done(header, missing, bytes)?
            }
            done @ Self::Done { .. } => done,
        };
        Ok(())
    }
}

fn rows_or_done(header: Header, missing: u64, bytes: BytesMut) -> Result<Preamble, MachineError> {
    if missing > 0 {
        return Ok(Preamble::Rows { header, missing, bytes });
    }
    let rows = decode_rows(bytes.freeze()).ok_or_else(|| MachineError::new("snapshot rows cut short"))?;
    Ok(Preamble::Done { header, rows })
}

fn append_crc(mut bytes: BytesMut) -> Bytes {
    let crc = crc32c::crc32c(&bytes);
    bytes.put_u32_le(crc);
    bytes.freeze()
}

fn verify_crc(chunk: &[u8]) -> Result<&[u8], MachineError> {
    let Some((bytes, crc)) = chunk.split_last_chunk::<CRC_BYTES>() else {
        return Err(MachineError::new(format!("snapshot chunk cut short: bytes={}", chunk.len())));
    };
    let found = u32::from_le_bytes(*crc);
    let computed = crc32c::crc32c(bytes);
    if found != computed {
        let message = format!("snapshot chunk damaged: crc found={found:08x} computed={computed:08x}");
        return Err(MachineError::new(message));
    }
    Ok(bytes)
}

pub(super) fn encode_rows(rows: &[(Bytes, Bytes)]) -> Bytes {
    let length = |bytes: &Bytes| u32::try_from(bytes.len()).expect("rows are bounded by the session table");
    let mut encoded = BytesMut::with_capacity(rows.iter().map(|(key, value)| 8 + key.len() + value.len()).sum());
    for (key, value) in rows {
        encoded.put_u32_le(length(key));
        encoded.put_u32_le(length(value));
        encoded.put_slice(key);
        encoded.put_slice(value);
    }
    encoded.freeze()
}

fn decode_rows(mut bytes: Bytes) -> Option<Vec<(Bytes, Bytes)>> {
    let mut rows = Vec::new();
    while !bytes.is_empty() {
        let key = u32::from_le_bytes(*bytes.first_chunk::<4>()?) as usize;
        let value = u32::from_le_bytes(*bytes.get(4..)?.first_chunk::<4>()?) as usize;
        let end = 8usize.checked_add(key)?.checked_add(value)?;
        if bytes.len() < end {
            return None;
        }
        let row = bytes.split_to(end);
        rows.push((row.slice(8..8 + key), row.slice(8 + key..)));
    }
    Some(rows)
}
