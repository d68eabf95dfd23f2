//! Writes a backup file.

use std::io::{self, Write};

use prost::Message;

use super::frame::{self, Entries};
use super::metadata::{Marks, Metadata};
use super::outline::{EtcdSource, Origin};
use crate::format::entry::Entry;

/// Writes a backup as a stream: the entries in order, then the chunks in order.
#[derive(Debug)]
pub struct FileWriter<W> {
    output: W,
    hasher: blake3::Hasher,
    /// An encoded [`Entries`] message. Encoding each entry at once releases the segment that it was sliced from.
    pending: Vec<u8>,
    marks: Marks,
    origin: Origin,
}

impl<W: Write> FileWriter<W> {
    /// Begins a backup whose snapshot is at index `base`, or which has none if that is 0.
    ///
    /// # Errors
    /// If the output fails.
    pub fn new(output: W, base: u64) -> io::Result<Self> {
        let mut writer = Self {
            output,
            hasher: blake3::Hasher::new(),
            pending: Vec::new(),
            marks: Marks::default(),
            origin: Origin::default(),
        };
        writer.write(frame::MAGIC)?;
        writer.write(&[frame::FORMAT])?;
        writer.frame(frame::BASE, &base.to_le_bytes())?;
        Ok(writer)
    }

    /// Adds the next entry.
    ///
    /// # Errors
    /// If the output fails, or an entry is too large.
    pub fn entry(&mut self, entry: Entry) -> io::Result<()> {
        let one = Entries { entries: vec![entry] };
        if self.pending.len() + one.encoded_len() > frame::ENTRIES_BYTES {
            self.flush_entries()?;
        }
        // Concatenated protobuf messages decode as one.
        one.encode_raw(&mut self.pending);
        Ok(())
    }

    /// Adds the next chunk of the snapshot.
    ///
    /// # Errors
    /// If the output fails, or the chunk is too large.
    pub fn chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.flush_entries()?;
        self.frame(frame::CHUNK, chunk)
    }

    /// The number of bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.hasher.count()
    }

    /// Sets the marks that the file ends with.
    #[must_use]
    pub fn marked(self, marks: Marks) -> Self {
        Self { marks, ..self }
    }

    /// Records the etcd cluster that the snapshot was imported from.
    #[must_use]
    pub fn imported(self, source: EtcdSource) -> Self {
        Self { origin: Origin { etcd: Some(source) }, ..self }
    }

    /// Completes the file, and returns the output.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish(mut self, metadata: &Metadata) -> io::Result<W> {
        self.flush_entries()?;
        self.frame(
            frame::METADATA,
            &[metadata.encode_to_vec(), self.marks.encode_to_vec(), self.origin.encode_to_vec()].concat(),
        )?;
        self.output.write_all(self.hasher.finalize().as_bytes())?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn flush_entries(&mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        if pending.is_empty() {
            return Ok(());
        }
        self.frame(frame::ENTRIES, &pending)
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let bytes = payload.len();
        let limit = frame::PAYLOAD_BYTES_MAX;
        if bytes > limit {
            return Err(io::Error::other(format!("entry or chunk too large: bytes={bytes} limit={limit}")));
        }
        self.write(&[kind])?;
        self.write(&(bytes as u32).to_le_bytes())?;
        self.write(payload)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.output.write_all(bytes)
    }
}
