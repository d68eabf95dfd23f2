//! Reads whose backup a file is and where it ends, without reading its snapshot.

use std::fmt;
use std::io::{Read, Seek, SeekFrom};

use bytes::Bytes;
use prost::Message;

use super::frame::{self, Entries};
use super::metadata::Metadata;
use super::reader::{FileError, FileReader};
use crate::format::epoch::epoch_of;
use crate::format::record::Uuid;

/// The etcd cluster that a backup was imported from. Its index and UUID say nothing about that cluster's history.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct EtcdSource {
    /// The ID in etcd's response headers.
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    /// The revision of the keys.
    #[prost(int64, tag = "2")]
    pub revision: i64,
}

/// A further field of the [`Metadata`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Origin {
    #[prost(message, optional, tag = "40")]
    pub(super) etcd: Option<EtcdSource>,
}

/// The identity and extent of a backup. The file's checksum has not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    /// The group.
    pub metadata: Metadata,
    /// Set by an import from a running etcd.
    pub etcd: Option<EtcdSource>,
    /// The snapshot's index, or 0 without one.
    pub base: u64,
    /// The last index.
    pub last: u64,
}

impl Outline {
    /// Reads the header of each frame, the last frame of entries, and the metadata.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn read(mut input: impl Read + Seek) -> Result<Self, FileError> {
        let size = input.seek(SeekFrom::End(0))?;
        input.rewind()?;
        let base = FileReader::new(&mut input)?.base();
        let mut frame = Frame::read(input.stream_position()?, &mut input, size)?;
        let mut last_entries = None;
        while frame.kind != frame::METADATA {
            match frame.kind {
                frame::ENTRIES => last_entries = Some(frame),
                frame::CHUNK => {}
                _ => return Err(frame.corrupt("unexpected frame")),
            }
            frame = Frame::read(frame.end(), &mut input, size)?;
        }
        // A pipe can append further backups to a file.
        if frame.end() + CHECKSUM_BYTES != size {
            return Err(frame.corrupt("data after the end"));
        }
        let payload = frame.payload(&mut input)?;
        let Origin { etcd } = Message::decode(payload.clone()).map_err(|_| frame.corrupt("bad metadata"))?;
        let metadata =
            Metadata::decode(payload).ok().filter(Metadata::is_valid).ok_or(frame.corrupt("bad metadata"))?;
        let last = match last_entries {
            Some(frame) => frame.last_index(&mut input)?,
            None => base,
        };
        Ok(Self { metadata, etcd, base, last })
    }

    pub(super) fn epoch(&self) -> u64 {
        epoch_of(self.last)
    }
}

impl fmt::Display for Outline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Metadata { name, uuid, last_term, .. } = &self.metadata;
        write!(f, "name={name} epoch={} ", self.epoch())?;
        match self.etcd {
            Some(EtcdSource { cluster, revision }) => write!(f, "etcd_cluster={cluster:x} revision={revision}"),
            None => {
                write!(f, "uuid={} term={last_term} index={}", Uuid::from_slice(uuid).ok_or(fmt::Error)?, self.last)
            }
        }
    }
}

const HEADER_BYTES: u64 = 5;
const CHECKSUM_BYTES: u64 = 32;

/// The place of a frame's payload.
#[derive(Clone, Copy)]
struct Frame {
    kind: u8,
    offset: u64,
    length: u32,
}

impl Frame {
    /// Reads the header at `offset`, and checks that the frame and a checksum fit a file of `size` bytes.
    fn read(offset: u64, input: &mut (impl Read + Seek), size: u64) -> Result<Self, FileError> {
        if offset + HEADER_BYTES > size {
            return Err(FileError::Truncated { offset });
        }
        let mut header = [0; HEADER_BYTES as usize];
        input.seek(SeekFrom::Start(offset))?;
        input.read_exact(&mut header)?;
        let [kind, length @ ..] = header;
        let frame = Self { kind, offset: offset + HEADER_BYTES, length: u32::from_le_bytes(length) };
        if frame.length as usize > frame::PAYLOAD_BYTES_MAX {
            return Err(frame.corrupt("frame too large"));
        }
        if frame.end() + CHECKSUM_BYTES > size {
            return Err(FileError::Truncated { offset });
        }
        Ok(frame)
    }

    fn end(self) -> u64 {
        self.offset + u64::from(self.length)
    }

    fn payload(self, input: &mut (impl Read + Seek)) -> Result<Bytes, FileError> {
        let mut payload = vec![0; self.length as usize];
        input.seek(SeekFrom::Start(self.offset))?;
        input.read_exact(&mut payload)?;
        Ok(payload.into())
    }

    fn last_index(self, input: &mut (impl Read + Seek)) -> Result<u64, FileError> {
        let Entries { entries } =
            Message::decode(self.payload(input)?).map_err(|_| self.corrupt("malformed entries"))?;
        entries.last().map(|entry| entry.index).ok_or(self.corrupt("malformed entries"))
    }

    fn corrupt(self, what: &'static str) -> FileError {
        FileError::Corrupt { offset: self.offset, what }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_source_of_an_import_opens() {
        let fixture: &[u8] = include_bytes!("fixtures/metadata-1-etcd.bin");
        let origin = Origin { etcd: Some(EtcdSource { cluster: 7, revision: 9 }) };
        assert_eq!(origin.encode_to_vec(), fixture);
        assert_eq!(Origin::decode(fixture), Ok(origin));
    }
}
