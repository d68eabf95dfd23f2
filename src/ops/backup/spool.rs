//! Holds the WAL's entries on disk until the offloaded entries before them have been written.

use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use bequest_recovery::entry::{Entry, Position};
use bequest_storage::SyncingWriter;
use bytes::Bytes;
use prost::Message;

/// Entries in a file without a name, which disappears with the process.
pub(super) struct Spool {
    file: BufWriter<SyncingWriter>,
    start: Position,
    end: Position,
    bytes: u64,
}

impl Spool {
    /// Creates a spool in `directory` for the entries after `start`.
    pub(super) fn create(directory: &Path, start: Position) -> io::Result<Self> {
        let file = SyncingWriter::new(tempfile::tempfile_in(directory)?);
        Ok(Self { file: BufWriter::new(file), start, end: start, bytes: 0 })
    }

    pub(super) fn push(&mut self, entry: &Entry) -> io::Result<()> {
        let encoded = entry.encode_to_vec();
        self.end = self.end.next(entry);
        self.bytes += encoded.len() as u64;
        self.file.write_all(&(encoded.len() as u32).to_le_bytes())?;
        self.file.write_all(&encoded)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Passes on the entries in order. Fails at the end if the disk has changed them.
    pub(super) fn drain(self, mut take: impl FnMut(Entry) -> io::Result<()>) -> io::Result<()> {
        let mut file = BufReader::new(self.file.into_inner()?.into_inner());
        let mut reached = self.start;
        file.rewind()?;
        for _ in self.start.index..self.end.index {
            let mut length = [0; 4];
            let mut encoded = Vec::new();
            file.read_exact(&mut length)?;
            file.by_ref().take(u32::from_le_bytes(length).into()).read_to_end(&mut encoded)?;
            let entry = Entry::decode(Bytes::from(encoded))?;
            reached = reached.next(&entry);
            take(entry)?;
        }
        if reached != self.end {
            return Err(io::Error::other("a temporary file was corrupted"));
        }
        Ok(())
    }
}
