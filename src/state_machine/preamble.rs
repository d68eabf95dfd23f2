//! The library's part of a snapshot: a header chunk, then the session rows. The state machine's chunks follow it.
//!
//! The header is a magic string, a format byte and little-endian `u64`: the applied index, the length of the rows and, in
//! format 2, the state limit. Format 2 is written only after an entry has set the limit, which needs level 2.
//!
//! Each of these chunks ends with a CRC32C. The snapshot store also verifies a hash of each chunk, but the CRC covers the
//! path between this process's memory and the store too.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::traits::MachineError;
use crate::CHUNK_BYTES_MAX;

const HEADER_MAGIC: &[u8] = b"bequest";
const CRC_BYTES: usize = 4;
pub(super) const PIECE_BYTES_MAX: usize = 256 * 1024;
const _: () = assert!(PIECE_BYTES_MAX + CRC_BYTES <= CHUNK_BYTES_MAX);

/// Writes the preamble. `rows` is the output of [`encode_rows`].
pub(super) fn write_preamble(
    applied: u64,
    state_limit: Option<u64>,
    rows: &[u8],
    chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    let mut header = BytesMut::from(HEADER_MAGIC);
    header.put_u8(if state_limit.is_some() { 2 } else { 1 });
    header.put_u64_le(applied);
    header.put_u64_le(rows.len() as u64);
    if let Some(bytes) = state_limit {
        header.put_u64_le(bytes);
    }
    chunk(append_crc(header))?;
    for piece in rows.chunks(PIECE_BYTES_MAX) {
        chunk(append_crc(BytesMut::from(piece)))?;
    }
    Ok(())
}

/// A preamble that is being read.
pub(crate) enum Preamble {
    Header,
    Rows { applied: u64, state_limit: Option<u64>, missing: u64, bytes: BytesMut },
    Done { applied: u64, state_limit: Option<u64>, rows: Vec<(Bytes, Bytes)> },
}

impl Preamble {
    /// Reads the next chunk. Does nothing once the preamble is complete.
    pub(crate) fn read(&mut self, chunk: &[u8]) -> Result<(), MachineError> {
        *self = match std::mem::replace(self, Self::Header) {
            Self::Header => {
                let mut fields = verify_crc(chunk)?.strip_prefix(HEADER_MAGIC).unwrap_or_default();
                if !matches!((fields.try_get_u8(), fields.len()), (Ok(1), 16) | (Ok(2), 24)) {
                    return Err(MachineError::new("snapshot header unknown; run a newer release here"));
                }
                let (applied, missing) = (fields.get_u64_le(), fields.get_u64_le());
                rows_or_done(applied, fields.try_get_u64_le().ok(), missing, BytesMut::new())?
            }
            Self::Rows { applied, state_limit, missing, mut bytes } => {
                let piece = verify_crc(chunk)?;
                let Some(missing) = missing.checked_sub(piece.len() as u64) else {
                    return Err(MachineError::new("snapshot rows longer than the header says"));
                };
                bytes.extend_from_slice(piece);
                rows_or_done(applied, state_limit, missing, bytes)?
            }
            done @ Self::Done { .. } => done,
        };
        Ok(())
    }
}

fn rows_or_done(
    applied: u64,
    state_limit: Option<u64>,
    missing: u64,
    bytes: BytesMut,
) -> Result<Preamble, MachineError> {
    if missing > 0 {
        return Ok(Preamble::Rows { applied, state_limit, missing, bytes });
    }
    let rows = decode_rows(bytes.freeze()).ok_or_else(|| MachineError::new("snapshot rows cut short"))?;
    Ok(Preamble::Done { applied, state_limit, rows })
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
    let (found, computed) = (u32::from_le_bytes(*crc), crc32c::crc32c(bytes));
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
