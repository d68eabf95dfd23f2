//! The chunks of a snapshot.
//!
//! ```text
//! chunk = format (1) | kind (1) | body | CRC32C of all before it (4)
//! rows (kind 1): the next bytes of the stream of rows; row = key length (1) | value length (4) | key | value
//! end  (kind 2): CRC32C of the checksums of all earlier chunks (4)
//! ```
//!
//! Integers are big-endian. A chunk ends when it is full, even within a row, or after a row that a hash of its key
//! selects. Rows are ordered by revision and never change, so a snapshot repeats the chunks of the previous one except
//! where history was added or compacted. Only new chunks are uploaded to ZooKeeper.

use bytes::{BufMut, Bytes};
use twox_hash::XxHash3_128;

use super::error::Fault;

pub(super) const FORMAT: u8 = 1;
/// The format of a snapshot with a stale lease. A release that would renew that lease refuses it.
pub(super) const STALE_FORMAT: u8 = 2;
const ROWS: u8 = 1;
const END: u8 = 2;

/// The library's limit.
const CHUNK_BYTES_MAX: usize = 512 << 10;
const CONTENT_BYTES_MAX: usize = CHUNK_BYTES_MAX - 4;
/// The least size at which a hash ends a chunk, and the mean number of bytes that follow until it does.
const CUT_BYTES: usize = 128 << 10;
const ROW_HEADER_BYTES: usize = 5;
/// Exceeds the largest proposal, and bounds the memory that a corrupt length can claim.
const ROW_BYTES_MAX: usize = 32 << 20;

pub(super) struct ChunkWriter<'a, E> {
    sink: &'a mut dyn FnMut(Bytes) -> Result<(), E>,
    format: u8,
    chunk: Vec<u8>,
    checksums: u32,
}

impl<'a, E> ChunkWriter<'a, E> {
    pub(super) fn new(format: u8, sink: &'a mut dyn FnMut(Bytes) -> Result<(), E>) -> Self {
        Self { sink, format, chunk: vec![format, ROWS], checksums: 0 }
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), E> {
        self.append(&[key.len() as u8])?;
        self.append(&(value.len() as u32).to_be_bytes())?;
        self.append(key)?;
        self.append(value)?;
        // The chance grows with the row's size, so chunks have the same mean size for small and large rows.
        let size = ROW_HEADER_BYTES + key.len() + value.len();
        if self.chunk.len() >= CUT_BYTES && XxHash3_128::oneshot(key) as usize % CUT_BYTES < size {
            self.emit()?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<(), E> {
        if self.chunk != [self.format, ROWS] {
            self.emit()?;
        }
        self.chunk = vec![self.format, END];
        self.chunk.put_u32(self.checksums);
        self.emit()
    }

    fn append(&mut self, mut bytes: &[u8]) -> Result<(), E> {
        while let Some((fitting, rest)) = bytes.split_at_checked(CONTENT_BYTES_MAX - self.chunk.len()) {
            self.chunk.extend_from_slice(fitting);
            self.emit()?;
            bytes = rest;
        }
        self.chunk.extend_from_slice(bytes);
        Ok(())
    }

    fn emit(&mut self) -> Result<(), E> {
        let mut chunk = std::mem::replace(&mut self.chunk, vec![self.format, ROWS]);
        let checksum = crc32c::crc32c(&chunk).to_be_bytes();
        chunk.extend(checksum);
        self.checksums = crc32c::crc32c_append(self.checksums, &checksum);
        (self.sink)(chunk.into())
    }
}

/// The key and value of a row.
pub(super) type Row<'a> = (&'a [u8], &'a [u8]);

#[derive(Default)]
pub(super) struct ChunkReader {
    stream: Vec<u8>,
    /// The start of `stream` that was already returned as rows.
    consumed: usize,
    checksums: u32,
    ended: bool,
}

impl ChunkReader {
    /// Returns the rows that the next chunk completes.
    pub(super) fn read(&mut self, chunk: &[u8]) -> Result<Vec<Row<'_>>, Fault> {
        let (content, checksum) = chunk.split_last_chunk().ok_or_else(|| corrupt("is too short"))?;
        if u32::from_be_bytes(*checksum) != crc32c::crc32c(content) {
            return Err(corrupt("fails its checksum"));
        }
        self.stream.drain(..std::mem::take(&mut self.consumed));
        match content {
            _ if self.ended => return Err(corrupt("follows the last one")),
            [FORMAT | STALE_FORMAT, ROWS, body @ ..] => self.stream.extend_from_slice(body),
            [FORMAT | STALE_FORMAT, END, body @ ..]
                if body == self.checksums.to_be_bytes() && self.stream.is_empty() =>
            {
                self.ended = true;
            }
            [FORMAT | STALE_FORMAT, END, ..] => return Err(corrupt("is missing, repeated or out of order")),
            [format, ..] if *format > STALE_FORMAT => {
                return Err(Fault::Unsupported(format!("snapshot format {format}")));
            }
            _ => return Err(corrupt("has an unknown kind")),
        }
        self.checksums = crc32c::crc32c_append(self.checksums, checksum);
        let mut rows = Vec::new();
        while let Some(([key_bytes, value_bytes @ ..], rest)) = self.stream[self.consumed..].split_first_chunk::<5>() {
            let key_bytes = usize::from(*key_bytes);
            let value_bytes = u32::from_be_bytes(*value_bytes) as usize;
            if value_bytes > ROW_BYTES_MAX {
                return Err(corrupt("has an oversized row"));
            }
            let Some(row) = rest.get(..key_bytes + value_bytes) else { break };
            rows.push(row.split_at(key_bytes));
            self.consumed += ROW_HEADER_BYTES + row.len();
        }
        Ok(rows)
    }

    pub(super) fn finish(&self) -> Result<(), Fault> {
        self.ended.then_some(()).ok_or_else(|| corrupt("is missing at the end"))
    }
}

fn corrupt(problem: &str) -> Fault {
    Fault::Corrupt(format!("a snapshot chunk {problem}"))
}
